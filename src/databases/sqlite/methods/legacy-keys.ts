/**
 * Earlier releases stored an integer beyond 32 bits in a text column as '4915112345678.0', called the *legacy spelling*
 * here (see `large-numbers.ts`). The database methods match such a row to the number, and emit a warning.
 */
import type { Row, SqlValue } from '../../contract.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import type { IdentifierQuoter } from '../../sql/validate-sql-input.ts'
import type { PackedRows } from './flattened-row-values.ts'
import { asciiLowerCase } from '../../../std/text/sql-names.ts'
import { isLargeInteger } from './large-numbers.ts'

type Values = readonly (SqlValue | undefined)[]

/** Column names are in lower case. */
interface TextKeyInfo {
  /** The columns with TEXT affinity, in which SQLite converts a number to text. */
  readonly textColumns: ReadonlySet<string>
  /** The unique keys that include at least one text column. */
  readonly keys: readonly (readonly string[])[]
}

const columnsQuery = 'select lower(name) as name, type from pragma_table_xinfo(?)'
const keysQuery = `select json_group_array(lower(part.name)) as names
from pragma_index_list(?) as list, pragma_index_info(list.name) as part where list."unique" group by list.name`
/** See https://www.sqlite.org/datatype3.html#determination_of_column_affinity */
const textAffinity = /^(?!.*int).*(?:char|clob|text)/is

const tablesMax = 1_000

/** The warnings that this thread has already emitted, so that each column is reported only once. */
const warned = new Set<string>()

/** Rewrites the large integer keys of a call to their legacy spelling, if they are stored that way. */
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

  /** The rewritten keys find rows in both spellings. For a unique key, only one is used, preferably the current one. */
  forLookup(table: string, keyColumns: readonly string[], rows: PackedRows): PackedRows {
    const info = this.#tableFor(table, rows)
    if (info === null) return rows
    const key = keyColumns.map(asciiLowerCase)
    const isUnique = info.keys.some((each) => each.every((column) => key.includes(column)))
    return this.#applyLegacySpelling(table, info, key, rows, isUnique)
  }

  /** Uses the stored spelling, so that a new row still conflicts with the stored row on every unique key. */
  forInsert(table: string, rows: PackedRows): PackedRows {
    const info = this.#tableFor(table, rows)
    return info === null ? rows : info.keys.reduce((spelled, key) => this.#applyLegacySpelling(table, info, key, spelled, true), rows)
  }

  /** Returns null if the rows cannot match a value in the legacy spelling. */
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
    const columns = rows.columns.map(asciiLowerCase)
    const width = columns.length
    const spellings = columns.map((column, index) => {
      if (!textColumns.has(column) || !key.includes(column)) return null
      const numbers = rows.values.filter((value, at) => at % width === index && isLargeInteger(value))
      // Search the table here only for a single-column key. A column of a composite key may not be the first column of
      // any index, so searching it would scan the whole table.
      return this.#legacySpellings(numbers, key.length === 1 ? { table, column } : null)
    })
    if (spellings.every((each) => each === null)) return rows
    // Compare only the key columns that the rows provide. An omitted key column gets its default value.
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

  /** If `scope` is set, includes only the spellings that exist in that column. Returns null if the map would be empty. */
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
