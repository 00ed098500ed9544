/**
 * Undoes the settings that a command has changed, without ending the transaction.
 *
 * PostgreSQL cannot list custom settings such as `app.tenant`, so only RESET ALL is certain to clear them. RESET ALL
 * also clears the settings of Headrace and of the user's pool, and leaves the role unchanged. So a second statement
 * sets these again.
 */
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'
import type { PipelineStatement } from '../../../connections/postgres/pipeline.ts'
import { cachedPart } from '../system-tables/statements.ts'

/** The name and the value of a setting. Null stands for the value with which the session started. */
export type Setting = readonly [name: string, value: string | null]

/** Returns the statements after which exactly these settings apply, to the session and to the transaction. */
export function restoreParts(session: readonly Setting[], local: Iterable<Setting>): PipelineStatement[] {
  const given = new Map(session)
  const identity = (name: string): Setting => [name, given.get(name) ?? null]
  // The session's user resets the role, and the role may lack the privilege for other settings. So the order matters.
  const ordered = [identity('session_authorization'), ...session.filter(([name]) => !identityNames.includes(name)), identity('role')]
  const calls = [...ordered.map((setting) => [...setting, false]), ...Array.from(local, (setting) => [...setting, true])]
  return [cachedPart('reset all'), { text: restoreSql, values: [JSON.stringify(calls)], cacheable: true, rows: true }]
}

const identityNames = ['session_authorization', 'role']
const restoreSql = 'select count(set_config(s ->> 0, s ->> 1, (s ->> 2)::boolean)) from json_array_elements($1::json) as s'

/**
 * Lists the settings that were made in a session. Custom settings are found by the names that functions, policies,
 * defaults and views pass to `current_setting`, whose object ids are 2077 and 3294.
 */
const sessionSettingsQuery = String.raw`with definitions (text) as (
  select prosrc from pg_proc where oid >= 16384 and prosrc ilike '%current_setting%'
  union all select concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) from pg_policy
    where concat(polqual, polwithcheck) ~ ':funcid (2077|3294) '
  union all select pg_get_expr(adbin, adrelid) from pg_attrdef where adbin::text ~ ':funcid (2077|3294) '
  union all select pg_get_ruledef(oid) from pg_rewrite where case when oid >= 16384 then ev_action::text ~ ':funcid (2077|3294) ' end
), names (name) as (
  (select lower(found[1]) from definitions, regexp_matches(text, $$current_setting\s*\(\s*'+(\w+\.[\w.]+)'$$, 'gi') as found
    except select lower(name) from pg_settings)
  union select name from pg_settings where source = 'session' and name !~ '^transaction_(isolation|read_only|deferrable)$'
  union values ('session_authorization'), ('role')
)
select name, current_setting(name, true) as value from names where current_setting(name, true) <> ''`

const settingsByClient = new WeakMap<object, readonly Setting[]>()

/**
 * Returns the settings that a shared session had when Headrace first ran a transaction in it, such as those from a
 * pool's `connect` listener. Call it outside a transaction, whose local settings would hide the session's values.
 */
export async function sharedSessionSettings(connection: PostgresConnection, deadlineMs: number): Promise<readonly Setting[]> {
  const known = settingsByClient.get(connection.serverInfo)
  if (known !== undefined) return known
  const { rows } = await connection.query(sessionSettingsQuery, [], 'call', deadlineMs)
  const settings = rows.map(({ name, value }): Setting => [String(name), String(value)])
  settingsByClient.set(connection.serverInfo, settings)
  return settings
}
