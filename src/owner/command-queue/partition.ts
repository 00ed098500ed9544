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
import { tell } from '../../std/diagnostics.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { QueueLease, QueueMessage, QueueTopic } from '../../queue/contract.ts'
import { endsLease, keepLease } from '../../queue/consumer/lease-renewal.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { endOfTurn, Rounds } from '../../std/async/coalescer.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { unless, within } from '../../std/async/timeout.ts'
import { commandGroup, scopedIdIn } from './message.ts'
import { HeldBack } from './deferred-messages.ts'
import { Progress } from './ack-progress.ts'

export interface CommandPartitionContext {
  readonly app: string
  readonly topic: QueueTopic
  readonly partition: number
  readonly ttlMs: number
  readonly retryBaseMs: number
  readonly retryMaxMs: number
  /** How many commands memory has room for now. */
  readonly room: () => number
  /** False while another node may own home: then it gets the partition. */
  readonly mayHold: () => boolean
  /**
   * Puts a message among what waits, or ends it as no command; a promise only
   * when that takes time. Rejects when neither can be said now: then it is tried
   * again, in front of what comes behind it of its key.
   */
  readonly admit: (message: QueueMessage, delivery: Delivery) => Promise<unknown> | null
  /** Looks whether a message could be admitted. Never rejects. */
  readonly probe: (message: QueueMessage) => Promise<void>
  readonly onHeld: (partition: number) => void
  /** What the engine answered last. */
  readonly looked: () => Look
}

/** How much waited in a partition. */
export interface Look {
  /** When the engine was asked, on the monotonic clock. */
  readonly askedAt: number
  /** Messages that were not acknowledged. */
  readonly depth: number
}

/** The message of a command that was delivered. */
export interface Delivery {
  /** Aborts when nothing more can be done with the message here: it comes again. */
  readonly over: AbortSignal
  /** So much is done behind the message, and cannot be acknowledged, that the partition will soon take nothing more. */
  readonly isInTheWay: () => boolean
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
const heldBackBytesMax = 4 * 1024 ** 2
/** Messages between the first that is not done and the newest. */
const undoneMax = 10_000
/** Of those, messages that are done behind one that waits for its check; past it that one waits no longer. */
const doneBehindMax = undoneMax / 2
/** Longest wait of `close` for commands that were taken to be acknowledged, in milliseconds. The loop has ended before. */
const drainMsMax = 1_000
/** Between two looks for room, while memory is full, in milliseconds. */
const roomLookMs = 5
/** How long `close` waits between two looks, in milliseconds. */
const drainLookMs = 5
/** Between two looks for a lease that somebody else has, in milliseconds. */
const heldPauseMs = 500

interface Turn {
  readonly lease: QueueLease
  readonly progress: Progress
  readonly life: Lifetime
  readonly heldBack: HeldBack<QueueMessage>
  /** When it began, on the monotonic clock. */
  readonly since: number
  /** Messages that were admitted, and have not ended. */
  open: number
  delivered: number
  /** How many waited when it began, or a moment later; null while the engine has not said. */
  before: number | null
  /** Since when nothing was delivered; null after a message. */
  emptySince: number | null
  acknowledged: number
  readonly acknowledgements: Rounds
  /** When the oldest command that is done and not acknowledged was done; null when there is none. */
  doneSince: number | null
}

export class CommandPartition {
  readonly #context: CommandPartitionContext
  /** Over when nothing more is taken. */
  readonly #life = new Lifetime()
  /** Over when what was taken is waited for no longer. */
  readonly #draining = new Lifetime()
  readonly #running: Promise<void>
  #turn: Turn | null = null
  #settled = false

  constructor(context: CommandPartitionContext) {
    this.#context = context
    this.#running = this.#run()
  }

  /** Messages that were taken and are not done. */
  get undone(): number {
    return this.#turn?.progress.span ?? 0
  }

  /** Whether this partition may have a command under this id that was accepted before its lease, or that is held back. */
  mayHide(id: string): boolean {
    return this.#turn === null || !this.#settled || this.#turn.heldBack.has(id)
  }

  /**
   * Since when, on the monotonic clock, everything that was done before is
   * acknowledged; null while messages of an earlier lease may still come again.
   */
  settledSince(now: number): number | null {
    // A message that is held back may repeat a command whose outcome is old.
    if (this.#turn === null || !this.#settled || this.#turn.heldBack.bytes > 0) return null
    return this.#turn.doneSince ?? now
  }

  /** Gives the lease back, with what is not done. It is asked for again as soon as `mayHold` says so. */
  giveBack(): void {
    this.#turn?.life.end()
  }

  /** Takes nothing more. */
  stop(): void {
    this.#life.end()
  }

  /** Acknowledges what is done, and gives the lease back. */
  async close(): Promise<void> {
    this.stop()
    await within(this.#running, drainMsMax)
    this.#draining.end()
    await this.#running
  }

  async #run(): Promise<void> {
    const { topic, partition, ttlMs, mayHold, onHeld } = this.#context
    for (let failures = 0; !this.#life.isOver; ) {
      try {
        const lease = mayHold() ? await topic.lease({ group: commandGroup, partition, ttlMs }) : null
        if (lease === null) {
          if (mayHold()) onHeld(partition)
          await pause(heldPauseMs, this.#life.signal)
          continue
        }
        failures = 0
        await this.#consume(lease)
      } catch (error) {
        failures += 1
        if (failures === 2) this.#note('warn', `The queue cannot be read: ${errorMessage(error)}`)
        await pause(backoffMs(failures - 1, this.#context.retryBaseMs, this.#context.retryMaxMs), this.#life.signal)
      }
    }
  }

  async #consume(lease: QueueLease): Promise<void> {
    const { ttlMs, retryBaseMs, retryMaxMs, probe } = this.#context
    const life = new Lifetime()
    const turn: Turn = {
      lease,
      progress: new Progress(),
      life,
      heldBack: new HeldBack<QueueMessage>({
        retryBaseMs,
        retryMaxMs,
        probe,
        idOf: scopedIdIn,
        admit: async (message) => void (await this.#admit(turn, message)),
      }),
      since: performance.now(),
      open: 0,
      delivered: 0,
      before: null,
      emptySince: null,
      acknowledged: 0,
      acknowledgements: new Rounds(() => this.#acknowledge(turn), endOfTurn),
      doneSince: null,
    }
    this.#turn = turn
    this.#settled = false
    const lose = (): void => life.end()
    lease.lost.addEventListener('abort', lose)
    const beat = keepLease(lease, ttlMs, lose)
    const taking = new Lifetime()
    life.atClose(() => taking.end())
    life.atClose(this.#life.atClose(() => taking.end()))
    try {
      if (!lease.lost.aborted) await this.#take(turn, taking.signal)
      // Graceful: those who wait get their outcomes before the owner has stopped.
      await this.#drained(turn)
      // A lost one, too: it may still keep everybody out, this process included.
      await lease.release().catch(() => undefined)
    } finally {
      beat.stop()
      lease.lost.removeEventListener('abort', lose)
      life.end()
      this.#turn = null
      this.#settled = false
    }
  }

  async #take(turn: Turn, ended: AbortSignal): Promise<void> {
    const { room, retryBaseMs, retryMaxMs } = this.#context
    let takenAt = turn.since
    for (let failures = 0; !ended.aborted; ) {
      const free = turn.heldBack.bytes > heldBackBytesMax ? 0 : Math.min(room(), takeMessagesMax, undoneMax - turn.progress.span)
      if (free <= 0) {
        // A full home may leave no room for hours. The wait lets an engine count the messages that it was sending.
        if (performance.now() - takenAt >= settlingWaitMs) this.#judge(turn, 0)
        await pause(roomLookMs, ended)
        continue
      }
      try {
        const waitMs = this.#settled ? takeWaitMs : settlingWaitMs
        const messages = await turn.lease.take({ messagesMax: free, bytesMax: takeBytesMax, waitMs, signal: ended })
        failures = 0
        if (ended.aborted) return
        takenAt = performance.now()
        this.#judge(turn, messages.length)
        for (const message of messages) {
          // What is left comes again.
          if (ended.aborted) return
          turn.progress.begin(message.position)
          if (turn.heldBack.follows(message)) continue
          const admitting = this.#admit(turn, message)?.catch(() => detach(turn.heldBack.hold(message, ended)))
          if (admitting !== undefined) await unless(admitting, ended)
        }
        crashPoint('queue.delivered')
      } catch (error) {
        if (endsLease(error)) return turn.life.end()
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
  #judge(turn: Turn, taken: number): void {
    if (this.#settled) return
    turn.delivered += taken
    const { askedAt, depth } = this.#context.looked()
    if (askedAt > turn.since) turn.before ??= depth
    if (taken > 0) turn.emptySince = null
    else turn.emptySince ??= performance.now()
    const quiet = turn.emptySince !== null && askedAt > turn.emptySince && depth <= turn.progress.span
    this.#settled = quiet || (turn.before !== null && turn.delivered > turn.before + undoneMax)
  }

  /** As `admit` of the context. */
  #admit(turn: Turn, message: QueueMessage): Promise<unknown> | null {
    let ended = false
    turn.open += 1
    const delivery: Delivery = {
      over: turn.life.signal,
      isInTheWay: () => turn.progress.doneBehind > doneBehindMax,
      end: (refusal) => {
        if (ended || turn.life.isOver) return
        ended = true
        if (refusal === undefined) this.#done(turn, message.position)
        else detach(this.#bury(turn, message, refusal))
      },
      leave: () => {
        if (!ended) turn.open -= 1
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
  async #bury(turn: Turn, message: QueueMessage, refusal: HeadraceError): Promise<void> {
    const { retryBaseMs, retryMaxMs } = this.#context
    for (let failures = 0; !turn.life.isOver; ) {
      try {
        await turn.lease.bury(message, { code: refusal.code, message: refusal.message, attempts: 1 })
        return this.#done(turn, message.position)
      } catch (error) {
        if (endsLease(error)) return turn.life.end()
        await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), turn.life.signal)
      }
    }
  }

  #done(turn: Turn, position: number): void {
    if (turn.life.isOver) return
    turn.open -= 1
    turn.doneSince ??= performance.now()
    if (turn.progress.finish(position)) turn.acknowledgements.ask()
  }

  /** Tries until the queue has heard it, or the lease is over. */
  async #acknowledge(turn: Turn): Promise<void> {
    const { retryBaseMs, retryMaxMs } = this.#context
    for (let failures = 0; turn.acknowledged < turn.progress.reached && !turn.life.isOver; ) {
      const position = turn.progress.reached
      const since = performance.now()
      try {
        crashPoint('queue.before-acknowledge')
        await turn.lease.acknowledge(position)
        crashPoint('queue.after-acknowledge')
        turn.acknowledged = position
        turn.doneSince = turn.progress.reached > position || turn.progress.span > 0 ? since : null
        return
      } catch (error) {
        if (endsLease(error)) turn.life.end()
        else await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), turn.life.signal)
      }
    }
  }

  /** Until everything that was admitted has ended or stays in the queue, or the lease is over. */
  async #drained(turn: Turn): Promise<void> {
    const isOver = (): boolean => turn.life.isOver || this.#draining.isOver
    while ((turn.open > 0 || turn.acknowledgements.isBusy) && !isOver()) await pause(drainLookMs, turn.life.signal)
  }

  #note(level: 'warn' | 'error', message: string): void {
    const { app, partition } = this.#context
    tell('headrace:notice', () => ({ app, level, message, details: { partition } }))
  }
}
