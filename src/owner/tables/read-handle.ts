/**
 * The table object that a query receives, and the base of a command's (`table-handle.ts`). A handle validates and copies the
 * arguments of each call. If the table has a `ColumnMapping`, the handler's *names* are properties. Everything behind the
 * handle sees only columns and their stored values.
 */
import { isDate } from 'node:util/types'
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { Selection } from '../../databases/selection-contract.ts'
import { copyDate } from '../../std/precise-dates.ts'
import { allowUnawaited } from '../../databases/sql/database-method-calls.ts'
import type { TableSchema } from '../../databases/table-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { describeType, typeTagOf } from '../../std/options/arguments.ts'
import { recordRead } from './read-shapes.ts'
import { type CallContext, countSelection, findRowsMax, findSelection } from './read-arguments.ts'
import { mapRow } from './mapped-rows.ts'
import { type DeclaredTable, noSuchColumn } from './schemas.ts'

/** The arguments of each method, and what to do instead of passing more. */
const signatures = {
  get: 'a key. Pass a key of several columns as one object.',
  find: 'the conditions and { orderBy, limit, after }.',
  count: 'the conditions.',
  nextId: 'none. Call it once for each id.',
  insert: 'one row. Call it once for each row, and use upsert() if the row may exist.',
  upsert: 'a row, which includes the key, and { add, insertOnly }.',
  update: 'a key and the changes. For a condition, read the row first.',
  add: 'a key and an object with the amounts. For a condition, read the row first.',
  delete: 'a key. Pass a key of several columns as one object. For a condition, read the row first.',
}

/** Returns true for the arguments that `map` and `forEach` pass after each element, as in `ids.map(stock.get, stock)`. */
export const areLoopArguments = ([index, all, ...others]: readonly unknown[]): boolean =>
  others.length === 0 && (Array.isArray(all) ? typeof index === 'number' : ['Set', 'Map'].includes(typeTagOf(all)))

export interface TableReader<T> {
  get(table: T, key: Row): Promise<unknown>
  find(table: T, selection: Selection): Promise<unknown>
  count(table: T, selection: Selection): Promise<unknown>
}

export class ReadHandle<T> {
  readonly #declared: DeclaredTable
  readonly #schema: TableSchema | null
  readonly #table: T
  readonly #reader: TableReader<T>
  /** The command or the query that uses this handle. */
  readonly #handler: object

  /** If `schema` is null, the handle does not check column names, and the database reports unknown columns instead. */
  constructor(declared: DeclaredTable, schema: TableSchema | null, table: T, reader: TableReader<T>, handler: object) {
    this.#declared = declared
    this.#schema = schema
    this.#table = table
    this.#reader = reader
    this.#handler = handler
  }

  get(key: unknown, ...extra: unknown[]): Promise<unknown> {
    this.refuseExtra('get', extra)
    return this.mapRows(this.#reader.get(this.#table, this.keyOf('get', key)))
  }

  find(where: unknown, ...rest: unknown[]): Promise<unknown> {
    const [options, ...extra] = areLoopArguments(rest) ? [] : rest
    this.refuseExtra('find', extra)
    const selection = findSelection(this.#contextOf('find'), where, options)
    return selection.limit === 0 ? Promise.resolve([]) : this.mapRows(this.#reader.find(this.#table, this.#recorded(selection)))
  }

  count(where?: unknown, ...extra: unknown[]): Promise<unknown> {
    this.refuseExtra('count', extra)
    return this.#reader.count(this.#table, this.#recorded(countSelection(this.#contextOf('count'), where)))
  }

  protected mapRows(read: Promise<unknown>): Promise<unknown> {
    const { name, mapping } = this.#declared
    if (mapping === undefined) return read
    return this.mapResult(read, (found) =>
      Array.isArray(found) ? found.map((row) => mapRow(name, mapping, row)) : found && mapRow(name, mapping, found as Row),
    )
  }

  protected mapResult(read: Promise<unknown>, map: (found: unknown) => unknown): Promise<unknown> {
    return allowUnawaited(read.then(map))
  }

  protected refuseExtra(call: keyof typeof signatures, extra: readonly unknown[]): void {
    if (extra.length === 0 || extra.every((each) => each === undefined) || areLoopArguments(extra)) return
    throw this.misuse(call, `got too many arguments. It takes ${signatures[call]}`)
  }

  protected keyColumns(call: string): readonly string[] {
    const { keyColumns } = this.#declared
    if (keyColumns.length === 0) throw this.misuse(call, "needs a key. Declare it with table(…).key('column').")
    return keyColumns
  }

  protected keyOf(call: string, key: unknown): Record<string, SqlValue> {
    const columns = this.keyColumns(call)
    const row: Record<string, SqlValue> = {}
    if (columns.length > 1 && !isObject(key))
      throw this.misuse(call, `needs the key as an object: { ${columns.map(this.nameOf, this).join(', ')} }.`)
    for (const column of columns) {
      const name = this.nameOf(column)
      const value = columns.length === 1 ? key : (key as Row)[name]
      if (value === null || value === undefined) throw this.misuse(call, `got ${value} for the key column '${name}'.`)
      row[column] = this.storedValueOf(call, name, value)
    }
    return row
  }

  /** Copies the given columns into `row`, and returns their names in the database. */
  protected copy(call: string, columns: unknown, row: Record<string, SqlValue>): string[] {
    if (!isObject(columns)) throw this.misuse(call, 'needs an object with a value for each column.')
    const names = Object.keys(columns)
    if (names.length === 0 && typeTagOf(columns) !== 'Object')
      throw this.misuse(call, `needs a plain object with a value for each column, not ${describeType(columns)}.`)
    for (let index = 0; index < names.length; index++) {
      const name = names[index] as string
      const column = this.columnOf(call, name)
      row[column] = this.storedValueOf(call, name, (columns as Row)[name])
      names[index] = column
    }
    return names
  }

  protected columnOf(call: string, name: string): string {
    const { mapping } = this.#declared
    const schema = this.#schema
    const column = mapping === undefined ? name : mapping.ofProperty(name)?.name
    if (column !== undefined && schema?.columns.has(column) !== false) return column
    const problem = mapping?.noSuchProperty(name, schema?.columns.keys()) ?? noSuchColumn(schema as TableSchema, name)
    throw this.misuse(call, `failed, because the table ${problem}`)
  }

  protected nameOf(column: string): string {
    return this.#declared.mapping?.ofColumn(column)?.property ?? column
  }

  protected misuse(call: string, problem: string): HeadraceError {
    return new HeadraceError('table-misused', `${call}() on the table '${this.#declared.name}' ${problem}`)
  }

  #recorded(selection: Selection): Selection {
    recordRead(this.#handler, this.#declared, selection)
    return selection
  }

  #contextOf(call: string): CallContext {
    return {
      key: this.keyColumns(call),
      columnOf: (name) => this.columnOf(call, name),
      nameOf: (column) => this.nameOf(column),
      valueOf: (name, value) => {
        // A JSON value looks like an object of comparisons, and equal values may have different texts.
        if (this.#declared.mapping?.ofProperty(name)?.json === true)
          throw this.misuse(call, `can compare the JSON column '${name}' only with null. Filter the returned rows, or use sql.`)
        return this.storedValueOf(call, name, value)
      },
      misuse: (problem) => this.misuse(call, problem),
    }
  }

  /** Calls a function from the options of the table. */
  protected computed(call: string, name: string, compute: (value: never) => unknown, ...value: [unknown?]): unknown {
    try {
      return Reflect.apply(compute, undefined, value)
    } catch (cause) {
      throw Object.assign(this.misuse(call, `cannot compute the value of '${name}': ${errorMessage(cause)}`), { cause })
    }
  }

  protected storedValueOf(call: string, name: string, given: unknown): SqlValue {
    const convert = this.#declared.mapping?.ofProperty(name)?.toDatabase
    const isPlain = convert === undefined || given === null || given === undefined || given instanceof Promise
    const value = isPlain ? given : this.computed(call, name, convert, given)
    const type = typeof value
    if (type === 'string' || type === 'boolean' || type === 'bigint' || value === null) return value as SqlValue
    if (type === 'number' && !Number.isNaN(value)) return value as number
    if (isDate(value) && !Number.isNaN(value.getTime())) return copyDate(value)
    if (value instanceof Uint8Array) return new Uint8Array(value)
    throw this.misuse(
      call,
      `got ${invalidValue(value)} for '${name}'. ${remedyFor(call, value, this.#declared.keyColumns.includes(this.columnOf(call, name)))}`,
    )
  }
}

export const isObject = (value: unknown): value is object =>
  typeof value === 'object' && value !== null && !Array.isArray(value) && !(value instanceof Promise)

function invalidValue(value: unknown): string {
  if (value === undefined || typeof value === 'number') return String(value)
  return isDate(value) ? 'an invalid date' : value instanceof Promise ? 'a promise' : `a value of type ${typeof value}`
}

function remedyFor(call: string, value: unknown, isKey: boolean): string {
  if (value instanceof Promise) return 'Await it first.'
  if (typeof value === 'function') return 'Pass a value, not a function that computes it.'
  if (typeof value === 'number' || isDate(value)) return 'Check how the value is computed, and that every read is awaited.'
  if (isKey) return 'A key column takes one plain value, such as a string or a number.'
  if (call === 'add') return 'Pass a number or a decimal string, or omit the column.'
  if (value === undefined) return 'Check that every read is awaited. Use null for no value, or omit the column.'
  return `Use JSON.stringify() or the column option json for a JSON column${call === 'update' ? ', and add() to increment a number' : ''}.`
}

export function tooManyRows(table: string, { conditions }: Selection): HeadraceError {
  const columns = [...new Set(conditions.map(({ column }) => column))].join(' and ')
  return new HeadraceError(
    'table-limit',
    `find() on the table '${table}' by ${columns} matches more than ${findRowsMax} rows. Pass a limit, or narrow the conditions.`,
  )
}
