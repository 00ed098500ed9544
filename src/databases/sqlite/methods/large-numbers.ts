/**
 * Whole numbers beyond 32 bits. The driver binds them as doubles, so `methods.ts` makes
 * integers of them. Releases did not, and their programs and data keep working:
 *
 * - an operand of arithmetic in the app's own statement stays a double, so that
 *   `used / ${5e9}` keeps its fraction;
 * - a text column got '4915112345678.0'. The verbs take such a row for the number, and warn.
 */
import type { Row, SqlValue } from '../../contract.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import type { IdentifierQuoter } from '../../sql/validation.ts'
import type { PackedRows } from './packed-rows.ts'

export const isLargeInteger = (value: SqlValue | undefined): value is number =>
  typeof value === 'number' && value !== (value | 0) && Number.isSafeInteger(value)

const quotedOrComment = /('[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\])|--[^\n]*|\/\*[\s\S]*?\*\//g

/** For each value between these parts, whether it stands next to + - * or /, in brackets of its own or in none. */
export function findArithmeticOperands(parts: readonly string[]): boolean[] {
  const bare = parts.map((part) => part.replace(quotedOrComment, (_, quoted) => (quoted === undefined ? '' : '_')).replace(/\s/g, ''))
  return bare.slice(1).map((after, index) => {
    const before = bare[index] as string
    let depth = 0
    while (before.at(-1 - depth) === '(' && after[depth] === ')') depth += 1
    return /[-+*/]/.test(`${before.at(-1 - depth) ?? ''}${after[depth] ?? ''}`)
  })
}

type Values = readonly (SqlValue | undefined)[]

/** Names are in lower case. */
interface TextKeyInfo {
  /** The columns that make a text of a number. */
  readonly textColumns: ReadonlySet<string>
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
const warned = new Set<string>()

/** Gives the rows of a call the spelling that a release has stored their keys in. */
export class LegacyKeys {
  readonly #name: string
  readonly #names: IdentifierQuoter
  readonly #query: (text: string, values: Values) => Row[]
  readonly #tables = new Map<string, TextKeyInfo>()

  constructor(name: string, names: IdentifierQuoter, query: (text: string, values: Values) => Row[]) {
    this.#name = name
    this.#names = names
    this.#query = query
  }

  /** For a verb that finds rows by these columns. Unless they are a unique key, the rows of both spellings are meant. */
  forLookup(table: string, keyColumns: readonly string[], rows: PackedRows): PackedRows {
    const info = this.#tableFor(table, rows)
    if (info === null) return rows
    const key = keyColumns.map(lower)
    const isUnique = info.keys.some((each) => each.every((column) => key.includes(column)))
    return this.#applyLegacySpelling(table, info, key, rows, isUnique)
  }

  /** For a verb that may make rows: they meet the old ones in each unique key. */
  forInsert(table: string, rows: PackedRows): PackedRows {
    const info = this.#tableFor(table, rows)
    return info === null ? rows : info.keys.reduce((spelled, key) => this.#applyLegacySpelling(table, info, key, spelled, true), rows)
  }

  /** Null: these rows cannot meet an old key. */
  #tableFor(table: string, rows: PackedRows): TextKeyInfo | null {
    if (!rows.isUniform || !rows.values.some(isLargeInteger)) return null
    const info = this.#tables.get(table) ?? this.#read(table)
    return info.textColumns.size === 0 ? null : info
  }

  #read(table: string): TextKeyInfo {
    const columns = this.#query(columnsQuery, [table])
    const textColumns = new Set(columns.filter(({ type }) => textAffinity.test(String(type))).map(({ name }) => String(name)))
    const keys = this.#query(keysQuery, [table]).map(({ names }) => JSON.parse(String(names)) as string[])
    const info = { textColumns, keys: keys.filter((key) => key.some((column) => textColumns.has(column))) }
    if (this.#tables.size >= tablesMax) this.#tables.clear()
    if (columns.length > 0) this.#tables.set(table, info)
    return info
  }

  #applyLegacySpelling(
    table: string,
    { textColumns }: TextKeyInfo,
    key: readonly string[],
    rows: PackedRows,
    isUnique: boolean,
  ): PackedRows {
    if (!key.some((column) => textColumns.has(column))) return rows
    const columns = rows.columns.map(lower)
    const width = columns.length
    const spellings = columns.map((column, index) => {
      if (!textColumns.has(column) || !key.includes(column)) return null
      const numbers = rows.values.filter((value, at) => at % width === index && isLargeInteger(value))
      // One column of several may be the first of no index: a search in it would read the whole table.
      return this.#legacySpellings(numbers, key.length === 1 ? { table, column } : null)
    })
    if (spellings.every((each) => each === null)) return rows
    // A column of the key that is not given gets its default.
    const providedColumns = key.filter((column) => columns.includes(column))
    const text = `select 1 from ${this.#names.table(table)} where ${providedColumns.map((column) => `${this.#names.column(column)} = ?`).join(' and ')} limit 1`
    const exists = (row: Values): boolean =>
      this.#query(
        text,
        providedColumns.map((column) => row[columns.indexOf(column)]),
      ).length > 0
    const values: (SqlValue | undefined)[] = []
    for (let start = 0; start < rows.values.length; start += width) {
      const row = rows.values.slice(start, start + width)
      const old = row.map((value, index) => spellings[index]?.get(value) ?? value)
      const respelled = columns.filter((_, index) => !Object.is(old[index], row[index]))
      if (respelled.length === 0 || !exists(old)) {
        values.push(...row)
        continue
      }
      for (const column of respelled) this.#warn(table, column)
      if (exists(row)) values.push(...row, ...(isUnique ? [] : old))
      else values.push(...old)
    }
    return { ...rows, values }
  }

  /** The old spellings of these numbers, or only those that a column has; null: none. */
  #legacySpellings(numbers: Values, scope: { table: string; column: string } | null): ReadonlyMap<unknown, SqlValue | undefined> | null {
    if (numbers.length === 0) return null
    let text =
      'with headrace_given as (select value, cast(value + 0.0 as text) as old from json_each(?)) select value, old from headrace_given'
    if (scope !== null) {
      const name = this.#names.column(scope.column)
      text += ` where old in (select ${name} from ${this.#names.table(scope.table)} where ${name} in (select old from headrace_given))`
    }
    const found = this.#query(text, [JSON.stringify(numbers)])
    return found.length === 0 ? null : new Map(found.map(({ value, old }) => [value, old]))
  }

  #warn(table: string, column: string): void {
    const message = `SQLite '${this.#name}' has whole numbers that an earlier Headrace stored with '.0' in the text column ${table}.${column}. The database methods find these rows, but your own sql does not. Correct them with the statement in docs/operate/upgrading.md, "large numbers in SQLite text columns".`
    if (warned.has(message)) return
    warned.add(message)
    process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_OLD_KEYS' })
  }
}

const lower = (name: string): string => name.toLowerCase()
