/** Opens the owner of an app: home first, then what an earlier owner has left. */
import type { DatabaseHandle } from '../databases/contract.ts'
import type { ConnectOptions, ParticipantHandle } from '../databases/participant-contract.ts'
import type { Home, HomeOptions, OpenHome } from '../home/contract.ts'
import { awayMsMax, type PastOwner } from '../link/contract.ts'
import { commandTopic } from '../command-log/contract.ts'
import { Owner, type OwnerParts } from './owner.ts'
import type { Queries } from './queries/queries.ts'
import { openQueues } from './command-queue/open.ts'
import { Waiting } from './backlog/backlog.ts'

export interface OpenOwnerOptions extends Omit<OwnerParts, 'home' | 'queries' | 'queues' | 'lateMs'> {
  readonly openHome: OpenHome
  /** Called when home is open, so that the files of the app are there. */
  readonly openQueries: () => Promise<Queries>
  /** Commands that wait in the queue of an earlier start may stay there. */
  readonly leaveQueue: boolean
  /** The owner before this one; null when this is the first of its node. */
  readonly past: PastOwner | null
  /** As home has it. */
  readonly stopping?: AbortSignal | undefined
  /** There are other nodes, which may have sent commands to an owner before this one. */
  readonly others: boolean
}

/** What home has to know of an app. */
export function homeOptions({
  definition,
  dataDir,
  leaveQueue,
  stopping,
  past,
}: Pick<OpenOwnerOptions, 'definition' | 'dataDir' | 'leaveQueue' | 'stopping' | 'past'>): HomeOptions {
  const { name, options, home, queue, log } = definition
  const databases = withTimeForHandlers(definition)
  const from = queue === null ? (log?.engine ?? null) : `${queue.engine}, topic '${commandTopic(name)}'`
  return { ...options, app: name, dataDir, databases, home, stopping, isRestart: past !== null, queue: { name: from, leave: leaveQueue } }
}

/** The calls of one command that may follow each other without a statement: its check, load, decide and save. */
const callsInARowMax = 4
/** For the work of the owner between them, in milliseconds. */
const idleSlackMs = 1_000

/** The databases of an app, whose servers end no transaction as idle while its handlers are within their time. */
function withTimeForHandlers({ databases, commands, options }: OpenOwnerOptions['definition']): DatabaseHandle[] {
  const timeoutMs = Math.max(options.handlerTimeoutMs, ...[...commands.values()].map((command) => command.options.timeoutMs ?? 0))
  const idleMsMin = callsInARowMax * timeoutMs + idleSlackMs
  return databases.map((handle) =>
    'connect' in handle
      ? { ...handle, connect: (given?: ConnectOptions) => (handle as ParticipantHandle).connect({ ...given, idleMsMin }) }
      : handle,
  )
}

/** Throws what home refuses with. */
export async function openOwner({ openHome, openQueries, leaveQueue, stopping, past, others, ...parts }: OpenOwnerOptions): Promise<Owner> {
  const { definition, dataDir } = parts
  const { options: limits, commands } = definition
  const home = await openHome(homeOptions({ definition, dataDir, leaveQueue, stopping, past }))
  try {
    const queries = await openQueries()
    await suspect(home, past, limits.batchCommandsMax, limits.batchBytesMax)
    const counts = await home.counts()
    const blocked = await home.blockedKeys()
    const isFirst = past === null && !others
    const waiting = new Waiting({ limits, commands, firstPosition: home.firstPosition, counts, blocked, tookOver: !isFirst })
    const queues = await openQueues({ definition, waiting, home, lookForNext: parts.lookForNext, watch: parts.watch?.queue }, isFirst)
    const lateMs = isFirst ? 0 : awayMsMax
    return new Owner({ ...parts, home, queries, queues, lateMs }, waiting, counts)
  } catch (error) {
    await home.close()
    throw error
  }
}

/**
 * The commands that the last owner was applying when it died are suspects: they
 * run alone. After the death of a whole node nobody knows them, and they are
 * among the first that wait in home. Parked commands are found at the next crash (loop.ts).
 */
async function suspect(home: Home, past: PastOwner | null, commandsMax: number, bytesMax: number): Promise<void> {
  if (home.tried !== null && past?.killed === true) await home.excuse(home.tried.position)
  if (!home.interrupted) return
  const first = async (): Promise<number[]> => (await home.read({ after: 0, limit: commandsMax, bytesMax })).map(({ position }) => position)
  const suspects = past?.suspects ?? (await first())
  if (suspects.length > 0) await home.suspect(suspects)
}
