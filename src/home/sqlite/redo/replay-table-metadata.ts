/**
 * Describes a SQLite table for the replay of redo, and provides a way to remove rows temporarily and reinsert them with
 * the same rowids.
 */
import type { StatementSync } from 'node:sqlite'

/** Returns the prepared statement for an SQL text, from the file's statement cache. */
export type Prepare = (text: string) => StatementSync

/** SQLite's three names for the rowid. If a column has one of these names, that name refers to the column instead. */
export const rowidNames = ['_rowid_', 'rowid', 'oid']

/** The structure of a table. All identifiers except the `name` field are quoted for use in SQL. */
export interface StoredTable {
  readonly name: string
  readonly target: string
  /** The columns that are not generated, in the order of the table. */
  readonly columns: readonly string[]
  readonly keys: readonly string[]
  /** A name for the rowid. Null if the table has none separate from its primary key, or if columns use all three names. */
  readonly rowid: string | null
}

export function quoted(name: string): string {
  return `"${name.replaceAll('"', '""')}"`
}

export function literal(text: string): string {
  return `'${text.replaceAll("'", "''")}'`
}

/**
 * Returns a row if the table has a rowid separate from its primary key. An `integer primary key` is the rowid, and is
 * the only primary key without an index.
 */
const separateRowid = `
  select 1 from pragma_table_list(?1) as t, pragma_index_list(?1, 'main') as i where t.schema = 'main' and not t.wr and i.origin = 'pk'`

/** If the table does not exist, the result has no columns. */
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

/** A temporary table with copies of a table's rows. Its columns have no type affinity, so SQLite converts no values. */
export class RowStash {
  readonly #prepare: Prepare
  readonly #table: StoredTable
  readonly #name: string
  readonly #columns: readonly string[]

  /** The temporary table is reused instead of dropped, because every schema change makes SQLite prepare all statements again. */
  constructor(prepare: Prepare, table: StoredTable, purpose: string) {
    this.#prepare = prepare
    this.#table = table
    this.#columns = table.columns.map((_, index) => `c${index}`)
    this.#name = `temp.headrace_aside_${purpose}_${table.columns.length}`
    prepare(`create table if not exists ${this.#name} (row, ${this.#columns})`).run()
  }

  /** Returns a statement that stashes rows. `from` is the SQL that follows FROM, and must call the source table `t`. */
  copy(from: string, { rowid, values }: { readonly rowid?: string; readonly values?: readonly string[] } = {}): StatementSync {
    const table = this.#table
    const row = rowid ?? (table.rowid === null ? 'null' : `t.${table.rowid}`)
    return this.#prepare(`insert into ${this.#name} select ${row}, ${values ?? table.columns.map((column) => `t.${column}`)} from ${from}`)
  }

  /** Moves the stashed rows back. A row gets a new rowid only if another program has used its old one. */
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
