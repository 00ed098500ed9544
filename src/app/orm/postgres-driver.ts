/** Runs an ORM's statement as the `pg` driver would: `pg` converts the parameters, and the app's type parsers convert the result. */
import type { PostgresOrmResult } from '../../databases/orm-contract.ts'
import { toObjects } from './row-objects.ts'
import type { OrmSession } from './session.ts'

/** The type parsers of `pg`, as in its option `types`. */
export interface PostgresTypes {
  getTypeParser(oid: number, format?: 'text'): (text: string) => unknown
}

export interface PostgresQueryOptions {
  readonly asArrays?: boolean
  /** Default: the global type parsers of `pg`. */
  readonly types?: PostgresTypes | undefined
  /** The types whose values are returned as the text that the server sent. */
  readonly textTypes?: ReadonlySet<number>
}

export type PostgresResult = Omit<PostgresOrmResult, 'rows'> & { readonly rows: unknown[] }

interface Driver {
  readonly types: PostgresTypes
  prepareValue(value: unknown): unknown
}

let loading: Promise<Driver> | undefined

/** `pg` is loaded at the first statement, because an app on another engine need not install it. */
async function loadDriver(): Promise<Driver> {
  // @ts-expect-error `pg` exports this file, but has no types for it.
  const [pg, utils] = await Promise.all([import('pg'), import('pg/lib/utils.js')])
  return { types: pg.default.types, prepareValue: (utils as { default: Driver }).default.prepareValue }
}

export async function queryPostgres(
  session: OrmSession,
  sql: string,
  params: readonly unknown[],
  { asArrays = false, types, textTypes }: PostgresQueryOptions,
): Promise<PostgresResult> {
  loading ??= loadDriver()
  const driver = await loading
  const values = params.map((value) => driver.prepareValue(value))
  const { command, rowCount, fields, rows } = await session.query<'postgres'>(sql, values)
  const parsers = fields.map(({ dataTypeID }) =>
    textTypes?.has(dataTypeID) === true ? String : (types ?? driver.types).getTypeParser(dataTypeID, 'text'),
  )
  const arrays = rows.map((row) => row.map((text, index) => (text === null ? null : parsers[index]?.(text))))
  return { command, rowCount, fields, rows: asArrays ? arrays : toObjects(fields, arrays) }
}
