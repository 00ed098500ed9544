/** Defines `tableOf()`, which turns a table of a Drizzle schema into the options of `table()`. */
import { randomUUID } from 'node:crypto'
import { is, isSQLWrapper, StringChunk } from 'drizzle-orm'
import { getTableConfig as mysqlConfig, MySqlTable } from 'drizzle-orm/mysql-core'
import { getTableConfig as postgresConfig, PgTable } from 'drizzle-orm/pg-core'
import { getTableConfig as sqliteConfig, SQLiteTable } from 'drizzle-orm/sqlite-core'
import type { ColumnOptions } from '../column-mapping.ts'
import { type KeylessTable, type Table, type TableOptions, table, type UntypedKey } from '../table.ts'
import type { DatabaseHandle, ReadDatabase, SqlValue } from '../../databases/contract.ts'
import type { OrmEngine } from '../../databases/orm-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { checkOptions } from '../../std/options/arguments.ts'
import { type Conversion, conversionOf, type DrizzleColumn } from './drizzle-values.ts'
import { drizzleMajorVersion } from './drizzle-version.ts'
import { engineOf } from './session.ts'

export interface TableOfOptions<R = Record<string, unknown>> extends Pick<TableOptions<R>, 'readOnly' | 'triggersSet'> {
  /** The option `casing` of your Drizzle client. Drizzle 1.0 has the casing in the schema, and does not need it. */
  readonly casing?: 'snake_case' | 'camelCase' | undefined
  /** If false, the table has no key. It then supports only `insert`, which may leave a generated id to the database. */
  readonly key?: false | undefined
  /** On MySQL, promises that your Drizzle client's sessions are in UTC, although the server's time zone is another one. */
  readonly sessionsInUtc?: boolean | undefined
}

/** A table or a view. */
interface Source {
  readonly $inferSelect: object
}

type RowOf<T extends Source> = T['$inferSelect']
type NewOf<T> = T extends { readonly $inferInsert: infer New } ? New : never
type Flagged<T, Flag extends string> = T extends { readonly _: { readonly columns: infer Columns } }
  ? { [Name in keyof Columns]: Columns[Name] extends { readonly _: Record<Flag, true> } ? Name : never }[keyof Columns]
  : never

/** Drizzle's types omit a composite key, and in 1.0 any key of PostgreSQL. A property `id` is then taken for the key. */
type KeyOf<T extends Source> = ([Flagged<T, 'isPrimaryKey'>] extends [never] ? 'id' : Flagged<T, 'isPrimaryKey'>) & keyof RowOf<T>

/** In 1.0, the types do not tell a `$defaultFn` from a default of the database. A string key is likely to have the former. */
type DefaultedOf<T extends Source> =
  Flagged<T, 'hasRuntimeDefault'> | { [Name in keyof RowOf<T>]: RowOf<T>[Name] extends string ? Name : never }[keyof RowOf<T>]

type Keyless<T extends Source> = KeylessTable<RowOf<T>, NewOf<T>, DefaultedOf<T>>

/** The result of `tableOf`. Its method `key` chooses another key, or tells the types the columns of a composite key. */
export type DrizzleTable<T extends Source> = [NewOf<T>] extends [never]
  ? Keyless<T>
  : [KeyOf<T>] extends [never]
    ? Keyless<T> & UntypedKey
    : Table<RowOf<T>, KeyOf<T>, NewOf<T>, DefaultedOf<T>> & Pick<Keyless<T>, 'key'>

const dialects = {
  postgres: { tableClass: PgTable, configOf: postgresConfig, prefix: 'Pg', declaredWith: 'pgTable' },
  mysql: { tableClass: MySqlTable, configOf: mysqlConfig, prefix: 'MySql', declaredWith: 'mysqlTable' },
  sqlite: { tableClass: SQLiteTable, configOf: sqliteConfig, prefix: 'SQLite', declaredWith: 'sqliteTable' },
}

interface Description {
  readonly name: string
  readonly schema?: string | undefined
  readonly columns: Readonly<Record<string, DrizzleColumn>>
  /** The properties of the primary key, or null for a view. */
  readonly key: readonly string[] | null
}

/**
 * Declares a table or a view of a Drizzle schema for `tables`, with its primary key, property names, types,
 * conversions, `$defaultFn` and `$onUpdate`.
 *
 * ```ts
 * const restock = command('stock.add', {
 *   input: z.object({ sku: z.string(), units: z.int().positive() }),
 *   key: ({ sku }) => sku,
 *   tables: { stock: tableOf(shop, schema.stock) },
 *   run({ input, tables: { stock } }) {
 *     stock.upsert(input, { add: ['units'] })
 *     return accept()
 *   },
 * })
 * ```
 *
 * Throws 'option-invalid' if the table is not one of the database's engine.
 */
export function tableOf<T extends Source>(
  database: DatabaseHandle,
  source: T,
  options: TableOfOptions<RowOf<T>> & { readonly key: false },
): Keyless<T>
export function tableOf<T extends Source>(database: DatabaseHandle, source: T, options?: TableOfOptions<RowOf<T>>): DrizzleTable<T>
export function tableOf(database: DatabaseHandle, source: Source, options: TableOfOptions = {}): object {
  const engine = engineOf('tableOf', database)
  const { name, schema, columns, key } = describe(engine, database.name, source)
  checkOptions(`tableOf for '${name}'`, options, ['readOnly', 'triggersSet', 'casing', 'key', 'sessionsInUtc'])
  const { casing, key: wantsKey, sessionsInUtc, ...others } = options
  if (casing !== undefined && casing !== 'snake_case' && casing !== 'camelCase')
    throw new HeadraceError('option-invalid', `casing of table '${name}' must be 'snake_case' or 'camelCase'.`)
  if (wantsKey !== undefined && wantsKey !== false)
    throw new HeadraceError('option-invalid', `key of table '${name}' can only be false. To choose a key, call .key() on the result.`)
  const primaryKey = wantsKey === false ? [] : (key ?? [])
  const declare = (keys: readonly string[]) => {
    const entries = Object.entries(columns).map(([property, column]): [string, ColumnOptions] => {
      const conversion = conversionOf(engine, column)
      const columnName = column.keyAsName === true && casing !== undefined ? inCasing(column.name, casing) : column.name
      return [property, { name: columnName, ...conversion, ...defaultsOf(engine, column, conversion, keys.includes(property)) }]
    })
    return table<Record<string, unknown>>(database, schema === undefined ? name : `${schema}.${name}`, {
      ...(key === null && { readOnly: true }),
      ...others,
      columns: Object.fromEntries(entries),
      hideOtherColumns: true,
    })
  }
  const [first, ...rest] = primaryKey
  const isKeyless = first === undefined || (rest.length === 0 && isMistakenForId(engine, columns, first))
  const stamp = Object.keys(columns).find((property) => /^timestamp/i.test(columns[property]?.getSQLType() ?? ''))
  const checks = engine === 'mysql' && stamp !== undefined && sessionsInUtc !== true ? { findProblem: zoneCheckOf(stamp) } : {}
  const withKey = (...names: [string, ...string[]]) => Object.freeze({ ...declare([...primaryKey, ...names]).key(...names), ...checks })
  return Object.freeze({ ...(isKeyless ? declare(primaryKey) : withKey(first, ...rest)), ...checks, key: withKey })
}

/** Drizzle takes the text of a MySQL `timestamp` for UTC, but the server converts it with the time zone of the session. */
const zoneCheckOf = (property: string) => async (database: ReadDatabase) => {
  const [zone] = await database.sql`select convert_tz('2026-01-01', @@global.time_zone, '+00:00') = timestamp '2026-01-01 00:00:00'
    and convert_tz('2026-07-01', @@global.time_zone, '+00:00') = timestamp '2026-07-01 00:00:00' as is_utc`
  if (zone?.['is_utc'] === 1) return null
  return `has the timestamp '${property}', which Drizzle and tables would read as different times, because the server's time zone is not UTC. Use datetime, or set time_zone = '+00:00' in Drizzle's sessions and pass sessionsInUtc: true to tableOf.`
}

/** If `KeyOf` says `id` although the key is another column, `get(id)` would find no row, so the table needs `.key()`. */
function isMistakenForId(engine: OrmEngine, columns: Description['columns'], key: string): boolean {
  const column = columns[key] as DrizzleColumn
  return key !== 'id' && 'id' in columns && (!column.primary || (engine === 'postgres' && 'codec' in column))
}

function describe(engine: OrmEngine, databaseName: string, source: object): Description {
  const { tableClass, configOf, prefix, declaredWith } = dialects[engine]
  const internal = (name: string): unknown => (source as Record<symbol, unknown> | undefined)?.[Symbol.for(`drizzle:${name}`)]
  const view = internal('ViewBaseConfig') as { originalName: string; schema?: string; selectedFields: Description['columns'] } | undefined
  if (view !== undefined) {
    const [computed] = Object.entries(view.selectedFields).find(([, field]) => field.columnType?.startsWith(prefix) !== true) ?? []
    if (computed === undefined) return { name: view.originalName, schema: view.schema, columns: view.selectedFields, key: null }
    throw new HeadraceError(
      'option-invalid',
      `'${computed}' of the view '${view.originalName}' is not a ${engine} column. For tableOf, declare the view with its columns.`,
    )
  }
  if (!is(source, tableClass))
    throw new HeadraceError(
      'option-invalid',
      `'${databaseName}' is a ${engine} database, so the second argument of tableOf must be a table that ${declaredWith}() declares.`,
    )
  const columns = internal('Columns') as Description['columns']
  const properties = Object.keys(columns)
  const composite = (configOf as typeof postgresConfig)(source as PgTable).primaryKeys[0]?.columns
  const key =
    composite?.map(({ name }) => properties.find((property) => columns[property]?.name === name) as string) ??
    properties.filter((property) => columns[property]?.primary)
  return { name: internal('OriginalName') as string, schema: internal('Schema') as string | undefined, columns, key }
}

/** Splits words as Drizzle does. */
function inCasing(name: string, casing: 'snake_case' | 'camelCase'): string {
  const words = name.replace(/['\u2019]/g, '').match(/[\da-z]+|[A-Z]+(?![a-z])|[A-Z][\da-z]+/g) ?? []
  if (casing === 'snake_case') return words.join('_').toLowerCase()
  return words.map((word, index) => (index === 0 ? word.toLowerCase() : word.replace(/^./, (first) => first.toUpperCase()))).join('')
}

function defaultsOf(engine: OrmEngine, column: DrizzleColumn, { fromDatabase }: Conversion, isKey: boolean): ColumnOptions {
  const evaluated = (compute: (() => unknown) | undefined) =>
    compute &&
    ((): unknown => {
      const value = compute() ?? null
      return isSQLWrapper(value) ? fromDatabase(evaluate(engine, column, sqlTextOf(value))) : value
    })
  const onUpdate = evaluated(column.onUpdateFn)
  // Drizzle overlooks a default such as 0, except on SQLite.
  const hasDefault = engine === 'sqlite' ? (column.default ?? null) !== null : Boolean(column.default)
  // The row cache needs the key of a new row.
  const isRandomKey = isKey && isSQLWrapper(column.default) && randomUuidSql.test(sqlTextOf(column.default))
  // On SQLite, Drizzle sends a default itself, and before 1.0 prefers it to `$defaultFn`.
  const isSent = engine === 'sqlite' && hasDefault && (column.defaultFn === undefined || drizzleMajorVersion() === 0)
  const sent = isSQLWrapper(column.default) ? undefined : () => column.default
  const onInsert = (isSent ? sent : evaluated(column.defaultFn)) ?? (isRandomKey ? () => randomUUID() : hasDefault ? undefined : onUpdate)
  return { ...(onInsert && { default: onInsert }), ...(onUpdate && { onUpdate }) }
}

const randomUuidSql = /^(gen_random_uuid|uuid_generate_v4)\(\)$/

/** Returns the text in lower case, without spaces and outer parentheses. A parameter or a column appears as `?`. */
function sqlTextOf(expression: object): string {
  const { queryChunks = [null] } = expression as { queryChunks?: unknown[] }
  const text = queryChunks.map((chunk) => (is(chunk, StringChunk) ? [chunk.value].flat().join('') : '?')).join('')
  return text
    .toLowerCase()
    .replace(/\s/g, '')
    .replace(/^\((.*)\)$/, '$1')
}

/** Computes the stored value of a common `sql` default, with the clock of this process. */
function evaluate(engine: OrmEngine, column: DrizzleColumn, text: string): SqlValue {
  const now = Date.now()
  if (randomUuidSql.test(text)) return randomUUID()
  if (engine === 'sqlite') {
    if (/^(current_timestamp|datetime\(('now')?\))$/.test(text)) return new Date(now).toISOString().slice(0, 19).replace('T', ' ')
    if (/^(unixepoch\(('now')?\)|strftime\('%s','now'\))$/.test(text)) return Math.floor(now / 1_000)
    if (text === 'unixepoch()*1000') return now - (now % 1_000)
  } else if (/^(now|current_timestamp|clock_timestamp)(\(\d?\))?$/.test(text) && /^(timestamp|datetime)/.test(column.getSQLType())) {
    const places = [
      /\d/.exec(text)?.[0] ?? (engine === 'mysql' ? 0 : 3),
      /\d/.exec(column.getSQLType())?.[0] ?? (engine === 'mysql' ? 0 : 3),
    ]
    return new Date(now - (now % 10 ** (3 - Math.min(3, ...places.map(Number)))))
  }
  throw new Error('tables cannot run the sql expression of its $defaultFn or $onUpdate. Pass a value, or return one from that function.')
}
