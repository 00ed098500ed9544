/**
 * Records and restores the numbers that a changeset lacks: the rowids of tables
 * whose primary key is not the rowid, and the counters of AUTOINCREMENT.
 *
 * Temporary triggers note each rowid that is given to a row or to a new key. At the
 * end of the batch, each table gets a JSONB list of `[rowid, ...key]` for these rows.
 * The lists travel in the changeset, as rows of a table that no file has. Earlier
 * releases skip that table, and their redo has no lists.
 */
import type { TableChanges } from './changeset.ts'
import type { AppFile } from './file.ts'
import { type Prepare, RowsAside, rowidNames, type StoredTable, statementCache, storedTable } from './stored-table.ts'

/** The name under which a changeset has the lists. */
export const rowidSection = 'headrace_rowids'

const sequence = 'sqlite_sequence'
const sequenceList = `select jsonb_group_array(jsonb_array(rowid, cast(name as text), cast(seq as integer))) as list from ${sequence}`

export class RowidRecorder {
  readonly #file: AppFile
  /** For each watched table, the query for its list. The notes refer to a table by its index here. */
  #tables: readonly { readonly name: string; readonly query: string }[] = []
  #hasSequence = false
  #sequenceBefore: Uint8Array | null = null

  constructor(file: AppFile) {
    this.#file = file
  }

  /** Creates the triggers for the current tables. The caller has dropped the old triggers, and has no transaction open. */
  watch(): void {
    const { database } = this.#file
    const prepare = statementCache(database)
    const names = prepare("select name from pragma_table_list where schema = 'main' and type = 'table'").all() as {
      name: string
    }[]
    const tables = names.map(({ name }) => storedTable(prepare, name)).filter(({ rowid }) => rowid !== null)
    database.exec('create temp table if not exists headrace_rowid (owner integer, row integer)')
    for (const [index, table] of tables.entries()) database.exec(triggersOf(table, index))
    this.#tables = tables.map((table, index) => ({ name: table.name, query: listQuery(table, index) }))
    this.#hasSequence = names.some(({ name }) => name === sequence)
  }

  /** Call at the start of each transaction. */
  begin(): void {
    this.#sequenceBefore = this.#hasSequence ? this.#list(sequenceList) : null
  }

  /**
   * Returns the lists of the open transaction, by table. Replaying rows moves the
   * counters, so a transaction with any change lists them even if they are unchanged.
   */
  take(hasChanges: boolean): Map<string, Uint8Array> {
    const lists = new Map<string, Uint8Array>()
    if (this.#tables.length > 0) {
      const noted = this.#file.run('select distinct owner from temp.headrace_rowid').all() as { owner: number }[]
      for (const { name, query } of noted.flatMap(({ owner }) => this.#tables[owner] ?? [])) lists.set(name, this.#list(query))
      if (noted.length > 0) this.#file.run('delete from temp.headrace_rowid').run()
    }
    if (this.#sequenceBefore !== null) {
      const list = this.#list(sequenceList)
      if (hasChanges || lists.size > 0 || Buffer.compare(list, this.#sequenceBefore) !== 0) lists.set(sequence, list)
    }
    return lists
  }

  #list(query: string): Uint8Array {
    return (this.#file.run(query).get() as { list: Uint8Array }).list
  }
}

/** An update that sets neither the key nor the rowid runs no trigger, and costs nothing. */
function triggersOf({ target, keys, rowid }: StoredTable, index: number): string {
  const note = `on ${target} begin insert into headrace_rowid values (${index}, new.${rowid}); end;`
  return `create temp trigger headrace_rowid_insert_${index} after insert ${note}
    create temp trigger headrace_rowid_update_${index} after update of ${[...keys, ...rowidNames]} ${note}`
}

/** JSON has no blobs, so a blob becomes a list with its hex digits. `quote` keeps all digits of a real. */
function listQuery({ target, keys, rowid }: StoredTable, index: number): string {
  const values = keys.map(
    (key) => `case typeof(${key}) when 'blob' then json_array(hex(${key})) when 'real' then json(quote(${key})) else ${key} end`,
  )
  return `select jsonb_group_array(json_array(${rowid}, ${values})) as list from ${target}
    where ${rowid} in (select row from temp.headrace_rowid where owner = ${index})`
}

/** Applies the lists of a batch whose rows have been replayed. */
export function restoreRowids(prepare: Prepare, { changes }: TableChanges): void {
  for (const { after } of changes) {
    const [{ text }, list] = after as [{ text: Buffer }, Buffer]
    const name = text.toString()
    if (name !== sequence) renumber(prepare, storedTable(prepare, name), list)
    else {
      prepare(`delete from ${sequence}`).run()
      prepare(`insert into ${sequence} (rowid, name, seq) select value ->> 0, value ->> 1, value ->> 2 from json_each(?)`).run(list)
    }
  }
}

/** Rows may have to swap their rowids, so all of them are taken out before any is put back. */
function renumber(prepare: Prepare, table: StoredTable, list: Uint8Array): void {
  const { target, keys, rowid } = table
  if (rowid === null) return
  const matches = keys.map((key, index) => {
    const path = `'$[${index + 1}]'`
    return `t.${key} = iif(json_type(l.value, ${path}) = 'array', unhex(l.value -> ${path} ->> 0), l.value ->> ${path})`
  })
  const misplaced = `json_each(?) as l cross join ${target} as t on ${matches.join(' and ')} where t.${rowid} <> l.value ->> 0`
  const aside = new RowsAside(prepare, table, 'replay')
  aside.copy(misplaced, { rowid: 'l.value ->> 0' }).run(list)
  prepare(`delete from ${target} where ${rowid} in (select t.${rowid} from ${misplaced})`).run(list)
  aside.putBack('abort')
}
