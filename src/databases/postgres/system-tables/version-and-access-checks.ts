/** Checks the location, the version and the access privileges of Headrace's own tables in PostgreSQL. */
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'
import { publicRoles } from '../../../connections/postgres/move-tables.ts'
import { defaultSchema, inSchema, rowSecurityMessages, type TableLocation } from '../../../connections/postgres/schema.ts'
import { versionRefusal } from '../../../connections/migration-steps.ts'
import type { Finding } from '../../participant-contract.ts'
import { tablePrivileges } from '../../sql/system-tables.ts'
import { homeTablePrivilegesV1, homeTablePrivileges } from './home-tables.ts'
import { describeMissingTables, type SystemSchema, usageProblem } from './system-schema.ts'
import { allPrivileges, homeStepsProblem, homeStepsRemedy, systemTablesFor } from './tables.ts'
import { upgradeProblem, upgradeRemedy } from './upgrade.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'

export interface CheckContext {
  readonly systemSchema: SystemSchema
  readonly connection: PostgresConnection
  readonly account: string
  query(text: string, values?: readonly unknown[]): Promise<Record<string, string | number | boolean | null>[]>
  report(findingName: string, level: Finding['level'], message: string, remedy?: string): void
}

/** The tables are found through the catalog, because resolving a qualified name requires USAGE on the schema. */
const privilegesQuery = `select wanted.name, format('%I.%I', $3::text, wanted.name) as shown, c.oid is not null as present,
  coalesce(has_table_privilege(c.oid, wanted.rights), true) as allowed, has_schema_privilege($3::text, 'create') as may_create
from unnest($1::text[], $2::text[]) with ordinality as wanted (name, rights, place)
left join pg_class c on c.relname = wanted.name and c.relnamespace = (select oid from pg_namespace where nspname = $3::text) order by place`

/** Returns a row if the tables of home still need a migration step. `may_take` is true if the account may run the step. */
const stepsQuery = `select pg_has_role(relowner, 'usage') and has_schema_privilege(relnamespace, 'create') as may_take from pg_class c
where relname = 'headrace_home' and relnamespace = (select oid from pg_namespace where nspname = $1::text)
  and not exists (select from pg_attribute where attrelid = c.oid and attname = 'schedules')`

/**
 * Finds the public roles that can access Headrace's tables. Read access also counts, because home stores the secret
 * that its nodes share. Default privileges also count, because they apply to the tables that an upgrade adds.
 */
const exposureQuery = `select ${defaultSchema} as apart, quote_ident($2::text) as schema,
  string_agg(distinct who.name, ', ') as strangers, string_agg(distinct format('%I.%I', n.nspname, c.relname), ', ') as tables
from (select 'public' as name, 0::oid as id union all select rolname::text, oid from pg_roles where rolname in ${publicRoles}) as who,
  pg_class c join pg_namespace n on n.oid = c.relnamespace
where n.nspname = $2::text and c.relname = any($1::text[]) and has_schema_privilege(who.name, n.oid, 'usage')
  and (has_table_privilege(who.name, c.oid, 'select, insert, update, delete, truncate') or ($3::boolean and exists (
    select from pg_default_acl, aclexplode(defaclacl)
    where defaclrole = c.relowner and defaclobjtype = 'r' and defaclnamespace in (0, n.oid) and grantee = who.id)))`

/** A migration does not repeat a step that the database has recorded, so it cannot create these tables. */
const partlyDroppedRemedy =
  "Restore a backup, and keep schema tools away from Headrace's tables. To accept the loss of ids and waiting work instead, drop the rest of Headrace's tables, and run headrace migrate --start-over."

export async function checkTables(context: CheckContext, asHome: boolean): Promise<void> {
  const { systemSchema, connection, query, report, account } = context
  const location = await systemSchema.locate(connection)
  const { schema } = location
  if (!location.isMade) {
    const { problem, remedy } = describeMissingTables(location)
    return report('tables', 'error', problem, remedy)
  }
  const { usage, hidden, isFirstLayout } = await systemSchema.readAccess(connection, schema)
  if (usage !== null) report('rights', 'error', usageProblem(schema), usage)
  if (hidden !== null) {
    const { problem, remedy } = rowSecurityMessages(hidden)
    report('row security', 'error', problem, remedy)
  }
  await checkExposure(context, location)
  if (!location.byPath.includes(schema)) for (const other of location.byPath) await checkAbandonedTables(context, schema, other)

  const [steps] = asHome && !isFirstLayout ? await query(stepsQuery, [schema]) : []
  if (steps?.['may_take'] === false) return report('tables', 'error', homeStepsProblem, homeStepsRemedy)
  if (steps !== undefined)
    report('upgrade', 'ok', 'has the tables of an earlier Headrace. They are upgraded at the next start, or by headrace migrate.')

  const { headrace_epoch: headrace_partition, ...others } = tablePrivileges
  const homePrivileges = steps === undefined ? homeTablePrivileges : homeTablePrivilegesV1
  const privilegesByTable = isFirstLayout ? { ...others, headrace_partition } : { ...tablePrivileges, ...(asHome ? homePrivileges : {}) }
  const wanted = Object.entries(privilegesByTable).flatMap(([table, privileges]) =>
    privileges.map((privilege) => [table, privilege] as const),
  )
  const rows = await query(privilegesQuery, [wanted.map(([table]) => table), wanted.map(([, privilege]) => privilege), schema])
  if (isFirstLayout && rows[0]?.['may_create'] !== true) return report('tables', 'error', upgradeProblem, upgradeRemedy)
  if (isFirstLayout)
    report('upgrade', 'ok', 'has the tables of an earlier Headrace. They are upgraded when they are used, or by headrace migrate.')
  const namesOf = (flag: string): string[] => [...new Set(rows.flatMap((row) => (row[flag] === false ? [String(row['name'])] : [])))]
  const missing = namesOf('present')
  if (missing.length > 0) return report('tables', 'error', `lacks ${missing.join(', ')}.`, partlyDroppedRemedy)
  const deniedTables = namesOf('allowed')
  if (deniedTables.length > 0) {
    const refused = wanted.flatMap(([, privilege], index) =>
      rows[index]?.['allowed'] === false ? [[String(rows[index]['shown']), privilege] as const] : [],
    )
    report('rights', 'error', `does not grant its user all required privileges on ${deniedTables.join(', ')}.`, grantsOf(refused, account))
  }
  if (usage !== null || hidden !== null || deniedTables.includes('headrace_meta')) return
  const [meta] = await query(
    `select max(value) filter (where name = 'tables') as tables, max(value) filter (where name = 'home') as home from ${inSchema(schema, 'headrace_meta')}`,
  )
  const [found = 0, homeVersion = 0] = [meta?.['tables'], meta?.['home']].map((value) => Number(value ?? 0))
  const refusal = versionRefusal(systemTablesFor(found), 'this database', found)
  if (refusal !== null) report('tables', 'error', `cannot be used as it is. ${refusal.message}`)
  else if (deniedTables.length === 0)
    report(
      'tables',
      'ok',
      `has Headrace's tables, version ${Math.max(found, homeVersion)}, in the schema ${schema}, and its user may use them.`,
    )
}

/** An account with a different search path may have missed the app's home in the schema `other`, and created a second one. */
async function checkAbandonedTables({ systemSchema, query, report }: CheckContext, schema: string, other: string): Promise<void> {
  if (systemSchema.app === undefined) return
  const [home] = await query(
    `select 1 from (${privilegesQuery}) as found where present and allowed and has_schema_privilege($3::text, 'usage')`,
    [['headrace_home'], ['select'], other],
  )
  if (
    home !== undefined &&
    (await query(`select 1 from ${inSchema(other, 'headrace_home')} where app = $1`, [systemSchema.app])).length > 0
  )
    report(
      'tables',
      'error',
      `has the tables of this app in ${other}, and a second set in ${schema}, which headraceSchema specifies. The second set has no record of the app's earlier work.`,
      `Leave the option out. Or drop the tables that you do not need, and run headrace migrate --schema ${schema} with the search path of the app.`,
    )
}

async function checkExposure({ systemSchema, query, report }: CheckContext, { schema, base, byPath }: TableLocation): Promise<void> {
  const isShared = schema === base || schema === 'public'
  const [row = {}] = await query(exposureQuery, [Object.keys(allPrivileges), schema, !isShared])
  if (isShared && systemSchema.configuredName === undefined && schema !== row['apart'])
    report(
      'schema',
      'warning',
      `has Headrace's tables in the schema ${schema}, where a migration tool may mistake them for its own tables and drop them.`,
      `Stop the nodes and run headrace migrate --schema ${row['apart']} with an account that may create schemas. To leave them there, set headraceSchema: '${schema}'.`,
    )
  if (byPath.length > 1 && byPath.includes(schema))
    report(
      'schema',
      'warning',
      `has Headrace's tables in ${byPath.join(' and ')}. An older Headrace may be using tables outside ${schema}.`,
      `Stop the older Headrace, and run headrace migrate --schema ${schema}.`,
    )
  if (typeof row['strangers'] !== 'string') return
  const grantees = row['strangers'].replace('public', 'PUBLIC')
  report(
    'strangers',
    'warning',
    `lets ${grantees} read or write Headrace's tables, by grants or default privileges.`,
    `Grant the app's account its own privileges, and run: REVOKE ALL ON ${isShared ? row['tables'] : `SCHEMA ${row['schema']}`} FROM ${isShared || grantees.includes('PUBLIC') ? grantees : `${grantees}, PUBLIC`};`,
  )
}

/** Tables that lack the same privileges share one GRANT statement. */
function grantsOf(refused: readonly (readonly [table: string, right: string])[], account: string): string {
  const tables = new Map<string, string[]>()
  for (const table of new Set(refused.map(([name]) => name))) {
    const privileges = refused.flatMap(([name, privilege]) => (name === table ? [privilege.toUpperCase()] : [])).join(', ')
    tables.set(privileges, [...(tables.get(privileges) ?? []), table])
  }
  return [...tables].map(([privileges, names]) => `GRANT ${privileges} ON ${names.join(', ')} TO ${quoteIdentifier(account)};`).join(' ')
}
