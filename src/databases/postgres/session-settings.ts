/**
 * Defines the session settings that control how values are formatted and parsed. The server, the database, the role or
 * another client of a pooler may have changed these settings, even while a session is open. Headrace therefore always
 * sets them, and never relies on their current values.
 *
 * Settings that only affect how the app's own SQL is interpreted are left unchanged: the order of day and month, and
 * `standard_conforming_strings`. None of Headrace's statements depends on those settings.
 */
import { isUtc } from '../../connections/postgres/original-zone.ts'

export const settings = Object.entries({
  // A `timestamp` without a time zone is read as UTC, so `now()` must also write UTC. A local time can be ambiguous.
  timezone: 'UTC',
  datestyle: 'ISO',
  intervalstyle: 'postgres',
  bytea_output: 'hex',
  extra_float_digits: '3',
  client_encoding: 'UTF8',
  array_nulls: 'on',
})

/** Only for a session that Headrace does not share with other clients. */
export const sessionSettingsSql = settings.map(([name, value]) => `set ${name} = '${value}'`).join('; ')

/** For a session that is shared with other clients. */
export const transactionSettings: readonly string[] = settings.map(([name, value]) => `set local ${name} = '${value}'`)

/**
 * This is the only setting that is omitted when the app uses the raw `pg` client, because `pg` reads and writes a
 * `timestamp` in the time zone of the process.
 */
export const setUtcSql = "set local timezone = 'UTC'"

/** Returns null if the session's original time zone is UTC. */
export const restoreZoneSql = (zone: string): string | null => (isUtc(zone) ? null : `set local timezone = '${zone.replaceAll("'", "''")}'`)

/** A cheaper form of `transactionSettings`. As a SELECT, it takes the snapshot, so SET TRANSACTION cannot follow it. */
export const transactionSettingsQuery = `select ${settings.map(([name, value]) => `set_config('${name}', '${value}', true)`).join(', ')}`
