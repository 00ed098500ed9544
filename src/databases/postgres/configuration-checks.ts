/** Checks the configuration of a PostgreSQL database, and reports problems that would cause failures later. */
import type { Finding } from '../participant-contract.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import { lookalikeNote } from '../../connections/postgres/lookalikes.ts'
import { engineFindings, hasCitusColumn } from './engine-checks.ts'
import { checkTables } from './system-tables/version-and-access-checks.ts'
import type { SystemSchema } from './system-tables/system-schema.ts'

/** In the format of `server_version_num`. */
const versionMin = 120_000
/** A few nodes can exhaust a lower `max_prepared_transactions`. */
const preparedRecommendedMin = 16
/** A prepared transaction of this age is considered orphaned. */
const orphanMinutes = 5

const settingsQuery = `select current_setting('server_version') as version, current_setting('server_version_num')::int as version_num,
  current_setting('max_prepared_transactions')::int as prepared_max, pg_is_in_recovery() as standby,
  current_setting('default_transaction_read_only') = 'on' as read_only, current_setting('fsync') = 'off' as no_fsync,
  current_database() as database, current_user as account, ${hasCitusColumn}`

export const orphansQuery = `select count(*)::int as number, min(gid) as gid, min(owner) as owner from pg_prepared_xacts
where database = current_database() and prepared < now() - make_interval(mins => $1::int)`

/**
 * Finds a `timestamp` column without a time zone, if the default time zone is not UTC. Other programs write local time
 * to such a column. `reset_val` is the time zone that the session had before Headrace changed it.
 */
const localTimeQuery = `select zone.reset_val as zone, a.attrelid::regclass || '.' || a.attname as name
from pg_settings zone, pg_attribute a join pg_class c on c.oid = a.attrelid
where zone.name = 'TimeZone' and zone.reset_val !~* '^(Etc/)?(UTC|UCT|GMT|Universal|Zulu|Greenwich)[+-]?0?$'
  and a.atttypid = 'timestamp'::regtype and c.relkind in ('r', 'p') and pg_table_is_visible(c.oid) limit 1`

export async function checkPostgres(
  name: string,
  connection: PostgresConnection,
  systemSchema: SystemSchema,
  deadlineMs: number,
  asHome: boolean,
): Promise<Finding[]> {
  const findings: Finding[] = []
  const { lookalike } = connection.serverInfo
  const report = (findingName: string, level: Finding['level'], message: string, remedy?: string): void => {
    // A start that fails reports only its first error, so each error names the engine.
    const note = level === 'error' && lookalike !== null ? ` ${lookalikeNote(lookalike)}` : ''
    findings.push({
      name: findingName,
      level,
      message: `PostgreSQL '${name}' ${message}${note}`,
      ...(remedy === undefined ? {} : { remedy }),
    })
  }
  const query = async (text: string, values: readonly unknown[] = []) =>
    (await connection.query(text, values, 'call', deadlineMs)).rows as Record<string, string | number | boolean | null>[]

  const [server] = await query(settingsQuery)
  const { version, version_num, prepared_max, standby, read_only, no_fsync, database, account, has_citus } = server ?? {}
  findings.push(...(await engineFindings(name, { lookalike, hasCitus: has_citus === true }, query)))
  if (Number(version_num) < versionMin) report('version', 'error', `has version ${version}.`, 'Use PostgreSQL 12 or newer.')
  else report('version', 'ok', `responds: version ${version}, database ${database}, user ${account}.`)

  if (standby === true || read_only === true)
    report('writable', 'error', standby === true ? 'is a standby and accepts no writes.' : 'is read-only.', 'Use the url of the primary.')

  // Home commits the decision in its own transaction, so it needs no prepared transactions.
  if (!asHome && prepared_max === 0)
    report(
      'prepare',
      'error',
      'has max_prepared_transactions = 0, so it cannot take part in a transaction with other databases.',
      'Set max_prepared_transactions to 64, and restart PostgreSQL.',
    )
  else if (!asHome && Number(prepared_max) < preparedRecommendedMin)
    report(
      'prepare',
      'warning',
      `holds at most ${prepared_max} prepared transactions.`,
      'Set max_prepared_transactions to 64, and restart PostgreSQL.',
    )
  else if (!asHome) report('prepare', 'ok', `holds up to ${prepared_max} prepared transactions.`)

  if (connection.serverInfo.pooled)
    report(
      'pooler',
      'ok',
      "is behind a pooler: Headrace leaves nothing in its sessions, and each statement is parsed when it is sent. If the pooler is in session mode, pooler: 'session' is faster.",
    )

  if (no_fsync === true) report('durability', 'warning', 'has fsync = off: a power cut loses or damages data.', 'Set fsync = on.')

  const [localTimeColumn] = await query(localTimeQuery)
  if (localTimeColumn !== undefined)
    report(
      'time zone',
      'warning',
      `is in the time zone ${localTimeColumn['zone']}, and has timestamp columns without a zone, such as ${localTimeColumn['name']}. Headrace reads and writes them as UTC, while now() in other programs writes local time.`,
      `Make the columns timestamptz, or let all programs work in UTC: ALTER DATABASE "${database}" SET timezone = 'UTC'.`,
    )

  await checkTables({ systemSchema, connection, query, report, account: String(account) }, asHome)

  const [orphans] = await query(orphansQuery, [orphanMinutes])
  if (Number(orphans?.['number'] ?? 0) > 0)
    report(
      'orphans',
      'warning',
      `has ${orphans?.['number']} prepared transactions older than ${orphanMinutes} minutes, such as '${orphans?.['gid']}' of ${orphans?.['owner']}: they hold locks, and keep VACUUM from cleaning up.`,
      'Headrace resolves its own prepared transactions (see headrace tx ls). For the others, run select * from pg_prepared_xacts, then COMMIT PREPARED or ROLLBACK PREPARED.',
    )
  const order = { error: 0, warning: 1, ok: 2 }
  return findings.sort((a, b) => order[a.level] - order[b.level])
}
