/**
 * Whole numbers beyond 32 bits. The driver binds them as doubles, so `methods.ts` makes
 * integers of them. Releases did not, and their programs and data keep working:
 *
 * - an operand of arithmetic in the app's own statement stays a double, so that
 *   `used / ${5e9}` keeps its fraction;
 * - a text column got '4915112345678.0'. The verbs take such a row for the number, and warn.
 */
import type { Row, SqlValue } from '../../contract.ts'
import { shown } from '../../../std/text/escape.ts'
import type { Names } from '../../sql/validation.ts'
import type { RowSet } from './packed-rows.ts'

export const isLarge = (value: SqlValue | undefined): value is number =>
  typeof value === 'number' && value !== (value | 0) && Number.isSafeInteger(value)

const quotedOrComment = /('[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\])|--[^\n]*|\/\*[\s\S]*?\*\//g

/** For each value between these parts, whether it stands next to + - * or /, in brackets of its own or in none. */
export function operandsOf(parts: readonly string[]): boolean[] {
  const bare = parts.map((part) => part.replace(quotedOrComment, (_, quoted) => (quoted === undefined ? '' : '_')).replace(/\s/g, ''))
  return bare.slice(1).map((after, place) => {
    const before = bare[place] as string
    let depth = 0
    while (before.at(-1 - depth) === '(' && after[depth] === ')') depth += 1
    return /[-+*/]/.test(`${before.at(-1 - depth) ?? ''}${after[depth] ?? ''}`)
  })
}

type Values = readonly (SqlValue | undefined)[]

/** Names are in lower case. */
interface Table {
  /** The columns that make a text of a number. */
  readonly texts: ReadonlySet<string>
  /** The unique keys that have such a column. */
  readonly keys: readonly (readonly string[])[]
}

const columnsQuery = 'select lower(name) as name, type from pragma_table_xinfo(?)'
const keysQuery = `select json_group_array(lower(part.name)) as names
from pragma_index_list(?) as list, pragma_index_info(list.name) as part where list."unique" group by list.name`
/** https://www.sqlite.org/datatype3.html#determination_of_column_affinity */
const textAffinity = /^(?!.*int).*(?:char|clob|text)/is

/** Tables kept; an app has fewer. */
const tablesMax = 1_000

/** The columns that this thread has warned of. */
const told = new Set<string>()

/** Gives the rows of a call the spelling that a release has stored their keys in. */
export class OldKeys {
  readonly #name: string
  readonly #names: Names
  readonly #ask: (text: string, values: Values) => Row[]
  readonly #tables = new Map<string, Table>()

  constructor(name: string, names: Names, ask: (text: string, values: Values) => Row[]) {
    this.#name = name
    this.#names = names
    this.#ask = ask
  }

  /** For a verb that finds rows by these columns. Unless they are a unique key, the rows of both spellings are meant. */
  toFind(table: string, by: readonly string[], rows: RowSet): RowSet {
    const known = this.#tableFor(table, rows)
    if (known === null) return rows
    const key = by.map(lower)
    const isUnique = known.keys.some((each) => each.every((column) => key.includes(column)))
    return this.#respelled(table, known, key, rows, isUnique)
  }

  /** For a verb that may make rows: they meet the old ones in each unique key. */
  toStore(table: string, rows: RowSet): RowSet {
    const known = this.#tableFor(table, rows)
    return known === null ? rows : known.keys.reduce((spelled, key) => this.#respelled(table, known, key, spelled, true), rows)
  }

  /** Null: these rows cannot meet an old key. */
  #tableFor(table: string, rows: RowSet): Table | null {
    if (!rows.even || !rows.values.some(isLarge)) return null
    const known = this.#tables.get(table) ?? this.#read(table)
    return known.texts.size === 0 ? null : known
  }

  #read(table: string): Table {
    const columns = this.#ask(columnsQuery, [table])
    const texts = new Set(columns.filter(({ type }) => textAffinity.test(String(type))).map(({ name }) => String(name)))
    const keys = this.#ask(keysQuery, [table]).map(({ names }) => JSON.parse(String(names)) as string[])
    const known = { texts, keys: keys.filter((key) => key.some((column) => texts.has(column))) }
    if (this.#tables.size >= tablesMax) this.#tables.clear()
    if (columns.length > 0) this.#tables.set(table, known)
    return known
  }

  #respelled(table: string, { texts }: Table, key: readonly string[], rows: RowSet, isUnique: boolean): RowSet {
    if (!key.some((column) => texts.has(column))) return rows
    const columns = rows.columns.map(lower)
    const width = columns.length
    const spellings = columns.map((column, place) => {
      if (!texts.has(column) || !key.includes(column)) return null
      const numbers = rows.values.filter((value, at) => at % width === place && isLarge(value))
      // One column of several may be the first of no index: a search in it would read the whole table.
      return this.#spellings(numbers, key.length === 1 ? { table, column } : null)
    })
    if (spellings.every((each) => each === null)) return rows
    // A column of the key that is not given gets its default.
    const given = key.filter((column) => columns.includes(column))
    const text = `select 1 from ${this.#names.table(table)} where ${given.map((column) => `${this.#names.column(column)} = ?`).join(' and ')} limit 1`
    const isThere = (row: Values): boolean =>
      this.#ask(
        text,
        given.map((column) => row[columns.indexOf(column)]),
      ).length > 0
    const values: (SqlValue | undefined)[] = []
    for (let start = 0; start < rows.values.length; start += width) {
      const row = rows.values.slice(start, start + width)
      const old = row.map((value, place) => spellings[place]?.get(value) ?? value)
      const respelled = columns.filter((_, place) => !Object.is(old[place], row[place]))
      if (respelled.length === 0 || !isThere(old)) {
        values.push(...row)
        continue
      }
      for (const column of respelled) this.#warn(table, column)
      if (isThere(row)) values.push(...row, ...(isUnique ? [] : old))
      else values.push(...old)
    }
    return { ...rows, values }
  }

  /** The old spellings of these numbers, or only those that a column has; null: none. */
  #spellings(numbers: Values, within: { table: string; column: string } | null): ReadonlyMap<unknown, SqlValue | undefined> | null {
    if (numbers.length === 0) return null
    let text =
      'with headrace_given as (select value, cast(value + 0.0 as text) as old from json_each(?)) select value, old from headrace_given'
    if (within !== null) {
      const name = this.#names.column(within.column)
      text += ` where old in (select ${name} from ${this.#names.table(within.table)} where ${name} in (select old from headrace_given))`
    }
    const found = this.#ask(text, [JSON.stringify(numbers)])
    return found.length === 0 ? null : new Map(found.map(({ value, old }) => [value, old]))
  }

  #warn(table: string, column: string): void {
    const message = `SQLite '${this.#name}' has whole numbers that an earlier Headrace stored with '.0' in the text column ${table}.${column}. The database methods find these rows, but your own sql does not. Correct them with the statement in docs/operate/upgrading.md, "large numbers in text columns of SQLite".`
    if (told.has(message)) return
    told.add(message)
    process.emitWarning(shown(message), { code: 'HEADRACE_OLD_KEYS' })
  }
}

const lower = (name: string): string => name.toLowerCase()
