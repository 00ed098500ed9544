/**
 * What a doctor asks the databases on servers. Each look has a connection of its own, since the
 * pools of the app may be used up; with a pool of the user it takes one of those.
 */
import type { DatabaseHandle } from '../../databases/contract.ts'
import { isCrowded } from '../../databases/failure-contract.ts'
import type { Held, Holder, Participant, ParticipantHandle } from '../../databases/participant-contract.ts'
import { type Asked, asked, type Finding, finding } from '../../link/finding-contract.ts'
import { detach } from '../../std/async/detach.ts'
import { formatElapsed } from '../../std/text/format.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { shared } from '../../std/async/single-flight.ts'
import { late } from '../../std/async/timeout.ts'

/** Longest time of a look, in milliseconds: less than a diagnosis waits for it. */
export const lookMsMax = 3_000
/** A transaction that is younger, in milliseconds, is named only when it is known to hold the row: it may be the batch itself. */
const suspectMsMin = 1_000
/** Holders that one finding names. */
const holdersMax = 3

const isOnServer = (handle: DatabaseHandle): handle is ParticipantHandle =>
  'connect' in handle && (handle as ParticipantHandle).embedded !== true && handle.engine !== 'memory'

async function look<T>(handle: ParticipantHandle, ask: (participant: Participant) => Promise<T>): Promise<Asked<T>> {
  const life = new Lifetime()
  const close = (participant: Participant): Promise<void> => participant.close().catch(() => undefined)
  try {
    return await asked(async () => {
      const participant = await life.during(handle.connect({ branchesMax: 1 }), close)
      life.atClose(() => detach(close(participant)))
      return ask(participant)
    }, lookMsMax)
  } finally {
    life.end()
  }
}

/** Makes the operation that tells whether this node reaches each database. */
export function databasesOperation(databases: readonly DatabaseHandle[]): () => Promise<Finding[]> {
  return shared(() => Promise.all(databases.filter(isOnServer).map(reach)))
}

async function reach(handle: ParticipantHandle): Promise<Finding> {
  const { name: database, options } = handle
  const seen = await look(handle, ({ reader }) => reader.sql`select 1`)
  if ('answer' in seen) return finding('database', 'ok', `'${database}' responds.`, undefined, { database })
  const trouble = (found: string, remedy: string): Finding => finding('database', 'error', found, remedy, { database })
  if (isCrowded(seen.error))
    return trouble(`'${database}' has no connections left. ${seen.why}`, 'Terminate idle sessions on its server, or raise max_connections.')
  const lookAfter = 'Check the database server, and the network between the server and this node.'
  if (seen.error === late && 'pool' in options)
    return trouble(
      `'${database}' does not respond, or the pool that you gave the app has no free connection. ${seen.why}`,
      `Find the code that holds the pool's connections, or give Headrace its own pool. If the pool is not the cause: ${lookAfter}`,
    )
  return trouble(`'${database}' ${seen.error === late ? 'does not respond' : 'accepts no new connections'}. ${seen.why}`, lookAfter)
}

export interface Holding {
  readonly found: string
  readonly remedy: string
  readonly holders: readonly Holder[]
}

/** Who holds a row, in words. Never rejects. */
export async function whoHolds(handle: DatabaseHandle | undefined, held: Held): Promise<Holding> {
  const keepShort = 'Keep transactions on these rows short.'
  const unknown = (why: string, remedy: string): Holding => ({ found: `The lock holder is unknown. ${why}`, remedy, holders: [] })
  if (handle === undefined || !isOnServer(handle)) return unknown('The database does not report lock holders.', keepShort)
  const seen = await look(handle, async (participant) => (await participant.holders?.(held)) ?? [])
  if (!('answer' in seen)) {
    const right = handle.engine === 'mysql' ? " If the app's account has the PROCESS privilege, headrace doctor lists them." : ''
    return unknown(seen.why, `Look for long transactions on the server.${right}`)
  }
  const sure = seen.answer.filter(({ isSure }) => isSure)
  const suspects = seen.answer.filter(({ transactionMs }) => (transactionMs ?? suspectMsMin) >= suspectMsMin)
  const holders = (sure.length > 0 ? sure : suspects).slice(0, holdersMax)
  const [first] = holders
  if (first === undefined)
    return unknown('No long transaction holds locks there now. Short transactions may be taking the lock in turn.', keepShort)
  const end =
    first.endedBy === null
      ? 'Commit or roll back the prepared transaction. If it belongs to Headrace, see: headrace tx ls'
      : `Let that program commit or roll back${first.isSure ? '' : ', if it holds the lock'}, or terminate its session, which rolls back its transaction. To do so, run on that database: ${first.endedBy}`
  return { found: `The lock ${first.isSure ? 'is' : 'may be'} held by ${holders.map(inWords).join(', or ')}.`, remedy: end, holders }
}

function inWords({ session, user, application, address, state, transactionMs }: Holder): string {
  const about = [
    user === null ? null : `user '${user}'`,
    application === null ? null : `application '${application}'`,
    address === null ? null : `from ${address}`,
    state,
    transactionMs === null ? 'age unknown without the role pg_read_all_stats' : `open for ${formatElapsed(transactionMs)}`,
  ]
  return `${session === null ? 'a transaction' : `session ${session}`} (${about.filter((each) => each !== null).join(', ')})`
}
