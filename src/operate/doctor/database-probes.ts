/**
 * Probes the database servers for `headrace doctor`. Each probe opens a separate connection within the node's budget,
 * because the app's pools may be exhausted. If the user supplied a pool, the probe takes a connection from that pool.
 */
import type { DatabaseHandle } from '../../databases/contract.ts'
import { isOutOfConnections } from '../../databases/failure-contract.ts'
import type { LockedResource, LockHolder, Participant, ParticipantHandle } from '../../databases/participant-contract.ts'
import { type ProbeResult, runProbe, type Finding, finding } from '../../link/doctor-report-contract.ts'
import { detach } from '../../std/async/detach.ts'
import { formatElapsed } from '../../std/text/format.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { singleFlight } from '../../std/async/single-flight.ts'
import { timedOut } from '../../std/async/timeout.ts'

/** Shorter than the timeout of the whole diagnosis. */
export const probeMsMax = 3_000
/** A younger transaction is reported only if it is known to hold the row lock, because it may be the batch's own. */
const suspectMsMin = 1_000
const holdersMax = 3

const isOnServer = (handle: DatabaseHandle): handle is ParticipantHandle =>
  'connect' in handle && (handle as ParticipantHandle).embedded !== true && handle.engine !== 'memory'

export async function probeDatabase<T>(
  handle: ParticipantHandle,
  request: (participant: Participant) => Promise<T>,
): Promise<ProbeResult<T>> {
  const lifetime = new Lifetime()
  const close = (participant: Participant): Promise<void> => participant.close().catch(() => undefined)
  try {
    return await runProbe(async () => {
      const participant = await lifetime.untilClosed(handle.connect({ branchesMax: 1 }), close)
      lifetime.onClose(() => detach(close(participant)))
      return request(participant)
    }, probeMsMax)
  } finally {
    lifetime.end()
  }
}

export function databasesOperation(databases: readonly DatabaseHandle[]): () => Promise<Finding[]> {
  return singleFlight(async () => (await Promise.all(databases.filter(isOnServer).map(checkServer))).flat())
}

async function checkServer(handle: ParticipantHandle): Promise<Finding[]> {
  const details = { database: handle.name }
  const result = await probeDatabase(handle, async (participant) => {
    await participant.reader.sql`select 1`
    return (await participant.checkEngine?.()) ?? []
  })
  if (!('answer' in result)) return [unreachableFinding(handle, result)]
  return [
    finding('database', 'ok', `'${handle.name}' responds.`, undefined, details),
    ...result.answer.map(({ level, message, remedy }) => finding('engine', level === 'warning' ? 'warn' : level, message, remedy, details)),
  ]
}

function unreachableFinding(
  { name: database, options }: ParticipantHandle,
  result: { readonly reason: string; readonly error: unknown },
): Finding {
  const errorFinding = (found: string, remedy: string): Finding => finding('database', 'error', found, remedy, { database })
  if (isOutOfConnections(result.error))
    return errorFinding(
      `'${database}' has no connections left. ${result.reason}`,
      'Terminate idle sessions on its server, or raise max_connections.',
    )
  const checkServerRemedy = 'Check the database server, and the network between the server and this node.'
  if (result.error === timedOut && 'pool' in options)
    return errorFinding(
      `'${database}' does not respond, or the pool that you gave the app has no free connection. ${result.reason}`,
      `Find the code that holds the pool's connections, or give Headrace its own pool. If the pool is not the cause: ${checkServerRemedy}`,
    )
  return errorFinding(
    `'${database}' ${result.error === timedOut ? 'does not respond' : 'accepts no new connections'}. ${result.reason}`,
    checkServerRemedy,
  )
}

export interface LockHolderReport {
  readonly found: string
  readonly remedy: string
  readonly holders: readonly LockHolder[]
}

/** Never rejects. */
export async function findLockHolders(handle: DatabaseHandle | undefined, lock: LockedResource): Promise<LockHolderReport> {
  const keepShort = 'Keep transactions on these rows short.'
  const unknownHolder = (reason: string, remedy: string): LockHolderReport => ({
    found: `The lock holder is unknown. ${reason}`,
    remedy,
    holders: [],
  })
  if (handle === undefined || !isOnServer(handle)) return unknownHolder('The database does not report lock holders.', keepShort)
  const result = await probeDatabase(handle, async (participant) => (await participant.holders?.(lock)) ?? [])
  if (!('answer' in result)) {
    const privilegeHint = handle.engine === 'mysql' ? " If the app's account has the PROCESS privilege, headrace doctor lists them." : ''
    return unknownHolder(result.reason, `Look for long transactions on the server.${privilegeHint}`)
  }
  const confirmed = result.answer.filter(({ isSure }) => isSure)
  const suspects = result.answer.filter(({ transactionMs }) => (transactionMs ?? suspectMsMin) >= suspectMsMin)
  const holders = (confirmed.length > 0 ? confirmed : suspects).slice(0, holdersMax)
  const [first] = holders
  if (first === undefined)
    return unknownHolder('No long transaction holds locks there now. Short transactions may be taking the lock in turn.', keepShort)
  const end =
    first.endedBy === null
      ? 'Commit or roll back the prepared transaction. If it belongs to Headrace, see: headrace tx ls'
      : `Let that program commit or roll back${first.isSure ? '' : ', if it holds the lock'}, or terminate its session, which rolls back its transaction. To do so, run on that database: ${first.endedBy}`
  return { found: `The lock ${first.isSure ? 'is' : 'may be'} held by ${holders.map(describeHolder).join(', or ')}.`, remedy: end, holders }
}

function describeHolder({ session, user, application, address, state, transactionMs }: LockHolder): string {
  const attributes = [
    user === null ? null : `user '${user}'`,
    application === null ? null : `application '${application}'`,
    address === null ? null : `from ${address}`,
    state,
    transactionMs === null ? 'age unknown without the role pg_read_all_stats' : `open for ${formatElapsed(transactionMs)}`,
  ]
  return `${session === null ? 'a transaction' : `session ${session}`} (${attributes.filter((each) => each !== null).join(', ')})`
}
