/** Opens the owner of an app. It opens home first, and then recovers the state that the previous owner left. */
import { taggingKeyOf } from './live/live-tables.ts'
import type { DatabaseHandle } from '../databases/contract.ts'
import type { ConnectOptions, ParticipantHandle } from '../databases/participant-contract.ts'
import type { HomeOptions, OpenHome } from '../home/contract.ts'
import { unavailableMsMax } from '../link/contract.ts'
import { commandTopic } from '../components/log/contract.ts'
import { withholdInherited } from './inherited-batches.ts'
import { Owner, type OwnerDependencies } from './owner.ts'
import type { QueryService } from './queries/query-service.ts'
import { openQueues } from './command-queue/open.ts'
import { type FollowUpDependencies, FollowUps } from './follow-ups/follow-ups.ts'
import { CancelSampler, type FindNamed } from './follow-ups/cancel-sampler.ts'
import { Backlog } from './backlog/backlog.ts'
import { openSuspects, type PreviousCrash } from './failures/suspect-groups.ts'
import { passEarlierFloors } from './tables/insert-times.ts'

export interface OpenOwnerOptions
  extends Omit<OwnerDependencies, 'home' | 'queries' | 'queues' | 'followUps' | 'resendWindowMs' | 'watchOnAgent'>,
    Pick<FollowUpDependencies, 'performRunner'> {
  /** Receives `FollowUpInspection.idleUntil` and the partition of each new owner, with which a test of an app moves its clock. */
  readonly onOpen?: ((idleUntil: () => number | null, partition: number) => void) | undefined
  readonly openHome: OpenHome
  /** Called after home has been opened, so that the app's database files exist. */
  readonly openQueries: () => Promise<QueryService>
  /** If true, the app may start without the command queue of an earlier start. The commands in that queue stay there. */
  readonly leaveQueue: boolean
  /** Null if this is the node's first owner. */
  readonly previousOwner: PreviousCrash | null
  /** Aborts when the app is asked to stop. Home then stops waiting for unavailable databases. */
  readonly stopping?: AbortSignal | undefined
  /** True if there are other nodes, which may have sent commands to a previous owner. */
  readonly hasOtherNodes: boolean
  /** Present for a partition. It reaches all partitions, for the queries of `perform`, for follow-ups and for live queries. */
  readonly allPartitions?:
    | (Required<Pick<FollowUpDependencies, 'ask' | 'deliver'> & Pick<OwnerDependencies, 'watchOnAgent'>> & {
        readonly findNamed?: FindNamed
      })
    | undefined
}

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
    partition: definition.partition,
    taggingKey: taggingKeyOf(definition.queries),
    stopping,
    isRestart: previousOwner !== null,
    queue: { name: from, leave: leaveQueue },
  }
}

/** The calls into app code that one command can make without a statement in between: validation, `load`, `decide` and `save`. */
const callsInARowMax = 4
/** The idle time that a transaction is allowed for the owner's own work between handler calls. */
const idleSlackMs = 1_000

/** Raises the server's timeout for idle transactions, so that it ends none while the handlers are within their timeouts. */
function withIdleTimeouts({ databases, commands, options }: OpenOwnerOptions['definition']): DatabaseHandle[] {
  const timeoutMs = Math.max(options.handlerTimeoutMs, ...[...commands.values()].map((command) => command.options.timeoutMs ?? 0))
  const idleMsMin = callsInARowMax * timeoutMs + idleSlackMs
  return databases.map((handle) =>
    'connect' in handle
      ? { ...handle, connect: (connectOptions?: ConnectOptions) => (handle as ParticipantHandle).connect({ ...connectOptions, idleMsMin }) }
      : handle,
  )
}

/** Throws home's error if home cannot be opened. */
export async function openOwner({
  openHome,
  openQueries,
  leaveQueue,
  stopping,
  previousOwner,
  hasOtherNodes,
  allPartitions,
  ...dependencies
}: OpenOwnerOptions): Promise<Owner> {
  const { definition, dataDir } = dependencies
  const { options: limits, commands, partition } = definition
  const home = await openHome(homeOptions({ definition, dataDir, leaveQueue, stopping, previousOwner }))
  const mayHaveDefaultTimes = home.firstPosition > 1 && [...commands.values()].some(({ options }) => options.tables !== undefined)
  const floorsPassed = mayHaveDefaultTimes ? passEarlierFloors() : null
  try {
    // Read these first. A batch that becomes visible later may do so after the cache has received its invalidations.
    const { inherited = [] } = home
    const queries = await openQueries()
    const suspects = await openSuspects(home, previousOwner, limits)
    const counts = await home.counts()
    const blocked = await home.blockedKeys()
    const isFirst = previousOwner === null && !hasOtherNodes
    const { firstPosition, liveCounts } = home
    const backlog = new Backlog({ limits, commands, firstPosition, partition, counts, liveCounts, suspects, blocked })
    const followUps = await FollowUps.open({
      ...dependencies,
      home,
      backlog,
      ask: (message) => queries.run(message, undefined),
      ...allPartitions,
    })
    for (const batch of inherited) await withholdInherited(batch, { home, queries, callers: backlog.callers, performs: followUps.performs })
    await floorsPassed
    const queues = await openQueues(
      {
        definition,
        backlog,
        home,
        checkOwnership: dependencies.checkOwnership,
        watch: dependencies.watch?.queue,
        partitionStore: followUps.crossPartition,
      },
      isFirst,
    )
    const resendWindowMs = isFirst ? 0 : unavailableMsMax
    const findNamed = allPartitions?.findNamed
    const count = partition?.count ?? 1
    const cancelChecker =
      findNamed && count > 1 ? (dependencies.cancelChecker ?? new CancelSampler(definition.name, count, findNamed)) : undefined
    const owner = new Owner(
      { ...dependencies, home, queries, queues, followUps, cancelChecker, resendWindowMs, watchOnAgent: allPartitions?.watchOnAgent },
      backlog,
      counts,
    )
    dependencies.onOpen?.(() => owner.followUpInspection.idleUntil(), partition?.index ?? 0)
    return owner
  } catch (error) {
    await home.close()
    throw error
  }
}
