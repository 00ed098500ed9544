/**
 * Determines the schema of the queue and lock tables. All programs on a database share these tables, regardless of
 * their search paths. The tables belong to `public`, and are located from there as described in `schema.ts`.
 *
 * There must be exactly one set of these tables. A second set would cause lost messages, or two holders of the same
 * lock.
 * - New tables go to `public`, unless an option names a schema or `headrace migrate` has created one.
 * - While the tables are in another schema, a PostgreSQL domain (a user-defined type) in `public` takes the name of the
 *   set's main table. This makes CREATE TABLE for that name fail in every program and script. Migration tools ignore
 *   domains.
 *
 * The option `schema` selects an additional, independent set of tables. That set is neither located automatically nor
 * protected against duplicates.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { sqlLiteral } from '../migration-steps.ts'
import { type MovableTables, moveTables, type Run } from './move-tables.ts'
import {
  checkSchemaName,
  untrustedOwnerMessage,
  hasTables,
  inSchema,
  nameLiteral,
  notedFor,
  notePrefix,
  rowSecuritySql,
  schemasFor,
  duplicateTablesMessage,
} from './schema.ts'
import { createSchemaSql, stepsRefusedSqlState } from './migration-steps.ts'

export interface SharedTables extends MovableTables {
  /** The prefix of the `application_name` of the sessions that use these tables. */
  readonly sessions: string
  /** The name of the exported function that returns the SQL script for these tables. Used in error messages. */
  readonly scriptName: string
  /** Returns SQL that creates or upgrades the tables, and writes the schema name into their SQL functions. */
  setUpSql(schema: string): string
}

export interface SchemaOptions {
  /**
   * The schema for the tables and functions. The schema is created if it does not exist.
   *
   * Default: the schema that already contains the tables. New tables go to the schema that `headrace migrate` created,
   * if the account may create objects there, and otherwise to `public`.
   */
  readonly headraceSchema?: string | undefined
  /**
   * The schema for an additional, separate set of tables, which only programs with this option use. The schema must
   * already exist. Cannot be combined with `headraceSchema`.
   */
  readonly schema?: string | undefined
}

/** Throws 'option-invalid'. `owner` names the function that received the options, such as 'postgresQueue'. */
export function checkSchemaOptions(owner: string, { headraceSchema, schema }: SchemaOptions): void {
  if (headraceSchema !== undefined && schema !== undefined)
    throw new HeadraceError('option-invalid', `Give ${owner} headraceSchema or schema, not both.`)
  if (headraceSchema !== undefined) checkSchemaName(`headraceSchema of ${owner}`, headraceSchema)
  if (schema !== undefined) checkSchemaName(`schema of ${owner}`, schema)
}

const base = "'public'"
const migrated = { name: 'the tables of Headrace', table: 'headrace_meta', column: 'name', option: 'headraceSchema' }

/** Pass the single result row of this query to `sharedLocationOf`. */
export function sharedLocationSql(tables: SharedTables, { headraceSchema, schema = headraceSchema }: SchemaOptions): string {
  const migratedSchema = `(select place from unnest(${schemasFor(migrated, base)}) as place
  where ${hasTables(tables, 'place')} or has_schema_privilege(place, 'create') limit 1)`
  return `select wanted, ${hasTables(tables, 'wanted')} as is_made, to_json(${schemasFor(tables, base)})::text as found,
  ${notedFor(tables, base)} as noted
from (select ${schema === undefined ? `coalesce(${migratedSchema}, ${base})` : nameLiteral(schema)}::text as wanted) as chosen`
}

export interface SharedLocation {
  /** The schema that contains the tables, or in which they will be created. The name has passed `checkSchemaName`. */
  readonly schema: string
  readonly isMade: boolean
}

/** Throws 'tables-outdated' if two sets of tables exist, or if a second set would be created. */
export function sharedLocationOf(
  tables: SharedTables,
  options: SchemaOptions,
  row: Readonly<Record<string, unknown>> = {},
): SharedLocation {
  const wanted = { schema: String(row['wanted']), isMade: row['is_made'] === true }
  if (options.schema !== undefined) return wanted
  const found = JSON.parse(String(row['found'])) as string[]
  const [first] = found
  const named = options.headraceSchema
  if (found.length > 1 && (named === undefined || found.includes(named)))
    throw new HeadraceError('tables-outdated', `PostgreSQL has ${duplicateTablesMessage(tables, found.join(' and '))}`)
  if (first === undefined && typeof row['noted'] === 'string' && (named === undefined || !wanted.isMade))
    throw new HeadraceError('tables-outdated', `PostgreSQL has ${untrustedOwnerMessage(tables, row['noted'])}`)
  if (named !== undefined && first !== undefined && wanted.isMade && !found.includes(named))
    throw new HeadraceError(
      'tables-outdated',
      `PostgreSQL has ${tables.name} in ${named}, but programs without headraceSchema use the tables in ${first}. Drop the set that you do not need. If you keep the set in ${first}, move it with headrace migrate --schema ${named}. For a separate set, use the option schema instead of headraceSchema.`,
    )
  if (named !== undefined && first !== undefined && !wanted.isMade)
    throw new HeadraceError(
      'tables-outdated',
      `PostgreSQL has ${tables.name} in the schema ${first}, not in ${named}. Leave headraceSchema out, or move the tables: headrace migrate --schema ${named}.`,
    )
  const location = named === undefined && first !== undefined ? { schema: first, isMade: true } : wanted
  checkSchemaName(`The location of ${tables.name}`, location.schema)
  return location
}

/** The query returns one row, whose `hidden` column is the input for `refuseRowSecurity`. */
export function hiddenSql({ relations }: SharedTables, schema: string): string {
  const privileges = Object.fromEntries(relations.map((table) => [table, ['select', 'insert', 'update', 'delete']]))
  return `select ${rowSecuritySql(schema, privileges)} as hidden`
}

const raise = (message: string, ...values: string[]): string =>
  `raise exception ${[sqlLiteral(message), ...values].join(', ')} using errcode = '${stepsRefusedSqlState}';`

const hasDomain = ({ table }: SharedTables): string =>
  `exists (select from pg_type where typnamespace = to_regnamespace(${base}) and typname = '${table}' and typtype = 'd')`

/** Creates the domain. It does nothing if the account may not create objects in `public`, and so no tables either. */
const reserveNameSql = (tables: SharedTables): string => `do $name$ begin
if ${schemasFor(tables, base)} <> '{}' and not ${hasTables(tables, base)} and not ${hasDomain(tables)}
  and has_schema_privilege(to_regnamespace(${base})::oid, 'create') then
  create domain public.${tables.table} as boolean;
  comment on domain public.${tables.table} is 'Headrace has ${tables.name} in another schema. This keeps older programs from making them again.';
end if; end $name$;`

/**
 * Wraps the SQL script that users put into their own migrations to create the queue or lock tables. If the script
 * targets `public` but the tables exist in another schema, the wrapped script fails with an explanation instead of
 * creating a second set. Like `script`, the result is a single statement.
 */
export function guardedScript(tables: SharedTables, schema: string, script: string): string {
  if (schema !== 'public') return script
  const { name, table, scriptName } = tables
  return `do $guarded$
declare headrace_found text;
begin
perform pg_advisory_xact_lock(${tables.lock});
headrace_found := (${schemasFor(tables, base)})[1];
if headrace_found is not null and not ${hasTables(tables, base)} then ${raise(`The database has ${name} in the schema %. Run ${scriptName}('%'), and do not specify another schema.`, 'headrace_found', 'headrace_found')} end if;
if ${hasDomain(tables)} then ${raise(`The database had ${name} in another schema. Set headraceSchema to that schema. If the tables were permanently deleted, run: DROP DOMAIN public.${table};`)} end if;
${script}end $guarded$;
`
}

/** Returns the statements that create or upgrade the tables in their schema. Run them in one transaction. */
export function setUpSql(tables: SharedTables, options: SchemaOptions, { schema, isMade }: SharedLocation): string {
  if (isMade || schema === 'public' || options.schema !== undefined) return tables.setUpSql(schema)
  return `do $place$ declare headrace_schema text := ${nameLiteral(schema)}; begin
perform pg_advisory_xact_lock(${tables.lock});
if ${schemasFor(tables, base)} not in ('{}', array[headrace_schema]) then ${raise(`Another program has just created ${tables.name} in a schema other than %. Try again.`, 'headrace_schema')} end if;
${createSchemaSql}
end $place$;
${tables.setUpSql(schema)}
comment on column ${inSchema(schema, tables.table)}.${tables.column} is '${notePrefix}public';
${reserveNameSql(tables)}`
}

/**
 * Call this after `moveTables` has moved Headrace's own tables, in the same transaction. The shared tables are always
 * looked up through the schema `public`. So they move only together with the Headrace tables of an app that uses
 * `public`, and never with those of another app. Throws 'engine-refused' while programs that use the shared tables are
 * connected.
 */
export async function moveSharedTables(run: Run, tables: SharedTables, to: string, database: string): Promise<string[]> {
  const refuseInUse = async (): Promise<void> => {
    const rows = await run(
      `select pg_stat_clear_snapshot(); select pid from pg_stat_activity
where datname = current_database() and starts_with(application_name, '${tables.sessions}') order by pid limit 10`,
    )
    if (rows.length === 0) return
    throw new HeadraceError(
      'engine-refused',
      `${database} has sessions that use ${tables.name} (${rows.map(({ pid }) => pid).join(', ')}). Stop their programs, and run this again. Nothing was changed.`,
    )
  }
  const [{ stay } = {}] = await run(
    `select homes <> '{}' and ${nameLiteral(to)} <> all (homes) as stay from (select ${schemasFor(migrated, base)} as homes) as found`,
  )
  if (stay === true) return []
  const [{ path } = {}] = await run("select current_setting('search_path') as path")
  await run(`set local search_path = public; select pg_advisory_xact_lock(${tables.lock})`)
  if (to === 'public')
    await run(
      `do $name$ begin if ${hasDomain(tables)} and ${schemasFor(tables, base)} <> '{}' then drop domain public.${tables.table}; end if; end $name$`,
    )
  const done = await moveTables(run, { ...tables, refuseInUse }, { to, named: undefined, database })
  await run(`${reserveNameSql(tables)} select set_config('search_path', ${nameLiteral(String(path))}, true)`)
  return done
}
