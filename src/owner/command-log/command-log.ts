/**
 * Reads the commands that other programs send through a log (Kafka or RocketMQ). HTTP commands do not go through the
 * log.
 *
 *   the log ──> message-handler.ts ──> backlog ──> batch: outcomes and read positions (lane-progress.ts)
 *
 * Only the owner reads the log, and only a commit of home advances a read position, so two concurrent owners do no
 * harm. An unavailable log does not delay HTTP callers, and blocks only the very first start of the app.
 */
import type { Definition } from '../../app/definition.ts'
import type { Home } from '../../home/contract.ts'
import type { LogHealthMetrics } from '../../link/health-contract.ts'
import type { LogEngine, LogReader } from '../../components/log/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { notify } from '../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf, isTlsFailure } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { Command } from '../command-state.ts'
import { IdLookups } from '../admission/id-lookups.ts'
import type { QueueWatch } from '../command-queue/poison-messages.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { LogMessageHandler } from './message-handler.ts'
import { LaneProgress, type LogRecord } from './lane-progress.ts'
import { PartitionShare, type PartitionStore } from './partition-share.ts'

/** The longest waits of `close`, and of the startup for a log that the app has read before. */
const openMsMax = 2_000
const closeMsMax = 2_000
const openBaseMs = 100
const openMaxMs = 2_000
/** The delay after a failed commit that had only read positions, and the interval between checks of `problem`. */
const retryDelayMs = 1_000
/** The interval at which a partition commits its position after the messages of other partitions. */
const flushSkippedMs = 1_000

export interface CommandLogDependencies {
  readonly definition: Definition
  readonly backlog: Backlog
  readonly home: Pick<Home, 'positions' | 'waitingAmong' | 'outcomes'>
  readonly watch: QueueWatch | undefined
  /** Null if the app has no partitions. */
  readonly partitionStore: PartitionStore | null
}

export class CommandLog {
  readonly #engine: LogEngine
  readonly #app: string
  readonly #partition: number | undefined
  readonly #share: PartitionShare | null
  readonly #backlog: Backlog
  readonly #lanes: LaneProgress
  readonly #messageHandler: LogMessageHandler
  readonly #lifetime = new Lifetime()
  #reader: LogReader | null = null
  #failure: HeadraceError | null = null
  #problemSince: number | null = null
  #isBackingOff = false
  /**
   * Messages that were first delivered before this time will not be redelivered. It follows the reader's `settledAt`,
   * once home has committed the read positions of all entries that had been read when that time was reported.
   */
  #settledAt: number | null = null
  #settling: { readonly at: number; readonly serial: number } | null = null
  #mayExpireOutcomes = false
  /** The number of entries that have been read, including entries that have not been processed yet. */
  #readSerial = 0

  /**
   * Errors are normally retried in the background. If `isFirstStart` is true, an operator is there to see a failed
   * start, so two kinds of error are thrown instead: permanent errors, and any error from a log that has never been
   * reached. Both have `details.isFirstStart`.
   */
  static async open(engine: LogEngine, dependencies: CommandLogDependencies, isFirstStart: boolean): Promise<CommandLog> {
    const { definition, home, partitionStore } = dependencies
    const { commands, partition } = definition
    const share = partition && partitionStore ? new PartitionShare(commands, partition, partitionStore) : null
    const storedPositions = share === null ? await home.positions() : share.storedPositions
    const log = new CommandLog(engine, dependencies, share, storedPositions)
    const opening = log.#open()
    await (isFirstStart && storedPositions === null ? opening : withTimeout(opening, openMsMax))
    const failure = log.#failure
    if (failure !== null && isFirstStart && (storedPositions === null || !failure.retryable || isTlsFailure(failure)))
      throw new HeadraceError(failure.code, failure.message, { details: { ...failure.details, isFirstStart }, cause: failure.cause })
    if (failure !== null) log.#publishNotice('warn', `Commands wait in their log until it can be read: ${failure.message}`, failure)
    detach(log.#lifetime.track(log.#run(opening)))
    // Evaluate `problem` periodically, so that the duration of a problem is tracked even if no other code reads it.
    log.#lifetime.every(retryDelayMs, 'idle', () => log.problem)
    if (share !== null) log.#lifetime.every(flushSkippedMs, 'idle', () => log.#flushSkipped())
    return log
  }

  private constructor(
    engine: LogEngine,
    { definition, backlog, home, watch }: CommandLogDependencies,
    share: PartitionShare | null,
    storedPositions: string | null,
  ) {
    this.#engine = engine
    this.#app = definition.name
    this.#partition = definition.partition?.index
    this.#share = share
    this.#backlog = backlog
    this.#lanes = new LaneProgress(storedPositions)
    const retainsOutcomes = (): boolean => !this.#mayExpireOutcomes
    const stopped = this.#lifetime.signal
    const lookups = new IdLookups({ home, backlog, stopped })
    this.#messageHandler = new LogMessageHandler({
      definition,
      backlog,
      lanes: this.#lanes,
      share,
      lookups,
      watch,
      retainsOutcomes,
      stopped,
    })
  }

  /** The reason why commands are stuck in the log, and for how long that has been observed. Null if there is no such problem. */
  get problem(): { readonly reason: string; readonly ms: number } | null {
    const reason = this.#reader === null ? (this.#failure?.message ?? 'The log does not respond.') : this.#reader.trouble?.message
    const found = reason ?? this.#messageHandler.problem
    this.#problemSince = found === null ? null : (this.#problemSince ?? performance.now())
    return found === null ? null : { reason: found, ms: performance.now() - (this.#problemSince as number) }
  }

  get healthMetrics(): LogHealthMetrics {
    const behind = this.#reader?.behind ?? null
    return {
      behind: behind === null ? null : behind + this.#readSerial - this.#lanes.serial,
      lagMs: this.#reader?.lagMs ?? undefined,
      troubleMs: this.problem?.ms ?? 0,
    }
  }

  /** True if home should commit now, even without any command, to store how far the log has been read. */
  get needsCommit(): boolean {
    return !this.#isBackingOff && this.#lanes.needsCommit
  }

  /** Called when a commit that only stores read positions has failed. Delays the next such commit. */
  backOff(): void {
    this.#isBackingOff = true
    this.#lifetime.after(retryDelayMs, 'idle', () => {
      this.#isBackingOff = false
      this.#backlog.wake()
    })
  }

  /** Returns the progress to store in the commit that gives these commands an outcome or parks them, or null if there is none. */
  recordWith(commands: readonly Command[]): LogRecord | null {
    const advance = this.#lanes.advance(new Set(commands.map(({ caller }) => caller)))
    if (advance === null) return null
    const committed = (): void => {
      const passed = advance.committed()
      crashPoint('log.after-commit')
      detach(this.#reader?.acknowledge?.(passed.filter(({ message }) => message !== null)))
    }
    const progress = { record: advance.record, committed }
    return this.#share?.wrap(progress, this.#settledAt !== null) ?? progress
  }

  /** Returns true if the log cannot redeliver any message whose outcome is older than `retentionMs`. */
  mayExpireOutcomes(retentionMs: number): boolean {
    const at = this.#reader?.settledAt ?? null
    if (this.#settling !== null && this.#lanes.firstSerial > this.#settling.serial) {
      this.#settledAt = this.#settling.at
      this.#settling = null
    }
    if (at !== null) this.#settling ??= { at, serial: this.#readSerial }
    if (this.#share?.isCatchingUp === true) {
      // The other partitions must see in home that this partition has caught up (`home/postgres/sealed-outcomes.ts`).
      if (this.#settledAt !== null && !this.#lanes.needsCommit) this.#requestCommit()
      return false
    }
    this.#mayExpireOutcomes = this.#settledAt !== null && performance.now() - this.#settledAt < retentionMs
    return this.#mayExpireOutcomes
  }

  /** Commands that are already in the backlog are still processed. */
  stop(): void {
    if (!this.#lifetime.isClosed) this.#lanes.flushSkipped()
    this.#lifetime.end()
  }

  async close(): Promise<void> {
    this.stop()
    if (this.#reader !== null) await withTimeout(this.#reader.close(), closeMsMax)
  }

  /** Tracks a placeholder log entry, which causes a commit. */
  #requestCommit(): void {
    this.#lanes.add({ entry: { lane: '', position: '', message: null }, serial: 0, isDone: true, deadEvent: null })
    this.#backlog.wake()
  }

  #flushSkipped(): void {
    this.#lanes.flushSkipped()
    if (this.needsCommit) this.#backlog.wake()
  }

  /** Makes one attempt, and stores any error in `#failure`. Never rejects. */
  async #open(): Promise<void> {
    try {
      const opening = this.#engine.reader({ app: this.#app, partition: this.#partition, positions: this.#lanes.positions })
      const reader = await this.#lifetime.untilClosed(opening, (unwanted) => unwanted.close())
      this.#reader = reader
      this.#failure = null
      // Home must record that the app has connected to the log, even if the log has no messages.
      this.#requestCommit()
      if (this.#lifetime.isClosed) await reader.close()
    } catch (error) {
      this.#failure = headraceErrorOf(error, 'engine-failed')
    }
  }

  async #run(opening: Promise<void>): Promise<void> {
    await opening
    for (let failures = 0; this.#reader === null && !this.#lifetime.isClosed; failures++) {
      await pause(backoffMs(failures, openBaseMs, openMaxMs), this.#lifetime.signal)
      if (!this.#lifetime.isClosed) await this.#open()
    }
    let reportedProblem: HeadraceError | null = null
    for (const reader = this.#reader; reader !== null && !this.#lifetime.isClosed;) {
      const entries = await reader.read(this.#messageHandler.paused)
      this.#readSerial += entries.length
      const { trouble: problem } = reader
      // Report only a gap immediately, where the log has deleted messages before they were read. A problem that may be
      // transient is reported after it has lasted for a while (`operate/doctor/problem-log.ts`).
      if (problem?.code === 'log-gap' && problem !== reportedProblem) this.#publishNotice('error', problem.message, problem)
      reportedProblem = problem
      await this.#messageHandler.take(entries)
      if (entries.length > 0) crashPoint('log.delivered')
      // Yield to the event loop. `read` may resolve without a turn of the event loop, and on a closed reader it always does.
      await (problem?.code === 'queue-closed' ? pause(retryDelayMs, this.#lifetime.signal) : endOfTurn())
    }
  }

  #publishNotice(level: 'warn' | 'error', message: string, { code, details }: HeadraceError): void {
    notify(this.#app, level, message, { ...details, code })
  }
}
