/** The API for defining queries. A query is one kind of read. It sees only committed data. */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { checkBoolean, checkNames, checkInteger } from '../std/options/bounds.ts'
import type { DatabaseHandle, ReadDatabase } from '../databases/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { checkCaller, checkDatabases, checkName, type Handles, type Identity } from './command.ts'
import { limitTable } from './options.ts'
import { checkPartitionBy } from './routing.ts'
import { checkTables, type TableReaders, type Tables } from './table.ts'
import type { QueryResult } from './query-result.ts'

export interface QueryDefinition<
  Schema extends StandardSchemaV1,
  H extends Handles,
  Result,
  CallerSchema extends StandardSchemaV1 = StandardSchemaV1,
> {
  /**
   * The schema of the input, which can be any Standard Schema. `headrace/client` can send any JSON value. In a plain
   * URL such as `?page=2`, every field is a string.
   */
  readonly input: Schema
  /**
   * Restricts who may run the query. The caller data from the app's `identify` must match this schema, or the request
   * is refused with 401 or 403. Default: every caller is allowed.
   */
  readonly caller?: CallerSchema | undefined
  /**
   * Selects the partition whose database the query reads: 'tenant', or the name of a top-level field of the input. It
   * has no effect if all partitions share their tables. Default: `partitionBy` of the app.
   */
  readonly partitionBy?: string | undefined
  /**
   * The tables that the query's `load` function reads with `get` and `find`. `load` receives the tables and the
   * databases in the same object. A query with `tables` reads one snapshot of each database.
   */
  readonly tables?: Tables | undefined
  /** The databases on which `load` can run arbitrary read-only SQL. */
  readonly databases?: H | undefined
  /**
   * Caches the result, and lets clients watch it. Headrace invalidates the result when a command changes what `load` has
   * read. The query needs `tables`, and cannot have `databases` or `key`.
   *
   * `true` keeps one result for each input, tenant and caller. 'public' keeps one result for each input, and `load` gets
   * no identity. Default: false.
   */
  readonly live?: boolean | 'public' | undefined
  /**
   * Returns the cache key for the result of a query with SQL.
   *
   * ```ts
   * // The command that adds an order returns the same text from its `invalidates`.
   * key: ({ sku }) => `sold:${sku}`,
   * ```
   *
   * Without `live` or `key`, the result is not cached, and cannot be watched.
   *
   * A key has 1 to 512 bytes. Several queries may use the same key, and each has its own result. If a command lists the
   * key in `invalidates`, all of these results are dropped before the command's outcome is sent.
   *
   * All callers of this query with the same key get the same result. If `load` depends on the caller's identity, the
   * key must include that identity, which is the second parameter.
   */
  readonly key?:
    | ((input: StandardSchemaV1.InferOutput<Schema>, from: Identity<StandardSchemaV1.InferOutput<CallerSchema>>) => string)
    | undefined
  /**
   * The maximum time for which a result is cached, in milliseconds. It limits how long changes by other programs can go
   * unnoticed. Default: 60,000.
   */
  readonly ttlMs?: number | undefined
  /** If true, only the app itself can call or watch the query. To a client, the query looks like an unknown one. */
  readonly internal?: boolean | undefined
  /** A one-line description of the query for /openapi.json. */
  readonly summary?: string | undefined
  /** The query's timeout, in milliseconds. Default: the app's `queryTimeoutMs`. */
  readonly timeoutMs?: number | undefined
  /**
   * Reads the query's result, which must be plain data that JSON can represent, or returns `reject(code, detail)`.
   *
   * ```ts
   * async load({ sku }, { shop }) {
   *   const [row] = await shop.sql<{ sold: number }>`select count(*) as sold from orders where sku = ${sku}`
   *   return row?.sold ?? 0
   * },
   * ```
   */
  readonly load: (
    input: StandardSchemaV1.InferOutput<Schema>,
    databases: { readonly [K in keyof H]: ReadDatabase },
    from: Identity<StandardSchemaV1.InferOutput<CallerSchema>>,
  ) => Promise<Result> | Result
}

/** Like `QueryDefinition`, but `load` also receives the declared tables with their types. */
export interface TableQueryDefinition<
  Schema extends StandardSchemaV1,
  H extends Handles,
  Result,
  CallerSchema extends StandardSchemaV1,
  T extends Tables,
  Live extends boolean | 'public' = boolean,
> extends Omit<QueryDefinition<Schema, H, Result, CallerSchema>, 'load'> {
  readonly tables?: T | undefined
  readonly live?: Live | undefined
  /**
   * Reads the query's result, which must be plain data that JSON can represent, or returns `reject(code, detail)`.
   *
   * ```ts
   * async load({ sku }, { stock }) {
   *   const item = await stock.get(sku)
   *   return item === null ? reject('sku-unknown') : { left: item.units }
   * },
   * ```
   *
   * The third parameter has the `tenant` and the `caller`, unless `live` is 'public'.
   */
  readonly load: (
    input: StandardSchemaV1.InferOutput<Schema>,
    sources: { readonly [K in keyof H]: ReadDatabase } & ([keyof T] extends [never] ? unknown : TableReaders<T>),
    from: [Live] extends ['public'] ? Record<never, never> : Identity<StandardSchemaV1.InferOutput<CallerSchema>>,
  ) => Promise<Result> | Result
}

export interface Query<Name extends string = string, Input = never, Output = unknown, Result = unknown> {
  readonly kind: 'query'
  readonly name: Name
  readonly definition: QueryDefinition<StandardSchemaV1<Input, Output>, Handles, unknown>
  /** Exists only for type inference. The property is never set at run time. */
  readonly types?: { readonly input: Input; readonly output: Output; readonly result: Result }
  /** Never set. They make the compiler's error point to `kind` when a query is listed among the commands. */
  readonly options?: unknown
  readonly handlers?: unknown
}

/** Marks the type of a query that clients cannot call. */
export interface InternalQuery {
  /** Exists only for type inference. The property is never set at run time. */
  readonly internalTypes: unknown
}

// biome-ignore lint/suspicious/noExplicitAny: the one place where the types of a query are forgotten
export type AnyQuery = Query<string, any, any, any>

export const isLive = ({ definition: { live = false } }: Pick<AnyQuery, 'definition'>): boolean => live !== false

/** Only a cached query can be watched. */
export const isCached = (query: Pick<AnyQuery, 'definition'>): boolean => query.definition.key !== undefined || isLive(query)

/** Equals the cache's default TTL. */
export const resultTtlMsDefault = 60_000
const ttlMsMax = 365 * 86_400_000

/**
 * Defines a query, which is one kind of read.
 *
 * ```ts
 * const left = query('stock.left', {
 *   input: z.object({ sku: z.string() }),
 *   tables: { stock },
 *   live: 'public', // cached until a command changes the row, and clients can watch it
 *   async load({ sku }, { stock }) {
 *     const item = await stock.get(sku)
 *     return item?.units ?? 0
 *   },
 * })
 * ```
 *
 * All type parameters are inferred. Throws 'app-invalid' if the definition is incomplete, and 'option-unknown' or
 * 'option-invalid' for a bad option.
 */
export function query<
  const Name extends string,
  Schema extends StandardSchemaV1,
  Result,
  H extends Handles = Record<never, DatabaseHandle>,
  CallerSchema extends StandardSchemaV1 = StandardSchemaV1,
  T extends Tables = Record<never, never>,
  Internal extends boolean = false,
  Live extends boolean | 'public' = boolean,
>(
  name: Name,
  definition: TableQueryDefinition<Schema, H, Result, CallerSchema, T, Live> & { readonly internal?: Internal | undefined },
): Query<Name, StandardSchemaV1.InferInput<Schema>, StandardSchemaV1.InferOutput<Schema>, QueryResult<Result>> &
  ([Internal] extends [true] ? InternalQuery : unknown)
export function query(name: string, rawDefinition: object): AnyQuery {
  const definition = rawDefinition as QueryDefinition<StandardSchemaV1, Handles, unknown>
  checkName('query', name)
  checkNames(`query '${name}'`, definition, [
    'input',
    'caller',
    'partitionBy',
    'tables',
    'databases',
    'live',
    'key',
    'ttlMs',
    'internal',
    'summary',
    'timeoutMs',
    'load',
  ])
  if (typeof definition.input?.['~standard']?.validate !== 'function') {
    throw new HeadraceError('app-invalid', `Query '${name}' has no input schema. Set input to a Standard Schema, such as z.object({ … }).`)
  }
  if (definition.ttlMs !== undefined && !isCached({ definition })) {
    throw new HeadraceError('app-invalid', `Query '${name}' has a ttlMs but no key. Add live: true, or key: (input) => '…' if it uses SQL.`)
  }
  const { caller, tables, databases, timeoutMs, ttlMs, key } = definition
  checkCaller(`query '${name}'`, caller)
  checkPartitionBy(`query '${name}'`, definition.partitionBy)
  checkDatabases(`query '${name}'`, databases)
  if (definition.internal !== undefined) checkBoolean(`internal of query '${name}'`, definition.internal)
  checkTables(`query '${name}'`, tables)
  checkLive(name, definition)
  const duplicateName = Object.keys(tables ?? {}).find((each) => Object.hasOwn(databases ?? {}, each))
  if (duplicateName !== undefined)
    throw new HeadraceError(
      'app-invalid',
      `Query '${name}' has a table and a database that are both named '${duplicateName}'. Rename one of them.`,
    )
  if (timeoutMs !== undefined)
    checkInteger(`timeoutMs of query '${name}'`, timeoutMs, limitTable.queryTimeoutMs.min, limitTable.queryTimeoutMs.max)
  if (ttlMs !== undefined) checkInteger(`ttlMs of query '${name}'`, ttlMs, 1, ttlMsMax)
  if (key !== undefined && typeof key !== 'function')
    throw new HeadraceError('option-invalid', `key of query '${name}' must be a function.`)
  if (typeof definition.load !== 'function') {
    throw new HeadraceError('app-invalid', `Query '${name}' has no load function.`)
  }
  return Object.freeze({ kind: 'query', name, definition: Object.freeze(definition) })
}

function checkLive(name: string, { live = false, key, tables = {}, databases = {} }: AnyQuery['definition']): void {
  if (live === false) return
  if (live !== true && live !== 'public')
    throw new HeadraceError('option-invalid', `live of query '${name}' must be true, false or 'public', not ${JSON.stringify(live)}.`)
  const refuse = (problem: string): never => {
    throw new HeadraceError('app-invalid', `Query '${name}' is live, ${problem}`)
  }
  if (Object.keys(databases).length > 0) refuse('but Headrace cannot see what its SQL reads. Use only tables, or replace live with key.')
  if (Object.keys(tables).length === 0) refuse('so it needs the tables that it reads.')
  if (key !== undefined) refuse('so it needs no key. Remove the key.')
}
