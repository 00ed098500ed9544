/**
 * The owner is the single object through which all commands of an app are applied. It implements the `Link` interface
 * (see `link/contract.ts`), so an edge in the same process calls it directly.
 *
 *   take    admission/validate.ts validates the message, and backlog/backlog.ts queues the command
 *   loop    batch-loop.ts applies the waiting commands, and sends the outcomes to the callers
 *
 *   ready ──> stopping ──> stopped
 *     └─────> failed        (the storage failed, or another owner took over)
 */
import { publicNamesOf } from '../app/command.ts'
import type { Definition } from '../app/definition.ts'
import { identityRule, type IdentityRule, type Sender } from '../app/identify-caller.ts'
import { partitionOfValue } from '../app/routing.ts'
import { type Home, type HomeCounts, noCounts } from '../home/contract.ts'
import type { PartitionStatus } from '../home/partition-contract.ts'
import type {
  AppDescription,
  BatchObserver,
  Caller,
  CommandAddress,
  CommandMessage,
  Operations,
  OutcomeState,
  Link,
  OwnerStatus,
  QueryMessage,
  Readiness,
  Settled,
  Taken,
  WatchMessage,
} from '../link/contract.ts'
import type { HealthMetrics } from '../link/health-contract.ts'
import { StopDeadline } from '../link/stop-deadline.ts'
import type { WatchReply } from '../link/watch-contract.ts'
import { WatchService } from '../watch/watch-service.ts'
import { dropOldest } from '../std/collections/drop-oldest.ts'
import { detach } from '../std/async/detach.ts'
import { notify, publish } from '../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Coalescer } from '../std/async/coalescer.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../std/async/timeout.ts'
import { validateCommand, type ValidatedCommand } from './admission/validate.ts'
import { ValidationQueue } from './admission/validation-queue.ts'
import { expireOutcomes } from './outcome-expiry.ts'
import { ExhaustedLimits } from './health/exhausted-limits.ts'
import { isFatal, isOutage } from './failures/retry-policy.ts'
import type { Authenticator } from './authenticator.ts'
import type { FollowUps } from './follow-ups/follow-ups.ts'
import { FollowUpInspection } from './follow-ups/inspect.ts'
import type { Performs } from './follow-ups/performs.ts'
import { type CancelChecker, findNamedIn } from './follow-ups/cancel-sampler.ts'
import { WriteHealth } from './health/write-health.ts'
import { IdStatus } from './backlog/id-status.ts'
import { BatchLoop } from './batch-loop.ts'
import { noServices, ownerOperations, type Services } from './operator-requests.ts'
import type { QueryService } from './queries/query-service.ts'
import { BulkPublishQueue } from './command-queue/bulk-publish-queue.ts'
import type { Queues } from './command-queue/open.ts'
import type { QueueWatch } from './command-queue/poison-messages.ts'
import { RateLimiter } from './admission/rate-limiter.ts'
import { Redrives } from './backlog/redrives.ts'
import { reportRefusal } from './diagnostics.ts'
import type { Backlog } from './backlog/backlog.ts'
import type { OwnerObserver } from './observer.ts'

const tickMs = 1_000
/** A whole scrape must finish within one second. */
const countsMsMax = 400
/** Above this limit, the last sequence number of the oldest client is forgotten. */
const clientsMax = 10_000

/** The parts of the owner that its observer may read. */
export interface ObservedOwner {
  readonly definition: Definition
  readonly dataDir: string
  readonly home: Home
  readonly backlog: Backlog
  readonly queries: QueryService
  readonly queues: Queues
  readonly followUps: FollowUps
  readonly followUpInspection: FollowUpInspection
  readonly writeHealth: WriteHealth
  readonly cancelChecker?: CancelChecker | undefined
  readonly now?: (() => number) | undefined
  readonly lifetime: Lifetime
}

export interface OwnerDependencies {
  /** Begins when the whole node is asked to stop. */
  readonly stopDeadline?: StopDeadline | undefined
  readonly definition: Definition
  readonly dataDir: string
  readonly home: Home
  readonly queries: QueryService
  readonly queues: Queues
  readonly followUps: FollowUps
  /** Looks for cancels that miss a follow-up in another partition. Tests of apps replace it. */
  readonly cancelChecker?: CancelChecker | undefined
  /** Present for a partition. It passes a request to the agent of this node. */
  readonly watchOnAgent?: Link['watch'] | undefined
  /** Reports to the supervisor of this process. Null if there is none. */
  readonly watch: (BatchObserver & { readonly queue?: QueueWatch }) | null
  readonly authenticator: Authenticator
  readonly services: Partial<Services>
  readonly observe: (owner: ObservedOwner) => OwnerObserver
  /** Provides the acceptance time of commands, and the due time of follow-ups. Tests of apps replace it. Default: `Date.now`. */
  readonly now?: (() => number) | undefined
  /** How long edges and other nodes may still resend commands that they had sent to the previous owner. */
  readonly resendWindowMs: number
  /**
   * Checks whether another node has taken over. If so, this owner has been stopped by the time that the promise
   * resolves. If omitted, no other owner can exist.
   */
  readonly checkOwnership?: (() => Promise<void>) | undefined
  /** Called when this owner cannot continue and another will take over, before any waiting caller receives the error. */
  readonly failed?: ((error: HeadraceError) => void) | undefined
}

export class Owner implements Link {
  readonly operations: Operations
  readonly identity: IdentityRule | null
  readonly followUpInspection: FollowUpInspection
  readonly #dependencies: OwnerDependencies
  readonly #home: Home
  readonly #backlog: Backlog
  readonly #loop: BatchLoop
  readonly #observer: OwnerObserver
  readonly #writeHealth: WriteHealth
  readonly #exhaustedLimits: ExhaustedLimits
  readonly #lifetime = new Lifetime(stoppingError)
  readonly #rateLimiter: RateLimiter
  /** The rate limiter has already seen any resent command up to this number. */
  readonly #lastSequenceByClient = new Map<number, number>()
  /** The callers of commands that were sent to an earlier owner, and have reached this owner for the first time. */
  readonly #firstResends = new WeakSet<Caller>()
  readonly #validationQueue: ValidationQueue
  readonly #idStatus: IdStatus
  readonly #watchService: WatchService
  /** Null if the app has no command queue in front of it. */
  readonly #bulkPublishQueue: BulkPublishQueue | null
  #state: OwnerStatus['state'] = 'ready'
  #failure: HeadraceError | null = null
  #lastCounts: HomeCounts
  readonly #countsRefresh = new Coalescer(async () => (this.#lastCounts = await this.#home.counts()))

  /** `counts` are from before this owner accepted any command. */
  constructor(dependencies: OwnerDependencies, backlog: Backlog, counts: HomeCounts) {
    const { definition, home, services, followUps } = dependencies
    this.#dependencies = dependencies
    this.identity = identityRule(definition)
    this.#home = home
    this.#backlog = backlog
    this.#lastCounts = counts
    this.#watchService = new WatchService(definition, dependencies.queries)
    this.#writeHealth = new WriteHealth(home, this.#lifetime, definition.commands)
    this.#exhaustedLimits = new ExhaustedLimits(definition.options, backlog.admission, publicNamesOf(definition.commands))
    this.#rateLimiter = new RateLimiter(definition.rates, definition.commands)
    backlog.onDropped = (entry) => this.#rateLimiter.refund(entry.command, entry)
    const betweenBatches: BatchLoop['betweenBatches'] = (change) => this.#loop.betweenBatches(change)
    this.followUpInspection = new FollowUpInspection({ followUps, home, backlog, loop: { betweenBatches } })
    const observer = dependencies.observe({
      ...dependencies,
      backlog,
      followUpInspection: this.followUpInspection,
      writeHealth: this.#writeHealth,
      lifetime: this.#lifetime,
    })
    this.#observer = observer
    followUps.performs.onCallEnded = (call) => observer.performEnded(call)
    followUps.onStored = (rows) => observer.followUpsStored(rows)
    this.#loop = new BatchLoop({
      ...dependencies,
      observer,
      backlog,
      writeHealth: this.#writeHealth,
      drainBulkQueues: () => this.#drainBulkQueues(),
      fail: (error) => this.#fail(error),
    })
    this.#validationQueue = new ValidationQueue({
      inFlightMax: definition.options.inFlightMax,
      admit: (checked, message, caller) => this.#admit(checked, message, caller),
      resolveResend: (incoming, refusal) => this.#idStatus.resolveResend(incoming, refusal),
      onNotAdmitted: (address, error) => this.#idStatus.notifyRefused(address, error),
      onReply: (message, reply) => {
        if (!(reply instanceof HeadraceError)) return this.#reportAdmitted(message)
        reportRefusal(definition.name, message, reply)
        observer.commandRefused(message.tenant, reply.code)
      },
    })
    const queue = dependencies.queues.commands
    this.#bulkPublishQueue =
      queue === null ? null : new BulkPublishQueue(queue, backlog.admission, this.#validationQueue, definition.options.expectedWaitMsMax)
    this.#idStatus = new IdStatus({
      commands: definition.commands,
      home,
      backlog,
      validationQueue: this.#validationQueue,
      mayBeQueued: (id) => this.#bulkPublishQueue?.has(id) === true || queue?.mayContain(id) === true,
      queue,
      resendWindowMs: dependencies.resendWindowMs,
      checkOwnership: dependencies.checkOwnership,
      stopped: this.#lifetime.signal,
    })
    this.operations = {
      ...noServices,
      ...services,
      ...observer.operations,
      vitals: async () => this.healthMetrics,
      status: () => this.status(),
      partitionStatus: async (_shouldOwn, isLeaving) => {
        if (isLeaving === true) followUps.performs.windDown()
        return this.partitionStatus
      },
      readiness: async () => this.readiness,
      ...ownerOperations({
        home,
        backlog,
        loop: this.#loop,
        redrives: new Redrives(definition.options, backlog, this.#idStatus, home, this.#loop, followUps, observer),
        followUps,
        inspection: this.followUpInspection,
        relay: dependencies.queues.relay,
        findNamed: (name) => findNamedIn(definition, home, name, followUps.now),
      }),
    }
    // The probe and the expiry wait for home, so they get their own timers, and do not delay the other periodic tasks.
    this.#lifetime.every(tickMs, 'idle', () => this.#tick(() => this.#probe()))
    this.#lifetime.every(tickMs, 'idle', () => this.#tick(() => this.#expireOutcomes()))
    this.#lifetime.every(tickMs, 'idle', () => this.#tick(() => this.followUpInspection.refreshMetrics()))
    this.#lifetime.every(tickMs, 'idle', () => {
      observer.tick()
      this.#exhaustedLimits.poll()
    })
  }

  async describe(): Promise<AppDescription> {
    return this.#observer.describeApp()
  }

  async identify(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender> {
    const closed = this.#closedError()
    if (closed !== null) throw closed
    return this.#dependencies.authenticator.authenticate(headers, request)
  }

  take(message: CommandMessage, caller: Caller): Taken {
    const closed = this.#closedError()
    if (closed !== null) {
      caller.refused(closed)
      return { keep: () => {} }
    }
    // Record the arrival before the validation, because a slow schema lets later commands from the same client overtake this command.
    if (this.#recordArrival(caller) && message.again) this.#firstResends.add(caller)
    try {
      const refusal = this.#writeHealth.refusalOf(message.command) ?? this.#backlog.admission.refusalOf(message.command)
      if (refusal !== null) throw refusal
      const { commands, options } = this.#dependencies.definition
      const waits = this.#validationQueue.isValidating(message.command)
      if (waits) this.#validationQueue.checkCapacity(message, options.inFlightMax)
      const checked = validateCommand(commands, options, message, this.#dependencies.now)
      return waits || checked instanceof Promise
        ? this.#validationQueue.add(checked, message, caller)
        : this.#admit(checked, message, caller)
    } catch (error) {
      return this.#validationQueue.refuse(message, caller, error)
    }
  }

  #admit(checked: ValidatedCommand, message: CommandMessage, caller: Caller): Taken {
    const { partition } = this.#dependencies.definition
    // An edge that does not know a new command yet sends it to any partition.
    if (partition !== undefined && partitionOfValue(checked.routingValue ?? '', partition.count) !== partition.index)
      throw new HeadraceError('not-ready', `The node does not know the partitions of command '${message.command}' yet. Retry the request.`)
    const names = { tenant: message.tenant, key: checked.key }
    const isBacklog = message.again && this.#firstResends.delete(caller)
    if (isBacklog) this.#rateLimiter.checkBacklog(message.command, names)
    else this.#rateLimiter.check(message.command, names)
    const taken = (this.#bulkPublishQueue ?? this.#backlog).add(checked, message, caller)
    // A client that has lost its connection resends commands that the rate limits have already counted.
    if (!message.again || isBacklog) this.#rateLimiter.count(message.command, names)
    if (!message.patient && !message.again) this.#exhaustedLimits.recordAdmission()
    this.#reportAdmitted(message)
    return taken
  }

  #reportAdmitted({ command, tenant }: CommandMessage): void {
    this.#observer.commandAdmitted(tenant)
    publish('headrace:admission', () => ({ app: this.#dependencies.definition.name, command, answer: 'taken' }))
  }

  /** Returns false if this command, or a later command from the same client, has already arrived. */
  #recordArrival({ sent }: Caller): boolean {
    if (sent === undefined) return true
    if (sent[1] <= (this.#lastSequenceByClient.get(sent[0]) ?? Number.NEGATIVE_INFINITY)) return false
    this.#lastSequenceByClient.set(sent[0], sent[1])
    dropOldest(this.#lastSequenceByClient, clientsMax)
    return true
  }

  async outcome(address: CommandAddress): Promise<OutcomeState> {
    return this.#idStatus.state(address)
  }

  async awaitOutcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    return this.#idStatus.outcome(address, signal)
  }

  ask(message: QueryMessage, signal?: AbortSignal): Promise<string> {
    const closed = this.#closedError()
    if (closed !== null) return Promise.reject(closed)
    return this.#dependencies.queries.run(message, signal)
  }

  async watch(message: WatchMessage, signal?: AbortSignal): Promise<WatchReply> {
    const closed = this.#closedError()
    if (closed !== null) throw closed
    const { watchOnAgent } = this.#dependencies
    return message.isRouted && watchOnAgent ? watchOnAgent(message, signal) : this.#watchService.watch(message, signal)
  }

  /** The reason why a write would fail although this owner is running. Null if a write would succeed. */
  get problem(): string | null {
    if (this.#state !== 'ready') return null
    return this.#writeHealth.reason ?? this.#dependencies.queues.commands?.problem?.reason ?? this.#exhaustedLimits.reason
  }

  /** The names of the databases other than home that have been unavailable for a sustained period. */
  get unavailableDatabases(): string[] {
    return this.#writeHealth.unavailableServers.map(({ name }) => name)
  }

  /** The names of the databases other than home to which this owner has committed. */
  get writtenDatabases(): string[] {
    return (this.#home.servers ?? []).filter(({ wasWritten }) => wasWritten).map(({ name }) => name)
  }

  /** The status of this owner's partition, if home is a file. On a shared home, the node adds what it knows. */
  get partitionStatus(): PartitionStatus {
    const { ready, inHome } = this.#backlog.admission
    const problem = this.readiness.reason
    return {
      isOwner: true,
      isHealthy: true,
      epoch: 0,
      problem,
      backlog: ready + inHome,
      perSecond: this.#observer.recentRate,
    }
  }

  get readiness(): Readiness {
    return { state: this.#state, reason: this.#closedError()?.message ?? this.problem }
  }

  async status(): Promise<OwnerStatus> {
    const { callers, expectedWaitMs, inQueue } = this.#backlog.admission
    const counts = await this.#counts()
    const times = [counts.oldestAcceptedAt, this.#dependencies.queues.commands?.oldestPublishedAt ?? null].filter((time) => time !== null)
    return {
      ...this.readiness,
      inFlight: callers + this.#validationQueue.size,
      expectedWaitMs,
      counts: { ...counts, waiting: counts.waiting + inQueue, oldestAcceptedAt: times.length === 0 ? null : Math.min(...times) },
      cache: { ...this.#dependencies.queries.stats },
    }
  }

  async #counts(): Promise<HomeCounts> {
    if (this.#state === 'stopped' || this.#state === 'failed') return noCounts
    try {
      const counts = await withTimeout(this.#countsRefresh.run(), countsMsMax)
      if (counts !== timedOut) return counts
    } catch (error) {
      // Home was closed or lost during the call. The owner's state already reports that.
      if (this.#state !== 'ready') return noCounts
      if (!isOutage(error)) throw error
    }
    // Use the last known counts, because operators need the rest of the status most when home is slow or unavailable.
    const { inHome: waiting, bytesInHome: waitingBytes, parked } = this.#backlog.admission
    return { ...this.#lastCounts, ...this.#home.liveCounts, waiting, waitingBytes, parked }
  }

  get healthMetrics(): HealthMetrics {
    return this.#observer.healthMetrics(this.#state === 'ready' || this.#state === 'stopping')
  }

  /**
   * Stops accepting commands, finishes the calls and the commands that exist only in this process, and closes home. If `successor` is
   * given, ownership is handed over to that node.
   */
  stop(successor?: string): Promise<void> {
    return this.#lifetime.close(() => this.#stop(successor))
  }

  async #stop(successor: string | undefined): Promise<void> {
    if (this.#state === 'ready') this.#state = 'stopping'
    const { definition, queues, queries, followUps } = this.#dependencies
    const { performs } = followUps
    const usedMs = performance.now() - (performs.windsDownSince ?? performance.now())
    const deadline = StopDeadline.forPart(this.#dependencies.stopDeadline, definition.options.stopTimeoutMs, usedMs)
    const giveUp = (message: string): void => {
      deadline.isGraceful = false
      notify(definition.name, 'warn', message)
    }
    queues.stop()
    followUps.stop()
    if (!performs.windDown()) await performs.finish()
    if (performs.isRunning && this.#state !== 'failed')
      giveUp('Calls of perform did not end within 80% of stopTimeoutMs. They are aborted, and the next owner repeats them.')
    const aborted = performs.abort()
    await this.#loop.stop(deadline.msUntil('work'), () =>
      giveUp('A batch did not finish within stopTimeoutMs. Its callers can resend their commands with the same ids.'),
    )
    this.#close(stoppingError())
    await queues
      .close()
      .catch((error: unknown) => notify(definition.name, 'warn', `The queue did not close cleanly: ${errorMessage(error)}.`))
    await aborted
    // Keep the query service open if this node becomes a standby, because a standby still serves queries.
    if (!this.#home.shared || (this.#state === 'stopping' && successor === undefined)) await queries.close()
    // A failure to close home is only a warning, because everything that was acknowledged to callers is already on disk.
    const closing = this.#home
      .close(successor)
      .catch((error: unknown) => giveUp(`Home did not close cleanly; the next start recovers: ${errorMessage(error)}`))
    // A file must close however long it takes, because the next start needs its lock. On a server, the next owner
    // fences off this one.
    if ((await (this.#home.shared ? withTimeout(closing, deadline.msUntil('home')) : closing)) === timedOut)
      giveUp('Home did not respond within stopTimeoutMs; the next start recovers.')
    if (this.#state === 'stopping') this.#state = 'stopped'
  }

  #close(error: HeadraceError): void {
    this.#validationQueue.close(error)
    this.#watchService.close()
    this.#backlog.close(error)
    this.#bulkPublishQueue?.close(error)
  }

  #drainBulkQueues(): void {
    this.#exhaustedLimits.poll()
    this.#backlog.drainBulkQueue()
    if (this.#state === 'ready') this.#bulkPublishQueue?.drain()
  }

  #closedError(): HeadraceError | null {
    if (this.#state === 'ready') return null
    if (this.#state === 'failed') return new HeadraceError('storage-failed', this.#failure?.message, { retryAfterMs: 5_000 })
    return stoppingError()
  }

  async #probe(): Promise<void> {
    await this.#writeHealth.probe()
    this.#drainBulkQueues()
  }

  #expireOutcomes(): Promise<void> {
    const { queues, definition } = this.#dependencies
    const mayExpire = (): boolean =>
      this.#state === 'ready' && ((queues.commands ?? queues.log)?.mayExpireOutcomes(definition.options.outcomeRetentionMs) ?? true)
    return expireOutcomes({ home: this.#home, admission: this.#backlog.admission, mayExpire, signal: this.#lifetime.signal })
  }

  async #tick(work: () => Promise<void>): Promise<void> {
    if (this.#state !== 'ready') return
    try {
      await work()
    } catch (error) {
      // An error during a stop is not a failure of the app, because the stop may have closed home while the task was running.
      if (!isOutage(error) && (isFatal(error) || !this.#lifetime.isClosed)) this.#fail(headraceErrorOf(error, 'internal'))
    }
  }

  /** Holds back the next batches for a moment, or ends that hold. Callers wait meanwhile, and events are still published. */
  hold(isHeld: boolean): void {
    this.#loop.hold(isHeld)
  }

  /** Lets a node wait for the running calls of `perform` before it hands over. Commands are applied meanwhile. */
  get performs(): Pick<Performs, 'isRunning' | 'windDown' | 'finish' | 'resume'> {
    return this.#dependencies.followUps.performs
  }

  /** Called when the node learns that this owner must not continue. */
  loseOwnership(error: HeadraceError): void {
    this.#fail(error)
  }

  #fail(error: HeadraceError): void {
    if (this.#state === 'failed' || this.#state === 'stopped') return
    this.#state = 'failed'
    this.#failure = error
    const { definition, failed, queues, followUps } = this.#dependencies
    const scope = definition.partition === undefined ? '' : ` of partition ${definition.partition.index}`
    notify(
      definition.name,
      failed === undefined ? 'error' : 'warn',
      `${failed === undefined ? 'The app has failed and accepts no more commands' : `This node no longer applies commands${scope}`}: ${error.message}`,
      { code: error.code },
    )
    failed?.(error)
    this.#close(
      new HeadraceError(
        'storage-failed',
        `The storage failed before the outcome of this command was known: ${error.message} Send the command again with the same id after the restart.`,
      ),
    )
    // Commands that were read now would still be applied, but no caller would receive their outcomes.
    queues.stop()
    followUps.stop()
    detach(followUps.performs.abort())
    detach(this.#loop.stop(definition.options.stopTimeoutMs))
  }
}

function stoppingError(): HeadraceError {
  return new HeadraceError(
    'stopping',
    'The node is stopping, and this command has no outcome yet. If you received a 202 response, the command is safe and continues at the next start. Otherwise resend the command with the same id. It may continue even without a 202, but is applied only once.',
    { retryAfterMs: 1_000 },
  )
}
