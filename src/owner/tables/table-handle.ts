/** The table object that a command's handler receives. It adds the writes to `read-handle.ts`, and passes each call to a `TableAccess`. */
import { isDate } from 'node:util/types'
import type { ColumnMapping, MappedColumn } from '../../app/column-mapping.ts'
import type { Row, SqlValue } from '../../databases/contract.ts'
import { unknown } from '../../databases/table-contract.ts'
import { describeType } from '../../std/options/arguments.ts'
import type { TableAccess } from './table-access.ts'
import type { BoundTable } from './bound-table.ts'
import { type Binding, idOf } from './bound-tables.ts'
import { adviceForMissingKey, nextIdProblemOf } from './id-column.ts'
import { mapValue } from './mapped-rows.ts'
import type { DeclaredTable } from './schemas.ts'
import { shapeOf, type Write, type WriteMethod } from './row-writes.ts'
import { SnapshotCheck } from './snapshot-check.ts'
import { areLoopArguments, isObject, ReadHandle } from './read-handle.ts'

export function tablesOf(bindings: readonly Binding[], access: TableAccess): object {
  access.snapshotCheck = SnapshotCheck.forTables(bindings)
  const handles: Record<string, TableHandle> = {}
  for (const { name, declared, table, command } of bindings) handles[name] = new TableHandle(declared, table, access, command)
  return handles
}

const isTimeValue = (value: unknown): boolean => isDate(value) || (typeof value === 'string' && /^\d{4}-\d\d-\d\d[ T]\d\d:/.test(value))

/** Matches the versions 4 and 7. */
const randomUuid = /^[\da-f]{8}-[\da-f]{4}-[47][\da-f]{3}-[\da-f]{4}-[\da-f]{12}$/i

interface WriteOptions extends Pick<Write, 'hasRandomKey'> {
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
    const omittedKey = keyColumns.length === 1 ? keyColumns.find((column) => values[column] === undefined) : undefined
    this.#fill('insert', 'default', mapping?.withDefault, values, names)
    this.#checkNewRow('insert', values, names)
    this.#write('insert', values, names, { hasRandomKey: omittedKey !== undefined && randomUuid.test(String(values[omittedKey])) })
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

  #write(method: WriteMethod, values: Row, names: readonly string[], { add, insertOnly, hasRandomKey = false }: WriteOptions = {}): void {
    this.#access.countCall(true)
    if (this.#declared.options.readOnly === true) throw this.misuse(method, 'is not allowed, because the table is declared readOnly.')
    const table = this.#table
    this.#access.write({ shape: shapeOf(table, method, names, add, insertOnly), values, id: idOf(table, table.key, values), hasRandomKey })
  }
}
