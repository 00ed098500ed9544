/** Keeping the lease of a partition while its messages are handled. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { untilBeatMs } from '../../std/async/aligned-timer.ts'
import { type QueueLease, sharedPartition } from '../contract.ts'

/** Whether a call of the lease says that it is gone: whatever else fails may be tried again under it. */
export function endsLease(error: unknown): boolean {
  return HeadraceError.is(error) && ['lease-lost', 'fenced', 'queue-closed'].includes(error.code)
}

/** Whether a database refuses what a handler writes under this epoch. The errors of other leases, such as those of locks, are failures like any other. */
export function isFenced(error: unknown, epoch: number): error is HeadraceError {
  return HeadraceError.is(error) && error.code === 'fenced' && error.details?.['token'] === epoch
}

/** When the engine could not answer whether a lease is held, and messages wait for that. */
const askAgainMs = 200

export interface KeptLease {
  /**
   * Whether messages that were taken may be given out. Not in an ordered partition
   * whose lease may have run out, as after the process stood still: somebody
   * else may be further. The next answer of the engine tells.
   */
  readonly isSure: boolean
  /** Before what the engine keeps under no lease. Asks it if the lease may have run out; rejects with 'lease-lost'. */
  confirm(): Promise<void>
  stop(): void
}

/**
 * Extends the lease until it is stopped or lost, and calls `onHeld` or `onLost` as the
 * engine answers. Only the engine knows whether a lease is over; that this process
 * was late says nothing. One case is left: while the engine does not answer for as
 * long as the lease lasts, somebody else may get the partition. Where messages have
 * an order, the lease is then lost as well, and the work stops before harm is done.
 */
export function keepLease(lease: QueueLease, ttlMs: number, onLost: () => void, onHeld: () => void = () => {}): KeptLease {
  const isOrdered = lease.partition !== sharedPartition
  const everyMs = ttlMs / 3
  /** When the call was made that the engine has answered last; before that, when the lease came. */
  let heldAt = performance.now()
  /** The same on the wall clock: the other one stands still while the machine sleeps. */
  let heldAtWall = Date.now()
  /** The lease may have come long after the engine gave it: the process stood still in between. */
  let isConfirmed = !isOrdered
  const isSilent = (): boolean => isOrdered && performance.now() - heldAt > ttlMs
  const isSure = (): boolean => isConfirmed && !isSilent()
  const extend = async (): Promise<boolean> => {
    // RabbitMQ extends a lease without a word to the broker, which may have given it away meanwhile. A record it has to keep.
    if (!isSure()) await lease.record([])
    return lease.extend()
  }
  const life = new Lifetime(() => new HeadraceError('lease-lost', 'The lease of this partition has ended.'))
  const lose = (): void => {
    if (life.isOver) return
    life.end()
    onLost()
  }
  let cancelSoon = (): void => {}
  const ask = (): void => {
    const [askedAt, askedAtWall] = [performance.now(), Date.now()]
    extend().then(
      (held) => {
        if (!held) return lose()
        if (askedAt >= heldAt) [heldAt, heldAtWall] = [askedAt, askedAtWall]
        isConfirmed = true
        if (!life.isOver) onHeld()
      },
      (error: unknown) => {
        cancelSoon()
        if (endsLease(error)) lose()
        // Messages wait for the answer.
        else if (!isSure()) cancelSoon = life.after(Math.min(everyMs, askAgainMs), 'busy', ask)
      },
    )
  }
  /** A clock that was set looks the same, so the engine is asked, and nothing is lost by this alone. */
  const mayHaveSlept = (): boolean => isOrdered && Date.now() - heldAtWall > ttlMs
  let beatAt = heldAt
  let wokeAt = Number.NEGATIVE_INFINITY
  /** After a pause of the process, answers may have come that are not read yet. */
  const hasPaused = (now: number): boolean => now - beatAt > everyMs * 1.5
  const isExpired = (now: number): boolean => !hasPaused(now) && now - wokeAt >= everyMs && isSilent()
  /** Loses the lease at its end, if that comes before the next beat. A timer may fire early, so this sets the next one. */
  const watchEnd = (): void => {
    const now = performance.now()
    const leftMs = heldAt + ttlMs - now
    if (isExpired(now)) lose()
    else if (isOrdered && leftMs >= 0 && leftMs < everyMs) life.after(Math.floor(leftMs) + 1, 'busy', watchEnd)
  }
  const beat = (): void => {
    life.after(untilBeatMs(everyMs), 'busy', beat)
    const now = performance.now()
    // The next beat may follow at once.
    if (hasPaused(now)) wokeAt = now
    beatAt = now
    if (mayHaveSlept()) isConfirmed = false
    watchEnd()
    if (!life.isOver) ask()
  }
  life.after(untilBeatMs(everyMs), 'busy', beat)
  if (!isConfirmed) ask()
  return {
    get isSure() {
      if (!isSure()) return false
      if (!mayHaveSlept()) return true
      isConfirmed = false
      if (!life.isOver) ask()
      return false
    },
    async confirm() {
      const mayBeOver = performance.now() - heldAt > ttlMs || Date.now() - heldAtWall > ttlMs
      if (!life.isOver && mayBeOver && !(await extend())) lose()
      life.check()
    },
    stop: () => life.end(),
  }
}
