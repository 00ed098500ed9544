/**
 * Stores delayed messages in the broker.
 *
 * AMQP has no delayed delivery, but a queue can expire its messages after a fixed TTL and route them to another queue.
 * A delayed message waits in the delay queue with the longest TTL that fits its remaining delay. It then moves to the
 * *intake*, the topic's input queue, from which it is forwarded to the next delay queue. For example, a delay of 70 s
 * uses the 10 s queue six times, and then shorter queues. The message spends the last moment before its due time in the
 * intake.
 *
 * Headers on each message store its due time and its target queue. Messages with the same due time pass through
 * different delay queues if they were sent at different times, which can reorder them. So messages are timed to return
 * to the intake slightly early, where they are sorted back into the order in which they were sent. This works for as
 * many messages as the intake's consumer prefetches. Messages may be reordered beyond that number, or if the clocks of
 * two producers differ.
 */
import type { ConsumeMessage, Message } from 'amqplib'
import type { Outgoing } from './publishing/publisher.ts'
import { intakeName, delayQueueName, delayStepsMs } from './topology.ts'
import { headerText, type Properties } from './message-format.ts'

const dueHeader = 'headrace:due'
/** Names the message's target queue. Without this header, the message goes to the partition of its key. */
const targetHeader = 'headrace:to'
export const clearedDelayHeaders: Readonly<Record<string, undefined>> = { [dueHeader]: undefined, [targetHeader]: undefined }

/** A message returns to the intake this long before it is due. It is late if the broker needs longer to move it. */
const earlyMs = 250
/** A message that is due within this time is buffered in memory, instead of being sent to another delay queue. */
const bufferMs = earlyMs + (delayStepsMs[0] as number)
/**
 * When a delayed message arrives after its due time, messages that belong before it may still follow. Delivery
 * therefore pauses until no late message has arrived for `quietMs`, but for at most `quietMaxMs`.
 */
const quietMs = 50
const quietMaxMs = 500

/** Increases with every message, and counts from 1970, so it records the order of sending even across a restart. */
let lastSentUs = 0

export function toDelayed(topic: string, content: Buffer, properties: Properties, dueAt: number, target?: string): Outgoing {
  lastSentUs = Math.max(lastSentUs + 1, Date.now() * 1_000)
  const headers = {
    ...properties.headers,
    [dueHeader]: `${Math.ceil(dueAt)}.${lastSentUs}`,
    ...(target === undefined ? {} : { [targetHeader]: target }),
  }
  return { exchange: '', routingKey: nextDelayQueue(topic, dueAt), content, properties: { ...properties, headers } }
}

/** Returns the intake if the delay has almost ended. */
export function nextDelayQueue(topic: string, dueAt: number): string {
  const leftMs = dueAt - Date.now()
  const wait = delayStepsMs.findLast((ms) => ms <= leftMs - earlyMs)
  return wait === undefined ? intakeName(topic) : delayQueueName(topic, wait)
}

/** Returns milliseconds since 1970, or 0 if the message is not delayed. */
export const dueAtOf = (raw: Message): number => Math.floor(Number(headerText(raw, dueHeader) ?? 0)) || 0

export const targetQueueOf = (raw: Message): string | undefined => headerText(raw, targetHeader)

interface BufferedMessage {
  readonly raw: ConsumeMessage
  readonly dueAt: number
  /** The due time followed by the send time. */
  readonly sortKey: string
}

/**
 * Buffers the messages from the intake whose due time is very near, or has passed because no consumer was running.
 * Releases the messages at their due time, in their original order.
 */
export class DueBuffer {
  readonly #onDue: (due: readonly ConsumeMessage[]) => void
  readonly #ended: AbortSignal
  #buffered: BufferedMessage[] = []
  #timer: NodeJS.Timeout | undefined
  #timerAt = Number.POSITIVE_INFINITY
  /** The arrival times of the first and the latest message of a burst of late messages. Null without such a burst. */
  #lateArrivals: { readonly since: number; readonly last: number } | null = null

  /** `onDue` is no longer called after `ended` has aborted. */
  constructor(onDue: (due: readonly ConsumeMessage[]) => void, ended: AbortSignal) {
    this.#onDue = onDue
    this.#ended = ended
    ended.addEventListener('abort', () => clearTimeout(this.#timer), { once: true })
  }

  /** Returns false if the message is not delayed, or if its due time is more than `bufferMs` ahead. */
  tryAdd(raw: ConsumeMessage): boolean {
    const dueAt = dueAtOf(raw)
    const now = Date.now()
    if (dueAt <= 0 || dueAt - now > bufferMs) return false
    this.#buffered.push({ raw, dueAt, sortKey: headerText(raw, dueHeader) ?? '' })
    if (dueAt <= now && isFromDelayQueue(raw)) this.#lateArrivals = { since: this.#lateArrivals?.since ?? now, last: now }
    this.#scheduleFlush(dueAt)
    return true
  }

  #scheduleFlush(at: number): void {
    if (at >= this.#timerAt || this.#ended.aborted) return
    clearTimeout(this.#timer)
    this.#timerAt = at
    // Add 1 ms, because a timer can fire slightly early. Limit the wait to `bufferMs`: a buffered message can need longer only if
    // the clock was set back.
    this.#timer = setTimeout(() => this.#flush(), Math.min(bufferMs, Math.max(0, at - Date.now() + 1)))
  }

  #flush(): void {
    this.#timerAt = Number.POSITIVE_INFINITY
    const now = Date.now()
    if (this.#lateArrivals !== null) {
      const { since, last } = this.#lateArrivals
      const quietAt = Math.min(last + quietMs, since + quietMaxMs)
      // Wait for the rest of a burst of late messages. If `now` is before `since`, the clock was set back.
      if (now < quietAt && now >= since) return this.#scheduleFlush(quietAt)
      this.#lateArrivals = null
    }
    const due = this.#buffered.filter(({ dueAt }) => dueAt <= now).sort((a, b) => a.dueAt - b.dueAt || (a.sortKey < b.sortKey ? -1 : 1))
    this.#buffered = this.#buffered.filter(({ dueAt }) => dueAt > now)
    if (this.#buffered.length > 0) this.#scheduleFlush(Math.min(...this.#buffered.map(({ dueAt }) => dueAt)))
    if (due.length > 0) this.#onDue(due.map(({ raw }) => raw))
  }
}

const isFromDelayQueue = (raw: ConsumeMessage): boolean => raw.properties.headers?.['x-death'] !== undefined
