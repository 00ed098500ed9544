/**
 * Consumes one partition of the command queue: holds its lease, takes its messages and acknowledges them.
 *
 *   lease   A lease has one holder at a time. While another process holds it, the request is retried.
 *   take    Messages are added to the backlog in order, as far as memory has capacity.
 *   end     A command is done when the commit that stores its outcome, or parks it, is on disk.
 *           Messages are acknowledged up to the first message that is not done.
 *
 * Invariants:
 * - No message is acknowledged before its commit, and no message is ever requeued. A command that must be retried waits
 *   in home and keeps its position.
 * - Positions are assigned in the order of delivery.
 * - A redelivered message is recognised by its command id, as long as the outcome is stored. An outcome is therefore
 *   retained until no earlier message can be redelivered. See `settledSince`.
 *
 * Two concurrent lease holders do no harm, because home and the databases refuse the older owner.
 *
 * The partition is *settled* once it has delivered all messages that the queue accepted before the current lease began.
 * These include the messages that an earlier holder took but did not acknowledge.
 */
import { notify } from '../../std/diagnostics.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { QueueLease, QueueMessage, QueueTopic } from '../../components/queue/contract.ts'
import { isLeaseEndedError, startLeaseRenewal } from '../../components/queue/consumer/lease-renewal.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { endOfTurn, Coalescer } from '../../std/async/coalescer.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import { commandGroup, scopedIdOfMessage } from './message.ts'
import { DeferredMessages } from './deferred-messages.ts'
import { AckProgress } from './ack-progress.ts'

export interface CommandPartitionContext {
  readonly app: string
  readonly topic: QueueTopic
  readonly partition: number
  readonly ttlMs: number
  readonly retryBaseMs: number
  readonly retryMaxMs: number
  readonly freeCapacity: () => number
  /** Returns false while another node may own home, so that the other node can get the lease. */
  readonly mayLease: () => boolean
  /**
   * Adds a message to the backlog, or refuses it. Returns a promise only if the work is asynchronous. Rejects if the
   * message cannot be validated at the moment. The message is then retried before any later message with the same key.
   */
  readonly admit: (message: QueueMessage, delivery: Delivery) => Promise<unknown> | null
  /** Tests whether a message could be admitted, without admitting it. Never rejects. */
  readonly probe: (message: QueueMessage) => Promise<void>
  readonly onLeasedElsewhere: (partition: number) => void
  readonly lastDepth: () => DepthSample
}

export interface DepthSample {
  /** On the monotonic clock. */
  readonly requestedAt: number
  /** The number of unacknowledged messages. */
  readonly depth: number
}

export interface Delivery {
  /** Aborts when this consumer can no longer process the message. The message will be redelivered. */
  readonly signal: AbortSignal
  /** Returns true if the partition will soon stop taking messages, because too many done messages wait behind this one. */
  readonly blocksPartition: () => boolean
  /**
   * Marks the message as done. Without `refusal`, call this only after the commit that finishes or parks the command is
   * on disk. With `refusal`, the message becomes a dead letter.
   */
  end(refusal?: HeadraceError): void
  /** Leaves the message unacknowledged in the queue, to be redelivered after the next start. */
  leave(): void
}

const takeWaitMs = 5_000
/** Replaces `takeWaitMs` until the partition is settled. */
const settlingWaitMs = 100
const takeMessagesMax = 512
const takeBytesMax = 1024 ** 2
/** The partition stops taking messages while the messages that wait for a validation retry exceed this size. */
const deferredBytesMax = 4 * 1024 ** 2
/** Limits the range from the oldest unfinished message to the newest delivered message. */
const unfinishedMax = 10_000
/** A validation is no longer retried once more finished messages than this wait behind its message. */
const doneOutOfOrderMax = unfinishedMax / 2
/** How long `close` waits for delivered commands to be acknowledged. The batch loop has already stopped by then. */
const drainMsMax = 1_000
const capacityPollMs = 5
const drainPollMs = 5
/** The interval between attempts to acquire a lease that another process holds. */
const leaseRetryMs = 500

interface LeaseSession {
  readonly lease: QueueLease
  readonly progress: AckProgress
  readonly lifetime: Lifetime
  readonly deferred: DeferredMessages<QueueMessage>
  /** On the monotonic clock. */
  readonly startedAt: number
  openDeliveries: number
  delivered: number
  /**
   * The number of messages in the partition when the lease was acquired, or shortly afterwards. Null until the engine
   * has reported a depth.
   */
  initialDepth: number | null
  /** Null if the last `take` returned a message. */
  emptySince: number | null
  acknowledged: number
  readonly acknowledgements: Coalescer
  /** The time when the oldest finished but unacknowledged command finished. Null if there is no such command. */
  doneSince: number | null
}

export class CommandPartition {
  readonly #context: CommandPartitionContext
  /** Ends when the partition stops taking messages. */
  readonly #lifetime = new Lifetime()
  /** This lifetime ends when `close` stops waiting for the delivered messages to finish. */
  readonly #draining = new Lifetime()
  readonly #running: Promise<void>
  #session: LeaseSession | null = null
  #settled = false

  constructor(context: CommandPartitionContext) {
    this.#context = context
    this.#running = this.#run()
  }

  get unfinished(): number {
    return this.#session?.progress.span ?? 0
  }

  /**
   * Returns true if the partition may contain this id from before the current lease, or in a message whose validation
   * is being retried.
   */
  mayContain(id: string): boolean {
    return this.#session === null || !this.#settled || this.#session.deferred.has(id)
  }

  /**
   * Returns a time on the monotonic clock such that all commands that finished earlier are acknowledged. Returns null
   * until the partition is settled.
   */
  settledSince(now: number): number | null {
    // A deferred message may be a duplicate of a command that finished long ago, so old outcomes must not expire yet.
    if (this.#session === null || !this.#settled || this.#session.deferred.bytes > 0) return null
    return this.#session.doneSince ?? now
  }

  /** The unfinished messages return to the queue. The lease is requested again as soon as `mayLease` returns true. */
  releaseLease(): void {
    this.#session?.lifetime.end()
  }

  stop(): void {
    this.#lifetime.end()
  }

  async close(): Promise<void> {
    this.stop()
    await withTimeout(this.#running, drainMsMax)
    this.#draining.end()
    await this.#running
  }

  async #run(): Promise<void> {
    const { topic, partition, ttlMs, mayLease, onLeasedElsewhere } = this.#context
    for (let failures = 0; !this.#lifetime.isClosed;) {
      try {
        const lease = mayLease() ? await topic.lease({ group: commandGroup, partition, ttlMs }) : null
        if (lease === null) {
          if (mayLease()) onLeasedElsewhere(partition)
          await pause(leaseRetryMs, this.#lifetime.signal)
          continue
        }
        failures = 0
        await this.#consume(lease)
      } catch (error) {
        failures += 1
        if (failures === 2)
          notify(this.#context.app, 'warn', `The queue cannot be read: ${errorMessage(error)}`, { partition: this.#context.partition })
        await pause(backoffMs(failures - 1, this.#context.retryBaseMs, this.#context.retryMaxMs), this.#lifetime.signal)
      }
    }
  }

  async #consume(lease: QueueLease): Promise<void> {
    const { ttlMs, retryBaseMs, retryMaxMs, probe } = this.#context
    const lifetime = new Lifetime()
    const session: LeaseSession = {
      lease,
      progress: new AckProgress(),
      lifetime,
      deferred: new DeferredMessages<QueueMessage>({
        retryBaseMs,
        retryMaxMs,
        probe,
        idOf: scopedIdOfMessage,
        admit: async (message) => void (await this.#admit(session, message)),
      }),
      startedAt: performance.now(),
      openDeliveries: 0,
      delivered: 0,
      initialDepth: null,
      emptySince: null,
      acknowledged: 0,
      acknowledgements: new Coalescer(() => this.#acknowledge(session), endOfTurn),
      doneSince: null,
    }
    this.#session = session
    this.#settled = false
    const lose = (): void => lifetime.end()
    lease.lost.addEventListener('abort', lose)
    const renewal = startLeaseRenewal(lease, ttlMs, lose)
    const taking = new Lifetime()
    lifetime.onClose(() => taking.end())
    lifetime.onClose(this.#lifetime.onClose(() => taking.end()))
    try {
      if (!lease.lost.aborted) await this.#take(session, taking.signal)
      // Wait for the delivered messages to finish, so that waiting callers get their outcomes before the owner has stopped.
      await this.#waitUntilDrained(session)
      // Release the lease even if this process considers it lost. It may still be in force in the engine, and lock out every
      // consumer, including this process.
      await lease.release().catch(() => undefined)
    } finally {
      renewal.stop()
      lease.lost.removeEventListener('abort', lose)
      lifetime.end()
      this.#session = null
      this.#settled = false
    }
  }

  async #take(session: LeaseSession, ended: AbortSignal): Promise<void> {
    const { freeCapacity, retryBaseMs, retryMaxMs } = this.#context
    let takenAt = session.startedAt
    for (let failures = 0; !ended.aborted;) {
      const free =
        session.deferred.bytes > deferredBytesMax ? 0 : Math.min(freeCapacity(), takeMessagesMax, unfinishedMax - session.progress.span)
      if (free <= 0) {
        // This check normally follows a `take`, but while home is full there may be none for hours. Waiting
        // `settlingWaitMs` after the last one gives the engine time to count the messages that it was sending.
        if (performance.now() - takenAt >= settlingWaitMs) this.#updateSettled(session, 0)
        await pause(capacityPollMs, ended)
        continue
      }
      try {
        const waitMs = this.#settled ? takeWaitMs : settlingWaitMs
        const messages = await session.lease.take({ messagesMax: free, bytesMax: takeBytesMax, waitMs, signal: ended })
        failures = 0
        if (ended.aborted) return
        takenAt = performance.now()
        this.#updateSettled(session, messages.length)
        for (const message of messages) {
          // The remaining messages will be redelivered.
          if (ended.aborted) return
          session.progress.begin(message.position)
          if (session.deferred.appendIfKeyDeferred(message)) continue
          const admitting = this.#admit(session, message)?.catch(() => detach(session.deferred.defer(message, ended)))
          if (admitting !== undefined) await withAbort(admitting, ended)
        }
        crashPoint('queue.delivered')
      } catch (error) {
        if (isLeaseEndedError(error)) return session.lifetime.end()
        await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), ended)
      }
    }
  }

  /**
   * Either condition shows that the partition is settled:
   * - A `take` returned no messages, and the engine has since reported that no other messages are waiting.
   * - The number of delivered messages exceeds the number that were waiting at the start of the lease, plus the number
   *   that may have been in flight.
   */
  #updateSettled(session: LeaseSession, taken: number): void {
    if (this.#settled) return
    session.delivered += taken
    const { requestedAt, depth } = this.#context.lastDepth()
    if (requestedAt > session.startedAt) session.initialDepth ??= depth
    if (taken > 0) session.emptySince = null
    else session.emptySince ??= performance.now()
    const quiet = session.emptySince !== null && requestedAt > session.emptySince && depth <= session.progress.span
    this.#settled = quiet || (session.initialDepth !== null && session.delivered > session.initialDepth + unfinishedMax)
  }

  #admit(session: LeaseSession, message: QueueMessage): Promise<unknown> | null {
    let ended = false
    session.openDeliveries += 1
    const delivery: Delivery = {
      signal: session.lifetime.signal,
      blocksPartition: () => session.progress.doneOutOfOrder > doneOutOfOrderMax,
      end: (refusal) => {
        if (ended || session.lifetime.isClosed) return
        ended = true
        if (refusal === undefined) this.#markDone(session, message.position)
        else detach(this.#deadLetter(session, message, refusal))
      },
      leave: () => {
        if (!ended) session.openDeliveries -= 1
        ended = true
      },
    }
    const admitting = this.#context.admit(message, delivery)
    if (admitting === null) return null
    return admitting.catch((error: unknown) => {
      delivery.leave()
      throw error
    })
  }

  /** Retries until the dead letter is durable or the lease has ended. */
  async #deadLetter(session: LeaseSession, message: QueueMessage, refusal: HeadraceError): Promise<void> {
    const { retryBaseMs, retryMaxMs } = this.#context
    for (let failures = 0; !session.lifetime.isClosed;) {
      try {
        await session.lease.bury(message, { code: refusal.code, message: refusal.message, attempts: 1 })
        return this.#markDone(session, message.position)
      } catch (error) {
        if (isLeaseEndedError(error)) return session.lifetime.end()
        await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), session.lifetime.signal)
      }
    }
  }

  #markDone(session: LeaseSession, position: number): void {
    if (session.lifetime.isClosed) return
    session.openDeliveries -= 1
    session.doneSince ??= performance.now()
    if (session.progress.finish(position)) session.acknowledgements.trigger()
  }

  /** Retries until the queue has received the acknowledgement or the lease has ended. */
  async #acknowledge(session: LeaseSession): Promise<void> {
    const { retryBaseMs, retryMaxMs } = this.#context
    for (let failures = 0; session.acknowledged < session.progress.ackPosition && !session.lifetime.isClosed;) {
      const position = session.progress.ackPosition
      const since = performance.now()
      try {
        crashPoint('queue.before-acknowledge')
        await session.lease.acknowledge(position)
        crashPoint('queue.after-acknowledge')
        session.acknowledged = position
        session.doneSince = session.progress.ackPosition > position || session.progress.span > 0 ? since : null
        return
      } catch (error) {
        if (isLeaseEndedError(error)) session.lifetime.end()
        else await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), session.lifetime.signal)
      }
    }
  }

  /** Waits until every admitted message has finished or has been left in the queue, or until the lease has ended. */
  async #waitUntilDrained(session: LeaseSession): Promise<void> {
    const isOver = (): boolean => session.lifetime.isClosed || this.#draining.isClosed
    while ((session.openDeliveries > 0 || session.acknowledgements.isBusy) && !isOver()) await pause(drainPollMs, session.lifetime.signal)
  }
}
