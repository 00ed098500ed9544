/**
 * Represents a single write by a table command's handler. Predicts the effect of the write on its row, and sends writes
 * to the database.
 *
 * A *shape* is what all writes in one statement share: table, method and columns.
 */
import type { InternalSelectOptions, ReadDatabase, Row, SqlValue } from '../../databases/contract.ts'
import { bufferedRows } from '../../databases/sql/database-method-calls.ts'
import { type ColumnSchema, type NonNull, type Predicted, unknown } from '../../databases/table-contract.ts'
import type { Fallback } from '../batch/cost-accounting.ts'
import type { BoundTable } from './bound-table.ts'
import type { PredictedRow } from './bound-tables.ts'
import { recordDefaultTimes } from './default-time-bounds.ts'
import { recordStandIns, standInsOf } from './stand-ins.ts'

export type WriteMethod = 'insert' | 'update' | 'add' | 'upsert' | 'delete'

/** Within a segment, writes with the same shape share one object. */
export interface WriteShape {
  readonly table: BoundTable
  readonly method: WriteMethod
  /** The columns for which the write supplies values, excluding the key columns. */
  readonly columns: readonly ColumnSchema[]
  /** The columns that the write overwrites if the row already exists. */
  readonly set: readonly ColumnSchema[]
  /** The columns that the write increments if the row already exists. */
  readonly added: readonly ColumnSchema[]
  readonly insertOnly: readonly string[]
  readonly createsRows: boolean
  /** True if the write deletes a row, or changes a column that is `isRelated` or `isIndexed`. */
  readonly isRelated: boolean
  /** Set if the write has side effects that may change any row of any table. */
  readonly sideEffectFallback: Fallback | null
  /** True if the write needs a statement of its own, in its original place, because a trigger may notice the order. */
  readonly keepsPlace: boolean
  /** True if the database does not need to see each intermediate version of the row. */
  readonly isMergeable: boolean
  /** See `missing-rows.ts`. */
  readonly isTrial: boolean
}

export const keyOf = ({ key }: BoundTable, row: Row): Row => Object.fromEntries(key.map((column) => [column, row[column] ?? null]))

/** The trials, by the list of rows that was sent. */
export const sentTrials = new WeakMap<object, { readonly table: BoundTable; readonly row: Row }>()

export interface Write {
  readonly shape: WriteShape
  /** Includes the key columns. */
  readonly values: Row
  /** See `idOf`. */
  readonly id: string | null
  /** True if the key is one column, and its option `default` has made up a random uuid. */
  readonly hasRandomKey?: boolean
}

/** `before` is the locked row, null if the row is certain to be missing, and otherwise undefined. */
export type WriteListener = (write: Write, before?: PredictedRow | null) => void

/** A table has few shapes, so comparing the arguments that created them is faster than building a lookup key. */
const shapes = new WeakMap<BoundTable, { shape: WriteShape; names: readonly string[]; add: readonly string[] }[]>()
const shapesMax = 256
const none: readonly string[] = []

/** `add` and `insertOnly` are the options of an upsert. */
export function shapeOf(table: BoundTable, method: WriteMethod, names: readonly string[], add = none, insertOnly = none): WriteShape {
  const known = shapes.get(table) ?? []
  for (const each of known) {
    const { shape } = each
    if (shape.method === method && areEqual(each.names, names) && areEqual(each.add, add) && areEqual(shape.insertOnly, insertOnly))
      return shape
  }
  const shape = newShape(table, method, names, add, insertOnly)
  if (known.length >= shapesMax) known.shift()
  known.push({ shape, names, add: [...add] })
  shapes.set(table, known)
  return shape
}

function areEqual(a: readonly string[], b: readonly string[]): boolean {
  if (a.length !== b.length) return false
  for (let index = 0; index < a.length; index++) if (a[index] !== b[index]) return false
  return true
}

function newShape(
  table: BoundTable,
  method: WriteMethod,
  names: readonly string[],
  add: readonly string[],
  insertOnly: readonly string[],
): WriteShape {
  const { schema, key } = table
  const columns = names.filter((name) => !key.includes(name)).map((name) => schema.columns.get(name) as ColumnSchema)
  const added = method === 'add' ? columns : columns.filter(({ name }) => add.includes(name))
  const unchanged = [...add, ...insertOnly, ...schema.primaryKey]
  const settable = columns.filter(({ isInsertOnly }) => !isInsertOnly)
  const set = method === 'update' ? settable : method === 'upsert' ? settable.filter(({ name }) => !unchanged.includes(name)) : []
  // The catalog counts the key of a generated column for its source columns. Any column may be the source of a trigger.
  const setByTriggers = table.computed.map((name) => schema.columns.get(name) as ColumnSchema).filter(({ isComputed }) => !isComputed)
  const changed = method === 'insert' ? [] : [...set, ...added, ...setByTriggers]
  const isRelated = method === 'delete' || changed.some((column) => column.isRelated || column.isIndexed)
  const sideEffectFallback = table.anyWriteFallback ?? (isRelated ? table.cascadeFallback(method === 'delete' ? method : changed) : null)
  const isMergeable =
    method !== 'insert' &&
    !isRelated &&
    sideEffectFallback === null &&
    schema.sideEffects === null &&
    !columns.some((each) => each.isChecked)
  return {
    table,
    method,
    columns,
    set,
    added,
    insertOnly: [...insertOnly],
    createsRows: method === 'insert' || method === 'upsert',
    isRelated,
    sideEffectFallback,
    keepsPlace: sideEffectFallback !== null || schema.needsOrder === true,
    isMergeable,
    isTrial: false,
  }
}

/**
 * Adapts a write to the fallback of an earlier write of its command, if there is one. That write's trigger may have set a
 * role which does not bypass row-level security.
 */
export function afterSideEffects(write: Write, earlier: Fallback | null): Write {
  if (earlier === null || write.shape.table.schema.bypassesRowSecurity !== true) return write
  return { ...write, shape: { ...write.shape, sideEffectFallback: earlier, keepsPlace: true, isMergeable: false } }
}

/** Returns null if the row does not exist after the write. */
export function rowAfter(write: Write, before: PredictedRow | null): PredictedRow | null {
  const { shape, values } = write
  const { table, method } = shape
  if (method === 'delete' || (before === null && !shape.createsRows)) return null
  const row: Record<string, Predicted> = {}
  const isNew = before === null || method === 'insert'
  let hasUnknown = !isNew && standInsOf(before) !== undefined
  const set = (name: string, value: Predicted): void => {
    row[name] = value
    hasUnknown ||= value === unknown
  }
  if (isNew) {
    for (const column of table.schema.columns.values())
      set(column.name, Object.hasOwn(values, column.name) ? storedIn(column, write) : column.defaultValue)
  } else {
    for (const name in before) row[name] = before[name] as Predicted
    for (const column of shape.set) set(column.name, storedIn(column, write))
    for (const column of shape.added) set(column.name, sumOf(column, before[column.name], values[column.name] as NonNull))
  }
  for (const name of table.computed) set(name, unknown)
  if (!hasUnknown) return row
  recordStandIns(table.schema.columns.values(), row, before, values)
  recordDefaultTimes(table, row, isNew ? null : before, values)
  return row
}

function storedIn(column: ColumnSchema, { shape, values }: Write): Predicted {
  const value = values[column.name] as SqlValue
  const stored = column.store(value)
  if (stored !== unknown || value === null || column.type.coerce === undefined || shape.table.key.includes(column.name)) return stored
  return column.store(column.type.coerce(value))
}

function sumOf(column: ColumnSchema, value: Predicted | undefined, amount: NonNull): Predicted {
  const { store, arithmetic } = column.type
  if (arithmetic === undefined || value === unknown || value === undefined) return unknown
  const term = arithmetic.amount(amount)
  if (term === unknown) return unknown
  if (value === null) return null
  const stored = store(value)
  return stored === unknown ? unknown : column.store(arithmetic.sum(stored, term))
}

export function isCertain(write: Write): boolean {
  const { values } = write
  const { method, columns, added } = write.shape
  const isAmount = ({ name, type }: ColumnSchema): boolean => (type.arithmetic?.amount(values[name] as NonNull) ?? unknown) !== unknown
  return added.every(isAmount) && (method === 'add' || columns.every((column) => storedIn(column, write) !== unknown))
}

/** Returns null if no single write has the same effect. Both writes must be to the same row, `isCertain` and `isMergeable`. */
export function mergeWrites(earlier: Write, later: Write): Write | null {
  const { shape, id } = later
  if (shape.method === 'update' && earlier.shape.method === 'update') {
    if (shape === earlier.shape) return later
    const values = { ...earlier.values, ...later.values }
    return { shape: shapeOf(shape.table, 'update', Object.keys(values)), values, id }
  }
  if (shape !== earlier.shape) return null
  const values = { ...earlier.values }
  for (const { name } of shape.set) values[name] = later.values[name] as SqlValue
  for (const { name, type } of shape.added) {
    const { amount, sum } = type.arithmetic as NonNullable<typeof type.arithmetic>
    const [a, b] = [amount(values[name] as NonNull) as NonNull, amount(later.values[name] as NonNull) as NonNull]
    const both = amount(sum(a, b))
    // Merge only amounts with the same sign. An intermediate sum can then be out of range only if the final sum is too.
    if (both === unknown || Number(a) * Number(b) < 0) return null
    values[name] = both
  }
  return { shape, values, id }
}

/** Sends one statement. For `isBuffered`, see `bufferedRows`. */
export function sendWrites(shape: WriteShape, given: readonly Row[], isBuffered = false): Promise<unknown> {
  const { table, method, createsRows, isTrial } = shape
  if (!createsRows) return send(shape, given, none, isBuffered)
  return table.insertTimes.write(table.schema, given, (rows, filled) => {
    if (isTrial && method === 'insert') sentTrials.set(rows, { table, row: given[0] as Row })
    return send(shape, rows, filled, isBuffered)
  })
}

/** `filled` names the columns whose default times were added to the rows. */
function send(
  { table, method, added, insertOnly }: WriteShape,
  rows: readonly Row[],
  filled: readonly string[],
  isBuffered: boolean,
): Promise<unknown> {
  const { database, key } = table
  const { name } = table.schema
  if (isBuffered) bufferedRows.add(rows)
  switch (method) {
    case 'insert': {
      const options = { onConflict: 'fail', schema: table.schema } as const
      return database.insertMany(name, rows, options)
    }
    case 'update':
      return database.updateMany(name, key, rows)
    case 'add':
      return database.addMany(name, key, rows)
    case 'upsert': {
      const options = {
        add: added.map((column) => column.name),
        insertOnly: [...insertOnly, ...filled],
        locksRows: table.schema.upsertMayLock === true,
        schema: table.schema,
      }
      return database.upsertMany(name, key, rows, options)
    }
    case 'delete': {
      const [columns, keys] = asArguments(key, rows)
      if (isBuffered) bufferedRows.add(keys)
      return database.deleteIn(name, columns, keys)
    }
  }
}

/** Returns true if the write must be preceded by `lockRows`, unless its row is locked already. */
export const needsLock = ({ shape, shape: { table } }: Write): boolean =>
  (!shape.createsRows || leavesRowUnlocked(shape)) &&
  !table.isSerializable &&
  table.catalog.missesReplacedRows?.(table.schema, table.key) === true

/** True for an upsert that changes no column of a stored row, if the database cannot be made to lock that row. */
export const leavesRowUnlocked = ({ table, method, set, added }: WriteShape): boolean =>
  method === 'upsert' && set.length + added.length === 0 && table.schema.upsertMayLock === false

export interface ReadTable extends Pick<BoundTable, 'key' | 'isWritable'> {
  readonly database: ReadDatabase
  readonly schema: { readonly name: string; readonly isView?: boolean }
}

/** Reads the rows that match any condition in `wheres`. All conditions must name the same columns. */
export function select(
  table: ReadTable,
  wheres: readonly Row[],
  limit?: number,
  waitsForWriters = false,
  isPrefetch = false,
): Promise<Row[]> {
  const { database, schema, key, isWritable } = table
  const options: InternalSelectOptions = { lock: isWritable, keepsKeys: true, limit, rowKey: key, waitsForWriters, isPrefetch }
  return database.selectIn(schema.name, ...asArguments(Object.keys(wheres[0] ?? {}), wheres), options)
}

/** Locks the rows with these keys, so that no other transaction replaces them while a write waits for them. */
export function lockRows({ database, schema, key }: BoundTable, keys: readonly Row[]): Promise<unknown> {
  const options: InternalSelectOptions = { columns: key, keepsKeys: true, rowKey: key }
  return database.selectIn(schema.name, ...asArguments(key, keys), options)
}

function asArguments(columns: readonly string[], rows: readonly Row[]): [string | readonly string[], SqlValue[] | SqlValue[][]] {
  const [only] = columns
  if (only !== undefined && columns.length === 1) return [only, rows.map((row) => row[only] as SqlValue)]
  return [columns, rows.map((row) => columns.map((name) => row[name] as SqlValue))]
}
