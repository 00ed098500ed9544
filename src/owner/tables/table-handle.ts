/**
 * The table object that a handler receives. The handle validates and copies the arguments of each call, and passes the
 * call to a `TableAccess`. If the table has a `ColumnMapping`, the handler's *names* are properties. Everything behind
 * the handle sees only columns and their stored values.
 */
import type { ColumnMapping, MappedColumn } from '../../app/column-mapping.ts'
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { Selection } from '../../databases/selection-contract.ts'
import { copyDate } from '../../std/precise-dates.ts'
import { allowUnawaited } from '../../databases/sql/database-method-calls.ts'
import { type TableSchema, unknown } from '../../databases/table-contract.ts'
import { isDate } from '../../std/date.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { describeType, typeTagOf } from '../../std/options/arguments.ts'
import { recordRead } from '../costs/read-shapes.ts'
import type { TableAccess } from './table-access-base-class.ts'
import type { BoundTable } from './bound-table.ts'
import { type Binding, idOf } from './declared-table-registry.ts'
import { adviceForMissingKey, nextIdProblemOf } from './id-column.ts'
import { type CallContext, countSelection, findRowsMax, findSelection } from './read-arguments.ts'
import { mapRow, mapValue } from './mapped-rows.ts'
import { type DeclaredTable, noSuchColumn } from './schemas.ts'
import { shapeOf, type Write, type WriteMethod } from './row-writes.ts'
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
  for (const { name, declared, table, command } of bindings) handles[name] = new TableHandle(declared, table, access, command)
  return handles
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

const isObject = (value: unknown): value is object =>
  typeof value === 'object' && value !== null && !Array.isArray(value) && !(value instanceof Promise)

const isTimeValue = (value: unknown): boolean => isDate(value) || (typeof value === 'string' && /^\d{4}-\d\d-\d\d[ T]\d\d:/.test(value))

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

interface WriteOptions extends Pick<Write, 'hasDefaultKey'> {
  readonly add?: readonly string[]
  readonly insertOnly?: readonly string[]
}

class TableHandle extends ReadHandle<BoundTable> {
  readonly #declared: DeclaredTable
  readonly #table: BoundTable
  readonly #access: TableAccess

  constructor(declared: DeclaredTable, table: BoundTable, access: TableAccess, command: object) {
    super(declared, table.schema, table, access, command)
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
    const id = this.#access.nextId(this.#table)
    const mapped = this.#declared.mapping?.ofColumn(this.#table.idColumn)
    return mapped === undefined ? id : this.mapResult(id, (found) => mapValue(this.#declared.name, mapped, found))
  }

  /** A failed conversion ends the handler, as a failed read does. */
  protected override mapResult(read: Promise<unknown>, map: (found: unknown) => unknown): Promise<unknown> {
    return read.then((found) => {
      try {
        return map(found)
      } catch (error) {
        this.#access.fail(error)
        return new Promise(() => undefined)
      }
    })
  }

  insert(row: unknown, ...extra: unknown[]): void {
    this.refuseExtra('insert', extra)
    const values: Record<string, SqlValue> = {}
    const names = this.copy('insert', row, values)
    const { keyColumns, mapping } = this.#declared
    const hasDefaultKey = keyColumns.length === 1 && values[keyColumns[0] as string] === undefined
    this.#fill('insert', 'default', mapping?.withDefault, values, names)
    this.#checkNewRow('insert', values, names)
    this.#write('insert', values, names, { hasDefaultKey })
  }

  upsert(row: unknown, given: unknown = {}, ...extra: unknown[]): void {
    const isLoop = extra.length > 0 && areLoopArguments([given, ...extra])
    if (!isLoop) this.refuseExtra('upsert', extra)
    const options = (isLoop ? {} : given) as { readonly add?: readonly string[]; readonly insertOnly?: readonly string[] }
    if (!isObject(options))
      throw this.misuse('upsert', `needs its options as an object such as { add: ['likes'] }, not ${describeType(options)}.`)
    const key = this.keyColumns('upsert')
    const values: Record<string, SqlValue> = {}
    const names = this.copy('upsert', row, values)
    const { mapping } = this.#declared
    const defaulted = mapping === undefined ? [] : this.#fillUpsert(mapping, values, names)
    this.#checkNewRow('upsert', values, names)
    let { add = [], insertOnly = [], ...others } = options
    if (!Array.isArray(add) || !Array.isArray(insertOnly) || Object.keys(others).length > 0)
      throw this.misuse('upsert', "takes only the options add and insertOnly, each a list of columns such as ['likes'].")
    if (mapping !== undefined) {
      const columnOf = (name: unknown): string => this.columnOf('upsert', String(name))
      add = add.map(columnOf)
      insertOnly = [...insertOnly.map(columnOf), ...defaulted.filter((column) => !key.includes(column) && !add.includes(column))]
    }
    const missing = [...add, ...insertOnly].find((name) => !names.includes(name))
    if (missing !== undefined) throw this.misuse('upsert', `has '${this.nameOf(missing)}' in its options, but not in its row.`)
    const clash = add.find((name) => key.includes(name) || insertOnly.includes(name))
    if (clash !== undefined)
      throw this.misuse('upsert', `cannot add to '${this.nameOf(clash)}', which is part of the key or of insertOnly.`)
    this.#checkAmounts('upsert', values, add)
    this.#write('upsert', values, names, { add, insertOnly })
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

  /** Gives a value to each of `columns` that the write omits, and appends the column to `names`. */
  #fill(
    call: WriteMethod,
    source: 'default' | 'onUpdate',
    columns: readonly MappedColumn[] | undefined,
    values: Record<string, SqlValue>,
    names: string[],
  ): void {
    if (columns === undefined) return
    for (const { name, property, [source]: compute } of columns) {
      if (Object.hasOwn(values, name)) continue
      values[name] = this.storedValueOf(call, property, this.computed(call, property, compute as () => unknown))
      names.push(name)
    }
  }

  /**
   * Returns the columns that got a default, which an existing row must not get. An upsert has one value for a column, so
   * `onUpdate` must also suit a new row: it is the same function as the default, or both are times.
   */
  #fillUpsert({ withDefault, withOnUpdate }: ColumnMapping, values: Record<string, SqlValue>, names: string[]): string[] {
    for (const { name, property, onUpdate, default: onInsert } of withOnUpdate) {
      if (Object.hasOwn(values, name) || onInsert === onUpdate) continue
      const isTime = (compute: () => unknown): boolean => isTimeValue(this.computed('upsert', property, compute))
      const mayBeTime = onInsert === undefined ? this.#table.schema.columns.get(name)?.defaultValue === unknown : isTime(onInsert)
      if (!mayBeTime || !isTime(onUpdate as () => unknown))
        throw this.misuse('upsert', `needs a value for '${property}', because its values for a new row and for an update differ.`)
    }
    this.#fill('upsert', 'onUpdate', withOnUpdate, values, names)
    const count = names.length
    this.#fill('upsert', 'default', withDefault, values, names)
    return names.slice(count)
  }

  #checkNewRow(call: WriteMethod, values: Row, names: readonly string[]): void {
    if (names.length === 0) throw this.misuse(call, 'needs at least one column.')
    for (const name of this.#declared.keyColumns)
      if ((values[name] ?? null) === null)
        throw this.misuse(call, `needs a value for the key column '${this.nameOf(name)}'. ${adviceForMissingKey(this.#table, name, call)}`)
  }

  #change(method: 'update' | 'add', key: unknown, changes: unknown): void {
    const values = this.keyOf(method, key)
    const names = this.copy(method, changes, values)
    for (const name of this.#declared.keyColumns)
      if (names.includes(name))
        throw this.misuse(method, `cannot change the key column '${this.nameOf(name)}'. Omit it, or delete the row and insert a new one.`)
    if (method === 'add') this.#checkAmounts(method, values, names)
    if (names.length === 0) return this.#access.countCall(true)
    const withOnUpdate = this.#declared.mapping?.withOnUpdate
    if (method === 'update') this.#fill(method, 'onUpdate', withOnUpdate, values, names)
    else if (withOnUpdate?.length && this.#declared.options.readOnly !== true) {
      // No statement both adds to columns and sets columns.
      const row = this.keyOf(method, key)
      const set: string[] = []
      this.#fill(
        method,
        'onUpdate',
        withOnUpdate.filter(({ name }) => !names.includes(name)),
        row,
        set,
      )
      if (set.length > 0) this.#write('update', row, set)
    }
    this.#write(method, values, names)
  }

  #checkAmounts(call: WriteMethod, values: Row, names: readonly string[]): void {
    for (const name of names) {
      const amount = values[name]
      const isNumber = typeof amount === 'string' ? /^-?\d+(\.\d+)?$/.test(amount) : typeof amount === 'bigint' || Number.isFinite(amount)
      if (!isNumber) throw this.misuse(call, `needs a number to add to '${this.nameOf(name)}'.`)
    }
  }

  #write(method: WriteMethod, values: Row, names: readonly string[], { add, insertOnly, hasDefaultKey = false }: WriteOptions = {}): void {
    this.#access.countCall(true)
    if (this.#declared.options.readOnly === true) throw this.misuse(method, 'is not allowed, because the table is declared readOnly.')
    const table = this.#table
    this.#access.write({ shape: shapeOf(table, method, names, add, insertOnly), values, id: idOf(table, table.key, values), hasDefaultKey })
  }
}

export function tooManyRows(table: string, { conditions }: Selection): HeadraceError {
  const columns = [...new Set(conditions.map(({ column }) => column))].join(' and ')
  return new HeadraceError(
    'table-limit',
    `find() on the table '${table}' by ${columns} matches more than ${findRowsMax} rows. Pass a limit, or narrow the conditions.`,
  )
}
