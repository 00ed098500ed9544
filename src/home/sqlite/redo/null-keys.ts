/**
 * Finds rows with null in their primary key, which SQLite allows. No changeset
 * has them, so that a file beside home would lose them in a crash, or at once.
 *
 * Triggers of the connection note each such row as it comes and goes, so a batch
 * without one pays next to nothing. Within a batch there may be some: triggers of
 * the app may give a new row its key. What counts is what is left at the end.
 *
 * No trigger tells when `replace` removes such a row. So a batch may do that, and
 * its redo makes room for itself.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { AppFile } from '../file.ts'
import { literal, type Prepare, quoted, RowStash, storedTable } from './stored-table.ts'

interface Note {
  readonly name: string
  readonly row: number
  readonly comes: 0 | 1
}

/** An `integer primary key` has no index of its own, and null there asks for the next number. */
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

  /** Creates the triggers for the current tables. The caller has dropped the old triggers, and has no transaction open. */
  watch(): void {
    const { database } = this.#file
    this.#columns = tablesIn(database)
    database.exec('create temp table if not exists headrace_keyless (name text, row integer, comes integer)')
    for (const [index, [name, columns]] of [...this.#columns].entries()) database.exec(triggersOf(index, name, columns))
  }

  /** Throws 'table-without-key' when the open transaction has left, changed or deleted such a row. */
  check(): void {
    if (this.#columns.size === 0) return
    const notes = this.#file.run('select name, row, comes from headrace_keyless order by rowid').all() as unknown as Note[]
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
    if (notes.length > 0) this.#file.run('delete from headrace_keyless').run()
  }

  /**
   * Applies redo that does not fit the rows of the file, in the open transaction.
   * A row that its batch has replaced may be in the way: all rows with null in
   * their key are taken out, and those that have room beside the redo put back.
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
    return this.#file.run(`select 1 from main.${quoted(name)} where _rowid_ = ? and ${hasNull(columns)}`).get(row) !== undefined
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

/** The tables that can have such rows, with the columns of their keys. */
function tablesIn(database: DatabaseSyncInstance): Map<string, readonly string[]> {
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
