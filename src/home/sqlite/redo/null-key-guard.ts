/**
 * Detects rows that have null in their primary key, which SQLite allows. Changesets omit these rows, so a file other
 * than home would lose them, either in a crash or immediately.
 *
 * Temporary triggers record each insertion and removal of such a row, so a batch without such rows has almost no
 * overhead. Such rows may exist during a batch, because the app's triggers may assign the key after the insert. Only
 * the rows that remain at the end of the batch are refused.
 *
 * No trigger fires when `replace` removes such a row. So a batch may remove a row in that way, and replaying the redo
 * removes the conflicting row again.
 */
import type { DatabaseSync } from 'node:sqlite'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { AppFile } from '../app-file.ts'
import { literal, type Prepare, quoted, RowStash, storedTable } from './replay-table-metadata.ts'

interface Note {
  readonly name: string
  readonly row: number
  readonly comes: 0 | 1
}

/** Excludes an `integer primary key`, which has no separate index, because SQLite replaces its null with the next number. */
const keysWithNull = `
  select t.name, json_group_array(c.name) as columns from pragma_table_list as t, pragma_table_info(t.name) as c
  where t.schema = 'main' and t.type = 'table' and c.pk > 0 and c."notnull" = 0
    and exists (select 1 from pragma_index_list(t.name) where origin = 'pk')
  group by t.name`

export class NullKeyGuard {
  readonly #file: AppFile
  #columns: ReadonlyMap<string, readonly string[]> = new Map()

  constructor(file: AppFile) {
    this.#file = file
  }

  /** Creates the triggers for the current tables. The old triggers must have been dropped, and no transaction may be open. */
  watch(): void {
    const { database } = this.#file
    this.#columns = tablesIn(database)
    database.exec('create temp table if not exists headrace_keyless (name text, row integer, comes integer)')
    for (const [index, [name, columns]] of [...this.#columns].entries()) database.exec(triggersOf(index, name, columns))
  }

  /** Throws 'table-without-key' if the transaction has left a new row with a null key, or changed or deleted an existing one. */
  check(): void {
    if (this.#columns.size === 0) return
    const notes = this.#file.statement('select name, row, comes from headrace_keyless order by rowid').all() as unknown as Note[]
    const left = new Map<string, Note>()
    for (const note of notes) {
      const key = `${note.row} ${note.name}`
      if (note.comes === 1) left.set(key, note)
      else if (!left.delete(key))
        throw this.#refusal(
          note.name,
          'Headrace cannot change an existing row that has such a key. Use another program to give the row a key or to delete it.',
        )
    }
    for (const note of left.values())
      if (this.#exists(note)) throw this.#refusal(note.name, 'Give each row a value in every primary key column.')
    if (notes.length > 0) this.#file.statement('delete from headrace_keyless').run()
  }

  /**
   * Retries redo that conflicted with the file's rows, inside the open transaction. The conflict may come from a row
   * with a null key that the original batch replaced. So this method removes all rows with null in their primary key,
   * applies the redo, and reinserts the rows that do not conflict.
   */
  applyWithoutNullKeys(prepare: Prepare, apply: () => boolean): boolean {
    const { database } = this.#file
    const stashes = [...tablesIn(database)].map(([name, columns], index) => {
      const table = storedTable(prepare, name)
      const rows = `${table.target} as t where ${hasNull(columns)}`
      const stash = new RowStash(prepare, table, `keyless_${index}`)
      stash.copy(rows).run()
      database.exec(`delete from ${rows}`)
      return stash
    })
    const applied = apply()
    if (applied) for (const stash of stashes) stash.restore('ignore')
    return applied
  }

  #exists({ name, row }: Note): boolean {
    const columns = this.#columns.get(name) ?? []
    return this.#file.statement(`select 1 from main.${quoted(name)} where _rowid_ = ? and ${hasNull(columns)}`).get(row) !== undefined
  }

  #refusal(table: string, remedy: string): HeadraceError {
    const { name } = this.#file
    const columns = this.#columns.get(table)?.join(', ')
    return new HeadraceError(
      'table-without-key',
      `A row of table '${table}' of SQLite '${name}' has null in its primary key (${columns}), so its changes could not be replayed after a crash. ${remedy}`,
      { details: { database: name, table } },
    )
  }
}

/** Returns the tables whose primary key can contain null, each with its nullable key columns. */
function tablesIn(database: DatabaseSync): Map<string, readonly string[]> {
  const found = database.prepare(keysWithNull).all() as { name: string; columns: string }[]
  return new Map(found.map(({ name, columns }) => [name, JSON.parse(columns) as string[]]))
}

function hasNull(columns: readonly string[], row = ''): string {
  return `(${columns.map((column) => `${row}${quoted(column)} is null`).join(' or ')})`
}

function triggersOf(index: number, name: string, columns: readonly string[]): string {
  const [before, after] = [hasNull(columns, 'old.'), hasNull(columns, 'new.')]
  const text = literal(name)
  const logRemoved = `insert into headrace_keyless select ${text}, old._rowid_, 0 where ${before};`
  const logAdded = `insert into headrace_keyless select ${text}, new._rowid_, 1 where ${after};`
  const trigger = (event: string, when: string, notes: string): string =>
    `create temp trigger headrace_keyless_${event}_${index} after ${event} on main.${quoted(name)} when ${when} begin ${notes} end;`
  return [
    trigger('insert', after, logAdded),
    trigger('update', `${before} or ${after}`, logRemoved + logAdded),
    trigger('delete', before, logRemoved),
  ].join('\n')
}
