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
import { intakeName, waitName, waitSteps } from './topology.ts'
import { headerText, type Properties } from './message-format.ts'

const dueHeader = 'headrace:due'
/** The queue that it goes to; without it, the partition of its key. */
const targetHeader = 'headrace:to'
/** What a message has while it waits, and no longer. */
export const waitingOnly: Readonly<Record<string, undefined>> = { [dueHeader]: undefined, [targetHeader]: undefined }

/** How long before its time a message is back in the intake, unless the broker takes longer than that to move it. */
const earlyMs = 250
/** What is due sooner does not go away again. */
const keptMs = earlyMs + (waitSteps[0] as number)
/** When a message comes back too late, others may follow that belong before it: until none has come for this long, and no longer than that. */
const quietMs = 50
const quietMaxMs = 500

/** Microseconds since 1970, and a later one for each message: the order of sending, also over a restart. */
let sentAt = 0

/** A message that is sent off to wait until `dueAt`, in milliseconds since 1970. */
export function delayed(topic: string, content: Buffer, properties: Properties, dueAt: number, target?: string): Outgoing {
  sentAt = Math.max(sentAt + 1, Date.now() * 1_000)
  const headers = {
    ...properties.headers,
    [dueHeader]: `${Math.ceil(dueAt)}.${sentAt}`,
    ...(target === undefined ? {} : { [targetHeader]: target }),
  }
  return { exchange: '', routingKey: nextWait(topic, dueAt), content, properties: { ...properties, headers } }
}

/** The queue in which a message waits next. */
export function nextWait(topic: string, dueAt: number): string {
  const leftMs = dueAt - Date.now()
  const wait = waitSteps.findLast((ms) => ms <= leftMs - earlyMs)
  return wait === undefined ? intakeName(topic) : waitName(topic, wait)
}

/** When a message is due, in milliseconds since 1970; 0 for one that does not wait. */
export const dueOf = (raw: Message): number => Math.floor(Number(headerText(raw, dueHeader) ?? 0)) || 0

export const targetOf = (raw: Message): string | undefined => headerText(raw, targetHeader)

interface Kept {
  readonly raw: ConsumeMessage
  readonly dueAt: number
  /** Begins with the due time; texts compare as the messages were sent. */
  readonly place: string
}

/** Messages in the intake that are due in a moment, or were while nobody was there. They are kept until then, and get back their order. */
export class DueSoon {
  readonly #tell: (due: readonly ConsumeMessage[]) => void
  readonly #ended: AbortSignal
  #kept: Kept[] = []
  #timer: NodeJS.Timeout | undefined
  #timerAt = Number.POSITIVE_INFINITY
  /** When messages began to come too late, and when the last one came. */
  #late: { readonly since: number; readonly last: number } | null = null

  /** `tell` gets those that are due, in their order, until `ended`. */
  constructor(tell: (due: readonly ConsumeMessage[]) => void, ended: AbortSignal) {
    this.#tell = tell
    this.#ended = ended
    ended.addEventListener('abort', () => clearTimeout(this.#timer), { once: true })
  }

  /** False for a message that does not wait, or has longer to wait. */
  keeps(raw: ConsumeMessage): boolean {
    const dueAt = dueOf(raw)
    const now = Date.now()
    if (dueAt <= 0 || dueAt - now > keptMs) return false
    this.#kept.push({ raw, dueAt, place: headerText(raw, dueHeader) ?? '' })
    if (dueAt <= now && cameBack(raw)) this.#late = { since: this.#late?.since ?? now, last: now }
    this.#lookAt(dueAt)
    return true
  }

  /** Looks again at a time, or sooner if it would have anyway. */
  #lookAt(at: number): void {
    if (at >= this.#timerAt || this.#ended.aborted) return
    clearTimeout(this.#timer)
    this.#timerAt = at
    // Timers may come a moment early. Nothing here has longer to wait than `keptMs`, unless the clock was set back.
    this.#timer = setTimeout(() => this.#look(), Math.min(keptMs, Math.max(0, at - Date.now() + 1)))
  }

  #look(): void {
    this.#timerAt = Number.POSITIVE_INFINITY
    const now = Date.now()
    if (this.#late !== null) {
      const { since, last } = this.#late
      const quietAt = Math.min(last + quietMs, since + quietMaxMs)
      // The clock may have been set back.
      if (now < quietAt && now >= since) return this.#lookAt(quietAt)
      this.#late = null
    }
    const due = this.#kept.filter(({ dueAt }) => dueAt <= now).sort((a, b) => a.dueAt - b.dueAt || (a.place < b.place ? -1 : 1))
    this.#kept = this.#kept.filter(({ dueAt }) => dueAt > now)
    if (this.#kept.length > 0) this.#lookAt(Math.min(...this.#kept.map(({ dueAt }) => dueAt)))
    if (due.length > 0) this.#tell(due.map(({ raw }) => raw))
  }
}

/** Whether the broker has moved it here from a queue in which it waited. */
const cameBack = (raw: ConsumeMessage): boolean => raw.properties.headers?.['x-death'] !== undefined
