/**
 * Holds a partition's messages that are waiting for the handler, in one queue per key. A queue's messages are handled
 * in order, and different queues are handled concurrently. Each message without a key gets a separate queue.
 *
 * The states of a queue are ready → running → ready …, or running → waiting → ready if its first message failed. A
 * waiting queue does not block other queues. The messages in waiting queues are *parked*, and are counted separately.
 *
 * A key that has failed is *suspect* until one of its messages succeeds on the first attempt. The messages of a suspect
 * key are passed to the handler alone, so that they cannot fail a batch with other keys.
 */
import type { QueueMessage, Tries } from '../contract.ts'
import { Deque } from '../../../std/collections/deque.ts'
import { parseMessageBody } from '../message.ts'
import type { StatusWriter } from '../status/status-writer.ts'

export interface QueuedItem {
  readonly message: QueueMessage
  readonly value: unknown
  /** The reason why the message cannot be handled, or null if it is valid. */
  readonly malformed: string | null
  attempts: number
  crashes: number
  /** True if the process may have died during the last attempt. That crash must be recorded before the next attempt. */
  interrupted: boolean
  /** True if the handler failed on a batch with this message. All further attempts pass the message alone. */
  isIsolated: boolean
  /** Null if the message is not tracked. */
  readonly statusWriter: StatusWriter | null
}

export function queuedItemOf(message: QueueMessage, statusWriter: StatusWriter | null): QueuedItem {
  const parsed = parseMessageBody(message)
  const { attempts, crashes, interrupted } = message
  const [value, malformed] = 'value' in parsed ? [parsed.value, null] : [undefined, parsed.malformed]
  return { message, value, malformed, attempts, crashes, interrupted, isIsolated: false, statusWriter }
}

/** Includes an interrupted attempt that is not recorded yet. */
export function attemptCountsOf({ attempts, crashes, interrupted }: QueuedItem): Tries {
  const died = interrupted ? 1 : 0
  return { attempts: attempts + died, crashes: crashes + died }
}

interface KeyQueue {
  readonly key: string
  readonly items: Deque<QueuedItem>
  state: 'ready' | 'running' | 'waiting'
}

/** The messages of one key that are passed to one handler call. */
export interface KeyBatch {
  readonly queue: KeyQueue
  readonly items: QueuedItem[]
}

export function itemsOf(taken: readonly KeyBatch[]): readonly QueuedItem[] {
  const [first] = taken
  return taken.length === 1 && first !== undefined ? first.items : taken.flatMap(({ items }) => items)
}

const mustRunAlone = ({ isIsolated, interrupted, attempts, crashes, malformed }: QueuedItem): boolean =>
  isIsolated || interrupted || attempts > 0 || crashes > 0 || malformed !== null

/** Above this limit, the oldest suspect key is forgotten, and may then fail one more batch. */
const suspectsMax = 10_000

export class PerKeyQueues {
  readonly #queues = new Map<string, KeyQueue>()
  readonly #ready = new Deque<KeyQueue>()
  readonly #suspectKeys = new Set<string>()
  #held = 0
  #parked = 0
  #bodyCharacters = 0

  /** The number of messages that are waiting for the handler or being handled, without the parked messages. */
  get held(): number {
    return this.#held - this.#parked
  }

  get parked(): number {
    return this.#parked
  }

  get bodyCharacters(): number {
    return this.#bodyCharacters
  }

  get hasReady(): boolean {
    return this.#ready.length > 0
  }

  push(item: QueuedItem): void {
    const { partition, position } = item.message
    const key = partition < 0 ? `${partition} ${position}` : item.message.key
    this.#held += 1
    this.#bodyCharacters += item.message.body.length
    const existing = this.#queues.get(key)
    if (existing === undefined) {
      const queue: KeyQueue = { key, items: new Deque(), state: 'ready' }
      queue.items.push(item)
      this.#queues.set(key, queue)
      this.#ready.push(queue)
      return
    }
    existing.items.push(item)
    if (existing.state === 'waiting') this.#parked += 1
  }

  /** Takes up to `max` messages for one handler call. They may have several keys. */
  take(max: number): KeyBatch[] {
    const taken: KeyBatch[] = []
    for (let count = 0; count < max;) {
      const first = this.#ready.peek()
      const head = first?.items.peek()
      if (first === undefined || head === undefined) break
      const runsAlone = mustRunAlone(head) || this.#suspectKeys.has(first.key)
      if (runsAlone && count > 0) break
      const queue = this.#ready.shift() as KeyQueue
      queue.state = 'running'
      const items: QueuedItem[] = []
      for (let item = queue.items.peek(); item !== undefined && count < max; item = queue.items.peek()) {
        if (count > 0 && mustRunAlone(item)) break
        items.push(item)
        queue.items.shift()
        count += 1
        if (runsAlone) break
      }
      taken.push({ queue, items })
      if (runsAlone) break
    }
    return taken
  }

  /** Returns true if the key has more messages. */
  finish({ queue, items }: KeyBatch): boolean {
    this.#held -= items.length
    for (const { message } of items) this.#bodyCharacters -= message.body.length
    if (this.#suspectKeys.size > 0 && items.every(({ attempts, malformed }) => attempts === 0 && malformed === null))
      this.#suspectKeys.delete(queue.key)
    if (queue.items.length === 0) {
      this.#queues.delete(queue.key)
      return false
    }
    this.#markReady(queue)
    return true
  }

  /** Returns the messages to the front of their queue, which is ready immediately. */
  putBack({ queue, items }: KeyBatch): void {
    for (const item of items.reverse()) queue.items.unshift(item)
    this.#markReady(queue)
  }

  /** Returns the messages to the front of their queue, which waits until `resume` is called. */
  park({ queue, items }: KeyBatch): void {
    this.#suspectKeys.add(queue.key)
    if (this.#suspectKeys.size > suspectsMax) this.#suspectKeys.delete(this.#suspectKeys.values().next().value as string)
    for (const item of items.reverse()) queue.items.unshift(item)
    queue.state = 'waiting'
    this.#parked += queue.items.length
  }

  resume({ queue }: KeyBatch): void {
    this.#parked -= queue.items.length
    this.#markReady(queue)
  }

  #markReady(queue: KeyQueue): void {
    queue.state = 'ready'
    this.#ready.push(queue)
  }
}
