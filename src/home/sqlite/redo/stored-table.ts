/** A table of a SQLite file as redo sees it, and a way to take its rows out and put them back with their rowids. */
import type { StatementSyncInstance } from '@photostructure/sqlite'

/** Returns the prepared statement for a text, from the file's cache. */
export type Prepare = (text: string) => StatementSyncInstance

/** The three names of the rowid. A column with such a name hides it. */
export const rowidNames = ['_rowid_', 'rowid', 'oid']

/** All names except `name` are quoted for SQL. */
export interface StoredTable {
  readonly name: string
  readonly target: string
  /** The columns that are not generated, in the order of the table. */
  readonly columns: readonly string[]
  readonly keys: readonly string[]
  /** Null unless the table has a rowid that is separate from its primary key, and that SQL can name. */
  readonly rowid: string | null
}

export function quoted(name: string): string {
  return `"${name.replaceAll('"', '""')}"`
}

export function literal(text: string): string {
  return `'${text.replaceAll("'", "''")}'`
}

/** An `integer primary key` is the rowid, and is the only primary key that has no index. */
const separateRowid = `
  select 1 from pragma_table_list(?1) as t, pragma_index_list(?1, 'main') as i where t.schema = 'main' and not t.wr and i.origin = 'pk'`

/** A table that does not exist has no columns. */
export function storedTable(prepare: Prepare, name: string): StoredTable {
  type Column = { name: string; pk: number; hidden: number }
  const all = prepare("select name, pk, hidden from pragma_table_xinfo(?, 'main')").all(name) as Column[]
  const names = (columns: readonly Column[]): string[] => columns.map((column) => quoted(column.name))
  const rowid = rowidNames.find((each) => !all.some((column) => column.name.toLowerCase() === each)) ?? null
  return {
    name,
    target: `main.${quoted(name)}`,
    columns: names(all.filter(({ hidden }) => hidden === 0)),
    keys: names(all.filter(({ pk }) => pk > 0)),
    rowid: prepare(separateRowid).get(name) === undefined ? null : rowid,
  }
}

/** A temporary table that holds rows of a stored table. Its columns have no affinity, so every value stays as it is. */
export class RowStash {
  readonly #prepare: Prepare
  readonly #table: StoredTable
  readonly #name: string
  readonly #columns: readonly string[]

  /** The table is kept for the next use, because a change of the schema makes SQLite prepare every statement again. */
  constructor(prepare: Prepare, table: StoredTable, purpose: string) {
    this.#prepare = prepare
    this.#table = table
    this.#columns = table.columns.map((_, index) => `c${index}`)
    this.#name = `temp.headrace_aside_${purpose}_${table.columns.length}`
    prepare(`create table if not exists ${this.#name} (row, ${this.#columns})`).run()
  }

  /** The statement that copies rows here. `from` is the rest of a select, and calls the stored table `t`. */
  copy(from: string, { rowid, values }: { readonly rowid?: string; readonly values?: readonly string[] } = {}): StatementSyncInstance {
    const table = this.#table
    const row = rowid ?? (table.rowid === null ? 'null' : `t.${table.rowid}`)
    return this.#prepare(`insert into ${this.#name} select ${row}, ${values ?? table.columns.map((column) => `t.${column}`)} from ${from}`)
  }

  /** Moves the rows into the stored table. A row gets a new rowid only if another program has taken its own. */
  restore(onConflict: 'abort' | 'ignore'): void {
    const { target, columns, rowid } = this.#table
    const statements =
      rowid === null
        ? [`insert or ${onConflict} into ${target} (${columns}) select ${this.#columns} from ${this.#name}`]
        : [
            `update ${this.#name} as a set row = null where exists (select 1 from ${target} as t where t.${rowid} = a.row)`,
            `insert or ${onConflict} into ${target} (${rowid}, ${columns}) select * from ${this.#name} order by row is null`,
          ]
    for (const text of [...statements, `delete from ${this.#name}`]) this.#prepare(text).run()
  }
}
