/**
 * Counts the waiting work, and decides whether another command can be admitted. The decision is based on the amount of
 * waiting work and not on response times, because batching increases response times on purpose.
 */
import type { Limits } from '../../app/options.ts'
import type { DeadLetter, HomeCounts, LiveCounts } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { ThroughputEstimator } from './throughput-estimator.ts'

const retryAfterMinMs = 1_000
const retryAfterMaxMs = 60_000

export class AdmissionControl {
  readonly #limits: Limits
  readonly #stored: LiveCounts
  readonly throughput: ThroughputEstimator
  /** The number of callers that are waiting for a response to a command. */
  callers = 0
  inRoom = 0
  roomBytes = 0
  /** The number of accepted commands that are in memory and are not persisted in home. */
  ready = 0
  readyBytes = 0
  /**
   * The number of commands that are persisted in home, including parked commands. It is not read from home, because a
   * command must leave `ready` and enter this count in one step.
   */
  inHome: number
  bytesInHome: number
  parked: number
  /** Home does not report this size, so commands that an earlier owner has parked count with the mean size of all stored commands. */
  #parkedBytes: number
  /** The approximate number of commands in the command queue that have not yet been delivered to the owner. */
  inQueue = 0
  /** The number of outcomes that this owner has produced. */
  decided = 0
  readonly deadEventsMax: number
  readonly deadLettersMax: number
  readonly scheduledMax: number
  /** The names of the commands that have produced a dead letter since the number of dead letters reached `deadLettersMax`. */
  readonly #failingCommands = new Set<string>()

  /** `counts` are home's counts when the owner opened. */
  constructor(limits: Limits, counts: HomeCounts, stored: LiveCounts) {
    this.#limits = limits
    this.#stored = stored
    this.throughput = new ThroughputEstimator(limits)
    this.inHome = counts.waiting
    this.bytesInHome = counts.waitingBytes
    this.parked = counts.parked
    this.#parkedBytes = (counts.waitingBytes * counts.parked) / (counts.waiting || 1)
    this.deadEventsMax = limits.deadEventsMax
    this.scheduledMax = limits.scheduledMax
    this.deadLettersMax = limits.deadLettersMax
  }

  get outcomes(): number {
    return this.#stored.outcomes
  }

  get events(): number {
    return this.#stored.events
  }

  get deadEvents(): number {
    return this.#stored.deadEvents
  }

  get deadLetters(): number {
    return this.#stored.dead
  }

  get followUps(): number {
    return this.#stored.followUps
  }

  /** Parked commands are not counted, because they do not delay other commands. */
  get expectedWaitMs(): number {
    return this.throughput.estimateMs(this.commandsAhead + this.inRoom, this.bytesAhead + this.roomBytes)
  }

  get bytesAhead(): number {
    return this.readyBytes + (this.inHome > this.parked ? Math.max(0, this.bytesInHome - this.#parkedBytes) : 0)
  }

  get batchesAhead(): number {
    return Math.max(this.commandsAhead / this.#limits.batchCommandsMax, this.bytesAhead / this.#limits.batchBytesMax)
  }

  get commandsAhead(): number {
    return Math.max(0, this.inHome - this.parked) + this.inQueue + this.ready
  }

  get isHomeFull(): boolean {
    return this.inHome >= this.#limits.waitingCommandsMax || this.bytesInHome >= this.#limits.waitingBytesMax
  }

  /** True if home has no capacity for what further commands would store. Due follow-ups wait while this is the case. */
  get isFull(): boolean {
    const { eventsMax, outcomesMax } = this.#limits
    return this.isHomeFull || this.events >= eventsMax || this.deadEvents >= this.deadEventsMax || this.outcomes >= outcomesMax
  }

  recordBatch(commands: number, ms: number): void {
    this.decided += commands
    if (commands > 0) this.throughput.recordBatch(commands, ms)
  }

  /** Returns 'overloaded', 'queue-full' or 'queue-slow' with a retry delay, or null if a command of this size can be admitted. */
  refusal(bytes: number, outcomesMax = this.#limits.outcomesMax, scheduledMax = this.scheduledMax): HeadraceError | null {
    const { inFlightMax, waitingCommandsMax, waitingBytesMax, expectedWaitMsMax, eventsMax } = this.#limits
    const { callers, bytesInHome, events, outcomes } = this
    // The waiting room is left out, because it knows which of its requests are ahead of this command.
    const expectedWaitMs = this.throughput.estimateMs(this.commandsAhead, this.bytesAhead)
    const waiting = this.inHome + this.inQueue
    const refused = (code: 'overloaded' | 'queue-full' | 'queue-slow', message: string): HeadraceError =>
      new HeadraceError(code, message, { retryAfterMs: Math.min(retryAfterMaxMs, Math.max(retryAfterMinMs, expectedWaitMs / 2)) })
    if (callers >= inFlightMax)
      return refused(
        'overloaded',
        `${callers} commands are in flight; inFlightMax is ${inFlightMax}. Send the command again after the pause.`,
      )
    if (waiting >= waitingCommandsMax || bytesInHome + bytes > waitingBytesMax)
      return refused(
        'queue-full',
        `${waiting} commands (${bytesInHome} bytes) are waiting; waitingCommandsMax is ${waitingCommandsMax}, waitingBytesMax ${waitingBytesMax}. Send the command again after the pause.`,
      )
    if (events >= eventsMax)
      return refused(
        'queue-full',
        `${events} events are waiting to be published; eventsMax is ${eventsMax}. Check the queue that they are published to, and send the command again after the pause.`,
      )
    if (this.deadEvents >= this.deadEventsMax)
      return refused(
        'queue-full',
        `There are ${this.deadEvents} dead events; deadEventsMax is ${this.deadEventsMax}. Remove the cause (headrace dlq ls --events), then redrive or drop some, or raise the limit.`,
      )
    if (this.followUps >= scheduledMax)
      return refused(
        'queue-full',
        `${this.followUps} follow-ups are stored; scheduledMax is ${this.scheduledMax}. See what is waiting (headrace scheduled ls), or raise the limit.`,
      )
    if (outcomes >= outcomesMax)
      return refused(
        'queue-full',
        `${outcomes} outcomes are stored; outcomesMax is ${outcomesMax}, and no outcome is deleted before outcomeRetentionMs has passed. Raise outcomesMax, or lower outcomeRetentionMs.`,
      )
    if (expectedWaitMs > expectedWaitMsMax)
      return refused(
        'queue-slow',
        `A new command would wait about ${Math.round(expectedWaitMs / 1000)} s; expectedWaitMsMax is ${expectedWaitMsMax} ms. Send the command again after the pause.`,
      )
    return null
  }

  /**
   * Returns 'queue-full' if `deadLettersMax` refuses commands with this name. Accepted commands can still become dead
   * letters, and a dead letter is never deleted to free capacity.
   */
  refusalOf(command: string): HeadraceError | null {
    if (this.#failingCommands.size === 0 || !this.#failingCommands.has(command)) return null
    return new HeadraceError(
      'queue-full',
      `There are ${this.deadLetters} dead letters, and '${command}' has added to them; deadLettersMax is ${this.deadLettersMax}. Redrive or drop some (headrace dlq ls), and send the command again.`,
      { retryAfterMs: retryAfterMaxMs },
    )
  }

  /** Home has already counted these dead letters. */
  deadLettersAdded(deadLetters: readonly Pick<DeadLetter, 'command'>[]): void {
    let count = this.deadLetters - deadLetters.length
    for (const { command } of deadLetters) if (++count >= this.deadLettersMax) this.#failingCommands.add(command)
  }

  deadLettersRemoved(): void {
    if (this.deadLetters < this.deadLettersMax) this.#failingCommands.clear()
  }

  adjustParked(commands: 1 | -1, bytes: number): void {
    this.parked += commands
    this.#parkedBytes = this.parked === 0 ? 0 : Math.max(0, this.#parkedBytes + commands * bytes)
  }

  adjustReady(commands: 1 | -1, bytes: number): void {
    this.ready += commands
    this.readyBytes += commands * bytes
  }

  adjustInHome(commands: 1 | -1, bytes: number): void {
    this.inHome += commands
    this.bytesInHome += commands * bytes
  }
}
