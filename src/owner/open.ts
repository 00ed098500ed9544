/** Opens the owner of an app: home first, then what an earlier owner has left. */
import type { DatabaseHandle } from '../databases/contract.ts'
import type { ConnectOptions, ParticipantHandle } from '../databases/participant-contract.ts'
import type { Home, HomeOptions, OpenHome } from '../home/contract.ts'
import { unavailableMsMax, type PreviousOwner } from '../link/contract.ts'
import { commandTopic } from '../command-log/contract.ts'
import { Owner, type OwnerDependencies } from './owner.ts'
import type { Queries } from './queries/queries.ts'
import { openQueues } from './command-queue/open.ts'
import { Backlog } from './backlog/backlog.ts'

export interface OpenOwnerOptions extends Omit<OwnerDependencies, 'home' | 'queries' | 'queues' | 'resendWindowMs'> {
  readonly openHome: OpenHome
  /** Called when home is open, so that the files of the app are there. */
  readonly openQueries: () => Promise<Queries>
  /** Commands that wait in the queue of an earlier start may stay there. */
  readonly leaveQueue: boolean
  /** The owner before this one; null when this is the first of its node. */
  readonly previousOwner: PreviousOwner | null
  /** As home has it. */
  readonly stopping?: AbortSignal | undefined
  /** There are other nodes, which may have sent commands to an owner before this one. */
  readonly hasOtherNodes: boolean
}

/** What home has to know of an app. */
export function homeOptions({
  definition,
  dataDir,
  leaveQueue,
  stopping,
  previousOwner,
}: Pick<OpenOwnerOptions, 'definition' | 'dataDir' | 'leaveQueue' | 'stopping' | 'previousOwner'>): HomeOptions {
  const { name, options, home, queue, log } = definition
  const databases = withIdleTimeouts(definition)
  const from = queue === null ? (log?.engine ?? null) : `${queue.engine}, topic '${commandTopic(name)}'`
  return {
    ...options,
    app: name,
    dataDir,
    databases,
    home,
    stopping,
    isRestart: previousOwner !== null,
    queue: { name: from, leave: leaveQueue },
  }
}

/** The calls of one command that may follow each other without a statement: its check, load, decide and save. */
const callsInARowMax = 4
/** For the work of the owner between them, in milliseconds. */
const idleSlackMs = 1_000

/** The databases of an app, whose servers end no transaction as idle while its handlers are within their time. */
function withIdleTimeouts({ databases, commands, options }: OpenOwnerOptions['definition']): DatabaseHandle[] {
  const timeoutMs = Math.max(options.handlerTimeoutMs, ...[...commands.values()].map((command) => command.options.timeoutMs ?? 0))
  const idleMsMin = callsInARowMax * timeoutMs + idleSlackMs
  return databases.map((handle) =>
    'connect' in handle
      ? { ...handle, connect: (connectOptions?: ConnectOptions) => (handle as ParticipantHandle).connect({ ...connectOptions, idleMsMin }) }
      : handle,
  )
}

/** Throws what home refuses with. */
export async function openOwner({
  openHome,
  openQueries,
  leaveQueue,
  stopping,
  previousOwner,
  hasOtherNodes,
  ...dependencies
}: OpenOwnerOptions): Promise<Owner> {
  const { definition, dataDir } = dependencies
  const { options: limits, commands } = definition
  const home = await openHome(homeOptions({ definition, dataDir, leaveQueue, stopping, previousOwner }))
  try {
    const queries = await openQueries()
    await markSuspects(home, previousOwner, limits.batchCommandsMax, limits.batchBytesMax)
    const counts = await home.counts()
    const blocked = await home.blockedKeys()
    const isFirst = previousOwner === null && !hasOtherNodes
    const backlog = new Backlog({ limits, commands, firstPosition: home.firstPosition, counts, blocked, tookOver: !isFirst })
    const queues = await openQueues(
      { definition, backlog, home, checkOwnership: dependencies.checkOwnership, watch: dependencies.watch?.queue },
      isFirst,
    )
    const resendWindowMs = isFirst ? 0 : unavailableMsMax
    return new Owner({ ...dependencies, home, queries, queues, resendWindowMs }, backlog, counts)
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
async function markSuspects(home: Home, previousOwner: PreviousOwner | null, commandsMax: number, bytesMax: number): Promise<void> {
  if (home.lastAttempted !== null && previousOwner?.killed === true) await home.recordKill(home.lastAttempted.position)
  if (!home.interrupted) return
  const first = async (): Promise<number[]> => (await home.read({ after: 0, limit: commandsMax, bytesMax })).map(({ position }) => position)
  const suspects = previousOwner?.suspects ?? (await first())
  if (suspects.length > 0) await home.suspect(suspects)
}
