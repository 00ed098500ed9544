/**
 * Reads and caches the keys of SQLite tables.
 *
 * An upsert needs the primary key, because it must not change those columns. It also needs the partial unique indexes,
 * because SQLite accepts such an index as a conflict target only if the statement repeats the index's predicate. The
 * `returning` option needs the columns that identify a row, so that it can read the row again. The checks and the
 * generated columns determine which values a write may propose.
 */
import type { Row } from '../../contract.ts'
import { mentionedIn } from '../../sql/table-schema.ts'
import { expressionsIn } from './declared-tables.ts'
import { asciiLowerCase, quoteIdentifier } from '../../../std/text/sql-names.ts'

/** Column names are in lower case. */
interface UniqueKey {
  readonly columns: readonly string[]
  /** The collation in which the index compares each column. It may differ from the column's own collation. */
  readonly collations: readonly string[]
  /** The WHERE clause of a partial index, or null if the index covers all rows. */
  readonly predicate: string | null
}

export interface TableKeyInfo {
  readonly primary: readonly string[]
  readonly unique: readonly UniqueKey[]
  /** The quoted names of the columns that identify a row. Empty for a view. */
  readonly identity: readonly string[]
  readonly hasTriggers: boolean
  /** The generated columns, in lower case. */
  readonly generated: readonly string[]
  /** The SQL of each column's default value, by the column's name in lower case. Does not include generated columns. */
  readonly defaults: ReadonlyMap<string, string>
  /** Returns true if a check may read the column, directly or through a generated column. */
  isChecked(column: string): boolean
  /** The file's `schema_version` when the keys were read. */
  readonly version: unknown
}

const columnsQuery = 'select lower(name) as name, pk, hidden, dflt_value from pragma_table_xinfo(?)'
const createQuery = "select sql from sqlite_master where type = 'table' and name = ? collate nocase"
const uniqueQuery = `select (select json_group_array(lower(name)) from pragma_index_info(list.name)) as names,
  (select json_group_array(lower(coll)) from pragma_index_xinfo(list.name) where key) as collations,
  (select sql from sqlite_master where list.partial and type = 'index' and name = list.name) as text
from pragma_index_list(?) as list where list."unique"`
const rowidQuery = "select 1 from pragma_table_list(?) where type = 'table' and not wr"
const triggersQuery = "select 1 from sqlite_master where type = 'trigger' and tbl_name = ? collate nocase"

/**
 * Matches the keyword WHERE, and also quoted text and comments so that a WHERE inside them is skipped. An index
 * definition cannot contain a subquery, so the first WHERE keyword starts the index's predicate.
 */
const wherePattern = /'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|\/\*[\s\S]*?\*\/|\b(where)\b/gi

const tablesMax = 1_000

export class TableKeys {
  readonly #query: (text: string, values: readonly string[]) => Row[]
  readonly #cache = new Map<string, TableKeyInfo>()

  constructor(query: (text: string, values: readonly string[]) => Row[]) {
    this.#query = query
  }

  /** Reads the keys again if the schema has changed since they were cached. */
  get(table: string): TableKeyInfo {
    const cached = this.#cache.get(table)
    const version = this.#query('pragma schema_version', [])[0]?.['schema_version']
    if (cached !== undefined && cached.version === version) return cached
    const columns = this.#query(columnsQuery, [table])
    const primary = columns.filter(({ pk }) => pk !== 0).map(({ name }) => String(name))
    const create = String(this.#query(createQuery, [table])[0]?.['sql'])
    const keys: TableKeyInfo = {
      primary,
      unique: this.#query(uniqueQuery, [table]).map(({ names, collations, text }) => ({
        columns: JSON.parse(String(names)) as string[],
        collations: JSON.parse(String(collations)) as string[],
        predicate: typeof text === 'string' ? predicateOf(text) : null,
      })),
      identity: this.#query(rowidQuery, [table]).length > 0 ? ['_rowid_'] : primary.map(quoteIdentifier),
      hasTriggers: this.#query(triggersQuery, [table]).length > 0,
      // In `hidden`, 2 and 3 stand for the two kinds of generated columns.
      generated: columns.filter(({ hidden }) => Number(hidden) >= 2).map(({ name }) => String(name)),
      defaults: new Map(columns.filter(({ hidden }) => hidden === 0).map(({ name, dflt_value }) => [String(name), String(dflt_value)])),
      isChecked: mentionedIn(/\bcheck\b/i.test(create) ? expressionsIn(create) : []),
      version,
    }
    if (this.#cache.size >= tablesMax) this.#cache.clear()
    this.#cache.set(table, keys)
    return keys
  }
}

/** Returns an empty list if the primary key or a non-partial unique index has the `key` columns. */
export function predicatesOf({ primary, unique }: TableKeyInfo, key: readonly string[]): readonly string[] {
  if (areSame(primary, key)) return []
  const predicates = unique.filter(({ columns }) => areSame(columns, key)).map(({ predicate }) => predicate)
  return predicates.every((each) => each !== null) ? predicates : []
}

/** Returns null if the `key` columns have no unique index, or several with different collations. */
export function collationsOf({ primary, unique }: TableKeyInfo, key: readonly string[]): readonly string[] | null {
  const [first, ...others] = unique
    .filter(({ columns }) => areSame(columns, key))
    .map(({ columns, collations }) => key.map((column) => collations[columns.indexOf(asciiLowerCase(column))] as string))
  // An INTEGER PRIMARY KEY has no index.
  if (first === undefined) return areSame(primary, key) ? ['binary'] : null
  return others.every((other) => other.join() === first.join()) ? first : null
}

const areSame = (columns: readonly string[], key: readonly string[]): boolean =>
  columns.length === key.length && key.every((column) => columns.includes(asciiLowerCase(column)))

/** A line break is appended, because the WHERE clause may end in a line comment. */
function predicateOf(createIndex: string): string {
  const word = [...createIndex.matchAll(wherePattern)].find(([, where]) => where !== undefined)
  return `${createIndex.slice(word?.index)}\n`
}
