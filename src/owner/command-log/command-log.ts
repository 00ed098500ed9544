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
import type { LogVitals } from '../../link/health-contract.ts'
import type { LogEngine, LogReader } from '../../command-log/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { tell } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf, isTlsFailure } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'
import { within } from '../../std/async/timeout.ts'
import type { Command } from '../command.ts'
import { IdLookups } from '../admission/id-lookups.ts'
import type { QueueWatch } from '../command-queue/poison-messages.ts'
import type { Waiting } from '../backlog/backlog.ts'
import { LogIntake } from './intake.ts'
import { Lanes, type LogRecord } from './lane-progress.ts'

/** Longest wait of a start for a log that home has read before, and of `close`, in milliseconds. */
const openMsMax = 2_000
const closeMsMax = 2_000
/** Between two tries to open the reader, in milliseconds. */
const openBaseMs = 100
const openMaxMs = 2_000
/** After home has not taken a commit of positions alone, and between two looks for a trouble, in milliseconds. */
const restMs = 1_000

export interface CommandLogParts {
  readonly definition: Definition
  readonly waiting: Waiting
  readonly home: Pick<Home, 'positions' | 'waitingAmong' | 'outcomes'>
  readonly watch: QueueWatch | undefined
}

export class CommandLog {
  readonly #engine: LogEngine
  readonly #app: string
  readonly #waiting: Waiting
  readonly #lanes: Lanes
  readonly #intake: LogIntake
  /** Over when nothing more is taken. */
  readonly #life = new Lifetime()
  #reader: LogReader | null = null
  /** Why there is no reader. */
  #failure: HeadraceError | null = null
  #troubleSince: number | null = null
  #rests = false
  /** As `settledAt` of the reader, once all that it had given by then is passed. */
  #settledAt: number | null = null
  #settling: { readonly at: number; readonly serial: number } | null = null
  /** What `mayForget` has said last. */
  #forgets = false
  /** Entries that were read, and that the intake may not have yet. */
  #readSerial = 0

  /** With `isFirst` somebody sees the start fail: it throws what will not pass by itself, and any failure of a log that was never reached. */
  static async open(engine: LogEngine, parts: CommandLogParts, isFirst: boolean): Promise<CommandLog> {
    const kept = await parts.home.positions()
    const log = new CommandLog(engine, parts, kept)
    const opening = log.#open()
    await (isFirst && kept === null ? opening : within(opening, openMsMax))
    const failure = log.#failure
    if (failure !== null && isFirst && (kept === null || !failure.retryable || isTlsFailure(failure))) throw failure
    if (failure !== null) log.#tell('warn', `Commands wait in their log until it can be read: ${failure.message}`, failure)
    detach(log.#life.keep(log.#run(opening)))
    // A trouble has its age also when nobody asks.
    log.#life.every(restMs, 'idle', () => log.trouble)
    return log
  }

  private constructor(engine: LogEngine, { definition, waiting, home, watch }: CommandLogParts, kept: string | null) {
    this.#engine = engine
    this.#app = definition.name
    this.#waiting = waiting
    this.#lanes = new Lanes(kept)
    const keepsOutcomes = (): boolean => !this.#forgets
    const stopped = this.#life.signal
    const lookups = new IdLookups({ home, waiting, stopped })
    this.#intake = new LogIntake({ definition, waiting, lanes: this.#lanes, lookups, watch, keepsOutcomes, stopped })
  }

  /** Why commands wait in the log, and for how long that has been seen; null when they do not. */
  get trouble(): { readonly reason: string; readonly ms: number } | null {
    const reason = this.#reader === null ? (this.#failure?.message ?? 'The log does not respond.') : this.#reader.trouble?.message
    const found = reason ?? this.#intake.trouble
    this.#troubleSince = found === null ? null : (this.#troubleSince ?? performance.now())
    return found === null ? null : { reason: found, ms: performance.now() - (this.#troubleSince as number) }
  }

  get vitals(): LogVitals {
    const behind = this.#reader?.behind ?? null
    return { behind: behind === null ? null : behind + this.#readSerial - this.#lanes.serial, troubleMs: this.trouble?.ms ?? 0 }
  }

  /** Whether a commit without any command is due. */
  get hasNews(): boolean {
    return !this.#rests && this.#lanes.hasNews
  }

  /** Home has not taken such a commit. */
  rest(): void {
    this.#rests = true
    this.#life.after(restMs, 'idle', () => {
      this.#rests = false
      this.#waiting.wake()
    })
  }

  /** For the commit that decides or parks these commands. Null when it has nothing to keep. */
  recordWith(commands: readonly Command[]): LogRecord | null {
    const advance = this.#lanes.advance(new Set(commands.map(({ caller }) => caller)))
    if (advance === null) return null
    const committed = (): void => {
      const passed = advance.committed()
      this.#waiting.load.deadEvents += advance.record.setAside?.length ?? 0
      crashPoint('log.after-commit')
      detach(this.#reader?.acknowledge?.(passed.filter(({ message }) => message !== null)))
    }
    return { record: advance.record, committed }
  }

  /** Whether no message can come again whose outcome is older than `retentionMs`: then outcomes may be forgotten. */
  mayForget(retentionMs: number): boolean {
    const at = this.#reader?.settledAt ?? null
    if (this.#settling !== null && this.#lanes.firstSerial > this.#settling.serial) {
      this.#settledAt = this.#settling.at
      this.#settling = null
    }
    if (at !== null) this.#settling ??= { at, serial: this.#readSerial }
    this.#forgets = this.#settledAt !== null && performance.now() - this.#settledAt < retentionMs
    return this.#forgets
  }

  /** Takes nothing more. What was taken goes on. */
  stop(): void {
    this.#life.end()
  }

  async close(): Promise<void> {
    this.stop()
    if (this.#reader !== null) await within(this.#reader.close(), closeMsMax)
  }

  /** Never rejects. */
  async #open(): Promise<void> {
    try {
      const opening = this.#engine.reader({ app: this.#app, positions: this.#lanes.positions })
      const reader = await this.#life.during(opening, (unwanted) => unwanted.close())
      this.#reader = reader
      this.#failure = null
      // Home notes that it has reached the log, whatever that has.
      this.#lanes.add({ entry: { lane: '', position: '', message: null }, serial: 0, isDone: true, letter: null })
      this.#waiting.wake()
      if (this.#life.isOver) await reader.close()
    } catch (error) {
      this.#failure = headraceErrorOf(error, 'engine-failed')
    }
  }

  async #run(opening: Promise<void>): Promise<void> {
    await opening
    for (let failures = 0; this.#reader === null && !this.#life.isOver; failures++) {
      await pause(backoffMs(failures, openBaseMs, openMaxMs), this.#life.signal)
      if (!this.#life.isOver) await this.#open()
    }
    let told: HeadraceError | null = null
    for (const reader = this.#reader; reader !== null && !this.#life.isOver; ) {
      const entries = await reader.read(this.#intake.paused)
      this.#readSerial += entries.length
      const { trouble } = reader
      // What may pass is told when it has lasted (`owner/health/problem-log.ts`).
      if (trouble?.code === 'log-gap' && trouble !== told) this.#tell('error', trouble.message, trouble)
      told = trouble
      await this.#intake.take(entries)
      if (entries.length > 0) crashPoint('log.delivered')
      // A reader may answer without a turn of the event loop, and one that is closed does so for ever.
      await (trouble?.code === 'queue-closed' ? pause(restMs, this.#life.signal) : endOfTurn())
    }
  }

  #tell(level: 'warn' | 'error', message: string, { code, details }: HeadraceError): void {
    tell('headrace:notice', () => ({ app: this.#app, level, message, details: { ...details, code } }))
  }
}
