/**
 * The owner's main loop, which applies the waiting commands one batch after the other. Each iteration has these steps:
 *
 *   accept   Requests leave the waiting room, and join the waiting commands.
 *   due      Due follow-ups join the waiting commands (follow-ups/follow-ups.ts).
 *   persist  Commands whose callers get a 202 response, and commands that do not fit in
 *            memory, are written to home, in order and in appends of bounded size.
 *   read     Commands that are stored only in home are read back into memory, in order.
 *   apply    The waiting commands are applied as one batch (batch/apply.ts). After the
 *            commit, stale cached results are dropped, and then the outcomes are sent. If
 *            no other step has work, the next batch begins during the commit (batch/head-start.ts).
 *   parked   Parked commands whose keys are due for a retry run in a separate batch.
 *   rest     Command log positions and changes to follow-ups that no batch has committed
 *            are committed separately.
 *
 * The loop uses no timers. An idle loop adds no latency, and a busy loop gathers bigger batches.
 */
import type { Definition } from '../app/definition.ts'
import type { Home } from '../home/contract.ts'
import type { BatchObserver } from '../link/contract.ts'
import { pause } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import { publish } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { retry } from '../std/async/retry.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Semaphore } from '../std/async/semaphore.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { type ApplyContext, applyCommands, type BatchOrigin } from './batch/apply.ts'
import { applyBatch, type BatchResult, outcomesAwaitingVisibility } from './batch/batch.ts'
import { HeadStart } from './batch/head-start.ts'
import { BatchHeartbeat } from './batch/heartbeat.ts'
import type { PendingReply } from './backlog/waiting-callers.ts'
import type { Command } from './command-state.ts'
import { CostAccounting } from './batch/cost-accounting.ts'
import type { WriteHealth } from './health/write-health.ts'
import { isClosed, isOutage } from './failures/retry-policy.ts'
import type { CommandLog } from './command-log/command-log.ts'
import type { FollowUps } from './follow-ups/follow-ups.ts'
import { isPlaceholder } from './follow-ups/placeholders.ts'
import { LockContention } from './failures/lock-contention.ts'
import { homeProbeMs, Outage, refusalAfter } from './failures/outage.ts'
import { recordAttempt } from './failures/suspect-groups.ts'
import { callerId } from './outcome.ts'
import type { QueryService } from './queries/query-service.ts'
import type { Queues } from './command-queue/open.ts'
import { reportBatch, reportRefusal } from './diagnostics.ts'
import type { CancelChecker } from './follow-ups/cancel-sampler.ts'
import { TableKnowledge } from './live/table-knowledge.ts'
import { TableSchemas } from './tables/schemas.ts'
import { ConstraintViolations } from './failures/constraint-violations.ts'
import { nextAppend, type Backlog } from './backlog/backlog.ts'
import type { OwnerObserver } from './observer.ts'

/** How long a committed batch that is not visible yet can delay a handover. The next owner inherits the batch. */
const handoverWaitMsMax = 1_000
/** A hold ends after this long unless it is repeated, so that it cannot hide an outage of home. */
const holdMs = 2_000
const holdPollMs = 20
/** Batches with head starts keep one connection, and lock a hot row again at once. After this time they pause for others. */
const overlapMsMax = 100

export interface BatchLoopDependencies {
  readonly definition: Definition
  readonly home: Home
  readonly backlog: Backlog
  readonly queries: QueryService
  readonly queues: Queues
  readonly followUps: FollowUps
  readonly cancelChecker?: CancelChecker | undefined
  readonly watch: BatchObserver | null
  readonly writeHealth: WriteHealth
  readonly observer: OwnerObserver
  /** Called after each batch, because a batch frees capacity. */
  readonly drainBulkQueues: () => void
  /** Stops the owner permanently, because the storage has failed or another owner has taken over. */
  readonly fail: (error: HeadraceError) => void
}

export class BatchLoop {
  readonly #dependencies: BatchLoopDependencies
  readonly #context: ApplyContext
  /**
   * Closing cancels all waits. It waits for the loop itself, and for committed batches that are not visible in every
   * database yet.
   */
  readonly #lifetime = new Lifetime()
  readonly #heartbeats: BatchHeartbeat
  /** The time until which no iteration begins, on the monotonic clock. Null if the loop is not held. */
  #heldUntil: number | null = null
  /** The number of suspects in the current batch that no part of that batch has committed yet. */
  #suspectsLeft = 0
  readonly #headStart = new HeadStart()
  /** The time until which a batch may get a head start, on the monotonic clock. */
  #overlapUntil = 0

  constructor(dependencies: BatchLoopDependencies) {
    this.#dependencies = dependencies
    const { definition, home, backlog, queues, watch, writeHealth, observer } = dependencies
    this.#heartbeats = new BatchHeartbeat(watch)
    this.#context = {
      definition,
      limits: definition.options,
      commands: definition.commands,
      partition: definition.partition,
      followUps: dependencies.followUps,
      cancelChecker: dependencies.cancelChecker,
      topics: new Set(Object.keys(definition.events?.topics ?? {})),
      home,
      backlog,
      writeHealth,
      heartbeats: this.#heartbeats,
      contention: new LockContention(definition.name, definition.options.handlerTimeoutMs, observer.stalls),
      stalls: observer.stalls,
      hasQueue: queues.commands !== null || queues.log !== null,
      log: queues.log,
      violations: new ConstraintViolations(definition.partition !== undefined),
      schemas: new TableSchemas(definition.databases),
      liveTables: new TableKnowledge(definition),
      costs: new CostAccounting((costs) => observer.attemptEnded(costs)),
      retriesExhaustedAt: new Map(),
      stopped: this.#lifetime.signal,
      batchLock: new Semaphore(1),
      headStart: this.#headStart,
      // In the next turn of the event loop, the commit has been sent, and the commands that arrived meanwhile have been
      // read. Looking again whenever a command arrives is no faster.
      onPlainCommit: (commands) => home.beginBehindCommit !== undefined && setImmediate(() => this.#beginHeadStart(commands)),
      committed: (result, ms) => (this.#suspectsLeft === 0 ? this.#committed(result, ms) : this.#committedSuspects(result, ms)),
    }
    detach(this.#lifetime.track(this.#run()))
  }

  /**
   * Stops after the commands that exist only in this process's memory have finished. Commands that are stored in home
   * stay there.
   */
  stop(withinMs: number, onTimeout?: () => void): Promise<void> {
    return this.#lifetime.close(() => {
      this.#dependencies.backlog.wake()
      return withTimeout(this.#lifetime.settled(), withinMs, onTimeout)
    })
  }

  /**
   * Runs an operator's change between two batches, so that home and `Backlog` see the change in the same order relative
   * to the batches. Home's own lock is not enough, because a batch becomes visible in home during phase 2 of its
   * commit, before `Backlog` is updated.
   */
  async betweenBatches<T>(change: () => Promise<T>): Promise<T> {
    const { batchLock } = this.#context
    await batchLock.acquire()
    try {
      await this.#headStart.finish()
      return await change()
    } finally {
      batchLock.release()
    }
  }

  hold(isHeld: boolean): void {
    this.#heldUntil = isHeld ? performance.now() + holdMs : null
  }

  get #isHeld(): boolean {
    return this.#heldUntil !== null && performance.now() < this.#heldUntil && !this.#lifetime.isClosed
  }

  async #run(): Promise<void> {
    const { backlog, queues, followUps, observer, fail } = this.#dependencies
    const running = new Lifetime()
    this.#heartbeats.repeatDuring(running)
    try {
      while (!this.#lifetime.isClosed) {
        if (!followUps.hasWork() && queues.log?.needsCommit !== true) await backlog.waitForWork()
        // Let all commands that arrive in this event loop turn join the batch.
        await new Promise(setImmediate)
        while (this.#isHeld) await pause(holdPollMs, this.#lifetime.signal)
        observer.iterationBegan()
        this.#refuseOverdueDuringOutage()
        backlog.acceptFromRoom()
        if (followUps.hasWork()) await this.#withFollowUps('read', () => followUps.admit())
        await this.#persistCommands()
        await this.#readBack()
        this.#overlapUntil = performance.now() + overlapMsMax
        do await this.#apply(backlog.takeBatch(this.#headStart.size), 'memory')
        while (this.#headStart.size !== undefined)
        this.#overlapUntil = 0
        await this.#applyParked()
        if (queues.log !== null) await this.#persistPositions(queues.log)
        if (followUps.endIteration()) await this.#withFollowUps('begin', () => followUps.flush())
        this.#context.stalls.workEnded()
      }
      do {
        backlog.acceptFromRoom()
        await this.#persistCommands()
        for (let rest = backlog.takeBatch(); rest.length > 0; rest = backlog.takeBatch()) await this.#apply(rest, 'memory')
      } while (backlog.room.size > 0)
      if (queues.log !== null) await this.#persistPositions(queues.log)
      if (followUps.loaded.changing.size > 0) await this.#withFollowUps('begin', () => followUps.flush())
    } catch (error) {
      // The loop is stopping, so this error is not a failure. The unapplied commands keep their order. The next owner applies
      // them from home, or their senders resend them.
      if (this.#lifetime.isClosed && (isOutage(error) || isClosed(error))) return
      fail(HeadraceError.is(error) ? error : new HeadraceError('internal', `The owner stopped: ${errorMessage(error)}`, { cause: error }))
    } finally {
      await this.#headStart.finish()
      running.end()
      this.#context.stalls.workEnded()
    }
  }

  #withFollowUps(phase: 'read' | 'begin', work: () => Promise<void>): Promise<void> {
    this.#context.stalls.workStarted(phase, 0)
    return this.betweenBatches(work)
  }

  /** Without this, each batch of a crowd would use up its own retries before its callers learn that writes are failing. */
  #refuseOverdueDuringOutage(): void {
    const { definition, backlog, writeHealth, observer } = this.#dependencies
    if (writeHealth.failure === null || backlog.room.size === 0) return
    const refusal = refusalAfter(writeHealth.failure, definition.options)
    const refused = backlog.refuseOverdue(refusal)
    observer.waitingRefused(refused.length)
    for (const { entry } of refused)
      reportRefusal(definition.name, { command: entry.command, tenant: entry.tenant, id: callerId(entry.id) }, refusal)
  }

  async #persistCommands(): Promise<void> {
    const { definition, home, backlog, writeHealth } = this.#dependencies
    let commands = backlog.takeToPersist()
    let outage: Outage | null = null
    while (commands.length > 0) {
      const chunk = nextAppend(commands, definition.options.batchBytesMax)
      if (outage === null) this.#context.stalls.workStarted('keep', chunk.length)
      const startedAt = performance.now()
      try {
        const known = await this.#append(chunk)
        const decided = known.filter((each) => each.known === 'decided').map(({ id }) => id)
        backlog.persisted(
          chunk,
          known,
          decided.length === 0 ? new Map() : await this.#retryDuringOutage(() => home.outcomes(decided, 'loop')),
        )
        writeHealth.recordWrite()
        publish('headrace:append', () => ({ app: definition.name, commands: chunk.length, ms: performance.now() - startedAt }))
        commands = commands.slice(chunk.length)
        outage = null
        // A write to a file-based home blocks the thread. Yield between two appends, so that responses and heartbeats can be sent.
        if (commands.length > 0) await new Promise(setImmediate)
      } catch (error) {
        if (!isOutage(error)) throw error
        outage ??= new Outage(this.#context)
        const { refused } = await outage.handleFailure(error, { ready: [], all: commands, wasCalled: false })
        commands = commands.filter((command) => !refused.has(command))
      }
    }
  }

  async #append(commands: readonly Command[]): ReturnType<Home['append']> {
    const { followUps } = this.#dependencies
    const entries = commands.map(({ entry }) => entry)
    if (!entries.some(({ followUp }) => followUp !== undefined)) return this.#appendEntries(entries, undefined)
    return this.betweenBatches(async () => {
      const prepared = followUps.prepareAppend(entries)
      const known = await this.#appendEntries(entries, prepared?.changes)
      prepared?.committed()
      return known
    })
  }

  async #appendEntries(...args: Parameters<Home['append']>): ReturnType<Home['append']> {
    const { home, watch } = this.#dependencies
    if (home.shared || watch === null) return home.append(...args)
    // A hung disk blocks the thread. This heartbeat is then the only way to see what the owner is waiting for.
    watch.persistStarted?.()
    return home.append(...args).finally(() => watch.batchEnded())
  }

  async #readBack(): Promise<void> {
    const { home, backlog } = this.#dependencies
    const range = backlog.nextRead()
    if (range === null) return
    this.#context.stalls.workStarted('read', 0)
    backlog.addFromHome(await this.#retryDuringOutage(() => home.read(range)))
  }

  async #applyParked(): Promise<void> {
    const { definition, home, backlog, followUps } = this.#dependencies
    const { keys, keyLimit } = backlog.takeDue()
    if (keys.length === 0) return
    this.#context.stalls.workStarted('read', 0)
    const { batchCommandsMax, batchBytesMax } = definition.options
    let entries = await this.#retryDuringOutage(() => home.parked({ keys, keyLimit, limit: batchCommandsMax, bytesMax: batchBytesMax }))
    if (entries.some(isPlaceholder)) entries = await this.#retryDuringOutage(() => followUps.placeholders.resolve(entries))
    const commands = backlog.takeParked(keys, entries)
    await this.#retryDuringOutage(() => recordAttempt(home, commands))
    this.#suspectsLeft = commands[0]?.entry.suspect === true ? commands.length : 0
    await this.#apply(commands, 'parked')
    this.#suspectsLeft = 0
  }

  /** Commits the command log's positions in an empty batch, unless a batch with commands is about to commit them. */
  async #persistPositions(log: CommandLog): Promise<void> {
    if (!log.needsCommit || this.#dependencies.backlog.admission.ready > 0) return
    this.#context.stalls.workStarted('begin', 0)
    try {
      await this.betweenBatches(async () => {
        const { followUps } = await applyBatch(this.#context, {
          ready: [],
          keyBlocked: [],
          toPostpone: [],
          failed: [],
          beforeHandlers: () => undefined,
        })
        followUps?.committed()
      })
    } catch (error) {
      if (!isOutage(error)) throw error
      log.backOff()
    } finally {
      this.#heartbeats.ended()
    }
  }

  /** Retries for as long as home's database server is unavailable, because the loop cannot continue without the operation. */
  #retryDuringOutage<T>(operation: () => Promise<T>): Promise<T> {
    const { retryBaseMs, retryMaxMs } = this.#dependencies.definition.options
    return retry(operation, {
      shouldRetry: isOutage,
      signal: this.#lifetime.signal,
      baseMs: retryBaseMs,
      maxMs: Math.min(retryMaxMs, homeProbeMs),
    })
  }

  async #apply(commands: readonly Command[], origin: BatchOrigin): Promise<void> {
    const { definition, backlog, drainBulkQueues } = this.#dependencies
    if (commands.length === 0) return void (await this.#headStart.finish())
    this.#context.stalls.workStarted('begin', commands.length)
    this.#heartbeats.begins(commands, definition.options.handlerTimeoutMs)
    try {
      await applyCommands(this.#context, commands, origin)
    } finally {
      backlog.callers.committing = []
      this.#heartbeats.ended()
    }
    drainBulkQueues()
  }

  #beginHeadStart(committing: readonly Command[]): void {
    const { backlog, followUps } = this.#dependencies
    const mustPause = performance.now() > this.#overlapUntil || this.#isHeld || this.#lifetime.isClosed
    if (mustPause || this.#context.batchLock.waiting > 0 || followUps.hasWork()) return
    this.#headStart.begin(this.#context, backlog, this.#heartbeats, committing)
  }

  /** A commit clears the size of the group in home, so the size is recorded again for the rest of a group that was split. */
  async #committedSuspects(result: BatchResult, ms: number): Promise<void> {
    await this.#committed(result, ms)
    this.#suspectsLeft -= result.outcomes.size + result.parked.length
    if (this.#suspectsLeft > 0) await this.#retryDuringOutage(() => this.#dependencies.home.suspect([], this.#suspectsLeft))
  }

  async #committed(result: BatchResult, ms: number): Promise<void> {
    const { definition, home, backlog, queries, queues, writeHealth } = this.#dependencies
    const { visible } = result.committed
    writeHealth.recordWrite()
    // Invalidate the cached queries and record the commit in the backlog in one synchronous step. From then on, a request for one
    // of the batch's outcomes either receives the outcome, or waits until the outcome may be reported.
    const dropped = queries.invalidate(result.invalidated)
    backlog.callers.committing = []
    const replies = backlog.committed(result, ms)
    this.#dependencies.observer.batchCommitted(result)
    await dropped
    // Invalidate again, because a result may have been loaded before the batch became visible in every database.
    const fresh = visible?.then(() => queries.invalidate(result.invalidated)) ?? null
    if (fresh !== null) this.#dependencies.followUps.performs.holdUntilVisible(outcomesAwaitingVisibility(result), fresh)
    result.followUps?.committed()
    if (result.events > 0) queues.relay.wake()
    reportBatch(definition.name, result, ms)
    this.#sendReplies(replies)
    if (fresh === null) return
    const revealed = fresh.then(() => {
      for (const outcome of outcomesAwaitingVisibility(result)) backlog.callers.reveal(outcome)
    })
    detach(revealed)
    detach(this.#lifetime.track<unknown>(home.shared ? withTimeout(revealed, handoverWaitMsMax) : revealed))
  }

  /**
   * If home is on a database server and more commands are waiting, the next batch is sent to the server first. Replying
   * to the callers and reading their next requests takes about as long as the server needs for a batch, so the two
   * overlap.
   */
  #sendReplies(replies: readonly PendingReply[]): void {
    const {
      home,
      backlog: { callers, admission },
    } = this.#dependencies
    if (!home.shared || this.#headStart.size !== undefined || admission.ready + admission.inRoom === 0) return callers.sendReplies(replies)
    // The next batch is formed in the first event loop turn, and has been sent to the server in the second.
    setImmediate(() => setImmediate(() => callers.sendReplies(replies)))
  }
}
