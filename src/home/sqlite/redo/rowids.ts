/**
 * Records and restores the rowids of tables whose primary key is not the rowid. A changeset does not include these
 * rowids.
 *
 * Temporary triggers record the rowid of each row that is inserted, or whose key or rowid is updated. At the end of the
 * batch, these rows are collected in one JSONB list of `[rowid, ...key]` per table.
 */
import type { AppFile } from '../app-file.ts'
import { type Prepare, RowStash, rowidNames, type StoredTable, storedTable } from './replay-table-metadata.ts'

export class RowidRecorder {
  readonly #file: AppFile
  /** Each table has the query for its list of changed rowids. The triggers identify a table by its index in this array. */
  #tables: readonly { readonly name: string; readonly query: string }[] = []

  constructor(file: AppFile) {
    this.#file = file
  }

  /** Creates the triggers for the current tables. The old triggers must have been dropped, and no transaction may be open. */
  watch(prepare: Prepare): void {
    const { database } = this.#file
    const names = prepare("select name from pragma_table_list where schema = 'main' and type = 'table'").all() as {
      name: string
    }[]
    const tables = names.map(({ name }) => storedTable(prepare, name)).filter(({ rowid }) => rowid !== null)
    database.exec('create temp table if not exists headrace_rowid (table_index integer, row integer)')
    for (const [index, table] of tables.entries()) database.exec(triggersOf(table, index))
    this.#tables = tables.map((table, index) => ({ name: table.name, query: listQuery(table, index) }))
  }

  /** Returns the list of rowids that the open transaction has assigned in each table, and clears the recorded rowids. */
  take(): Map<string, Uint8Array> {
    const lists = new Map<string, Uint8Array>()
    if (this.#tables.length === 0) return lists
    const noted = this.#file.statement('select distinct table_index as tableIndex from temp.headrace_rowid').all() as {
      tableIndex: number
    }[]
    for (const { name, query } of noted.flatMap(({ tableIndex }) => this.#tables[tableIndex] ?? []))
      lists.set(name, (this.#file.statement(query).get() as { list: Uint8Array }).list)
    if (noted.length > 0) this.#file.statement('delete from temp.headrace_rowid').run()
    return lists
  }
}

/** An update that sets neither the key nor the rowid fires no trigger, so it has no overhead. */
function triggersOf({ target, keys, rowid }: StoredTable, index: number): string {
  const note = `on ${target} begin insert into headrace_rowid values (${index}, new.${rowid}); end;`
  return `create temp trigger headrace_rowid_insert_${index} after insert ${note}
    create temp trigger headrace_rowid_update_${index} after update of ${[...keys, ...rowidNames]} ${note}`
}

/** JSON has no blobs, so a blob becomes an array that holds its hex string. `quote` preserves all digits of a real. */
function listQuery({ target, keys, rowid }: StoredTable, index: number): string {
  const values = keys.map(
    (key) => `case typeof(${key}) when 'blob' then json_array(hex(${key})) when 'real' then json(quote(${key})) else ${key} end`,
  )
  return `select jsonb_group_array(json_array(${rowid}, ${values})) as list from ${target}
    where ${rowid} in (select row from temp.headrace_rowid where table_index = ${index})`
}

/** Runs after the replay. Rows may have to swap rowids, so all affected rows are removed before any is reinserted. */
export function restoreRowids(prepare: Prepare, name: string, list: Uint8Array): void {
  const table = storedTable(prepare, name)
  const { target, keys, rowid } = table
  if (rowid === null) return
  const matches = keys.map((key, index) => {
    const path = `'$[${index + 1}]'`
    return `t.${key} = iif(json_type(l.value, ${path}) = 'array', unhex(l.value -> ${path} ->> 0), l.value ->> ${path})`
  })
  const misplaced = `json_each(?) as l cross join ${target} as t on ${matches.join(' and ')} where t.${rowid} <> l.value ->> 0`
  const stash = new RowStash(prepare, table, 'replay')
  stash.copy(misplaced, { rowid: 'l.value ->> 0' }).run(list)
  prepare(`delete from ${target} where ${rowid} in (select t.${rowid} from ${misplaced})`).run(list)
  stash.restore('abort')
}
