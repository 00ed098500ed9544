/**
 * A lane of a producer: one call to the engine is under way, and what arrives
 * meanwhile goes with the next one. An idle lane adds no wait, a busy one gathers
 * larger batches.
 *
 * A call that fails for a reason that passes is repeated with the same messages
 * in the same order before anything later of those partitions goes out, so a
 * retry reorders nothing; the ids let the engine, or the inbox of the consumer,
 * recognise what was kept after all.
 *
 * With `onFull: 'wait'` the time of a message begins anew whenever the lane gets a message
 * kept; in a partition that is full, only when that partition does.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { Deque } from '../../std/collections/deque.ts'
import { tell } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { Rounds } from '../../std/async/coalescer.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { type Appended, isBlamed, type QueueTopic, topicFull } from '../contract.ts'
import type { QueueLimits } from '../options.ts'
import { notDurableInTime, type Pending } from './pending-message.ts'

export type OnFull = 'refuse' | 'wait'

export type Target = Pick<QueueTopic, 'name' | 'partitions' | 'append'>

export class AppendLane {
  readonly #topic: Target
  readonly #limits: QueueLimits
  readonly #onFull: OnFull
  readonly #queues = new Map<number, Deque<Pending>>()
  /** Partitions that were full, when they are tried again, and their own `extendedTo`. */
  readonly #stalls = new Map<number, { readonly until: number; readonly count: number; readonly extendedTo: number }>()
  readonly #wakeup = new Wakeup()
  /** The messages of the call that is under way, or is to be repeated. */
  #sent: readonly Pending[] = []
  /** Why that call has failed last. */
  #failure: HeadraceError | null = null
  /** Ends the pause before it is repeated. */
  #rest: AbortController | null = null
  readonly #calls = new Rounds(() => this.#call())
  #extendedTo = 0
  #isClosing = false

  constructor(topic: Target, limits: QueueLimits, onFull: OnFull) {
    this.#topic = topic
    this.#limits = limits
    this.#onFull = onFull
  }

  /** The deadline that its progress has earned for messages that wait. */
  get extendedTo(): number {
    return this.#extendedTo
  }

  /** When `expire` has something to do next; Infinity for never. */
  get nextDeadline(): number {
    const firsts = [...this.#queues.values()].flatMap((queue) => firstOpen(queue) ?? [])
    const now = performance.now()
    const sent = this.#sent.filter((each) => !each.isOver && (this.#deadlineOf(each) > now || !this.#isAskedAgain(each)))
    return [...sent, ...firsts].reduce((next, each) => Math.min(next, this.#deadlineOf(each)), Number.POSITIVE_INFINITY)
  }

  isFull(partition: number): boolean {
    return this.#stalls.has(partition)
  }

  push(pending: Pending): void {
    this.#queueOf(pending.message.partition).push(pending)
    if (this.#stalls.size > 0) this.#wakeup.wake()
    this.#calls.ask()
  }

  /** Resolves when the lane is idle. No message gets more time from now on. */
  close(): Promise<void> {
    this.#isClosing = true
    return this.#calls.settled()
  }

  /** Refuses the messages whose time was up at that moment. */
  expire(now: number): void {
    const { name } = this.#topic
    const late = (): HeadraceError => this.#failure ?? notDurableInTime(name, this.#limits.publishTimeoutMs)
    for (const pending of this.#sent)
      if (!pending.isOver && this.#deadlineOf(pending) <= now && !this.#isAskedAgain(pending)) pending.refuse(late())
    for (const [partition, queue] of this.#queues)
      for (let first = firstOpen(queue); first !== undefined && this.#deadlineOf(first) <= now; first = firstOpen(queue))
        first.refuse(this.#stalls.has(partition) ? topicFull(name) : late())
    this.dropped()
  }

  /** Some publishers do not wait any more: the lane does not pause for their sake. */
  dropped(): void {
    if (this.#rest !== null && this.#sent.every(({ isOver }) => isOver)) this.#rest.abort()
    this.#wakeup.wake()
  }

  #deadlineOf({ deadline, message }: Pending): number {
    return Math.max(deadline, this.#stalls.get(message.partition)?.extendedTo ?? this.#extendedTo)
  }

  /** Of a message that is sent: its partition was full before, and only the answer tells whether 'queue-full' is still true. */
  #isAskedAgain({ message }: Pending): boolean {
    return this.#failure === null && this.#stalls.has(message.partition)
  }

  async #call(): Promise<void> {
    this.#sent = this.#batch()
    if (this.#sent.length > 0) await this.#send()
    else if (this.#queues.size > 0) await this.#untilUnstalled()
    if (this.#queues.size > 0) this.#calls.ask()
  }

  /** What waits, partition by partition, in order. */
  #batch(): Pending[] {
    const batch: Pending[] = []
    let bytes = 0
    const now = performance.now()
    for (const [partition, queue] of this.#queues) {
      const isStalled = (this.#stalls.get(partition)?.until ?? 0) > now
      for (let head = firstOpen(queue); head !== undefined && !isStalled; head = firstOpen(queue)) {
        if (batch.length >= this.#limits.appendMessagesMax || (batch.length > 0 && bytes + head.bytes > this.#limits.appendBytesMax)) {
          // The next batch begins with the partitions that had no turn.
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

  /** Repeats the call until each of its messages is answered, or is back in its queue. */
  async #send(): Promise<void> {
    for (let attempt = 0; this.#sent.length > 0; attempt++) {
      const sent = this.#sent
      try {
        const answers = await this.#topic.append(sent.map(({ message }) => message))
        this.#tell(sent, answers)
        this.#settle(sent, answers)
        break
      } catch (error) {
        await this.#failed(headraceErrorOf(error, 'engine-failed'), attempt)
        this.#sent = sent.filter(({ isOver }) => !isOver)
      }
    }
    this.#sent = []
    this.#failure = null
  }

  /** Refuses the messages that are not to be sent again, and pauses for the others. */
  async #failed(why: HeadraceError, attempt: number): Promise<void> {
    const blamed = this.#sent.filter(({ message }) => isBlamed(message, why))
    for (const pending of blamed) pending.refuse(why)
    if (blamed.length > 0) return
    const now = performance.now()
    const passes = why.retryable && why.code !== 'queue-closed'
    for (const pending of this.#sent) if (!passes || this.#deadlineOf(pending) <= now) pending.refuse(why)
    if (this.#sent.every(({ isOver }) => isOver)) return
    this.#failure = why
    this.#rest = new AbortController()
    await pause(backoffMs(attempt, this.#limits.retryBaseMs, this.#limits.retryMaxMs), this.#rest.signal)
    this.#rest = null
  }

  #settle(batch: readonly Pending[], answers: readonly Appended[]): void {
    if (this.#onFull === 'wait' && !this.#isClosing) this.#extend(batch.filter((_, index) => answers[index] !== 'full'))
    const refused: Pending[] = []
    for (const [index, pending] of batch.entries()) {
      const answer = answers[index]
      if (answer === 'kept' || answer === 'duplicate') pending.keep(answer === 'duplicate')
      else if (this.#onFull === 'refuse' || this.#deadlineOf(pending) <= performance.now()) pending.refuse(topicFull(this.#topic.name))
      else if (!pending.isOver) refused.push(pending)
    }
    if (refused.length === 0 && this.#stalls.size === 0) return
    const full = new Set(batch.filter((_, index) => answers[index] === 'full').map(({ message }) => message.partition))
    for (const { message } of batch) if (!full.has(message.partition)) this.#stalls.delete(message.partition)
    // Back to the front: what came later waits behind.
    for (const pending of refused.reverse()) this.#queueOf(pending.message.partition).unshift(pending)
    for (const partition of full) {
      const { count, extendedTo } = this.#stalls.get(partition) ?? { count: 0, extendedTo: this.#extendedTo }
      const until = performance.now() + backoffMs(count, this.#limits.retryBaseMs, this.#limits.retryMaxMs)
      this.#stalls.set(partition, { until, count: count + 1, extendedTo })
    }
  }

  #extend(kept: readonly Pending[]): void {
    if (kept.length > 0) this.#extendedTo = performance.now() + this.#limits.publishTimeoutMs
    for (const { message } of kept) {
      const stall = this.#stalls.get(message.partition)
      if (stall !== undefined) this.#stalls.set(message.partition, { ...stall, count: 0, extendedTo: this.#extendedTo })
    }
  }

  #tell(batch: readonly Pending[], answers: readonly Appended[]): void {
    tell('headrace:queue-publish', () => {
      const duplicates = answers.filter((answer) => answer === 'duplicate').length
      const kept = batch.filter((_, index) => answers[index] !== 'full')
      const oldest = kept.reduce((first, { calledAt }) => Math.min(first, calledAt), Number.POSITIVE_INFINITY)
      const waitMs = kept.length === 0 ? null : performance.now() - oldest
      return { topic: this.#topic.name, event: 'kept', messages: kept.length, duplicates, waitMs, code: null }
    })
  }

  #untilUnstalled(): Promise<void> {
    const at = Math.min(...[...this.#queues.keys()].map((partition) => this.#stalls.get(partition)?.until ?? 0))
    return this.#wakeup.wait({ ms: Math.max(1, at - performance.now()) })
  }

  #queueOf(partition: number): Deque<Pending> {
    let queue = this.#queues.get(partition)
    if (queue === undefined) {
      queue = new Deque()
      this.#queues.set(partition, queue)
    }
    return queue
  }
}

/** The first message of a queue whose publisher still waits; those before it are taken out. */
function firstOpen(queue: Deque<Pending>): Pending | undefined {
  while (queue.peek()?.isOver === true) queue.shift()
  return queue.peek()
}
