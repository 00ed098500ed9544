/**
 * Applies a segment of table commands together, with the same results as if the commands ran one at a time. Aria (Lu et
 * al., VLDB 2020) and Block-STM use the same idea.
 *
 *   speculate  All handlers run concurrently against the row cache. Their reads share one statement per table
 *              in each wave.
 *   validate   In order, each command keeps its result if the rows that it read are unchanged. Otherwise it runs again,
 *              usually from memory, and is validated again. The writes of an accepted command go into the cache and
 *              its write buffer.
 *   flush      The caller sends the write buffer. No result is final until the database has accepted those writes.
 *
 * On SQLite there is no round trip to save, so the row cache and the second runs only cost time. One executor still
 * serves every engine, because a second executor that runs handlers one by one would gain only about a tenth.
 */
import { setMaxListeners } from 'node:events'
import { handlerTimeoutError } from '../../app/user-code-timeout.ts'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import type { Command } from '../command-state.ts'
import type { CostAccounting, Fallback } from '../batch/cost-accounting.ts'
import { DeferredCheckPoints } from './deferred-check-points.ts'
import type { PrefetchPredictor } from './prefetch-predictor.ts'
import { RowCache } from './row-cache.ts'
import type { WriteListener } from './row-writes.ts'
import { SpeculativeRun } from './speculative-run.ts'

/** If a rerun reads different rows, the remaining commands may run speculatively again, this many times per segment. */
const respeculationsMax = 2
/** A command that has been rerun this many times without a valid result runs alone under a savepoint. */
const rerunsMax = 4
const dependentRead: Fallback = { reason: 'dependent-read', table: null, detail: null }
/**
 * Bounds the memory of all handlers that run together: their table calls plus found rows. Handlers that exceed it are
 * interrupted, and rerun one at a time.
 */
const sharedWorkMax = 200_000
/** A segment ends at these limits, which bound its list of recorded writes, and the time for which its transaction is idle. */
const segmentWritesMax = 200_000
const segmentMsMax = 2_000
/** How long handlers whose reads are all cached may block the event loop, which delays timers such as the node's heartbeat. */
const blockingMsMax = 50

export interface SegmentHost {
  readonly costs: CostAccounting
  readonly predictor: PrefetchPredictor | null
  /** The longest timeout of the commands. */
  readonly timeoutMs: number
  timeoutMsOf(command: Command): number
  call(run: SpeculativeRun, signal: AbortSignal): unknown
  /** Called before a handler starts or continues. */
  heartbeat(): void
  skips(command: Command): boolean
  mustRunAlone(command: Command, fallback: Fallback): void
  /** Records the run's result, unless that reveals a fallback (`run.fallback`). Returns true if the handler has accepted. */
  settle(command: Command, run: SpeculativeRun): boolean
  writeListenerOf(command: Command): WriteListener | undefined
  /** Sends statements in one round trip, and waits for them until the timeout. */
  roundTrip<T>(start: () => Promise<T>, timeoutMs?: number): Promise<T>
  /** Checks the deferred constraints after the statements that have been started so far. */
  checkDeferred(): Promise<void>
  /** See `locks-across-databases.ts`. */
  readonly awaitPrepared: (() => Promise<unknown>) | null
}

/** If called after an `await`, resolves once all pending promise callbacks have run. It does not yield to the event loop. */
const handlersIdle = (): Promise<void> => new Promise((resolve) => process.nextTick(resolve))
/** Awaiting this promise lets the promise callbacks that are already queued run first. */
const nextMicrotask = Promise.resolve()

export class SpeculativeExecutor {
  readonly cache: RowCache
  readonly #checkPoints = new DeferredCheckPoints()
  readonly host: SegmentHost
  #earlyRuns: SpeculativeRun[] | null = null
  #awaitTurn: (() => Promise<void>) | null = null
  /**
   * Handlers with the same timeout share a signal until it aborts, because creating a signal costs as much as running a
   * handler whose rows are all cached.
   */
  #controllers = new Map<number, AbortController>()
  #respeculations = 0
  #yieldAt = performance.now() + blockingMsMax
  #resolveWait: (() => void) | null = null
  readonly #wake = (): void => this.#resolveWait?.()

  constructor(host: SegmentHost) {
    this.host = host
    this.cache = new RowCache(host.awaitPrepared)
  }

  /** Runs the first step of `apply` during a head start. No timeout starts before the turn, because the wait for it is not the handlers' time. */
  async speculate(commands: readonly Command[], awaitTurn: () => Promise<void>): Promise<void> {
    this.#awaitTurn = awaitTurn
    this.#earlyRuns = await this.#runTogether(commands, [...commands.keys()])
    this.#awaitTurn = null
  }

  /** Returns how many commands were handled. The remaining commands must be applied in another segment. */
  async apply(commands: readonly Command[]): Promise<number> {
    const host = this.host
    const endAt = performance.now() + segmentMsMax
    const runs: (SpeculativeRun | null)[] = this.#earlyRuns ?? (await this.#runTogether(commands, [...commands.keys()]))
    this.cache.isValidating = true
    const sampled = new Set<unknown>()
    for (const [index, command] of commands.entries()) {
      if (index > 0 && (this.cache.writeCount > segmentWritesMax || performance.now() > endAt)) return index
      if (host.skips(command)) continue
      let run = runs[index] as SpeculativeRun
      runs[index] = null
      let tookOtherPath = false
      // A handler that hit a limit which it shared with other handlers is not blamed. It is rerun alone.
      let isValid = run.isCurrent && !(run.wasInterrupted && commands.length > 1)
      for (let reruns = 0; ; reruns++) {
        if (isValid && run.fallback === null && run.needsWave) {
          host.costs.recordFallback(command, dependentRead)
          await this.#sendWave()
          host.costs.charge([run], false)
        }
        if (isValid && run.fallback === null && host.settle(command, run)) {
          if (this.#checkPoints.add(run.writes)) this.cache.addBarrier(host.checkDeferred)
          this.cache.commit(run.writes, index, run.hasUnsentLock, host.writeListenerOf(command))
        }
        if (isValid && run.fallback?.reason !== 'unknown-value') break
        if (reruns === rerunsMax) {
          run.fallback ??= dependentRead
          break
        }
        const cause = this.#prepareRerun(run, isValid)
        const { waves } = this.cache
        const respeculations = this.#respeculations
        run = (await this.#runTogether(commands, [index], () => this.#speculateAgain(commands, runs, index + 1)))[0] as SpeculativeRun
        isValid = run.isCurrent
        // A wave that all later commands share is no cost of this command.
        if (this.cache.waves === waves || (cause === null && this.#respeculations > respeculations)) continue
        host.costs.recordFallback(command, cause ?? dependentRead)
        tookOtherPath ||= cause === null
      }
      if (run.fallback !== null) {
        host.mustRunAlone(command, run.fallback)
        return index
      }
      if (!sampled.has(command.definition)) host.predictor?.learn(run)
      sampled.add(command.definition)
      if (tookOtherPath) await this.#speculateAgain(commands, runs, index + 1)
    }
    return commands.length
  }

  /** Sends the remaining writes. The settings that their triggers make are undone before any later statement. */
  flush(): Promise<unknown> {
    if (this.#checkPoints.addRead()) this.cache.addBarrier(this.host.checkDeferred)
    return this.cache.flush()
  }

  /** Requests all rows that the last run has read. Returns the reason why some of them are not cached, or null if all are. */
  #prepareRerun(last: SpeculativeRun, isValid: boolean): Fallback | null {
    if (isValid) this.cache.evictUnknown()
    if (last.requestReadsAgain()) return null
    return isValid ? last.fallback : this.cache.lastEvictionReason
  }

  async #speculateAgain(commands: readonly Command[], runs: (SpeculativeRun | null)[], from: number): Promise<void> {
    if (this.#respeculations === respeculationsMax) return
    this.#respeculations += 1
    const stale = [...runs.keys()].filter((index) => index >= from && !runs[index]?.isCurrent)
    const again = await this.#runTogether(commands, stale)
    for (const [position, index] of stale.entries()) runs[index] = again[position] as SpeculativeRun
  }

  /**
   * Runs the commands with these indexes. Resolves when every run has ended, and no statement is in flight. If a rerun needs
   * other selections, the later commands probably do too. So `runLater` runs them first, and they all share their waves.
   */
  async #runTogether(commands: readonly Command[], indexes: readonly number[], runLater?: () => Promise<void>): Promise<SpeculativeRun[]> {
    const host = this.host
    let mayShare = runLater !== undefined
    const budget = { work: indexes.length > 1 ? sharedWorkMax : Number.POSITIVE_INFINITY }
    const runs = indexes.map((index) => new SpeculativeRun(commands[index] as Command, index, this.cache, budget, this.#wake))
    const firstWave = this.cache.waves
    // Most handlers read only cached rows, so the timeout timers start only when the handlers have to wait or take long.
    let stopTimers: (() => void)[] | null = null
    let active = runs
    try {
      for (;;) {
        for (let runnable = active; runnable.length > 0;) {
          const resumed: SpeculativeRun[] = []
          for (const run of runnable) {
            if (!this.#resume(run)) continue
            resumed.push(run)
            // Let this handler compute before the next one resumes, so that heartbeats and running time go to the right command.
            await nextMicrotask
            if (host.costs.charge([run]) < this.#yieldAt) continue
            await this.#awaitTurn?.()
            stopTimers ??= this.#startTimers(runs)
            await new Promise(setImmediate)
            this.#yieldAt = performance.now() + blockingMsMax
          }
          // Wait one microtask, because a handler's promise settles one microtask after the handler has returned.
          await nextMicrotask
          runnable = resumed.filter((run) => !run.isOver)
          if (runnable.length === 0) break
          await handlersIdle()
          host.costs.charge(runnable)
        }
        active = active.filter((run) => !run.isOver)
        if (active.length === 0) return runs
        const reading = active.filter((run) => run.hasPendingReads)
        const isWave = reading.length > 0
        if (this.cache.waves === 0 && !this.cache.isValidating && isWave)
          for (const run of reading) host.predictor?.predict(run, this.cache.prefetch)
        if (mayShare && isWave && this.cache.hasRequestedSelections) {
          mayShare = false
          // Neither the time nor a timeout of the later handlers may affect this one.
          for (const stop of stopTimers ?? []) stop()
          stopTimers = null
          const controllers = this.#controllers
          this.#controllers = new Map()
          await runLater?.()
          this.#controllers = controllers
          continue
        }
        if (this.#awaitTurn !== null && (!isWave || this.cache.waves > firstWave)) {
          await this.#awaitTurn()
          this.#awaitTurn = null
          continue
        }
        // The first wave also sends the writes of earlier commands, whose time must not count against these handlers.
        if (!isWave || this.cache.waves > firstWave) stopTimers ??= this.#startTimers(runs)
        if (isWave) await this.#sendWave()
        else {
          await new Promise<void>((resolve) => (this.#resolveWait = resolve))
          await handlersIdle()
        }
        host.costs.charge(isWave ? reading : active, !isWave)
      }
    } finally {
      this.#resolveWait = null
      for (const stop of stopTimers ?? []) stop()
      for (const run of active) run.fail(null)
      this.cache.clearRequested()
    }
  }

  #sendWave(): Promise<void> {
    if (this.#checkPoints.addRead()) this.cache.addBarrier(this.host.checkDeferred)
    return this.host.roundTrip(() => this.cache.load())
  }

  /** Starts the handler, or resolves its pending reads. Returns false if the handler has ended or must wait. */
  #resume(run: SpeculativeRun): boolean {
    if (run.isOver) return false
    this.host.heartbeat()
    if (run.submitted !== null) return run.resolveReads()
    run.start(() => this.host.call(run, this.#controllerOf(this.host.timeoutMsOf(run.command)).signal))
    return true
  }

  #controllerOf(timeoutMs: number): AbortController {
    let controller = this.#controllers.get(timeoutMs)
    if (controller === undefined) {
      controller = new AbortController()
      setMaxListeners(0, controller.signal)
      this.#controllers.set(timeoutMs, controller)
    }
    return controller
  }

  #startTimers(runs: readonly SpeculativeRun[]): (() => void)[] {
    return [...Map.groupBy(runs, ({ command }) => this.host.timeoutMsOf(command))].map(([ms, timed]) =>
      ioTimeout(ms, () => {
        const timeoutOf = ({ entry }: SpeculativeRun): Error => handlerTimeoutError(`run of command '${entry.command}'`, ms)
        const timedOut = timed.filter((run) => !run.isOver)
        for (const run of timedOut) run.interrupt(timeoutOf(run))
        if (timedOut[0] === undefined) return
        this.#controllerOf(ms).abort(timeoutOf(timedOut[0]))
        this.#controllers.delete(ms)
      }),
    )
  }
}
