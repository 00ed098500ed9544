/**
 * Describes Headrace's own tables for `headrace migrate --schema`, which moves them to another schema. The move is
 * refused while running nodes are detected, because their statements would fail on the moved tables.
 */
import type { MovableTables, Run } from '../../../connections/postgres/move-tables.ts'
import { hasTables, inSchema, nameLiteral } from '../../../connections/postgres/schema.ts'
import { stepLocks } from '../../../connections/postgres/migration-steps.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { allPrivileges, isClaimedSql, systemTablesPlacement } from './tables.ts'

/** A node counts as stopped if its last heartbeat is older than this. */
const heartbeatTimeoutS = 5

/** If `app` is given, the move is refused when the tables belong to a different app. */
export function movableSystemTables(name: string, app: string | undefined): MovableTables {
  const refuse = (reason: string): never => {
    throw new HeadraceError('database-claimed', `PostgreSQL '${name}' ${reason} Nothing was moved.`, { details: { database: name } })
  }
  async function refuseInUse(run: Run, schema: string): Promise<void> {
    const queryNames = async (text: string): Promise<string> => (await run(text)).map(({ name }) => String(name)).join(', ')
    const [{ has_home } = {}] = await run(
      `select ${hasTables({ ...systemTablesPlacement, table: 'headrace_node' }, nameLiteral(schema))} as has_home`,
    )
    const owner = has_home === true ? await queryNames(`select app as name from ${inSchema(schema, 'headrace_home')}`) : ''
    if (app !== undefined) {
      const remedy = `To give '${app}' its own tables, set its headraceSchema, and leave --schema out.`
      if (owner !== '' && owner !== app) refuse(`has the home of the app '${owner}' in ${schema}. ${remedy}`)
      const [{ is_ours } = {}] = await run(`select ${isClaimedSql(app, inSchema(schema, 'headrace_decision'))} as is_ours`)
      if (owner === '' && is_ours === false) refuse(`has the tables of another app in ${schema}. ${remedy}`)
    }
    const liveNodesQuery = `select name from ${inSchema(schema, 'headrace_node')} where beat_at > clock_timestamp() - interval '${heartbeatTimeoutS} s' order by name`
    // Coordinators, and nodes whose home is in another database, show only in the `application_name` of their sessions.
    // That contains the app's name for this database. If the app is unknown, the query accepts any name.
    const sessionsQuery = `select 'session ' || pid || ' of ' || usename as name from pg_stat_activity
where datname = current_database() and application_name ${app === undefined ? "like 'headrace:%:transactions'" : `= 'headrace:${name}:transactions'`} and pid <> pg_backend_pid() order by pid`
    const running = (has_home === true ? await queryNames(liveNodesQuery) : '') || (owner === '' ? await queryNames(sessionsQuery) : '')
    if (running !== '') refuse(`is in use by nodes: ${running}. Stop them, and run this again.`)
    const prepared = await queryNames(
      `select distinct gid as name from pg_prepared_xacts join pg_locks own on own.transactionid = transaction and own.pid is null
join pg_locks held on held.virtualtransaction = own.virtualtransaction and held.pid is null
where pg_prepared_xacts.database = current_database() and held.relation = ${nameLiteral(inSchema(schema, 'headrace_branch'))}::regclass order by 1`,
    )
    if (prepared !== '')
      refuse(`has prepared branches: ${prepared}. Start the app so that it resolves them, then stop the app again. Or see headrace tx ls.`)
  }
  return {
    ...systemTablesPlacement,
    lock: stepLocks.database,
    relations: Object.keys(allPrivileges),
    usageTables: Object.keys(allPrivileges).filter((table) => table !== systemTablesPlacement.table),
    isExpected: true,
    refuseInUse,
  }
}
