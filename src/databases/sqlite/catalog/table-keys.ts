/**
 * What an upsert must know of the keys of its table: the primary key, which it leaves
 * as it is, and partial unique indexes, which SQLite takes only from a statement that
 * repeats their predicate. And what `returning` must know to find a row again.
 */
import type { Row } from '../../contract.ts'

/** Names are in lower case. */
interface UniqueKey {
  readonly columns: readonly string[]
  /** Null: it has all rows. */
  readonly predicate: string | null
}

export interface TableKeyInfo {
  readonly primary: readonly string[]
  readonly unique: readonly UniqueKey[]
  /** The quoted columns that tell rows apart. None: a view. */
  readonly identity: readonly string[]
  readonly hasTriggers: boolean
  /** Of the schema that they were read from. */
  readonly version: unknown
}

const primaryQuery = 'select lower(name) as name from pragma_table_info(?) where pk > 0'
const uniqueQuery = `select (select json_group_array(lower(name)) from pragma_index_info(list.name)) as names,
  (select sql from sqlite_master where list.partial and type = 'index' and name = list.name) as text
from pragma_index_list(?) as list where list."unique"`
const rowidQuery = "select 1 from pragma_table_list(?) where type = 'table' and not wr"
const triggersQuery = "select 1 from sqlite_master where type = 'trigger' and tbl_name = ? collate nocase"

/** What may hold the word, and the word. An index has no subquery, so the first one begins its predicate. */
const wherePattern = /'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|\/\*[\s\S]*?\*\/|\b(where)\b/gi

/** Tables kept; an app has fewer. */
const tablesMax = 1_000

export class TableKeys {
  readonly #query: (text: string, values: readonly string[]) => Row[]
  readonly #cache = new Map<string, TableKeyInfo>()

  constructor(query: (text: string, values: readonly string[]) => Row[]) {
    this.#query = query
  }

  /** As they are now. */
  get(table: string): TableKeyInfo {
    const cached = this.#cache.get(table)
    const version = this.#query('pragma schema_version', [])[0]?.['schema_version']
    if (cached !== undefined && cached.version === version) return cached
    const primary = this.#query(primaryQuery, [table]).map(({ name }) => String(name))
    const keys: TableKeyInfo = {
      primary,
      unique: this.#query(uniqueQuery, [table]).map(({ names, text }) => ({
        columns: JSON.parse(String(names)) as string[],
        predicate: typeof text === 'string' ? predicateOf(text) : null,
      })),
      identity: this.#query(rowidQuery, [table]).length > 0 ? ['_rowid_'] : primary.map((name) => `"${name.replaceAll('"', '""')}"`),
      hasTriggers: this.#query(triggersQuery, [table]).length > 0,
      version,
    }
    if (this.#cache.size >= tablesMax) this.#cache.clear()
    this.#cache.set(table, keys)
    return keys
  }
}

/** Of the partial indexes on these columns. None where an index on them has all rows. */
export function predicatesOf({ primary, unique }: TableKeyInfo, key: readonly string[]): readonly string[] {
  if (areSame(primary, key)) return []
  const predicates = unique.filter(({ columns }) => areSame(columns, key)).map(({ predicate }) => predicate)
  return predicates.every((each) => each !== null) ? predicates : []
}

const areSame = (columns: readonly string[], key: readonly string[]): boolean =>
  columns.length === key.length && key.every((column) => columns.includes(column.toLowerCase()))

/** With a line break, since it may end in a comment. */
function predicateOf(createIndex: string): string {
  const word = [...createIndex.matchAll(wherePattern)].find(([, where]) => where !== undefined)
  return `${createIndex.slice(word?.index)}\n`
}
