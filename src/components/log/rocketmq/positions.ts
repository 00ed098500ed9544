/**
 * Detects *gaps*: messages that RocketMQ will never deliver, usually because its retention has deleted them. The broker
 * skips such messages without an error, and the proxy has no call that returns offsets. So a gap shows only in the
 * offset of the next delivered message.
 *
 * The consumer group decides where reading resumes. Home stores these positions only as a check:
 *
 *   rocketmq:topic/broker/queue   the next offset and the newest store time, as `offset:time`
 *   rocketmq:topic/broker         the time at which the topic was last read from the broker
 *   rocketmq:gap                  the description of the gap that has stopped the reading, or `none`
 *
 * A gap goes through these states:
 *
 *   found ── home commits the gap ──> reported ── a start with `passGap` ──> passed
 *
 * Reading stops as soon as the gap is found. The report waits for the commit, because a replaced owner also sees
 * offsets jump, over the messages that its successor has read. A replaced owner cannot commit.
 */
import { notify } from '../../../std/diagnostics.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { digestOf } from '../../../std/hash.ts'
import { type LogEntry, type ReaderOptions, rocketmqLanePrefix } from '../contract.ts'

export const laneOf = (name: string): string => rocketmqLanePrefix + name

const gapLane = laneOf('gap')
const noGap = 'none'
const hourMs = 3_600_000
/** A longer pause in reading causes a warning. RocketMQ's sample configuration keeps messages for 48 hours, and its default is 72. */
const unreadMsMax = 48 * hourMs

export interface Arrival {
  /** The queue, as `topic/broker/number`. */
  readonly queue: string
  readonly offset: number
  /** The time at which the broker stored the message, on the broker's clock. */
  readonly storedAt: number
  /** The offset that the consumer group had before the broker skipped any deleted messages. */
  readonly groupOffset: number
}

export type PositionsOptions = ReaderOptions & { readonly passGap?: string | undefined }

export class Positions {
  readonly #options: PositionsOptions
  /** The positions that home will have once all entries are committed. */
  readonly #latest: Map<string, string>
  readonly #entries: LogEntry[] = []
  /** True if the operator has allowed one gap in each queue, directly after the position at which this reader started. */
  #maySkipGaps: boolean
  readonly #advancedQueues = new Set<string>()
  #stopError: HeadraceError | null = null

  constructor(options: PositionsOptions) {
    this.#options = options
    this.#latest = new Map(options.positions)
    this.#maySkipGaps = this.isStopped && tokenOf(this.#gap) === options.passGap
    if (this.#maySkipGaps) this.#store(gapLane, noGap)
  }

  get isStopped(): boolean {
    return this.#gap !== noGap
  }

  /** The 'log-gap' error that explains why reading has stopped. Null until home has committed the gap. */
  get stopError(): HeadraceError | null {
    if (!this.isStopped || this.#options.positions.get(gapLane) !== this.#gap) return null
    const passGap = tokenOf(this.#gap)
    this.#stopError ??= new HeadraceError(
      'log-gap',
      `Reading from RocketMQ has stopped. ${this.#gap}. Other queues may have gaps too. To continue without the missing messages, start with passGap=${passGap} in the url.`,
      { details: { gaps: [this.#gap], passGap } },
    )
    return this.#stopError
  }

  /** Removes and returns the entries that have no message, and only store a position. */
  takeEntries(): LogEntry[] {
    return this.#entries.splice(0)
  }

  /** Returns the position after a delivered message, or null if reading has stopped and the message must stay in RocketMQ. */
  advance({ queue, offset, storedAt, groupOffset }: Arrival): string | null {
    if (this.isStopped) return null
    const known = this.#latest.get(laneOf(queue))
    const [next = groupOffset, newestAt = 0] = known?.split(':').map(Number) ?? []
    // A redelivery leaves the position unchanged. A newer message at an old offset is not a redelivery.
    if (known !== undefined && offset < next && storedAt <= newestAt) return known
    if (offset !== next) {
      const gap = describeGap(queue, next, offset, storedAt)
      // The previous owner may have cleared this gap in home, and stopped before the message was delivered again.
      this.#maySkipGaps ||= tokenOf(gap) === this.#options.passGap
      if (!this.#maySkipGaps || this.#advancedQueues.has(queue)) {
        this.#store(gapLane, gap)
        return null
      }
      notify(this.#options.app, 'error', `${gap}. Reading continues, because passGap allows it.`)
    } else if (known === undefined && offset > 0)
      notify(this.#options.app, 'info', `Reading of ${queue} starts at offset ${offset}. Home has no record of the earlier messages.`)
    const position = `${offset + 1}:${Math.max(storedAt, newestAt)}`
    this.#latest.set(laneOf(queue), position)
    this.#advancedQueues.add(queue)
    return position
  }

  /**
   * Records that a broker has responded to a read of a topic, and warns after a long pause. A queue that has lost all
   * of its messages delivers nothing, so this warning is the only report until the queue gets a new message.
   */
  recordRead(brokerTopic: string, now: number): void {
    const readAt = this.#latest.get(laneOf(brokerTopic))
    const unreadMs = now - Number(readAt ?? now)
    if (unreadMs > unreadMsMax)
      notify(
        this.#options.app,
        'warn',
        `${brokerTopic} was not read for about ${Math.floor(unreadMs / hourMs)} hours. If the broker's fileReservedTime is shorter, RocketMQ may have deleted unread commands. A queue that has lost all of its messages shows the gap only with its next message.`,
      )
    if (readAt === undefined || unreadMs > hourMs) this.#store(laneOf(brokerTopic), `${now}`)
  }

  get #gap(): string {
    return this.#latest.get(gapLane) ?? noGap
  }

  #store(lane: string, position: string): void {
    this.#latest.set(lane, position)
    this.#entries.push({ lane, position, message: null })
  }
}

function describeGap(queue: string, next: number, offset: number, storedAt: number): string {
  const what =
    offset > next
      ? `Offsets ${next} to ${offset - 1} of ${queue} were deleted before they were read, or the group was moved past them`
      : `${queue} went back from offset ${next} to ${offset}, so its topic was recreated or its broker has lost messages`
  return `${what}. The next message was stored at ${new Date(storedAt).toISOString()}`
}

const tokenOf = (gap: string): string => digestOf(gap).slice(0, 10)
