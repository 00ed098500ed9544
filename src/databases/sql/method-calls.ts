/**
 * What an app calls on a database, as data: the methods of `databases/contract.ts`
 * become a `Verb` here, and `<engine>/verbs.ts` turns each verb into SQL.
 */
import { partsOf } from './compiled-queries.ts'
import { keyText } from './key-text.ts'
import type { Template } from './list-parameters.ts'
import { inGivenOrder } from './returning.ts'
import { checkInsertOptions, checkSelectOptions, checkUpsertOptions } from './method-options.ts'
import type {
  Database,
  InsertOptions,
  ReadDatabase,
  ReturningOptions,
  Row,
  Selecting,
  SqlParameter,
  SqlValue,
  UpsertOptions,
} from '../contract.ts'

/** `Rows`: how the engine carries rows; SQLite packs them (`databases/sqlite/methods/packed-rows.ts`). */
export type Verb<Rows = readonly Row[]> = SqlVerb | TableVerb<Rows>

export interface SqlVerb extends Template<SqlParameter> {
  readonly verb: 'sql'
}

/** With `returning`, an engine answers rows as `returning.ts` says. */
export type Inserting = InsertOptions & Partial<ReturningOptions> & SetsIdentity
export type Upserting = UpsertOptions & Partial<ReturningOptions> & SetsIdentity

/** `setsIdentity`: in PostgreSQL, the rows may give a value for a column that is `generated always as identity`. */
type SetsIdentity = { readonly setsIdentity?: boolean }

export type TableVerb<Rows = readonly Row[]> = { readonly table: string } & (
  | { readonly verb: 'selectIn'; readonly column: string; readonly values: readonly SqlValue[]; readonly options: Selecting }
  | { readonly verb: 'selectKeys'; readonly rows: Rows; readonly options: Selecting }
  | { readonly verb: 'deleteIn'; readonly column: string; readonly values: readonly SqlValue[] }
  | { readonly verb: 'deleteKeys'; readonly rows: Rows }
  | { readonly verb: 'insertMany'; readonly rows: Rows; readonly options: Inserting }
  | { readonly verb: 'updateMany' | 'addMany'; readonly key: readonly string[]; readonly rows: Rows }
  | { readonly verb: 'upsertMany'; readonly key: readonly string[]; readonly rows: Rows; readonly options: Upserting }
)

/** Resolves with rows for reads, and with the number of rows changed for writes. */
type Run = (verb: Verb) => Promise<readonly Row[] | number>

/** A database that only reads. */
export function readerOf(run: Run): ReadDatabase {
  return readsOf(run, false)
}

/** A database inside of a transaction. */
export function databaseOf(run: Run): Database {
  const write = (rows: readonly unknown[], verb: Verb): Promise<number> =>
    rows.length === 0 ? Promise.resolve(0) : (mayBeLeft(run(verb)) as Promise<number>)
  // Made for each batch: a spread with further fields is slow on Node 20.
  const { sql, run: runCompiled, selectIn } = readsOf(run, true)
  return {
    sql,
    run: runCompiled,
    selectIn,
    insertMany(table: string, rows: readonly Row[], options: Inserting = {}) {
      checkInsertOptions(options)
      const verb: Verb = { verb: 'insertMany', table, rows, options }
      return options.returning === undefined ? write(rows, verb) : returned(run, verb)
    },
    updateMany: (table, key, rows) => write(rows, { verb: 'updateMany', table, key: listOf(key), rows }),
    addMany: (table, key, rows) => write(rows, { verb: 'addMany', table, key: listOf(key), rows }),
    upsertMany(table: string, key: string | readonly string[], rows: readonly Row[], options: Upserting = {}) {
      checkUpsertOptions(options)
      const verb: Verb = { verb: 'upsertMany', table, key: listOf(key), rows, options }
      return options.returning === undefined ? write(rows, verb) : returned(run, verb)
    },
    deleteIn: (table, column, values) =>
      typeof column === 'string'
        ? write(values, { verb: 'deleteIn', table, column, values: values as readonly SqlValue[] })
        : write(values, { verb: 'deleteKeys', table, rows: keysOf(column, values as readonly (readonly SqlValue[])[]) }),
  }
}

function returned(run: Run, verb: Extract<Verb, { rows: unknown }>): Promise<never> {
  const count = verb.rows.length
  if (count === 0) return Promise.resolve([] as never)
  return mayBeLeft(run(verb).then((answered) => inGivenOrder(answered as readonly Row[], count, verb.table) as never))
}

function readsOf(run: Run, lock: boolean): ReadDatabase {
  return {
    sql: (parts, ...values) => mayBeLeft(run({ verb: 'sql', parts, values })) as Promise<never>,
    run: (query) => mayBeLeft((async () => run({ verb: 'sql', ...partsOf(query) }))()) as Promise<never>,
    selectIn: (table, column, values, given = {}) => {
      checkSelectOptions(given)
      if (values.length === 0) return Promise.resolve([])
      const options = { ...given, lock: given.lock ?? lock }
      const verb: Verb =
        typeof column === 'string'
          ? { verb: 'selectIn', table, column, values: values as readonly SqlValue[], options }
          : { verb: 'selectKeys', table, rows: keysOf(column, values as readonly (readonly SqlValue[])[]), options }
      return mayBeLeft(run(verb)) as Promise<never>
    },
  }
}

const listOf = (key: string | readonly string[]): readonly string[] => (typeof key === 'string' ? [key] : key)

/** A handler may leave a call unawaited: its failure must not end the process. The transaction is held to it all the same. */
function mayBeLeft<T>(call: Promise<T>): Promise<T> {
  call.catch(() => undefined)
  return call
}

/** An engine may get other digits of it than of the bigint that it equals. */
const isInexact = (value: SqlValue): boolean => typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER

/** Keys of several columns as rows that have no other columns, each once. */
function keysOf(columns: readonly string[], keys: readonly (readonly SqlValue[])[]): readonly Row[] {
  const distinct = new Map(keys.map((key) => [key.some(isInexact) ? key : keyText(key), key]))
  return [...distinct.values()].map((key) => Object.fromEntries(columns.map((column, place) => [column, key[place] as SqlValue])))
}
