/**
 * One partition of the queue on a server: its lease, what is delivered, and what
 * is acknowledged.
 *
 *   lease   one holder at a time; asked for again while another one has it.
 *   take    as much as memory has room for, in order, into what waits.
 *   end     a command is done when the commit that holds its outcome, or parks
 *           it, is on disk. What is done is acknowledged up to the first that is not.
 *
 * What must hold:
 * - Nothing is acknowledged before its commit, and nothing is ever requeued: a
 *   retry waits in home, in its place.
 * - The order of delivery is the order of positions.
 * - A message that comes again is recognised by the id of its command, as long
 *   as its outcome is kept. So outcomes are kept until nothing before them can
 *   come again: see `settledSince`.
 *
 * No harm is done by two holders: home and the databases refuse the older owner.
 */
import { publish } from '../../std/diagnostics.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { QueueLease, QueueMessage, QueueTopic } from '../../queue/contract.ts'
import { isLeaseEndedError, startLeaseRenewal } from '../../queue/consumer/lease-renewal.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { endOfTurn, Coalescer } from '../../std/async/coalescer.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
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
  /** How many commands memory has room for now. */
  readonly freeCapacity: () => number
  /** False while another node may own home: then it gets the partition. */
  readonly mayLease: () => boolean
  /**
   * Puts a message among what waits, or ends it as no command; a promise only
   * when that takes time. Rejects when neither can be said now: then it is tried
   * again, in front of what comes behind it of its key.
   */
  readonly admit: (message: QueueMessage, delivery: Delivery) => Promise<unknown> | null
  /** Looks whether a message could be admitted. Never rejects. */
  readonly probe: (message: QueueMessage) => Promise<void>
  readonly onLeasedElsewhere: (partition: number) => void
  /** What the engine answered last. */
  readonly lastDepth: () => DepthSample
}

/** How much waited in a partition. */
export interface DepthSample {
  /** When the engine was asked, on the monotonic clock. */
  readonly requestedAt: number
  /** Messages that were not acknowledged. */
  readonly depth: number
}

/** The message of a command that was delivered. */
export interface Delivery {
  /** Aborts when nothing more can be done with the message here: it comes again. */
  readonly signal: AbortSignal
  /** So much is done behind the message, and cannot be acknowledged, that the partition will soon take nothing more. */
  readonly blocksPartition: () => boolean
  /** The commit that ends the command, or that parks it in home, is on disk; or `refusal` says why it is no command, and the message becomes a dead letter. */
  end(refusal?: HeadraceError): void
  /** The message stays in the queue, for the next start. */
  leave(): void
}

/** How long one take waits for messages, in milliseconds; then it is asked again. */
const takeWaitMs = 5_000
/** The same, while it is not known whether messages of an earlier lease come again. */
const settlingWaitMs = 100
/** Messages and bytes of one take. */
const takeMessagesMax = 512
const takeBytesMax = 1024 ** 2
/** Bytes of messages that are held back, past which a partition takes nothing more. */
const deferredBytesMax = 4 * 1024 ** 2
/** Messages between the first that is not done and the newest. */
const unfinishedMax = 10_000
/** Of those, messages that are done behind one that waits for its check; past it that one waits no longer. */
const doneOutOfOrderMax = unfinishedMax / 2
/** Longest wait of `close` for commands that were taken to be acknowledged, in milliseconds. The loop has ended before. */
const drainMsMax = 1_000
/** Between two looks for room, while memory is full, in milliseconds. */
const capacityPollMs = 5
/** How long `close` waits between two looks, in milliseconds. */
const drainPollMs = 5
/** Between two looks for a lease that somebody else has, in milliseconds. */
const leaseRetryMs = 500

interface LeaseSession {
  readonly lease: QueueLease
  readonly progress: AckProgress
  readonly lifetime: Lifetime
  readonly deferred: DeferredMessages<QueueMessage>
  /** When it began, on the monotonic clock. */
  readonly startedAt: number
  /** Messages that were admitted, and have not ended. */
  openDeliveries: number
  delivered: number
  /** How many waited when it began, or a moment later; null while the engine has not said. */
  initialDepth: number | null
  /** Since when nothing was delivered; null after a message. */
  emptySince: number | null
  acknowledged: number
  readonly acknowledgements: Coalescer
  /** When the oldest command that is done and not acknowledged was done; null when there is none. */
  doneSince: number | null
}

export class CommandPartition {
  readonly #context: CommandPartitionContext
  /** Over when nothing more is taken. */
  readonly #lifetime = new Lifetime()
  /** Over when what was taken is waited for no longer. */
  readonly #draining = new Lifetime()
  readonly #running: Promise<void>
  #session: LeaseSession | null = null
  #settled = false

  constructor(context: CommandPartitionContext) {
    this.#context = context
    this.#running = this.#run()
  }

  /** Messages that were taken and are not done. */
  get unfinished(): number {
    return this.#session?.progress.span ?? 0
  }

  /** Whether this partition may have a command under this id that was accepted before its lease, or that is held back. */
  mayContain(id: string): boolean {
    return this.#session === null || !this.#settled || this.#session.deferred.has(id)
  }

  /**
   * Since when, on the monotonic clock, everything that was done before is
   * acknowledged; null while messages of an earlier lease may still come again.
   */
  settledSince(now: number): number | null {
    // A message that is held back may repeat a command whose outcome is old.
    if (this.#session === null || !this.#settled || this.#session.deferred.bytes > 0) return null
    return this.#session.doneSince ?? now
  }

  /** Gives the lease back, with what is not done. It is asked for again as soon as `mayLease` says so. */
  releaseLease(): void {
    this.#session?.lifetime.end()
  }

  /** Takes nothing more. */
  stop(): void {
    this.#lifetime.end()
  }

  /** Acknowledges what is done, and gives the lease back. */
  async close(): Promise<void> {
    this.stop()
    await withTimeout(this.#running, drainMsMax)
    this.#draining.end()
    await this.#running
  }

  async #run(): Promise<void> {
    const { topic, partition, ttlMs, mayLease, onLeasedElsewhere } = this.#context
    for (let failures = 0; !this.#lifetime.isClosed; ) {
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
        if (failures === 2) this.#publishNotice('warn', `The queue cannot be read: ${errorMessage(error)}`)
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
      // Graceful: those who wait get their outcomes before the owner has stopped.
      await this.#waitUntilDrained(session)
      // A lost one, too: it may still keep everybody out, this process included.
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
    for (let failures = 0; !ended.aborted; ) {
      const free =
        session.deferred.bytes > deferredBytesMax ? 0 : Math.min(freeCapacity(), takeMessagesMax, unfinishedMax - session.progress.span)
      if (free <= 0) {
        // A full home may leave no room for hours. The wait lets an engine count the messages that it was sending.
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
          // What is left comes again.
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
   * Whether everything that was accepted before this lease has been delivered,
   * and with it what an earlier one had taken and not acknowledged: nothing
   * comes, and the engine has said since that nothing else waits; or as many
   * messages came as waited then, and those that may have been on their way.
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

  /** As `admit` of the context. */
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

  /** Tries until the letter is durable, or the lease over. */
  async #deadLetter(session: LeaseSession, message: QueueMessage, refusal: HeadraceError): Promise<void> {
    const { retryBaseMs, retryMaxMs } = this.#context
    for (let failures = 0; !session.lifetime.isClosed; ) {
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

  /** Tries until the queue has heard it, or the lease is over. */
  async #acknowledge(session: LeaseSession): Promise<void> {
    const { retryBaseMs, retryMaxMs } = this.#context
    for (let failures = 0; session.acknowledged < session.progress.ackPosition && !session.lifetime.isClosed; ) {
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

  /** Until everything that was admitted has ended or stays in the queue, or the lease is over. */
  async #waitUntilDrained(session: LeaseSession): Promise<void> {
    const isOver = (): boolean => session.lifetime.isClosed || this.#draining.isClosed
    while ((session.openDeliveries > 0 || session.acknowledgements.isBusy) && !isOver()) await pause(drainPollMs, session.lifetime.signal)
  }

  #publishNotice(level: 'warn' | 'error', message: string): void {
    const { app, partition } = this.#context
    publish('headrace:notice', () => ({ app, level, message, details: { partition } }))
  }
}
