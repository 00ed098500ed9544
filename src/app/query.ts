/** A query: one kind of read, outside of any transaction, on committed data. */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { checkNames, checkInteger } from '../std/options/bounds.ts'
import type { DatabaseHandle, ReadDatabase } from '../databases/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { checkCaller, checkDatabases, checkName, type Handles, type Identity } from './command.ts'
import { limitTable } from './options.ts'
import { checkTables, type TableReaders, type Tables } from './table.ts'

export interface QueryDefinition<
  Schema extends StandardSchemaV1,
  H extends Handles,
  Result,
  CallerSchema extends StandardSchemaV1 = StandardSchemaV1,
> {
  /** The shape of the input: any Standard Schema. `headrace/client` sends what JSON can hold; in a plain address such as `?page=2` each field is a text. */
  readonly input: Schema
  /** Who may ask: the shape of what `identify` of the app tells of a caller. Others are refused with 401 or 403. Default: everybody. */
  readonly caller?: CallerSchema | undefined
  /** The tables that `load` reads with `get` and `find`. It gets them in one object with the databases. */
  readonly tables?: Tables | undefined
  /** The databases on which `load` runs any SQL that only reads. */
  readonly databases?: H | undefined
  /**
   * With a key the answer is cached under it: a command that names the key in
   * its `invalidates` lets it fall before its outcome goes out. Without, every
   * query reads the databases. 1 to 512 bytes, unique over all queries of the app.
   * All who have the same key get the same answer: when `load` looks at who
   * asks, the key must take that as its second parameter.
   */
  readonly key?:
    | ((input: StandardSchemaV1.InferOutput<Schema>, from: Identity<StandardSchemaV1.InferOutput<CallerSchema>>) => string)
    | undefined
  /** How long a cached answer may stand at most, for changes made by other programs, in milliseconds. Default: 60,000. */
  readonly ttlMs?: number | undefined
  /** One line for /openapi.json. */
  readonly summary?: string | undefined
  /** Longest time, in milliseconds. Default: the app's queryTimeoutMs. */
  readonly timeoutMs?: number | undefined
  /** Reads the answer; plain data that JSON can hold. */
  readonly load: (
    input: StandardSchemaV1.InferOutput<Schema>,
    databases: { readonly [K in keyof H]: ReadDatabase },
    from: Identity<StandardSchemaV1.InferOutput<CallerSchema>>,
  ) => Promise<Result> | Result
}

/** A `QueryDefinition` whose `load` gets its tables with their types. */
export interface TableQueryDefinition<
  Schema extends StandardSchemaV1,
  H extends Handles,
  Result,
  CallerSchema extends StandardSchemaV1,
  T extends Tables,
> extends Omit<QueryDefinition<Schema, H, Result, CallerSchema>, 'load'> {
  readonly tables?: T | undefined
  /** Reads the result, which must be plain data that JSON can hold. */
  readonly load: (
    input: StandardSchemaV1.InferOutput<Schema>,
    sources: { readonly [K in keyof H]: ReadDatabase } & ([keyof T] extends [never] ? unknown : TableReaders<T>),
    from: Identity<StandardSchemaV1.InferOutput<CallerSchema>>,
  ) => Promise<Result> | Result
}

export interface Query<Name extends string = string, Input = never, Output = unknown, Result = unknown> {
  readonly kind: 'query'
  readonly name: Name
  readonly definition: QueryDefinition<StandardSchemaV1<Input, Output>, Handles, unknown>
  /** Types only; never present. */
  readonly types?: { readonly input: Input; readonly output: Output; readonly result: Result }
  /** Never present: so the compiler names the kind when a query stands among the commands. */
  readonly options?: unknown
  readonly handlers?: unknown
}

/** Any query, whatever its types. */
// biome-ignore lint/suspicious/noExplicitAny: the one place where the types of a query are forgotten
export type AnyQuery = Query<string, any, any, any>

/** Life of a cached answer whose query does not say, in milliseconds: the default of the cache. */
export const resultTtlMsDefault = 60_000
/** Longest life of a cached answer, in milliseconds: a year. */
const ttlMsMax = 365 * 86_400_000

/** Defines a query. Throws 'app-invalid' when the definition is not complete. */
export function query<
  const Name extends string,
  Schema extends StandardSchemaV1,
  Result,
  H extends Handles = Record<never, DatabaseHandle>,
  CallerSchema extends StandardSchemaV1 = StandardSchemaV1,
  T extends Tables = Record<never, never>,
>(
  name: Name,
  definition: TableQueryDefinition<Schema, H, Result, CallerSchema, T>,
): Query<Name, StandardSchemaV1.InferInput<Schema>, StandardSchemaV1.InferOutput<Schema>, Result>
export function query(name: string, rawDefinition: object): AnyQuery {
  const definition = rawDefinition as QueryDefinition<StandardSchemaV1, Handles, unknown>
  checkName('query', name)
  checkNames(`query '${name}'`, definition, ['input', 'caller', 'tables', 'databases', 'key', 'ttlMs', 'summary', 'timeoutMs', 'load'])
  if (typeof definition.input?.['~standard']?.validate !== 'function') {
    throw new HeadraceError('app-invalid', `Query '${name}' has no input schema. Set input to a Standard Schema, such as z.object({ … }).`)
  }
  if (definition.ttlMs !== undefined && definition.key === undefined) {
    throw new HeadraceError(
      'app-invalid',
      `Query '${name}' has a ttlMs but no key. Add key: (input) => '…', which returns the cache key of the result.`,
    )
  }
  const { caller, tables, databases, timeoutMs, ttlMs, key } = definition
  checkCaller(`query '${name}'`, caller)
  checkDatabases(`query '${name}'`, databases)
  checkTables(`query '${name}'`, tables)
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
