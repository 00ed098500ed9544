/**
 * Publishes the messages of one topic in order, with automatic batching and with limits on the messages in flight.
 *
 * A topic has a few batchers (`publish-batcher.ts`), each of which sends one append at a time. Each partition belongs
 * to one batcher. Messages that exceed the in-flight limits wait in a single backlog. When capacity becomes free, as
 * many messages as fit are admitted synchronously and in order. No waiter has to be woken, so no wake-up can be lost,
 * and no message overtakes another.
 *
 * A single timer, set for the oldest message, rejects the messages that have timed out, whether they are in the backlog
 * or in a batcher. The timeout of the messages in the backlog restarts whenever any batcher makes progress.
 */
import { ioTimeout } from '../../../std/async/io-timeout.ts'
import { Deque } from '../../../std/collections/deque.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { PublishBatcher, type OnFull, type AppendTarget } from './publish-batcher.ts'
import { fullRetryAfterMs, type NewMessage, queueClosed } from '../contract.ts'
import type { QueueLimits } from '../options.ts'
import { lowestPartition } from '../partition.ts'
import { publishTimeoutError, PendingMessage } from './pending-message.ts'

/** The result of publishing a message, returned once the message is durable. */
export interface Published {
  readonly id: string
  /** True if a message with the same id was already waiting in the queue. */
  readonly duplicate: boolean
}

export class TopicProducer {
  readonly #topic: AppendTarget
  readonly #limits: QueueLimits
  readonly #onFull: OnFull
  readonly #batchers: PublishBatcher[]
  readonly #lifetime = new Lifetime(queueClosed)
  /** May also contain aborted messages that have not been removed yet. */
  #backlog = new Deque<PendingMessage>()
  /** Each signal gets only one listener, because the cost of adding a listener grows with the signal's listeners. */
  readonly #bySignal = new Map<AbortSignal, Set<PendingMessage>>()
  #waiting = 0
  #waitingBytes = 0
  #inFlight = 0
  #inFlightBytes = 0
  #cancelTimeout: (() => void) | null = null

  constructor(topic: AppendTarget, limits: QueueLimits, onFull: OnFull) {
    this.#topic = topic
    this.#limits = limits
    this.#onFull = onFull
    this.#batchers = Array.from({ length: Math.min(limits.appendLanes, topic.partitions) }, () => new PublishBatcher(topic, limits, onFull))
  }

  get inFlight(): number {
    return this.#inFlight
  }

  /** Resolves when the message is durable. */
  publish(message: NewMessage, signal?: AbortSignal): Promise<Published> {
    if (this.#lifetime.isClosed) return Promise.reject(queueClosed())
    if (signal?.aborted === true) return Promise.reject(signal.reason)
    const pending = new PendingMessage(message, this.#limits.publishTimeoutMs, this.#onSettled)
    if (this.#waiting === 0 && this.#fits(pending)) this.#admit(pending)
    else {
      const bound = this.#exceededLimit(pending)
      if (bound !== null) return Promise.reject(overloaded(this.#topic.name, bound, this.#limits[bound], this.#onFull))
      this.#backlog.push(pending)
      this.#countWaiting(pending, 1)
    }
    this.#cancelTimeout ??= ioTimeout(this.#limits.publishTimeoutMs, this.#expire)
    return signal === undefined ? pending.result : this.#resultWithAbort(signal, pending)
  }

  /** Rejects the messages in the backlog and all later calls of `publish`. Resolves when no message is in flight any more. */
  close(): Promise<void> {
    return this.#lifetime.close(() => {
      for (const pending of [...this.#backlog]) pending.reject(queueClosed())
      return Promise.all(this.#batchers.map((batcher) => batcher.close()))
    })
  }

  async #resultWithAbort(signal: AbortSignal, pending: PendingMessage): Promise<Published> {
    const all = this.#bySignal.get(signal) ?? new Set()
    if (all.size === 0) signal.addEventListener('abort', this.#onAbort)
    this.#bySignal.set(signal, all.add(pending))
    try {
      return await pending.result
    } finally {
      all.delete(pending)
      if (all.size === 0) {
        this.#bySignal.delete(signal)
        signal.removeEventListener('abort', this.#onAbort)
      }
    }
  }

  readonly #onAbort = ({ target }: Event): void => {
    const signal = target as AbortSignal
    for (const pending of this.#bySignal.get(signal) ?? []) pending.reject(signal.reason)
    for (const batcher of this.#batchers) batcher.onCancelled()
  }

  /** Returns the limit that rejects a message that cannot be admitted now, or null if it may wait in the backlog. */
  #exceededLimit({ bytes }: PendingMessage): keyof QueueLimits | null {
    if (this.#onFull === 'refuse') return this.#inFlight >= this.#limits.inFlightMax ? 'inFlightMax' : 'inFlightBytesMax'
    if (this.#waiting >= this.#limits.publishersMax) return 'publishersMax'
    return this.#waitingBytes + bytes > this.#limits.publishersBytesMax ? 'publishersBytesMax' : null
  }

  #countWaiting({ bytes }: PendingMessage, change: 1 | -1): void {
    this.#waiting += change
    this.#waitingBytes += change * bytes
  }

  #backlogDeadline(pending: PendingMessage | undefined): number {
    return this.#batchers.reduce(
      (latest, batcher) => Math.max(latest, batcher.extendedDeadline),
      pending?.deadline ?? Number.POSITIVE_INFINITY,
    )
  }

  #fits({ bytes }: PendingMessage): boolean {
    return (
      this.#inFlight === 0 || (this.#inFlight < this.#limits.inFlightMax && this.#inFlightBytes + bytes <= this.#limits.inFlightBytesMax)
    )
  }

  #admit(pending: PendingMessage): void {
    pending.isAdmitted = true
    this.#inFlight += 1
    this.#inFlightBytes += pending.bytes
    this.#batcherOf(pending).push(pending)
  }

  #batcherOf({ message }: PendingMessage): PublishBatcher {
    return this.#batchers[(message.partition - lowestPartition) % this.#batchers.length] as PublishBatcher
  }

  readonly #onSettled = (pending: PendingMessage): void => {
    if (pending.isAdmitted) {
      this.#inFlight -= 1
      this.#inFlightBytes -= pending.bytes
    } else this.#countWaiting(pending, -1)
    if (this.#backlog.length > 0) this.#admitBacklog()
    if (this.#inFlight + this.#waiting > 0) return
    this.#cancelTimeout?.()
    this.#cancelTimeout = null
  }

  #admitBacklog(): void {
    for (let first = this.#backlog.peek(); first !== undefined; first = this.#backlog.peek()) {
      if (!first.isSettled && (this.#lifetime.isClosed || !this.#fits(first))) break
      this.#backlog.shift()
      if (first.isSettled) continue
      this.#countWaiting(first, -1)
      if (!this.#batcherOf(first).isFull(first.message.partition)) first.deadline = this.#backlogDeadline(first)
      this.#admit(first)
    }
    // Remove the rejected messages when they make up more than half of the backlog. Otherwise, aborted messages could
    // accumulate without limit behind one message that keeps waiting.
    if (this.#backlog.length - this.#waiting <= this.#waiting) return
    const backlog = new Deque<PendingMessage>()
    for (const pending of this.#backlog) if (!pending.isSettled) backlog.push(pending)
    this.#backlog = backlog
  }

  readonly #expire = (now: number): void => {
    // Expire the backlog first. Expiring admitted messages frees capacity, which must not go to messages that have
    // already timed out.
    for (let first = this.#backlog.peek(); first !== undefined && this.#backlogDeadline(first) <= now; first = this.#backlog.peek())
      first.reject(publishTimeoutError(this.#topic.name, this.#limits.publishTimeoutMs))
    for (const batcher of this.#batchers) batcher.expire(now)
    const next = Math.min(this.#backlogDeadline(this.#backlog.peek()), ...this.#batchers.map((batcher) => batcher.nextDeadline))
    this.#cancelTimeout = next === Number.POSITIVE_INFINITY ? null : ioTimeout(Math.max(1, next - performance.now()), this.#expire)
  }
}

function overloaded(topic: string, option: string, bound: number, onFull: OnFull): HeadraceError {
  const remedy = onFull === 'wait' ? 'or raise that option' : "raise that option, or set onFull: 'wait'"
  const message = `Too many messages are in flight to '${topic}': ${option} (${bound}) is reached. Publish the message again later, ${remedy}.`
  return new HeadraceError('overloaded', message, { retryAfterMs: fullRetryAfterMs })
}
