/**
 * Delayed messages, held by the broker.
 *
 * AMQP has no delays, but queues whose messages expire after a fixed time and
 * then go elsewhere. A delayed message waits in the queue with the longest time
 * that is not too long for it, comes to the intake of its topic, and is sent to
 * the next one: 70 s are 10 s six times, then shorter ones. The last moment
 * before it is due it spends in the intake.
 *
 * Each message says when it is due and where it goes then. Messages with one due
 * time go different ways when they were sent at different times, so they meet in
 * the intake early enough to get back the order in which they were sent. It holds
 * as many as the intake takes at once; beyond, and where the clocks of two
 * producers differ, some may be turned.
 */
import type { ConsumeMessage, Message } from 'amqplib'
import type { Outgoing } from './publishing/publisher.ts'
import { intakeName, delayQueueName, delayStepsMs } from './topology.ts'
import { headerText, type Properties } from './message-format.ts'

const dueHeader = 'headrace:due'
/** The queue that it goes to; without it, the partition of its key. */
const targetHeader = 'headrace:to'
/** What a message has while it waits, and no longer. */
export const clearedDelayHeaders: Readonly<Record<string, undefined>> = { [dueHeader]: undefined, [targetHeader]: undefined }

/** How long before its time a message is back in the intake, unless the broker takes longer than that to move it. */
const earlyMs = 250
/** What is due sooner does not go away again. */
const bufferMs = earlyMs + (delayStepsMs[0] as number)
/** When a message comes back too late, others may follow that belong before it: until none has come for this long, and no longer than that. */
const quietMs = 50
const quietMaxMs = 500

/** Microseconds since 1970, and a later one for each message: the order of sending, also over a restart. */
let lastSentUs = 0

/** A message that is sent off to wait until `dueAt`, in milliseconds since 1970. */
export function toDelayed(topic: string, content: Buffer, properties: Properties, dueAt: number, target?: string): Outgoing {
  lastSentUs = Math.max(lastSentUs + 1, Date.now() * 1_000)
  const headers = {
    ...properties.headers,
    [dueHeader]: `${Math.ceil(dueAt)}.${lastSentUs}`,
    ...(target === undefined ? {} : { [targetHeader]: target }),
  }
  return { exchange: '', routingKey: nextDelayQueue(topic, dueAt), content, properties: { ...properties, headers } }
}

/** The queue in which a message waits next. */
export function nextDelayQueue(topic: string, dueAt: number): string {
  const leftMs = dueAt - Date.now()
  const wait = delayStepsMs.findLast((ms) => ms <= leftMs - earlyMs)
  return wait === undefined ? intakeName(topic) : delayQueueName(topic, wait)
}

/** When a message is due, in milliseconds since 1970; 0 for one that does not wait. */
export const dueAtOf = (raw: Message): number => Math.floor(Number(headerText(raw, dueHeader) ?? 0)) || 0

export const targetQueueOf = (raw: Message): string | undefined => headerText(raw, targetHeader)

interface BufferedMessage {
  readonly raw: ConsumeMessage
  readonly dueAt: number
  /** Begins with the due time; texts compare as the messages were sent. */
  readonly sortKey: string
}

/** Messages in the intake that are due in a moment, or were while nobody was there. They are kept until then, and get back their order. */
export class DueBuffer {
  readonly #onDue: (due: readonly ConsumeMessage[]) => void
  readonly #ended: AbortSignal
  #buffered: BufferedMessage[] = []
  #timer: NodeJS.Timeout | undefined
  #timerAt = Number.POSITIVE_INFINITY
  /** When messages began to come too late, and when the last one came. */
  #lateArrivals: { readonly since: number; readonly last: number } | null = null

  /** `onDue` gets those that are due, in their order, until `ended`. */
  constructor(onDue: (due: readonly ConsumeMessage[]) => void, ended: AbortSignal) {
    this.#onDue = onDue
    this.#ended = ended
    ended.addEventListener('abort', () => clearTimeout(this.#timer), { once: true })
  }

  /** False for a message that does not wait, or has longer to wait. */
  tryAdd(raw: ConsumeMessage): boolean {
    const dueAt = dueAtOf(raw)
    const now = Date.now()
    if (dueAt <= 0 || dueAt - now > bufferMs) return false
    this.#buffered.push({ raw, dueAt, sortKey: headerText(raw, dueHeader) ?? '' })
    if (dueAt <= now && isFromDelayQueue(raw)) this.#lateArrivals = { since: this.#lateArrivals?.since ?? now, last: now }
    this.#scheduleFlush(dueAt)
    return true
  }

  /** Looks again at a time, or sooner if it would have anyway. */
  #scheduleFlush(at: number): void {
    if (at >= this.#timerAt || this.#ended.aborted) return
    clearTimeout(this.#timer)
    this.#timerAt = at
    // Timers may come a moment early. Nothing here has longer to wait than `bufferMs`, unless the clock was set back.
    this.#timer = setTimeout(() => this.#flush(), Math.min(bufferMs, Math.max(0, at - Date.now() + 1)))
  }

  #flush(): void {
    this.#timerAt = Number.POSITIVE_INFINITY
    const now = Date.now()
    if (this.#lateArrivals !== null) {
      const { since, last } = this.#lateArrivals
      const quietAt = Math.min(last + quietMs, since + quietMaxMs)
      // The clock may have been set back.
      if (now < quietAt && now >= since) return this.#scheduleFlush(quietAt)
      this.#lateArrivals = null
    }
    const due = this.#buffered.filter(({ dueAt }) => dueAt <= now).sort((a, b) => a.dueAt - b.dueAt || (a.sortKey < b.sortKey ? -1 : 1))
    this.#buffered = this.#buffered.filter(({ dueAt }) => dueAt > now)
    if (this.#buffered.length > 0) this.#scheduleFlush(Math.min(...this.#buffered.map(({ dueAt }) => dueAt)))
    if (due.length > 0) this.#onDue(due.map(({ raw }) => raw))
  }
}

/** Whether the broker has moved it here from a queue in which it waited. */
const isFromDelayQueue = (raw: ConsumeMessage): boolean => raw.properties.headers?.['x-death'] !== undefined
