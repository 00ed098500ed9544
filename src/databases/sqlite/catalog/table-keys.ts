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

export interface Keys {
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
const wheres = /'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|\/\*[\s\S]*?\*\/|\b(where)\b/gi

/** Tables kept; an app has fewer. */
const tablesMax = 1_000

export class TableKeys {
  readonly #ask: (text: string, values: readonly string[]) => Row[]
  readonly #known = new Map<string, Keys>()

  constructor(ask: (text: string, values: readonly string[]) => Row[]) {
    this.#ask = ask
  }

  /** As they are now. */
  of(table: string): Keys {
    const known = this.#known.get(table)
    const version = this.#ask('pragma schema_version', [])[0]?.['schema_version']
    if (known !== undefined && known.version === version) return known
    const primary = this.#ask(primaryQuery, [table]).map(({ name }) => String(name))
    const keys: Keys = {
      primary,
      unique: this.#ask(uniqueQuery, [table]).map(({ names, text }) => ({
        columns: JSON.parse(String(names)) as string[],
        predicate: typeof text === 'string' ? predicateOf(text) : null,
      })),
      identity: this.#ask(rowidQuery, [table]).length > 0 ? ['_rowid_'] : primary.map((name) => `"${name.replaceAll('"', '""')}"`),
      hasTriggers: this.#ask(triggersQuery, [table]).length > 0,
      version,
    }
    if (this.#known.size >= tablesMax) this.#known.clear()
    this.#known.set(table, keys)
    return keys
  }
}

/** Of the partial indexes on these columns. None where an index on them has all rows. */
export function predicatesOf({ primary, unique }: Keys, key: readonly string[]): readonly string[] {
  if (areSame(primary, key)) return []
  const predicates = unique.filter(({ columns }) => areSame(columns, key)).map(({ predicate }) => predicate)
  return predicates.every((each) => each !== null) ? predicates : []
}

const areSame = (columns: readonly string[], key: readonly string[]): boolean =>
  columns.length === key.length && key.every((column) => columns.includes(column.toLowerCase()))

/** With a line break, since it may end in a comment. */
function predicateOf(createIndex: string): string {
  const word = [...createIndex.matchAll(wheres)].find(([, where]) => where !== undefined)
  return `${createIndex.slice(word?.index)}\n`
}
