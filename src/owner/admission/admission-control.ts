/** What waits, as numbers, and whether one more command may come in. Looks at what waits, not at how long answers take, since a batch makes answers slower on purpose. */
import { type Limits, limitTable } from '../../app/options.ts'
import type { DeadLetter, HomeCounts } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isStall, type TimedBatch } from './grace-period.ts'

/** Least and longest pause that a refused caller is told, in milliseconds. */
const retryAfterMinMs = 1_000
const retryAfterMaxMs = 60_000

/** Everything that is counted of what waits. */
export class AdmissionControl {
  readonly #limits: Limits
  readonly #throughput: ThroughputEstimator
  /** Callers that wait for a command. */
  callers = 0
  /** Commands in memory that home does not keep. */
  ready = 0
  /** Commands that home keeps, the parked ones included. */
  inHome: number
  bytesInHome: number
  parked: number
  /** Commands in the queue in front of the path that were not delivered yet, about. */
  inQueue = 0
  /** Outcomes that home remembers. */
  outcomes: number
  /** Outcomes that this owner has made. */
  decided = 0
  /** Events that wait to be published. */
  events: number
  /** Events that are set aside. */
  deadEvents: number
  readonly deadEventsMax: number
  /** Dead letters in home. */
  deadLetters: number
  readonly deadLettersMax: number
  /** The names of the commands that have added a dead letter since there are deadLettersMax. */
  readonly #failingCommands = new Set<string>()

  constructor(limits: Limits, counts: HomeCounts) {
    this.#limits = limits
    this.#throughput = new ThroughputEstimator(limits)
    this.inHome = counts.waiting
    this.bytesInHome = counts.waitingBytes
    this.parked = counts.parked
    this.outcomes = counts.outcomes
    this.events = counts.events
    this.deadEvents = counts.deadEvents ?? 0
    this.deadEventsMax = limits.deadEventsMax ?? limitTable.deadEventsMax.default
    this.deadLetters = counts.dead
    this.deadLettersMax = limits.deadLettersMax ?? limitTable.deadLettersMax.default
  }

  /** The wait that a new command would meet, in milliseconds. Parked commands delay nobody else. */
  get expectedWaitMs(): number {
    return this.#throughput.estimateMs(this.commandsAhead)
  }

  /** Commands that a new one would wait for. */
  get commandsAhead(): number {
    return Math.max(0, this.inHome - this.parked) + this.inQueue + this.ready
  }

  /** Whether the commands that home keeps have reached `waitingCommandsMax` or `waitingBytesMax`. */
  get isHomeFull(): boolean {
    return this.inHome >= this.#limits.waitingCommandsMax || this.bytesInHome >= this.#limits.waitingBytesMax
  }

  recordBatch(commands: number, ms: number): void {
    this.decided += commands
    if (commands > 0) this.#throughput.recordBatch(commands, ms)
  }

  /** Why a command of so many bytes is refused now: 'overloaded', 'queue-full' or 'queue-slow', each with a pause. Null when it may come in. */
  refusal(bytes: number, outcomesMax = this.#limits.outcomesMax): HeadraceError | null {
    const { inFlightMax, waitingCommandsMax, waitingBytesMax, expectedWaitMsMax, eventsMax } = this.#limits
    const { callers, bytesInHome, events, outcomes, expectedWaitMs } = this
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

  /** Why commands of this name are refused now: 'queue-full'. What was accepted before may still become a dead letter: none is ever dropped for room. */
  refusalOf(command: string): HeadraceError | null {
    if (this.#failingCommands.size === 0 || !this.#failingCommands.has(command)) return null
    return new HeadraceError(
      'queue-full',
      `There are ${this.deadLetters} dead letters, and '${command}' has added to them; deadLettersMax is ${this.deadLettersMax}. Redrive or drop some (headrace dlq ls), and send the command again.`,
      { retryAfterMs: retryAfterMaxMs },
    )
  }

  deadLettersAdded(deadLetters: readonly Pick<DeadLetter, 'command'>[]): void {
    for (const { command } of deadLetters) if (++this.deadLetters >= this.deadLettersMax) this.#failingCommands.add(command)
  }

  /** So many dead letters were redriven or dropped. */
  deadLettersRemoved(count: number): void {
    this.deadLetters -= count
    if (this.deadLetters < this.deadLettersMax) this.#failingCommands.clear()
  }

  /** A command came into home, or left it. */
  adjustInHome(commands: 1 | -1, bytes: number): void {
    this.inHome += commands
    this.bytesInHome += commands * bytes
  }
}

/** Weight of the newest batch in the averages. */
const newestWeight = 0.2
/** A stop says nothing of the pace, unless there was another within so many batches. */
const stallsApartMin = 5

/** How fast batches go, as far as the last ones tell. */
class ThroughputEstimator {
  readonly #batchCommandsMax: number
  /** Milliseconds of a batch, whatever its size; null until the first. */
  #batchMs: number | null = null
  /** Milliseconds of a command in a batch that was at least half full; null until the first. */
  #commandMs: number | null = null
  /** The last batch that has counted. */
  #lastBatch: TimedBatch | null = null
  #batchesSinceStall = stallsApartMin

  constructor({ batchCommandsMax }: Pick<Limits, 'batchCommandsMax'>) {
    this.#batchCommandsMax = batchCommandsMax
  }

  /** Tells of a batch that took `ms` from begin to commit. */
  recordBatch(commands: number, ms: number): void {
    const isStalled = this.#lastBatch !== null && isStall({ commands, ms }, this.#lastBatch)
    const isRare = this.#batchesSinceStall >= stallsApartMin
    this.#batchesSinceStall = isStalled ? 0 : this.#batchesSinceStall + 1
    if (isStalled && isRare) return
    this.#lastBatch = { commands, ms }
    if (commands * 2 >= this.#batchCommandsMax) {
      // A server that has just stood may stand again: that batch must not set the pace alone.
      if (!isRare) this.#commandMs ??= this.estimateMs(1) / this.#batchCommandsMax
      this.#commandMs = movingAverage(this.#commandMs, ms / commands)
    }
    this.#batchMs = movingAverage(this.#batchMs, ms)
  }

  /**
   * How long so many commands take, in milliseconds. A batch costs nearly the
   * same for one command as for a hundred, so the rate of small batches says
   * nothing of what full ones will do: until one was seen, every batch is taken
   * to be full.
   */
  estimateMs(commands: number): number {
    if (this.#commandMs !== null) return commands * this.#commandMs
    return Math.ceil(commands / this.#batchCommandsMax) * (this.#batchMs ?? 0)
  }
}

function movingAverage(average: number | null, newest: number): number {
  return average === null ? newest : average * (1 - newestWeight) + newest * newestWeight
}
