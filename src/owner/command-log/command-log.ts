/**
 * The log beside the path, from which other programs send commands:
 *
 *   the log ──> intake.ts ──> what waits ──> batch: outcomes, and positions (lane-progress.ts)
 *
 * Only the owner reads, and only its commits move a position, so two owners do no harm.
 * A log that is away holds up no caller over HTTP, and no start but the first.
 */
import type { Definition } from '../../app/definition.ts'
import type { Home } from '../../home/contract.ts'
import type { LogHealthMetrics } from '../../link/health-contract.ts'
import type { LogEngine, LogReader } from '../../command-log/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { publish } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf, isTlsFailure } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { Command } from '../command.ts'
import { IdLookups } from '../admission/id-lookups.ts'
import type { QueueWatch } from '../command-queue/poison-messages.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { LogIntake } from './intake.ts'
import { LaneProgress, type LogRecord } from './lane-progress.ts'

/** Longest wait of a start for a log that home has read before, and of `close`, in milliseconds. */
const openMsMax = 2_000
const closeMsMax = 2_000
/** Between two tries to open the reader, in milliseconds. */
const openBaseMs = 100
const openMaxMs = 2_000
/** After home has not taken a commit of positions alone, and between two looks for a trouble, in milliseconds. */
const retryDelayMs = 1_000

export interface CommandLogDependencies {
  readonly definition: Definition
  readonly backlog: Backlog
  readonly home: Pick<Home, 'positions' | 'waitingAmong' | 'outcomes'>
  readonly watch: QueueWatch | undefined
}

export class CommandLog {
  readonly #engine: LogEngine
  readonly #app: string
  readonly #backlog: Backlog
  readonly #lanes: LaneProgress
  readonly #intake: LogIntake
  /** Over when nothing more is taken. */
  readonly #lifetime = new Lifetime()
  #reader: LogReader | null = null
  /** Why there is no reader. */
  #failure: HeadraceError | null = null
  #problemSince: number | null = null
  #isBackingOff = false
  /** As `settledAt` of the reader, once all that it had given by then is passed. */
  #settledAt: number | null = null
  #settling: { readonly at: number; readonly serial: number } | null = null
  /** What `mayExpireOutcomes` has said last. */
  #mayExpireOutcomes = false
  /** Entries that were read, and that the intake may not have yet. */
  #readSerial = 0

  /** With `isFirstStart` somebody sees the start fail: it throws what will not pass by itself, and any failure of a log that was never reached. */
  static async open(engine: LogEngine, dependencies: CommandLogDependencies, isFirstStart: boolean): Promise<CommandLog> {
    const storedPositions = await dependencies.home.positions()
    const log = new CommandLog(engine, dependencies, storedPositions)
    const opening = log.#open()
    await (isFirstStart && storedPositions === null ? opening : withTimeout(opening, openMsMax))
    const failure = log.#failure
    if (failure !== null && isFirstStart && (storedPositions === null || !failure.retryable || isTlsFailure(failure))) throw failure
    if (failure !== null) log.#publishNotice('warn', `Commands wait in their log until it can be read: ${failure.message}`, failure)
    detach(log.#lifetime.track(log.#run(opening)))
    // A trouble has its age also when nobody asks.
    log.#lifetime.every(retryDelayMs, 'idle', () => log.problem)
    return log
  }

  private constructor(engine: LogEngine, { definition, backlog, home, watch }: CommandLogDependencies, storedPositions: string | null) {
    this.#engine = engine
    this.#app = definition.name
    this.#backlog = backlog
    this.#lanes = new LaneProgress(storedPositions)
    const retainsOutcomes = (): boolean => !this.#mayExpireOutcomes
    const stopped = this.#lifetime.signal
    const lookups = new IdLookups({ home, backlog, stopped })
    this.#intake = new LogIntake({ definition, backlog, lanes: this.#lanes, lookups, watch, retainsOutcomes, stopped })
  }

  /** Why commands wait in the log, and for how long that has been seen; null when they do not. */
  get problem(): { readonly reason: string; readonly ms: number } | null {
    const reason = this.#reader === null ? (this.#failure?.message ?? 'The log does not respond.') : this.#reader.trouble?.message
    const found = reason ?? this.#intake.problem
    this.#problemSince = found === null ? null : (this.#problemSince ?? performance.now())
    return found === null ? null : { reason: found, ms: performance.now() - (this.#problemSince as number) }
  }

  get healthMetrics(): LogHealthMetrics {
    const behind = this.#reader?.behind ?? null
    return { behind: behind === null ? null : behind + this.#readSerial - this.#lanes.serial, troubleMs: this.problem?.ms ?? 0 }
  }

  /** Whether a commit without any command is due. */
  get needsCommit(): boolean {
    return !this.#isBackingOff && this.#lanes.needsCommit
  }

  /** Home has not taken such a commit. */
  backOff(): void {
    this.#isBackingOff = true
    this.#lifetime.after(retryDelayMs, 'idle', () => {
      this.#isBackingOff = false
      this.#backlog.wake()
    })
  }

  /** For the commit that decides or parks these commands. Null when it has nothing to keep. */
  recordWith(commands: readonly Command[]): LogRecord | null {
    const advance = this.#lanes.advance(new Set(commands.map(({ caller }) => caller)))
    if (advance === null) return null
    const committed = (): void => {
      const passed = advance.committed()
      this.#backlog.admission.deadEvents += advance.record.setAside?.length ?? 0
      crashPoint('log.after-commit')
      detach(this.#reader?.acknowledge?.(passed.filter(({ message }) => message !== null)))
    }
    return { record: advance.record, committed }
  }

  /** Whether no message can come again whose outcome is older than `retentionMs`: then outcomes may be forgotten. */
  mayExpireOutcomes(retentionMs: number): boolean {
    const at = this.#reader?.settledAt ?? null
    if (this.#settling !== null && this.#lanes.firstSerial > this.#settling.serial) {
      this.#settledAt = this.#settling.at
      this.#settling = null
    }
    if (at !== null) this.#settling ??= { at, serial: this.#readSerial }
    this.#mayExpireOutcomes = this.#settledAt !== null && performance.now() - this.#settledAt < retentionMs
    return this.#mayExpireOutcomes
  }

  /** Takes nothing more. What was taken goes on. */
  stop(): void {
    this.#lifetime.end()
  }

  async close(): Promise<void> {
    this.stop()
    if (this.#reader !== null) await withTimeout(this.#reader.close(), closeMsMax)
  }

  /** Never rejects. */
  async #open(): Promise<void> {
    try {
      const opening = this.#engine.reader({ app: this.#app, positions: this.#lanes.positions })
      const reader = await this.#lifetime.untilClosed(opening, (unwanted) => unwanted.close())
      this.#reader = reader
      this.#failure = null
      // Home notes that it has reached the log, whatever that has.
      this.#lanes.add({ entry: { lane: '', position: '', message: null }, serial: 0, isDone: true, deadEvent: null })
      this.#backlog.wake()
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
    for (const reader = this.#reader; reader !== null && !this.#lifetime.isClosed; ) {
      const entries = await reader.read(this.#intake.paused)
      this.#readSerial += entries.length
      const { trouble: problem } = reader
      // What may pass is told when it has lasted (`owner/health/problem-log.ts`).
      if (problem?.code === 'log-gap' && problem !== reportedProblem) this.#publishNotice('error', problem.message, problem)
      reportedProblem = problem
      await this.#intake.take(entries)
      if (entries.length > 0) crashPoint('log.delivered')
      // A reader may answer without a turn of the event loop, and one that is closed does so for ever.
      await (problem?.code === 'queue-closed' ? pause(retryDelayMs, this.#lifetime.signal) : endOfTurn())
    }
  }

  #publishNotice(level: 'warn' | 'error', message: string, { code, details }: HeadraceError): void {
    publish('headrace:notice', () => ({ app: this.#app, level, message, details: { ...details, code } }))
  }
}
