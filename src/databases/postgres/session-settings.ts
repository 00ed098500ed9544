/**
 * The settings of a session that decide how values are printed and read. A server, a
 * database, a role or another client of a pooler may have set them in any way, also
 * while a session is open. So they are always set, and never asked for.
 *
 * What only says how the app's own SQL is to be read stays as it is: the order of day
 * and month, `standard_conforming_strings`. No statement of Headrace depends on those.
 */

const settings = Object.entries({
  // A `timestamp` without a zone is read as UTC, so `now()` must write it as UTC. No other zone has each moment once.
  timezone: 'UTC',
  datestyle: 'ISO',
  intervalstyle: 'postgres',
  bytea_output: 'hex',
  extra_float_digits: '3',
  client_encoding: 'UTF8',
  array_nulls: 'on',
})

/** For a session that is Headrace's alone. */
export const sessionSettingsSql = settings.map(([name, value]) => `set ${name} = '${value}'`).join('; ')

/** For one transaction in a session that others use, too. */
export const transactionSettings: readonly string[] = settings.map(([name, value]) => `set local ${name} = '${value}'`)

/** The one of them that the lent client goes without: `pg` reads and writes a `timestamp` in the zone of the process. */
export const setUtcSql = "set local timezone = 'UTC'"

/** Goes back to the zone that a session came with. Null: that is UTC. */
export const restoreZoneSql = (zone: string): string | null =>
  /^(?:Etc\/)?UTC$/.test(zone) ? null : `set local timezone = '${zone.replaceAll("'", "''")}'`

/** `transactionSettings` as one statement, which is cheaper. It is a query, so it takes the snapshot, and SET TRANSACTION cannot follow it. */
export const transactionSettingsQuery = `select ${settings.map(([name, value]) => `set_config('${name}', '${value}', true)`).join(', ')}`
