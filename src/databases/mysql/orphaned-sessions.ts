/**
 * Finds the sessions that a dead or frozen owner has left on the server. Until `wait_timeout` expires, these sessions keep their
 * row locks and prevent the next owner from raising its epoch.
 *
 * Seeing the locks of other sessions requires more privileges than an app has. So each session that runs branches holds
 * a named lock whose name contains its connection id. Any account may query which session holds a named lock, and may
 * kill its own sessions. Named locks are server-wide, and a copy of the database on the same server may have an owner
 * with the same name. So only the sessions that use this database are considered.
 */
import { createHash } from 'node:crypto'
import type { Connection, RunOptions } from '../../connections/mysql/connection.ts'
import { rowsOf } from '../../connections/mysql/results.ts'

/** The name must not exceed 64 characters. */
function lockNameSql(deployment: string, session: string): string {
  const owner = createHash('sha256').update(deployment).digest('hex').slice(0, 32)
  return `concat('headrace ${owner} ', ${session})`
}

/** Acquires the named lock, once per session. A failure is ignored, because the session is still usable without the lock. */
export async function markSession(connection: Connection, deployment: string, options: RunOptions): Promise<void> {
  const { state } = connection
  if (state.owner === deployment) return
  const releasePrevious = state.owner === null ? '' : `release_lock(${lockNameSql(state.owner, 'connection_id()')}), `
  state.owner = deployment
  await connection
    .run(`do ${releasePrevious}get_lock(${lockNameSql(deployment, 'connection_id()')}, 0)`, { ...options, shape: 'get_lock' })
    .catch(() => undefined)
}

/** Returns a query for the `id` of each session of a deployment that is visible to the account. */
export const ownerSessionsQuery = (deployment: string): string =>
  `select id from information_schema.processlist
  where id <> connection_id() and cast(db as binary) = cast(database() as binary) and id = is_used_lock(${lockNameSql(deployment, 'id')})`

/** Returns the ids of the other sessions that the app's owners have opened under this deployment name. */
export async function findOwnerSessions(connection: Connection, deployment: string, options: RunOptions): Promise<number[]> {
  const [found] = await connection.run(ownerSessionsQuery(deployment), { ...options, shape: 'the sessions of an owner' })
  return rowsOf(found).map(({ id }) => Number(id))
}

/** Errors are ignored, because KILL fails for a session that has already ended. */
export async function killSessions(connection: Connection, ids: readonly number[], options: RunOptions): Promise<void> {
  for (const id of ids) await connection.run(`kill connection ${id}`, { ...options, shape: 'kill connection' }).catch(() => undefined)
}
