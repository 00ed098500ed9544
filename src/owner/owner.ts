/**
 * The owner: the one object through which all commands of an app are applied.
 * It is the link itself (`link/contract.ts`), as edges of the same process use it.
 *
 *   take    admission/validate.ts checks the message, backlog/backlog.ts keeps the command
 *   loop    loop.ts applies what waits, and tells the callers
 *
 *   ready ──> stopping ──> stopped
 *     └─────> failed        (the storage failed, or another owner took over)
 */
import type { Definition } from '../app/definition.ts'
import { identityRule } from '../app/identify.ts'
import { type Home, type HomeCounts, noCounts } from '../home/contract.ts'
import type {
  AppDescription,
  BatchWatch,
  Caller,
  CommandAddress,
  CommandMessage,
  IdentityRule,
  Operations,
  OutcomeState,
  Link,
  OwnerStatus,
  QueryMessage,
  Readiness,
  Sender,
  Settled,
  Taken,
} from '../link/contract.ts'
import type { Vitals } from '../link/health-contract.ts'
import { dropOldest } from '../std/collections/drop-oldest.ts'
import { detach } from '../std/async/detach.ts'
import { tell } from '../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Rounds } from '../std/async/coalescer.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { late, within } from '../std/async/timeout.ts'
import { check, type Checked } from './admission/validate.ts'
import { Arrivals } from './admission/validation-queue.ts'
import { cleanUp } from './outcome-expiry.ts'
import { CostHistory } from './costs/history.ts'
import { FullLimits } from './health/exhausted-limits.ts'
import { isFatal, isOutage } from './failures/retry-policy.ts'
import type { Identifier } from './authenticator.ts'
import { Impairment } from './health/write-health.ts'
import { KnownIds } from './backlog/id-status.ts'
import { Loop } from './loop.ts'
import { noServices, ownerOperations, type Services } from './operations.ts'
import type { Queries } from './queries/queries.ts'
import { Lines } from './command-queue/bulk-queue.ts'
import type { Queues } from './command-queue/open.ts'
import type { QueueWatch } from './command-queue/poison-messages.ts'
import { RateCounts } from './admission/rate-limiter.ts'
import { carriedByStandby } from './capacity/sustainable-rate.ts'
import { RoomWatch } from './capacity/monitor.ts'
import { Stalls } from './health/stalls.ts'
import { TenantCounts } from './admission/tenant-counts.ts'
import { Redrives } from './backlog/redrives.ts'
import { reportRefusal } from './diagnostics.ts'
import { TroubleLog } from './health/problem-log.ts'
import { Troubles } from './health/health-checks.ts'
import { oldestUnparkedMs, ownerVitals, troubleIn } from './health/health-metrics.ts'
import type { Waiting } from './backlog/backlog.ts'

/** How often outcomes past their retention are looked for, and a home that refused writes is tried, in milliseconds. */
const tickMs = 1_000
/** Longest wait of a status for the counts of home, in milliseconds: a scrape has a second. */
const countsMsMax = 400
/** Clients of links that are known at once. Past it the one that was known first is forgotten. */
const clientsMax = 10_000
/** What a stop gives a home on a server to close when stopTimeoutMs is used up, in milliseconds. */
const leaveMsMin = 500

export interface OwnerParts {
  readonly definition: Definition
  readonly dataDir: string
  readonly home: Home
  readonly queries: Queries
  readonly queues: Queues
  /** Who watches this process; null when nobody does. */
  readonly watch: (BatchWatch & { readonly queue?: QueueWatch }) | null
  readonly identifier: Identifier
  readonly services: Partial<Services>
  /** When a command is accepted, in tests of apps. Default: the time. */
  readonly now?: (() => number) | undefined
  /** For how long edges and nodes may still come that sent commands to the owner before this one, in milliseconds. */
  readonly lateMs: number
  /** Resolves when it is known whether there is another owner by now: this one has been ended then. Default: there can be none. */
  readonly lookForNext?: (() => Promise<void>) | undefined
  /** This owner cannot go on, and another one will: called before any caller hears of it. */
  readonly failed?: ((error: HeadraceError) => void) | undefined
}

export class Owner implements Link {
  readonly operations: Required<Operations>
  readonly identity: IdentityRule | null
  readonly stalls: Stalls
  readonly tenants = new TenantCounts()
  readonly #parts: OwnerParts
  readonly #home: Home
  readonly #waiting: Waiting
  readonly #loop: Loop
  readonly #impairment: Impairment
  readonly #fullLimits: FullLimits
  readonly #room: RoomWatch
  readonly #life = new Lifetime(stoppingError)
  readonly #recovered: AppDescription['recovered']
  readonly #rates: RateCounts
  /** The last number that has arrived from each client: up to there, rates have seen what is sent again. */
  readonly #arrivedLast = new Map<number, number>()
  /** The callers of commands that were sent to an earlier owner, and have reached this owner for the first time. */
  readonly #backlog = new WeakSet<Caller>()
  readonly #arrivals: Arrivals
  readonly #ids: KnownIds
  /** Null without a queue in front. */
  readonly #lines: Lines | null
  #state: OwnerStatus['state'] = 'ready'
  #failure: HeadraceError | null = null
  /** What home told last. */
  #counted: HomeCounts
  readonly #counting = new Rounds(async () => (this.#counted = await this.#home.counts()))

  /** `counts` are those of home before this owner took anything. */
  constructor(parts: OwnerParts, waiting: Waiting, counts: HomeCounts) {
    const { definition, home, services } = parts
    this.#parts = parts
    this.identity = identityRule(definition)
    this.#home = home
    this.#waiting = waiting
    this.#counted = counts
    this.#impairment = new Impairment(home, this.#life, definition.commands)
    this.#fullLimits = new FullLimits(definition.options, waiting.load, [...definition.commands.keys()])
    this.#rates = new RateCounts(definition.rates, definition.commands)
    this.stalls = new Stalls(definition.options.retryMaxMs)
    const costHistory = new CostHistory(definition.name)
    this.#loop = new Loop({
      ...parts,
      costHistory,
      stalls: this.stalls,
      tenants: this.tenants,
      waiting,
      impairment: this.#impairment,
      openGates: () => this.#openGates(),
      fail: (error) => this.#fail(error),
    })
    this.#arrivals = new Arrivals({
      inFlightMax: definition.options.inFlightMax,
      letIn: (checked, message, caller) => this.#letIn(checked, message, caller),
      past: (arrival, refusal) => this.#ids.past(arrival, refusal),
      gone: (address, error) => this.#ids.refused(address, error),
      answered: (message, told) => {
        if (!(told instanceof HeadraceError)) return this.#reportTaken(message)
        reportRefusal(definition.name, message, told)
        this.tenants.refused(message.tenant, told.code)
      },
    })
    const queue = parts.queues.commands
    this.#lines = queue === null ? null : new Lines(queue, waiting.load, this.#arrivals, definition.options.expectedWaitMsMax)
    this.#ids = new KnownIds({
      commands: definition.commands,
      home,
      waiting,
      arrivals: this.#arrivals,
      mayBeQueued: (id) => this.#lines?.has(id) === true || queue?.mayHold(id) === true,
      queue,
      lateMs: parts.lateMs,
      lookForNext: parts.lookForNext,
      stopped: this.#life.signal,
    })
    this.#recovered = { waiting: waiting.load.inHome, redone: home.redone }
    const { stalls, tenants } = this
    const room = new RoomWatch({ limits: definition.options, load: waiting.load, home })
    this.#room = room
    const troubles = new Troubles({
      databases: definition.databases,
      commands: definition.commands,
      costHistory,
      home,
      waiting,
      stalls,
      tenants,
      room,
      impairment: this.#impairment,
      relay: parts.queues.relay,
      log: parts.queues.log,
    })
    TroubleLog.watch(definition.name, this.#life, () => troubles.sight())
    this.operations = {
      ...noServices,
      ...services,
      vitals: async () => this.vitals,
      status: () => this.status(),
      readiness: async () => this.readiness,
      ...ownerOperations({
        home,
        waiting,
        loop: this.#loop,
        redrives: new Redrives(definition.options, waiting, this.#ids, home, this.#loop),
        relay: parts.queues.relay,
        troubles,
      }),
    }
    // Each by itself, since the first two wait for home.
    this.#life.every(tickMs, 'idle', () => this.#tick(() => this.#probe()))
    this.#life.every(tickMs, 'idle', () => this.#tick(() => this.#cleanUp()))
    this.#life.every(tickMs, 'idle', () => {
      tenants.tick()
      room.tick()
      this.#fullLimits.look()
    })
  }

  async describe(): Promise<AppDescription> {
    const { definition, dataDir } = this.#parts
    return describeOwned(definition, dataDir, this.#recovered, this.#room.carried)
  }

  async identify(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender> {
    const closed = this.#closed()
    if (closed !== null) throw closed
    return this.#parts.identifier.ask(headers, request)
  }

  take(message: CommandMessage, caller: Caller): Taken {
    const closed = this.#closed()
    if (closed !== null) {
      caller.refused(closed)
      return { keep: () => {} }
    }
    // Before the check, because a slow schema lets later commands of the client pass.
    if (this.#arrivesFirst(caller) && message.again) this.#backlog.add(caller)
    try {
      const refusal = this.#impairment.refusalOf(message.command) ?? this.#waiting.load.refusalOf(message.command)
      if (refusal !== null) throw refusal
      const { commands, options } = this.#parts.definition
      const waits = this.#arrivals.isChecking(message.command)
      if (waits) this.#arrivals.checkRoom(message, options.inFlightMax)
      const checked = check(commands, options, message, this.#parts.now)
      return waits || checked instanceof Promise ? this.#arrivals.add(checked, message, caller) : this.#letIn(checked, message, caller)
    } catch (error) {
      return this.#arrivals.refuse(message, caller, error)
    }
  }

  #letIn(checked: Checked, message: CommandMessage, caller: Caller): Taken {
    const names = { tenant: message.tenant, key: checked.key }
    const isBacklog = message.again && this.#backlog.delete(caller)
    if (isBacklog) this.#rates.checkBacklog(message.command, names)
    else this.#rates.check(message.command, names)
    const taken = (this.#lines ?? this.#waiting).add(checked, message, caller)
    // A client that has lost its connection sends again what was counted.
    if (!message.again || isBacklog) this.#rates.count(message.command, names)
    if (!message.patient && !message.again) this.#fullLimits.admitted()
    this.#reportTaken(message)
    return taken
  }

  #reportTaken({ command, tenant }: CommandMessage): void {
    this.tenants.taken(tenant)
    tell('headrace:admission', () => ({ app: this.#parts.definition.name, command, answer: 'taken' }))
  }

  /** Notes the arrival of a command. False if this command of the client, or a later one, has arrived before. */
  #arrivesFirst({ sent }: Caller): boolean {
    if (sent === undefined) return true
    if (sent[1] <= (this.#arrivedLast.get(sent[0]) ?? Number.NEGATIVE_INFINITY)) return false
    this.#arrivedLast.set(sent[0], sent[1])
    dropOldest(this.#arrivedLast, clientsMax)
    return true
  }

  async outcome(address: CommandAddress): Promise<OutcomeState> {
    return this.#ids.state(address)
  }

  async awaitOutcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    return this.#ids.outcome(address, signal)
  }

  ask(message: QueryMessage, signal?: AbortSignal): Promise<string> {
    const closed = this.#closed()
    if (closed !== null) return Promise.reject(closed)
    return this.#parts.queries.ask(message, signal)
  }

  /** Why a write would not go through though this owner runs; null when it would. */
  get trouble(): string | null {
    if (this.#state !== 'ready') return null
    return this.#impairment.reason ?? this.#parts.queues.commands?.trouble?.reason ?? this.#fullLimits.reason
  }

  get readiness(): Readiness {
    return { state: this.#state, reason: this.#closed()?.message ?? this.trouble }
  }

  async status(): Promise<OwnerStatus> {
    const { callers, expectedWaitMs, inQueue } = this.#waiting.load
    const counts = await this.#counts()
    const times = [counts.oldestAcceptedAt, this.#parts.queues.commands?.oldestPublishedAt ?? null].filter((time) => time !== null)
    return {
      ...this.readiness,
      inFlight: callers + this.#arrivals.size,
      expectedWaitMs,
      counts: { ...counts, waiting: counts.waiting + inQueue, oldestAcceptedAt: times.length === 0 ? null : Math.min(...times) },
      cache: { ...this.#parts.queries.stats },
    }
  }

  async #counts(): Promise<HomeCounts> {
    if (this.#state === 'stopped' || this.#state === 'failed') return noCounts
    try {
      const counts = await within(this.#counting.next(), countsMsMax)
      if (counts !== late) return counts
    } catch (error) {
      // Home was closed or lost meanwhile, and the state says so.
      if (this.#state !== 'ready') return noCounts
      if (!isOutage(error)) throw error
    }
    // Who asks while home is away needs the rest of the status most.
    const { inHome: waiting, bytesInHome: waitingBytes, parked, outcomes } = this.#waiting.load
    return { ...this.#counted, waiting, waitingBytes, parked, outcomes }
  }

  get vitals(): Vitals {
    const hasOwner = this.#state === 'ready' || this.#state === 'stopping'
    const ofQueue = this.#parts.queues.commands?.trouble?.kind ?? null
    const troubles = [...new Set([...this.#impairment.troubles, ofQueue, troubleIn(this.stalls.lastFailure)])].filter(
      (kind) => kind !== null,
    )
    const unparkedMs = oldestUnparkedMs(
      this.#waiting,
      this.#parts.queues.commands?.oldestPublishedAt ?? null,
      (this.#parts.now ?? Date.now)(),
    )
    const { log } = this.#parts.queues
    const owner = hasOwner
      ? { ...ownerVitals(this.stalls, this.tenants, unparkedMs), limits: this.#room.vitals, ...(log && { log: log.vitals }) }
      : null
    return { hasOwner, troubles, owner, shared: null }
  }

  /** Takes nothing more, brings what only this process knows to its end, and closes home, or leaves it to the node that is named. */
  stop(successor?: string): Promise<void> {
    return this.#life.close(() => this.#stop(successor))
  }

  async #stop(successor: string | undefined): Promise<void> {
    if (this.#state === 'ready') this.#state = 'stopping'
    const { definition, queues, queries } = this.#parts
    const { stopTimeoutMs } = definition.options
    const startedAt = performance.now()
    queues.stop()
    await this.#loop.stop(stopTimeoutMs)
    this.#close(stoppingError())
    await queues.close().catch((error: unknown) => this.#warn(`The queue did not close cleanly: ${errorMessage(error)}.`))
    // A node that stands by from now on goes on answering queries.
    if (!this.#home.shared || (this.#state === 'stopping' && successor === undefined)) await queries.close()
    // Every promise that was made is on disk already.
    const closing = this.#home
      .close(successor)
      .catch((error: unknown) => this.#warn(`Home did not close cleanly; the next start recovers: ${errorMessage(error)}`))
    // A file is waited for, since the next start needs its lock. On a server the next owner shuts this one out.
    const leftMs = Math.max(leaveMsMin, startedAt + stopTimeoutMs - performance.now())
    if ((await (this.#home.shared ? within(closing, leftMs) : closing)) === late)
      this.#warn('Home did not respond within stopTimeoutMs; the next start recovers.')
    if (this.#state === 'stopping') this.#state = 'stopped'
  }

  /** Tells everybody who still waits. */
  #close(error: HeadraceError): void {
    this.#arrivals.close(error)
    this.#waiting.close(error)
    this.#lines?.close(error)
  }

  #openGates(): void {
    this.#fullLimits.look()
    this.#waiting.openGate()
    if (this.#state === 'ready') this.#lines?.open()
  }

  #closed(): HeadraceError | null {
    if (this.#state === 'ready') return null
    if (this.#state === 'failed') return new HeadraceError('storage-failed', this.#failure?.message, { retryAfterMs: 5_000 })
    return stoppingError()
  }

  async #probe(): Promise<void> {
    await this.#impairment.probe()
    this.#openGates()
  }

  #cleanUp(): Promise<void> {
    const { queues, definition } = this.#parts
    const mayForget = (): boolean =>
      this.#state === 'ready' && ((queues.commands ?? queues.log)?.mayForget(definition.options.outcomeRetentionMs) ?? true)
    return cleanUp({ home: this.#home, load: this.#waiting.load, mayForget, signal: this.#life.signal })
  }

  async #tick(work: () => Promise<void>): Promise<void> {
    if (this.#state !== 'ready') return
    try {
      await work()
    } catch (error) {
      // A stop may have closed home under it: that is no failure of the app.
      if (!isOutage(error) && (isFatal(error) || !this.#life.isOver)) this.#fail(headraceErrorOf(error, 'internal'))
    }
  }

  /** It has become known that this owner must not go on. */
  lose(error: HeadraceError): void {
    this.#fail(error)
  }

  #warn(message: string): void {
    tell('headrace:notice', () => ({ app: this.#parts.definition.name, level: 'warn', message }))
  }

  #fail(error: HeadraceError): void {
    if (this.#state === 'failed' || this.#state === 'stopped') return
    this.#state = 'failed'
    this.#failure = error
    const { definition, failed, queues } = this.#parts
    tell('headrace:notice', () => ({
      app: definition.name,
      level: failed === undefined ? 'error' : 'warn',
      message: `${failed === undefined ? 'The app has failed and accepts no more commands' : 'This node no longer applies commands'}: ${error.message}`,
      details: { code: error.code },
    }))
    failed?.(error)
    this.#close(
      new HeadraceError(
        'storage-failed',
        `The storage failed before the outcome of this command was known: ${error.message} Send the command again with the same id after the restart.`,
      ),
    )
    // What is still taken from a queue or from home would be applied, and nobody would hear of it.
    queues.stop()
    detach(this.#loop.stop(definition.options.stopTimeoutMs))
  }
}

/** An app as its edges have to know it. */
export function describeOwned(
  definition: Definition,
  dataDir: string,
  recovered: AppDescription['recovered'],
  room = carriedByStandby(definition.options),
): AppDescription {
  const { dataDir: _data, nodeName: _node, linkHost: _host, ...limits } = definition.options
  return {
    name: definition.name,
    commands: [...definition.commands.keys()],
    queries: [...definition.queries.keys()],
    identity: identityRule(definition),
    limits,
    dataDir,
    recovered,
    ...(room.level !== 'ok' && { room: room.found }),
  }
}

function stoppingError(): HeadraceError {
  return new HeadraceError(
    'stopping',
    'The node is stopping, and this command has no outcome yet. If you received a 202 response, the command is safe and continues at the next start. Otherwise resend the command with the same id. It may continue even without a 202, but is applied only once.',
    { retryAfterMs: 1_000 },
  )
}
