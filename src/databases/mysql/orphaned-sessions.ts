/**
 * Finds the sessions that a dead owner has left on the server. They keep their
 * rows, and a next owner from raising its epoch, until `wait_timeout` is over.
 *
 * What others have locked is shown only to accounts with more rights than an app
 * has. So each session of a branch keeps a named lock, with its own number in the
 * name: anybody may ask who has one, and end the sessions of his own account.
 * Such locks are those of the whole server, where a copy of the database may have
 * an owner of the same name: only sessions in this database count.
 */
import { createHash } from 'node:crypto'
import type { Connection, RunOptions } from '../../connections/mysql/connection.ts'
import { rowsOf } from '../../connections/mysql/results.ts'

/** The name of the lock, at most 64 letters, as SQL. */
function lockNameSql(deployment: string, session: string): string {
  const owner = createHash('sha256').update(deployment).digest('hex').slice(0, 32)
  return `concat('headrace ${owner} ', ${session})`
}

/** Once for each session; one that cannot be marked serves all the same. */
export async function markSession(connection: Connection, deployment: string, options: RunOptions): Promise<void> {
  const { state } = connection
  if (state.owner === deployment) return
  const releasePrevious = state.owner === null ? '' : `release_lock(${lockNameSql(state.owner, 'connection_id()')}), `
  state.owner = deployment
  await connection
    .run(`do ${releasePrevious}get_lock(${lockNameSql(deployment, 'connection_id()')}, 0)`, { ...options, shape: 'get_lock' })
    .catch(() => undefined)
}

/** The statement that answers the `id` of each session of a deployment that the account can see. */
export const ownerSessionsQuery = (deployment: string): string =>
  `select id from information_schema.processlist
  where id <> connection_id() and cast(db as binary) = cast(database() as binary) and id = is_used_lock(${lockNameSql(deployment, 'id')})`

/** Answers whether there were any that could be ended. */
export async function killOwnerSessions(connection: Connection, deployment: string, options: RunOptions): Promise<boolean> {
  const [found] = await connection.run(ownerSessionsQuery(deployment), { ...options, shape: 'the sessions of an owner' })
  let hasKilled = false
  for (const { id } of rowsOf(found)) {
    // It may have ended by itself.
    const killing = connection.run(`kill connection ${Number(id)}`, { ...options, shape: 'kill connection' })
    const wasKilled = await killing.then(
      () => true,
      () => false,
    )
    hasKilled ||= wasKilled
  }
  return hasKilled
}
