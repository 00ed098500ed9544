/**
 * Translates between a table's *properties*, which handlers use, and its *columns*, which the database has. Only a table
 * with the option `casing`, `columns` or `hideOtherColumns` has a mapping. `owner/tables/read-handle.ts` applies it.
 */
import type { SqlValue } from '../databases/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { checkOptions } from '../std/options/arguments.ts'
import { nearestWord } from '../std/text/nearest-word.ts'
import { isQuotableName } from '../std/text/sql-names.ts'

/** The type of a method, so that a function may declare a narrower parameter, as in `(stored: string) => …`. */
type Conversion<From, To> = { convert(value: From): To }['convert']

/** Describes how one property of a row is stored. Conversions are never called with `null`. */
export interface ColumnOptions<Value = unknown> {
  /** The name of the column. Default: the name of the property, in the table's `casing`. */
  readonly name?: string | undefined
  /** If true, the column holds JSON, and the conversions default to `JSON.stringify` and `JSON.parse`. */
  readonly json?: boolean | undefined
  /**
   * Converts a value, or an amount to add, to the form in which it is stored.
   *
   * ```ts
   * // The property is in euros, and the column is in cents.
   * toDatabase: (euros) => Math.round(euros * 100),
   * fromDatabase: (cents: number) => cents / 100,
   * ```
   */
  readonly toDatabase?: Conversion<NonNullable<Value>, SqlValue> | undefined
  /**
   * Converts a stored value to the value of the property.
   *
   * ```ts
   * // The property is a boolean, and SQLite stores 0 or 1.
   * fromDatabase: (stored) => stored === 1,
   * ```
   */
  readonly fromDatabase?: Conversion<NonNullable<SqlValue>, Value> | undefined
  /**
   * Returns the value for a new row that omits the property.
   *
   * ```ts
   * // A random id for each new row.
   * default: () => crypto.randomUUID(),
   * ```
   */
  readonly default?: (() => Value) | undefined
  /**
   * Returns the value for an `update`, `add` or `upsert` that omits the property.
   *
   * ```ts
   * // The time of the last change. `default` sets it for a new row.
   * default: () => new Date().toISOString(),
   * onUpdate: () => new Date().toISOString(),
   * ```
   */
  readonly onUpdate?: (() => Value) | undefined
}

export interface MappedColumn {
  readonly property: string
  readonly name: string
  readonly json: boolean
  readonly toDatabase: ((value: never) => unknown) | undefined
  readonly fromDatabase: ((stored: never) => unknown) | undefined
  readonly default: (() => unknown) | undefined
  readonly onUpdate: (() => unknown) | undefined
}

interface MappingOptions {
  readonly casing?: string | undefined
  readonly columns?: Readonly<Record<string, ColumnOptions | undefined>> | undefined
  readonly hideOtherColumns?: boolean | undefined
}

/** No engine allows more columns. The limit matters because the names of properties may come from a command's input. */
const cachedColumnsMax = 4_096
const functionOptions = ['toDatabase', 'fromDatabase', 'default', 'onUpdate'] as const

const toSnakeCase = (property: string): string => property.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`)
const toCamelCase = (name: string): string => name.replace(/(?<=[^_])_([a-z])/g, (_, letter: string) => letter.toUpperCase())

/** The type lacks the private fields, so that the tables of two copies of this package have compatible types. */
export type ColumnMapping = Readonly<Mapping>

/** Returns undefined if the options need no mapping. Throws 'option-invalid' and 'option-unknown'. */
export const mappingOf = (table: string, options: MappingOptions): ColumnMapping | undefined =>
  [options.casing, options.columns, options.hideOtherColumns].every((each) => each === undefined) ? undefined : new Mapping(table, options)

class Mapping {
  readonly listed: readonly MappedColumn[]
  readonly withDefault: readonly MappedColumn[]
  readonly withOnUpdate: readonly MappedColumn[]
  readonly #isSnakeCase: boolean
  readonly #hidesOthers: boolean
  readonly #byProperty = new Map<string, MappedColumn>()
  readonly #byName = new Map<string, MappedColumn>()

  constructor(table: string, { casing, columns = {}, hideOtherColumns = false }: MappingOptions) {
    const invalid = (option: string, expected: string) => new HeadraceError('option-invalid', `${option} of table '${table}' ${expected}.`)
    if (casing !== undefined && casing !== 'snake_case') throw invalid('casing', "must be 'snake_case'")
    if (typeof hideOtherColumns !== 'boolean') throw invalid('hideOtherColumns', 'must be true or false')
    if (typeof columns !== 'object' || columns === null || Array.isArray(columns))
      throw invalid('columns', 'must be an object such as { tags: { json: true } }')
    this.#isSnakeCase = casing !== undefined
    this.#hidesOthers = hideOtherColumns
    for (const [property, options = {}] of Object.entries(columns)) {
      checkOptions(`the column '${property}' of table '${table}'`, options, ['name', 'json', ...functionOptions])
      const { name = this.#nameOf(property), json = false } = options
      if (!isQuotableName(name)) throw invalid(`columns.${property}.name`, 'must be the name of a column, without SQL quotes')
      if (typeof json !== 'boolean') throw invalid(`columns.${property}.json`, 'must be true or false')
      for (const option of functionOptions)
        if (options[option] !== undefined && typeof options[option] !== 'function')
          throw invalid(`columns.${property}.${option}`, 'must be a function')
      const other = this.#byName.get(name)?.property
      if (other !== undefined) throw invalid('columns', `maps both '${other}' and '${property}' to the column '${name}'`)
      this.#add(property, name, options)
    }
    this.listed = [...this.#byName.values()]
    this.withDefault = this.listed.filter((column) => column.default !== undefined)
    this.withOnUpdate = this.listed.filter((column) => column.onUpdate !== undefined)
  }

  /** Returns undefined if rows cannot have this property, for example because it is the name of a renamed column. */
  ofProperty(property: string): MappedColumn | undefined {
    const known = this.#byProperty.get(property)
    if (known !== undefined) return known
    const column = this.ofColumn(this.#nameOf(property))
    return column?.property === property ? column : undefined
  }

  /** Returns undefined if the column is hidden or `needsListing`, or if its property is taken by a listed column. */
  ofColumn(name: string): MappedColumn | undefined {
    const known = this.#byName.get(name)
    if (known !== undefined || this.#hidesOthers || this.needsListing(name)) return known
    const property = this.#isSnakeCase ? toCamelCase(name) : name
    return this.#byProperty.has(property) ? undefined : this.#add(property, name, {})
  }

  /** Returns true if rows should have the column, but the casing leads from no property to its name. */
  needsListing(name: string): boolean {
    return !this.#hidesOthers && !this.#byName.has(name) && this.#nameOf(name) !== name
  }

  /** Returns the end of an error message about the table. `names` are the table's columns, if they are known. */
  noSuchProperty(property: string, names: Iterable<string> = this.listed.map(({ name }) => name)): string {
    const properties = [...names].flatMap((name) => this.ofColumn(name)?.property ?? [])
    const suggestion = this.#byName.get(property)?.property ?? nearestWord(property, properties)
    const end = suggestion === null || suggestion === property ? '.' : `; did you mean '${suggestion}'?`
    return `has no property ${JSON.stringify(property.slice(0, 80))}${end}`
  }

  #nameOf(property: string): string {
    return this.#isSnakeCase ? toSnakeCase(property) : property
  }

  #add(
    property: string,
    name: string,
    options: Partial<Pick<MappedColumn, (typeof functionOptions)[number]>> & Pick<ColumnOptions, 'json'>,
  ) {
    const { json = false, toDatabase = json ? JSON.stringify : undefined, fromDatabase = json ? parseJson : undefined } = options
    const column: MappedColumn = { property, name, json, toDatabase, fromDatabase, default: options.default, onUpdate: options.onUpdate }
    if (this.#byName.size < cachedColumnsMax) {
      this.#byProperty.set(property, column)
      this.#byName.set(name, column)
    }
    return column
  }
}

/** SQLite stores a JSON number as a number, unless the column is declared as text. */
const parseJson = (stored: SqlValue): unknown => JSON.parse(stored instanceof Uint8Array ? Buffer.from(stored).toString() : String(stored))
