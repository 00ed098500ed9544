/** Examines the home that a PostgreSQL database already has, without taking it over. Removes that home if it was never used. */
import type { Participant, ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { HomeOptions } from '../contract.ts'
import { otherServersOf } from '../file-locations.ts'
import { clusterState, clusterStateIn } from '../postgres/cluster-statements.ts'
import * as sql from '../postgres/statements.ts'
import { closeWithTimeout, deploymentOf } from '../servers/recovery.ts'

/** An owner whose node has sent no heartbeat for this long does not count as running. */
const silentMsMax = 5_000

export interface ExistingHome {
  readonly app: string
  readonly identity: string
  /** True if home has accepted at least one command. A node that is refused at startup leaves an unused home behind. */
  readonly isUsed: boolean
}

/** Returns null if the database has no home, or does not have Headrace's tables yet. */
export async function readExistingHome(participant: Participant): Promise<ExistingHome | null> {
  const results = await (participant as PostgresParticipant).query([sql.selectHomeUnlocked()]).catch(noneIfTablesMissing)
  const row = results[0]?.rows[0]
  return row === undefined ? null : { app: String(row['app']), identity: String(row['identity']), isUsed: Number(row['position']) > 0 }
}

export function noneIfTablesMissing(error: unknown): never[] {
  if (HeadraceError.is(error) && error.code === 'tables-missing') return []
  throw error
}

/** Returns the name of the node that owns the home in this database, or null if that node is not running. */
export async function runningOwnerOf(participant: Participant): Promise<string | null> {
  const { ownership } = clusterStateIn((await (participant as PostgresParticipant).query([clusterState()]))[0]?.rows ?? [])
  return ownership === null || ownership.closed || ownership.ended || ownership.silentMs > silentMsMax ? null : ownership.node
}

/**
 * Removes an unused home and its claims, so that another home can take its place. Throws 'data-in-use' if a node runs
 * on that home. Home's row is deleted last, because a second attempt needs its identity to find the claims.
 */
export async function removeUnusedHome(participant: PostgresParticipant, { identity }: ExistingHome, options: HomeOptions): Promise<void> {
  const node = await runningOwnerOf(participant)
  if (node !== null)
    throw new HeadraceError(
      'data-in-use',
      `The node '${node}' runs on a new, empty home in PostgreSQL '${participant.name}'. Stop that node first.`,
      {
        details: { database: participant.name },
      },
    )
  const claim = claimGidOf(options.app)
  for (const handle of otherServersOf(options))
    await withParticipant(handle, options, async (server) => {
      if ((await server.decision(claim))?.participants[0] === deploymentOf(identity)) await server.forget([claim])
    })
  // An unused home may have set aside messages from a command log. They are read again from the positions of the new home.
  const remove = `with home as (delete from headrace.headrace_home where identity = $1 and position = 0 returning 1),
events as (delete from headrace.headrace_event where exists (select from home))
delete from headrace.headrace_decision where gid = $2 and exists (select from home)`
  await (await participant.begin({ gid: 'home', statementTimeoutMs: options.statementTimeoutMs })).commitWith([
    sql.write(remove, identity, claim),
  ])
}

export async function withParticipant<T>(
  handle: ParticipantHandle,
  { app }: Pick<HomeOptions, 'app'>,
  use: (participant: Participant) => Promise<T>,
): Promise<T> {
  const participant = await handle.connect({ branchesMax: 2, app })
  try {
    return await use(participant)
  } finally {
    await closeWithTimeout(participant)
  }
}
