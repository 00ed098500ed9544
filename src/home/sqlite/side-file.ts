/**
 * A SQLite file of the app that is not home. What a batch changes here is
 * recorded as a changeset, the *redo*, which home keeps in the commit that
 * decides the batch; so this file commits without fsync, and a crash takes
 * nothing that the next start cannot put back.
 *
 * What must hold: everything that a batch changes is in its changeset. SQLite
 * leaves out in silence what has no primary key: such tables are refused, and
 * such rows of others (keyless.ts).
 */
import { constants, type DatabaseSyncInstance, type Session } from '@photostructure/sqlite'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { HeadraceError } from '../../std/errors.ts'
import type { AppFile } from './file.ts'
import { KeylessRows } from './keyless.ts'
import { moveMark } from './mark.ts'

/** What a table does on a conflict, but for the default: to undo the statement alone. */
const conflictClause = /\bconflict\s+(?:rollback|replace|ignore)\b/gi

interface Defined {
  readonly name: string
  readonly sql: string
}

/** Where a file that has no mark of home says how far it is. What the changes have of that table is left out. */
interface OtherMark {
  readonly table: string
  move(): unknown
}

export class SideFile {
  readonly file: AppFile
  readonly #keyless: KeylessRows
  #session: Session | null = null
  #schemaVersion = -1

  constructor(file: AppFile) {
    this.file = file
    this.#keyless = new KeylessRows(file)
  }

  /** `waitMs`: for other programs that write to the file. */
  async begin(waitMs?: number): Promise<void> {
    await this.file.begin(waitMs)
    while (this.#schemaVersion !== this.#schemaNow) {
      this.file.rollback()
      this.checkTables()
      await this.file.begin()
    }
    this.#session = this.file.database.createSession()
  }

  /** Takes what the batch has changed, and moves the mark; null when nothing was changed. Throws 'table-without-key' for a row. */
  prepare(batch: number): Uint8Array | null {
    this.#keyless.refuse()
    const changes = this.#session?.changeset() ?? new Uint8Array()
    this.#endSession()
    if (changes.length === 0) return null
    moveMark(this.file, { batch })
    return changes
  }

  abort(): void {
    this.#endSession()
    this.file.rollback()
  }

  /**
   * Applies the changes of a batch that home has decided and this file does not
   * have. When the changes do not fit, somebody else has changed the file:
   * 'data-diverged', and nothing is changed.
   *
   * Triggers are taken out meanwhile, since what they do is in the changes, and so
   * is what tables do on a conflict. Changes come back in another order than they
   * were made, and may be in conflict on the way. SQLite sorts that out, but not
   * where the table has it undo the transaction, or leave a row out.
   */
  async redo(changes: Uint8Array, batch: number, mark?: OtherMark): Promise<void> {
    const { database, name, path } = this.file
    database.exec('pragma foreign_keys = off')
    database.enableDefensive(false)
    try {
      await this.file.begin()
      const defined = database.prepare('select name, sql from sqlite_master where type = ?')
      const triggers = defined.all('trigger') as Defined[]
      for (const trigger of triggers) database.exec(`drop trigger "${trigger.name.replaceAll('"', '""')}"`)
      const tables = (defined.all('table') as Defined[]).filter(({ sql }) => sql.search(conflictClause) >= 0)
      rewrite(
        database,
        tables.map((table) => ({ ...table, sql: table.sql.replace(conflictClause, 'conflict abort') })),
      )
      const filter = (table: string): boolean => table !== mark?.table
      const apply = (): boolean => database.applyChangeset(changes, { filter, onConflict: () => constants.SQLITE_CHANGESET_ABORT })
      if (!apply() && !this.#keyless.giveWay(apply))
        throw new HeadraceError(
          'data-diverged',
          `Batch ${batch} does not match the rows of SQLite '${name}' (${path}): another program changed the file after a crash. Restore all files of the app from one backup; nothing was changed.`,
          { details: { database: name, batch } },
        )
      if (mark === undefined) moveMark(this.file, { batch })
      else mark.move()
      rewrite(database, tables)
      for (const { sql } of triggers) database.exec(sql)
      this.file.commit()
    } catch (error) {
      this.file.rollback()
      throw sqliteError(name, error)
    } finally {
      // A schema that was rolled back is read anew.
      database.exec('pragma writable_schema = reset; pragma foreign_keys = on')
      database.enableDefensive(true)
    }
  }

  /** Before a batch whenever somebody has changed the schema, and in no transaction. Throws 'table-without-key' and 'constraint-deferred'. */
  checkTables(): void {
    const { file } = this
    const version = this.#schemaNow
    // A deferred constraint would be checked by the commit of this file, when home has decided already.
    const deferred = file
      .run("select name from sqlite_master where type = 'table' and replace(sql, char(10), ' ') like '%deferrable%initially%deferred%'")
      .get() as { name: string } | undefined
    if (deferred !== undefined)
      throw new HeadraceError(
        'constraint-deferred',
        `Table '${deferred.name}' of SQLite '${file.name}' has a foreign key that is DEFERRABLE INITIALLY DEFERRED, so a batch could fail after it was decided. Declare the foreign key without that clause.`,
        { details: { database: file.name, table: deferred.name } },
      )
    const keyless = file
      .run(
        `select name from pragma_table_list as t where schema = 'main' and type = 'table' and name not like 'sqlite\\_%' escape '\\'
         and not exists (select 1 from pragma_table_info(t.name) where pk > 0)`,
      )
      .get() as { name: string } | undefined
    if (keyless !== undefined)
      throw new HeadraceError(
        'table-without-key',
        `Table '${keyless.name}' of SQLite '${file.name}' has no primary key, so its changes could not be replayed after a crash. Add a primary key.`,
        { details: { database: file.name, table: keyless.name } },
      )
    this.#keyless.watch()
    this.#schemaVersion = version
  }

  get #schemaNow(): number {
    return (this.file.run('pragma schema_version').get() as { schema_version: number }).schema_version
  }

  #endSession(): void {
    this.#session?.close()
    this.#session = null
  }
}

/** Changes what the schema says of these tables. Their rows and indexes must fit it as they are. */
function rewrite(database: DatabaseSyncInstance, tables: readonly Defined[]): void {
  if (tables.length === 0) return
  database.exec('pragma writable_schema = on')
  const change = database.prepare("update sqlite_master set sql = ? where type = 'table' and name = ?")
  for (const { name, sql } of tables) change.run(sql, name)
  database.exec('pragma writable_schema = reset')
}
