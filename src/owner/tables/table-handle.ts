/**
 * The table object that a handler receives. The handle validates and copies the arguments of each call, and passes the
 * call to a `TableAccess`.
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { Selection } from '../../databases/selection-contract.ts'
import { copyDate } from '../../std/precise-dates.ts'
import type { TableSchema } from '../../databases/table-contract.ts'
import { isDate } from '../../std/date.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { describeType, typeTagOf } from '../../std/options/arguments.ts'
import type { TableAccess } from './table-access-base-class.ts'
import type { BoundTable } from './bound-table.ts'
import { type Binding, idOf } from './declared-table-registry.ts'
import { adviceForMissingKey, nextIdProblemOf } from './id-column.ts'
import { type CallContext, countSelection, findRowsMax, findSelection } from './read-arguments.ts'
import { type DeclaredTable, noSuchColumn } from './schemas.ts'
import { shapeOf, type WriteMethod } from './row-writes.ts'
import { SnapshotCheck } from './snapshot-check.ts'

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
const areLoopArguments = ([index, all, ...others]: readonly unknown[]): boolean =>
  others.length === 0 && (Array.isArray(all) ? typeof index === 'number' : ['Set', 'Map'].includes(typeTagOf(all)))

export interface TableReader<T> {
  get(table: T, key: Row): Promise<unknown>
  find(table: T, selection: Selection): Promise<unknown>
  count(table: T, selection: Selection): Promise<unknown>
}

/** Creates the `tables` object for one execution of a handler. */
export function tablesOf(bindings: readonly Binding[], access: TableAccess): object {
  access.snapshotCheck = SnapshotCheck.forTables(bindings)
  const handles: Record<string, TableHandle> = {}
  for (const { name, declared, table } of bindings) handles[name] = new TableHandle(declared, table, access)
  return handles
}

export class ReadHandle<T> {
  readonly #declared: DeclaredTable
  readonly #schema: TableSchema | null
  readonly #table: T
  readonly #reader: TableReader<T>

  /** If `schema` is null, the handle does not check column names, and the database reports unknown columns instead. */
  constructor(declared: DeclaredTable, schema: TableSchema | null, table: T, reader: TableReader<T>) {
    this.#declared = declared
    this.#schema = schema
    this.#table = table
    this.#reader = reader
  }

  get(key: unknown, ...extra: unknown[]): Promise<unknown> {
    this.refuseExtra('get', extra)
    return this.#reader.get(this.#table, this.keyOf('get', key))
  }

  find(where: unknown, ...rest: unknown[]): Promise<unknown> {
    const [options, ...extra] = areLoopArguments(rest) ? [] : rest
    this.refuseExtra('find', extra)
    const selection = findSelection(this.#contextOf('find'), where, options)
    return selection.limit === 0 ? Promise.resolve([]) : this.#reader.find(this.#table, selection)
  }

  count(where?: unknown, ...extra: unknown[]): Promise<unknown> {
    this.refuseExtra('count', extra)
    return this.#reader.count(this.#table, countSelection(this.#contextOf('count'), where))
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
    if (columns.length > 1 && !isObject(key)) throw this.misuse(call, `needs the key as an object: { ${columns.join(', ')} }.`)
    for (const name of columns) {
      const value = columns.length === 1 ? key : (key as Row)[name]
      if (value === null || value === undefined) throw this.misuse(call, `got ${value} for the key column '${name}'.`)
      row[name] = this.#valueOf(call, name, value)
    }
    return row
  }

  /** Copies the given columns into `row`, and returns their names. */
  protected copy(call: string, columns: unknown, row: Record<string, SqlValue>): string[] {
    if (!isObject(columns)) throw this.misuse(call, 'needs an object with a value for each column.')
    const names = Object.keys(columns)
    if (names.length === 0 && typeTagOf(columns) !== 'Object')
      throw this.misuse(call, `needs a plain object with a value for each column, not ${describeType(columns)}.`)
    for (const name of names) row[this.#columnOf(call, name)] = this.#valueOf(call, name, (columns as Row)[name])
    return names
  }

  protected misuse(call: string, problem: string): HeadraceError {
    return new HeadraceError('table-misused', `${call}() on the table '${this.#declared.name}' ${problem}`)
  }

  #contextOf(call: string): CallContext {
    return {
      key: this.keyColumns(call),
      columnOf: (name) => this.#columnOf(call, name),
      nameOf: (column) => column,
      valueOf: (name, value) => this.#valueOf(call, name, value),
      misuse: (problem) => this.misuse(call, problem),
    }
  }

  #columnOf(call: string, name: string): string {
    if (this.#schema?.columns.has(name) === false) throw this.misuse(call, `failed, because the table ${noSuchColumn(this.#schema, name)}`)
    return name
  }

  #valueOf(call: string, name: string, value: unknown): SqlValue {
    const type = typeof value
    if (type === 'string' || type === 'boolean' || type === 'bigint' || value === null) return value as SqlValue
    if (type === 'number' && !Number.isNaN(value)) return value as number
    if (isDate(value) && !Number.isNaN(value.getTime())) return copyDate(value)
    if (value instanceof Uint8Array) return new Uint8Array(value)
    throw this.misuse(call, `got ${invalidValue(value)} for '${name}'. ${remedyFor(call, value, this.#declared.keyColumns.includes(name))}`)
  }
}

const isObject = (value: unknown): value is object =>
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
  return `Use JSON.stringify() for a JSON column${call === 'update' ? ', and add() to increment a number' : ''}.`
}

class TableHandle extends ReadHandle<BoundTable> {
  readonly #declared: DeclaredTable
  readonly #table: BoundTable
  readonly #access: TableAccess

  constructor(declared: DeclaredTable, table: BoundTable, access: TableAccess) {
    super(declared, table.schema, table, access)
    this.#declared = declared
    this.#table = table
    this.#access = access
  }

  override get(key: unknown, ...extra: unknown[]): Promise<unknown> {
    this.#access.countCall(false)
    return super.get(key, ...extra)
  }

  override find(where: unknown, ...rest: unknown[]): Promise<unknown> {
    this.#access.countCall(false)
    return super.find(where, ...rest)
  }

  override count(where?: unknown, ...extra: unknown[]): Promise<unknown> {
    this.#access.countCall(false)
    return super.count(where, ...extra)
  }

  nextId(...extra: unknown[]): Promise<unknown> {
    this.#access.countCall(false)
    if (!areLoopArguments(extra.slice(1))) this.refuseExtra('nextId', extra)
    this.keyColumns('nextId')
    const problem = nextIdProblemOf(this.#table)
    if (problem !== null) throw this.misuse('nextId', problem)
    return this.#access.nextId(this.#table)
  }

  insert(row: unknown, ...extra: unknown[]): void {
    this.refuseExtra('insert', extra)
    const values: Record<string, SqlValue> = {}
    this.#write('insert', values, this.#newRow('insert', row, values))
  }

  upsert(row: unknown, given: unknown = {}, ...extra: unknown[]): void {
    const isLoop = extra.length > 0 && areLoopArguments([given, ...extra])
    if (!isLoop) this.refuseExtra('upsert', extra)
    const options = (isLoop ? {} : given) as { readonly add?: readonly string[]; readonly insertOnly?: readonly string[] }
    if (!isObject(options))
      throw this.misuse('upsert', `needs its options as an object such as { add: ['likes'] }, not ${describeType(options)}.`)
    const key = this.keyColumns('upsert')
    const values: Record<string, SqlValue> = {}
    const names = this.#newRow('upsert', row, values)
    const { add = [], insertOnly = [], ...others } = options
    if (!Array.isArray(add) || !Array.isArray(insertOnly) || Object.keys(others).length > 0)
      throw this.misuse('upsert', "takes only the options add and insertOnly, each a list of columns such as ['likes'].")
    const missing = [...add, ...insertOnly].find((name) => !names.includes(name))
    if (missing !== undefined) throw this.misuse('upsert', `has '${missing}' in its options, but not in its row.`)
    const clash = add.find((name) => key.includes(name) || insertOnly.includes(name))
    if (clash !== undefined) throw this.misuse('upsert', `cannot add to '${clash}', which is part of the key or of insertOnly.`)
    this.#checkAmounts('upsert', values, add)
    this.#write('upsert', values, names, add, insertOnly)
  }

  update(key: unknown, changes: unknown, ...extra: unknown[]): void {
    this.refuseExtra('update', extra)
    this.#change('update', key, changes)
  }

  add(key: unknown, amounts: unknown, ...extra: unknown[]): void {
    this.refuseExtra('add', extra)
    this.#change('add', key, amounts)
  }

  delete(key: unknown, ...extra: unknown[]): void {
    this.refuseExtra('delete', extra)
    this.#write('delete', this.keyOf('delete', key), [])
  }

  #newRow(call: WriteMethod, row: unknown, values: Record<string, SqlValue>): string[] {
    const names = this.copy(call, row, values)
    if (names.length === 0) throw this.misuse(call, 'needs at least one column.')
    for (const name of this.#declared.keyColumns)
      if ((values[name] ?? null) === null)
        throw this.misuse(call, `needs a value for the key column '${name}'. ${adviceForMissingKey(this.#table, name, call)}`)
    return names
  }

  #change(method: 'update' | 'add', key: unknown, changes: unknown): void {
    const values = this.keyOf(method, key)
    const names = this.copy(method, changes, values)
    for (const name of this.#declared.keyColumns)
      if (names.includes(name))
        throw this.misuse(method, `cannot change the key column '${name}'. Omit it, or delete the row and insert a new one.`)
    if (method === 'add') this.#checkAmounts(method, values, names)
    if (names.length > 0) this.#write(method, values, names)
    else this.#access.countCall(true)
  }

  #checkAmounts(call: WriteMethod, values: Row, names: readonly string[]): void {
    for (const name of names) {
      const amount = values[name]
      const isNumber = typeof amount === 'string' ? /^-?\d+(\.\d+)?$/.test(amount) : typeof amount === 'bigint' || Number.isFinite(amount)
      if (!isNumber) throw this.misuse(call, `needs a number to add to '${name}'.`)
    }
  }

  #write(method: WriteMethod, values: Row, names: readonly string[], add?: readonly string[], insertOnly?: readonly string[]): void {
    this.#access.countCall(true)
    if (this.#declared.options.readOnly === true) throw this.misuse(method, 'is not allowed, because the table is declared readOnly.')
    const table = this.#table
    this.#access.write({ shape: shapeOf(table, method, names, add, insertOnly), values, id: idOf(table, table.key, values) })
  }
}

export function tooManyRows(table: string, { conditions }: Selection): HeadraceError {
  const columns = [...new Set(conditions.map(({ column }) => column))].join(' and ')
  return new HeadraceError(
    'table-limit',
    `find() on the table '${table}' by ${columns} matches more than ${findRowsMax} rows. Pass a limit, or narrow the conditions.`,
  )
}
