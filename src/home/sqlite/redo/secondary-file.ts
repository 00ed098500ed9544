/**
 * A SQLite file of the app that is not home. What a batch changes here is
 * recorded as a changeset, the *redo*, which home keeps in the commit that
 * decides the batch; so this file commits without fsync, and a crash takes
 * nothing that the next start cannot put back.
 *
 * What must hold: the redo reproduces everything that a batch has changed. A session
 * of SQLite records the rows, and rowids.ts and autoincrement.ts add what a session lacks.
 * Tables (replayable.ts) and rows (null-keys.ts) whose changes cannot be recorded are refused.
 */
import type { Session } from '@photostructure/sqlite'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { insertsIn, readChangeset, withInserts } from './changeset.ts'
import { type Counters, changedCounters, counterTable, readCounters, restoreCounters } from './autoincrement.ts'
import type { AppFile } from '../file.ts'
import { NullKeyGuard } from './null-keys.ts'
import { updateMarker } from '../file-marker.ts'
import type { Redo } from './redo-log.ts'
import { replay } from './replay.ts'
import { refuseAutomerge, refuseForeignIndexes, refuseUnreplayable, schemaChanged, statTables } from './replayable.ts'
import { RowidRecorder, restoreRowids } from './rowids.ts'
import { type Prepare, quoted } from './stored-table.ts'

/**
 * The changeset carries the rowids and the counters as rows of this table, which no file has.
 * Earlier releases skip the table, and their redo lacks it.
 */
const numbersTable = 'headrace_numbers'

/** Where a file that has no mark of home says how far it is. What the changes have of that table is left out. */
interface LegacyMarker {
  readonly table: string
  move(batch: number): unknown
}

export class SecondaryFile {
  readonly file: AppFile
  readonly #nullKeys: NullKeyGuard
  readonly #rowids: RowidRecorder
  readonly #prepare: Prepare = (text) => this.file.run(text)
  #statTables: readonly string[] = []
  #hasCounters = false
  #countersBefore: Counters = []
  #session: Session | null = null
  #schemaVersion = -1

  constructor(file: AppFile) {
    this.file = file
    this.#nullKeys = new NullKeyGuard(file)
    this.#rowids = new RowidRecorder(file)
  }

  /** `waitMs`: for other programs that write to the file. */
  async begin(waitMs?: number): Promise<void> {
    await this.file.begin(waitMs)
    while (this.#schemaVersion !== this.#currentSchemaVersion) {
      this.file.rollback()
      this.checkTables()
      await this.file.begin()
    }
    if (this.#hasCounters) this.#countersBefore = readCounters(this.#prepare)
    this.#session = this.file.database.createSession()
  }

  /** Takes what the batch has changed, and moves the mark; null when nothing was changed. Throws 'table-without-key' and 'statement-refused'. */
  prepare(batch: number): Uint8Array | null {
    this.#nullKeys.check()
    refuseAutomerge(this.file, this.#statTables, 'statement-refused')
    if (this.#currentSchemaVersion !== this.#schemaVersion) throw schemaChanged(this.file)
    const rows = this.#session?.changeset() ?? new Uint8Array()
    this.#endSession()
    const numbers = this.#rowids.take()
    const counters = this.#hasCounters ? changedCounters(this.#countersBefore, readCounters(this.#prepare)) : []
    if (rows.length === 0 && numbers.size === 0 && counters.length === 0) return null
    if (this.#hasCounters) numbers.set(counterTable, Buffer.from(JSON.stringify(counters)))
    updateMarker(this.file, { batch })
    return withInserts(rows, numbersTable, numbers)
  }

  abort(): void {
    this.#endSession()
    this.file.rollback()
  }

  /**
   * Applies, in one transaction, the batches that home has decided and this file lacks. Throws
   * 'data-diverged' and changes nothing if a batch does not fit, because another program has changed the file.
   *
   * Triggers, foreign keys and checks are off meanwhile. They did their work when
   * the batches ran, and the changes include their effects.
   */
  async redo(batches: readonly Omit<Redo, 'name'>[], marker?: LegacyMarker): Promise<void> {
    const last = batches.at(-1)
    if (last === undefined) return
    const { database, name } = this.file
    try {
      this.#stopWatching()
      database.exec('pragma foreign_keys = off; pragma ignore_check_constraints = on')
      database.enableDefensive(false)
      await this.file.begin()
      const triggers = this.#prepare("select name, sql from sqlite_master where type = 'trigger'").all() as { name: string; sql: string }[]
      for (const trigger of triggers) database.exec(`drop trigger ${quoted(trigger.name)}`)
      for (const each of batches) this.#replay(each, marker)
      if (marker === undefined) updateMarker(this.file, { batch: last.batch })
      else marker.move(last.batch)
      for (const { sql } of triggers) database.exec(sql)
      this.file.commit()
    } catch (error) {
      this.file.rollback()
      throw sqliteError(name, error)
    } finally {
      // The reset makes virtual tables forget what they have cached of their shadow tables.
      database.exec('pragma writable_schema = reset; pragma foreign_keys = on; pragma ignore_check_constraints = off')
      database.enableDefensive(true)
    }
  }

  #replay({ changes, batch }: Omit<Redo, 'name'>, marker?: LegacyMarker): void {
    const prepare = this.#prepare
    const sections = readChangeset(changes)
    // A session also records the planner's statistics, in a form of their own.
    const tables = sections.filter(({ table }) => ![numbersTable, 'sqlite_stat1', marker?.table].includes(table))
    const numbers = insertsIn(sections, numbersTable)
    const apply = (): boolean => {
      const counters = numbers.has(counterTable) ? readCounters(prepare) : []
      if (!replay(prepare, tables)) return false
      for (const [table, list] of numbers) {
        if (table === counterTable) restoreCounters(prepare, counters, JSON.parse(list.toString()) as Counters)
        else restoreRowids(prepare, table, list)
      }
      return true
    }
    if (apply() || this.#nullKeys.applyWithoutNullKeys(prepare, apply)) return
    const { name, path } = this.file
    throw new HeadraceError(
      'data-diverged',
      `Batch ${batch} does not match the rows of SQLite '${name}' (${path}): another program changed the file after a crash. Restore all files of the app from one backup; nothing was changed.`,
      { details: { database: name, batch } },
    )
  }

  /**
   * Runs before a batch whenever the schema has changed. No transaction may be open, because its rollback
   * would remove the temporary triggers. Throws 'table-without-key', 'constraint-deferred' and 'database-unfit'.
   */
  checkTables(): void {
    const version = this.#currentSchemaVersion
    refuseUnreplayable(this.file)
    this.#statTables = statTables(this.file)
    refuseAutomerge(this.file, this.#statTables, 'database-unfit')
    this.#stopWatching()
    this.#hasCounters = this.file.run('select 1 from sqlite_master where name = ?').get(counterTable) !== undefined
    refuseForeignIndexes(this.file)
    this.#nullKeys.watch()
    this.#rowids.watch(this.#prepare)
    this.#schemaVersion = version
  }

  /** Removes the temporary triggers. `drop trigger` fails if the trigger's table is gone, and the trigger would return with the table. */
  #stopWatching(): void {
    const { database } = this.file
    this.#schemaVersion = -1
    database.enableDefensive(false)
    try {
      database.exec(`pragma writable_schema = on;
        delete from temp.sqlite_master where type = 'trigger' and name like 'headrace\\_%' escape '\\'`)
    } finally {
      database.exec('pragma writable_schema = reset')
      database.enableDefensive(true)
    }
  }

  get #currentSchemaVersion(): number {
    return (this.file.run('pragma schema_version').get() as { schema_version: number }).schema_version
  }

  #endSession(): void {
    this.#session?.close()
    this.#session = null
  }
}
