/**
 * A batcher sends the messages of some of a topic's partitions to the engine, one call at a time. Messages that arrive
 * during a call are sent with the next call. An idle batcher adds no delay, and a busy batcher sends larger batches.
 *
 * After a transient failure, the batcher retries the call with the same messages in the same order, before it sends any
 * later message of those partitions. A retry therefore never reorders messages. If the failed call did store some
 * messages, the engine or the consumer's inbox detects the duplicates by their ids.
 *
 * With `onFull: 'wait'`, the timeout of a pending message restarts whenever the engine stores any message of the
 * batcher. If the pending message's partition is full, its timeout restarts only when a message of that partition is
 * stored.
 */
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { Deque } from '../../../std/collections/deque.ts'
import { publish } from '../../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { type Appended, isCausedBy, type QueueTopic, topicFull } from '../contract.ts'
import type { QueueLimits } from '../options.ts'
import { publishTimeoutError, type PendingMessage } from './pending-message.ts'

export type OnFull = 'refuse' | 'wait'

export type AppendTarget = Pick<QueueTopic, 'name' | 'partitions' | 'append'>

export class PublishBatcher {
  readonly #topic: AppendTarget
  readonly #limits: QueueLimits
  readonly #onFull: OnFull
  readonly #queues = new Map<number, Deque<PendingMessage>>()
  /** The partitions that were full at the last attempt, each with the time of its next attempt and its own deadline. */
  readonly #stalls = new Map<number, { readonly until: number; readonly count: number; readonly extendedDeadline: number }>()
  readonly #wakeup = new Wakeup()
  /** The messages of the append call that is in flight or waiting for a retry. */
  #sent: readonly PendingMessage[] = []
  /** The most recent error of the current append call. */
  #failure: HeadraceError | null = null
  #backoffController: AbortController | null = null
  readonly #calls = new Coalescer(() => this.#sendNextBatch())
  #extendedDeadline = 0
  #isClosing = false

  constructor(topic: AppendTarget, limits: QueueLimits, onFull: OnFull) {
    this.#topic = topic
    this.#limits = limits
    this.#onFull = onFull
  }

  /** Pending messages do not time out before this time, unless their partition is full. */
  get extendedDeadline(): number {
    return this.#extendedDeadline
  }

  /** The time at which `expire` rejects the next message, or Infinity if no message can time out. */
  get nextDeadline(): number {
    const heads = [...this.#queues.values()].flatMap((queue) => firstUnsettled(queue) ?? [])
    const now = performance.now()
    const sent = this.#sent.filter((each) => !each.isSettled && (this.#deadlineOf(each) > now || !this.#isRecheckingFull(each)))
    return [...sent, ...heads].reduce((next, each) => Math.min(next, this.#deadlineOf(each)), Number.POSITIVE_INFINITY)
  }

  isFull(partition: number): boolean {
    return this.#stalls.has(partition)
  }

  push(pending: PendingMessage): void {
    this.#queueOf(pending.message.partition).push(pending)
    if (this.#stalls.size > 0) this.#wakeup.wake()
    this.#calls.trigger()
  }

  /** Stops extending the deadlines of pending messages, and resolves when no append to the engine is running or queued. */
  close(): Promise<void> {
    this.#isClosing = true
    return this.#calls.settled()
  }

  expire(now: number): void {
    const { name } = this.#topic
    const timeoutError = (): HeadraceError => this.#failure ?? publishTimeoutError(name, this.#limits.publishTimeoutMs)
    for (const pending of this.#sent)
      if (!pending.isSettled && this.#deadlineOf(pending) <= now && !this.#isRecheckingFull(pending)) pending.reject(timeoutError())
    for (const [partition, queue] of this.#queues)
      for (let first = firstUnsettled(queue); first !== undefined && this.#deadlineOf(first) <= now; first = firstUnsettled(queue))
        first.reject(this.#stalls.has(partition) ? topicFull(name) : timeoutError())
    this.onCancelled()
  }

  /** Called after messages were aborted or timed out. Interrupts a backoff that only those messages were waiting for. */
  onCancelled(): void {
    if (this.#backoffController !== null && this.#sent.every(({ isSettled }) => isSettled)) this.#backoffController.abort()
    this.#wakeup.wake()
  }

  #deadlineOf({ deadline, message }: PendingMessage): number {
    return Math.max(deadline, this.#stalls.get(message.partition)?.extendedDeadline ?? this.#extendedDeadline)
  }

  /**
   * A message that is in flight to a full partition must not expire yet, because only the engine's response shows
   * whether 'queue-full' still applies.
   */
  #isRecheckingFull({ message }: PendingMessage): boolean {
    return this.#failure === null && this.#stalls.has(message.partition)
  }

  async #sendNextBatch(): Promise<void> {
    this.#sent = this.#takeBatch()
    if (this.#sent.length > 0) await this.#send()
    else if (this.#queues.size > 0) await this.#waitForStallEnd()
    if (this.#queues.size > 0) this.#calls.trigger()
  }

  #takeBatch(): PendingMessage[] {
    const batch: PendingMessage[] = []
    let bytes = 0
    const now = performance.now()
    for (const [partition, queue] of this.#queues) {
      const isStalled = (this.#stalls.get(partition)?.until ?? 0) > now
      for (let head = firstUnsettled(queue); head !== undefined && !isStalled; head = firstUnsettled(queue)) {
        if (batch.length >= this.#limits.appendMessagesMax || (batch.length > 0 && bytes + head.bytes > this.#limits.appendBytesMax)) {
          // For fairness, the next append call starts with the partitions that had no messages in this call.
          if (batch.at(-1)?.message.partition !== partition) return batch
          this.#queues.delete(partition)
          this.#queues.set(partition, queue)
          return batch
        }
        queue.shift()
        batch.push(head)
        bytes += head.bytes
      }
      if (queue.length === 0) this.#queues.delete(partition)
    }
    return batch
  }

  /** Retries until each message has been stored, has failed, or has been put back into its partition's queue. */
  async #send(): Promise<void> {
    for (let attempt = 0; this.#sent.length > 0; attempt++) {
      const sent = this.#sent
      try {
        const results = await this.#topic.append(sent.map(({ message }) => message))
        this.#publishEvent(sent, results)
        this.#settle(sent, results)
        break
      } catch (error) {
        await this.#onFailure(headraceErrorOf(error, 'engine-failed'), attempt)
        this.#sent = sent.filter(({ isSettled }) => !isSettled)
      }
    }
    this.#sent = []
    this.#failure = null
  }

  /**
   * Rejects the messages that must not be retried. Then waits for the backoff, unless the error was caused by a
   * specific message or no messages remain.
   */
  async #onFailure(failure: HeadraceError, attempt: number): Promise<void> {
    const rejected = this.#sent.filter(({ message }) => isCausedBy(message, failure))
    for (const pending of rejected) pending.reject(failure)
    if (rejected.length > 0) return
    const now = performance.now()
    const isRetryable = failure.retryable && failure.code !== 'queue-closed'
    for (const pending of this.#sent) if (!isRetryable || this.#deadlineOf(pending) <= now) pending.reject(failure)
    if (this.#sent.every(({ isSettled }) => isSettled)) return
    this.#failure = failure
    this.#backoffController = new AbortController()
    await pause(backoffMs(attempt, this.#limits.retryBaseMs, this.#limits.retryMaxMs), this.#backoffController.signal)
    this.#backoffController = null
  }

  #settle(batch: readonly PendingMessage[], results: readonly Appended[]): void {
    if (this.#onFull === 'wait' && !this.#isClosing) this.#extendDeadlines(batch.filter((_, index) => results[index] !== 'full'))
    const refused: PendingMessage[] = []
    for (const [index, pending] of batch.entries()) {
      const result = results[index]
      if (result === 'kept' || result === 'duplicate') pending.resolve(result === 'duplicate')
      else if (this.#onFull === 'refuse' || this.#deadlineOf(pending) <= performance.now()) pending.reject(topicFull(this.#topic.name))
      else if (!pending.isSettled) refused.push(pending)
    }
    if (refused.length === 0 && this.#stalls.size === 0) return
    const full = new Set(batch.filter((_, index) => results[index] === 'full').map(({ message }) => message.partition))
    for (const { message } of batch) if (!full.has(message.partition)) this.#stalls.delete(message.partition)
    // Return the messages to the front of their queues, so that later messages cannot overtake them.
    for (const pending of refused.reverse()) this.#queueOf(pending.message.partition).unshift(pending)
    for (const partition of full) {
      const { count, extendedDeadline } = this.#stalls.get(partition) ?? { count: 0, extendedDeadline: this.#extendedDeadline }
      const until = performance.now() + backoffMs(count, this.#limits.retryBaseMs, this.#limits.retryMaxMs)
      this.#stalls.set(partition, { until, count: count + 1, extendedDeadline })
    }
  }

  #extendDeadlines(stored: readonly PendingMessage[]): void {
    if (stored.length > 0) this.#extendedDeadline = performance.now() + this.#limits.publishTimeoutMs
    for (const { message } of stored) {
      const stall = this.#stalls.get(message.partition)
      if (stall !== undefined) this.#stalls.set(message.partition, { ...stall, count: 0, extendedDeadline: this.#extendedDeadline })
    }
  }

  #publishEvent(batch: readonly PendingMessage[], results: readonly Appended[]): void {
    publish('headrace:queue-publish', () => {
      const duplicates = results.filter((result) => result === 'duplicate').length
      const stored = batch.filter((_, index) => results[index] !== 'full')
      const oldest = stored.reduce((first, { calledAt }) => Math.min(first, calledAt), Number.POSITIVE_INFINITY)
      const waitMs = stored.length === 0 ? null : performance.now() - oldest
      return { topic: this.#topic.name, event: 'kept', messages: stored.length, duplicates, waitMs, code: null }
    })
  }

  #waitForStallEnd(): Promise<void> {
    const at = Math.min(...[...this.#queues.keys()].map((partition) => this.#stalls.get(partition)?.until ?? 0))
    return this.#wakeup.wait({ ms: Math.max(1, at - performance.now()) })
  }

  #queueOf(partition: number): Deque<PendingMessage> {
    return this.#queues.getOrInsertComputed(partition, () => new Deque())
  }
}

/** Also removes the settled messages at the front of the queue. */
function firstUnsettled(queue: Deque<PendingMessage>): PendingMessage | undefined {
  while (queue.peek()?.isSettled === true) queue.shift()
  return queue.peek()
}
