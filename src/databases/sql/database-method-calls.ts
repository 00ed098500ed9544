/**
 * Represents an app's database calls as data. This file turns each call of a method in `databases/contract.ts` into a
 * `MethodCall` object. Each engine's `database-methods.ts` then translates that object into SQL.
 */
import { templateOf } from './compiled-queries.ts'
import { keyText } from './row-key-string.ts'
import type {
  InternalInsertOptions,
  InternalUpsertOptions,
  MethodCall,
  SelectionsCall,
  SelectionsOptions,
  SqlCall,
  TableCall,
} from './method-call.ts'
import { OrmSavepoints } from './orm-savepoints.ts'
import { inInputOrder } from './returning.ts'
import {
  checkAddedColumns,
  checkCompiledQuery,
  checkCompositeKeys,
  checkInsertOptions,
  checkKeyedCall,
  checkSelectOptions,
  checkTableCall,
  checkTemplate,
  checkUpsertOptions,
} from './database-method-options.ts'
import type { OrmQuery } from '../orm-contract.ts'
import type { CompiledQuery, Database, ReadDatabase, Row, SqlValue } from '../contract.ts'

/**
 * The lists of rows or keys that come from the write buffer of table commands. Their calls have `isBuffered`: nobody
 * reads the number of changed rows, and a delete must keep the order of its keys.
 */
export const bufferedRows = new WeakSet<readonly unknown[]>()

/** Resolves with the rows for a read, and with the number of changed rows for a write. */
type RunCall = (call: MethodCall) => Promise<readonly Row[] | number>

export function readerOf(run: RunCall): ReadDatabase {
  // A query writes nothing and has no vote, so an ORM's savepoints and recorded failures have no effect.
  const hasNoEffect = (call: MethodCall): boolean => call.method === 'sql' && (call.orm?.savepoint ?? call.orm?.failure) !== undefined
  return readMethodsOf((call) => (hasNoEffect(call) ? Promise.resolve([]) : run(call)), false)
}

export function databaseOf(send: RunCall): Database {
  const savepoints = new OrmSavepoints()
  const run: RunCall = (call) => send(savepoints.check(call))
  const write = (rows: readonly unknown[], call: TableCall): Promise<number> =>
    rows.length === 0
      ? Promise.resolve(0)
      : (allowUnawaited(run(bufferedRows.has(rows) ? { ...call, isBuffered: true } : call)) as Promise<number>)
  return {
    ...readMethodsOf(run, true),
    insertMany(table: string, rows: readonly Row[], options: InternalInsertOptions = {}, ...extra: unknown[]) {
      checkTableCall('insertMany(table, rows, options)', table, rows, extra)
      checkInsertOptions(options)
      const call: MethodCall = { method: 'insertMany', table, rows, options }
      return options.returning === undefined ? write(rows, call) : runReturning(run, call)
    },
    updateMany(table, key, rows, ...extra: unknown[]) {
      checkKeyedCall('updateMany(table, key, rows)', table, key, rows, extra)
      return write(rows, { method: 'updateMany', table, key: listOf(key), rows })
    },
    addMany(table, key, rows, ...extra: unknown[]) {
      checkKeyedCall('addMany(table, key, rows)', table, key, rows, extra)
      return write(rows, { method: 'addMany', table, key: listOf(key), rows })
    },
    upsertMany(
      table: string,
      key: string | readonly string[],
      rows: readonly Row[],
      options: InternalUpsertOptions = {},
      ...extra: unknown[]
    ) {
      checkKeyedCall('upsertMany(table, key, rows, options)', table, key, rows, extra)
      checkUpsertOptions(options)
      checkAddedColumns(rows, options)
      const call: MethodCall = { method: 'upsertMany', table, key: listOf(key), rows, options }
      return options.returning === undefined ? write(rows, call) : runReturning(run, call)
    },
    deleteIn(table, column, values, ...extra: unknown[]) {
      checkKeyedCall('deleteIn(table, column, values)', table, column, values, extra)
      return typeof column === 'string'
        ? write(values, { method: 'deleteIn', table, column, values: values as readonly SqlValue[] })
        : write(values, { method: 'deleteKeys', table, rows: keyRowsOf(column, values as readonly (readonly SqlValue[])[]) })
    },
  }
}

function runReturning(run: RunCall, call: Extract<MethodCall, { rows: unknown }>): Promise<never> {
  const count = call.rows.length
  if (count === 0) return Promise.resolve([] as never)
  return allowUnawaited(run(call).then((returnedRows) => inInputOrder(returnedRows as readonly Row[], count, call.table) as never))
}

function readMethodsOf(run: RunCall, lock: boolean): ReadDatabase {
  return {
    sql(parts, ...values) {
      checkTemplate(parts)
      return allowUnawaited(run({ method: 'sql', parts, values })) as Promise<never>
    },
    run(query, ...extra: unknown[]) {
      checkCompiledQuery(query, extra)
      return allowUnawaited((async () => run(compiledCallOf(query)))()) as Promise<never>
    },
    selectIn: (table, column, values, selectOptions = {}, ...extra: unknown[]) => {
      checkKeyedCall('selectIn(table, column, values, options)', table, column, values, extra)
      checkSelectOptions(selectOptions)
      const options: SelectionsOptions = { ...selectOptions, lock: selectOptions.lock ?? lock }
      const selections = options.selections as SelectionsCall['selections'] | undefined
      if (selections !== undefined) return allowUnawaited(run({ method: 'selectEach', table, selections, options })) as Promise<never>
      if (values.length === 0) return Promise.resolve([])
      const call: MethodCall =
        typeof column === 'string'
          ? { method: 'selectIn', table, column, values: values as readonly SqlValue[], options }
          : { method: 'selectKeys', table, rows: keyRowsOf(column, values as readonly (readonly SqlValue[])[]), options }
      return allowUnawaited(run(call)) as Promise<never>
    },
  }
}

function compiledCallOf(query: CompiledQuery | OrmQuery): SqlCall {
  if (!('orm' in query)) return { method: 'sql', isCompiled: true, ...templateOf(query) }
  const { sql, params, orm } = query
  // PostgreSQL gets the text unchanged, because a placeholder that occurs twice must remain one parameter.
  const { parts, values } = orm.engine === 'postgres' ? { parts: [sql], values: params as SqlValue[] } : templateOf(query)
  return { method: 'sql', parts, values, orm }
}

const listOf = (key: string | readonly string[]): readonly string[] => (typeof key === 'string' ? [key] : key)

/** A call that a handler does not await must not become an unhandled rejection. Its failure still fails the transaction. */
export function allowUnawaited<T>(call: Promise<T>): Promise<T> {
  call.catch(() => undefined)
  return call
}

/** An engine may receive different digits for an unsafe integer than for the bigint that equals it. */
const isInexact = (value: SqlValue): boolean => typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER

/** Converts composite keys into rows, and removes duplicate keys. */
function keyRowsOf(columns: readonly string[], keys: readonly (readonly SqlValue[])[]): readonly Row[] {
  checkCompositeKeys(columns, keys)
  const distinct = new Map(keys.map((key) => [key.some(isInexact) ? key : keyText(key), key]))
  return [...distinct.values()].map((key) => Object.fromEntries(columns.map((column, position) => [column, key[position] as SqlValue])))
}
