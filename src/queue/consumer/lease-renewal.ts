/** Keeping the lease of a partition while its messages are handled. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { untilNextTickMs } from '../../std/async/aligned-timer.ts'
import { type QueueLease, sharedPartition } from '../contract.ts'

/** Whether a call of the lease says that it is gone: whatever else fails may be tried again under it. */
export function isLeaseEndedError(error: unknown): boolean {
  return HeadraceError.is(error) && ['lease-lost', 'fenced', 'queue-closed'].includes(error.code)
}

/** Whether a database refuses what a handler writes under this epoch. The errors of other leases, such as those of locks, are failures like any other. */
export function isFenced(error: unknown, epoch: number): error is HeadraceError {
  return HeadraceError.is(error) && error.code === 'fenced' && error.details?.['token'] === epoch
}

/** When the engine could not answer whether a lease is held, and messages wait for that. */
const renewRetryMs = 200

export interface LeaseRenewal {
  /**
   * Whether messages that were taken may be given out. Not in an ordered partition
   * whose lease may have run out, as after the process stood still: somebody
   * else may be further. The next answer of the engine tells.
   */
  readonly isConfirmedHeld: boolean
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
export function startLeaseRenewal(lease: QueueLease, ttlMs: number, onLost: () => void, onHeld: () => void = () => {}): LeaseRenewal {
  const isOrdered = lease.partition !== sharedPartition
  const intervalMs = ttlMs / 3
  /** When the call was made that the engine has answered last; before that, when the lease came. */
  let renewedAt = performance.now()
  /** The same on the wall clock: the other one stands still while the machine sleeps. */
  let renewedAtWall = Date.now()
  /** The lease may have come long after the engine gave it: the process stood still in between. */
  let isConfirmed = !isOrdered
  const isRenewalOverdue = (): boolean => isOrdered && performance.now() - renewedAt > ttlMs
  const isConfirmedHeld = (): boolean => isConfirmed && !isRenewalOverdue()
  const extend = async (): Promise<boolean> => {
    // RabbitMQ extends a lease without a word to the broker, which may have given it away meanwhile. A record it has to keep.
    if (!isConfirmedHeld()) await lease.record([])
    return lease.extend()
  }
  const lifetime = new Lifetime(() => new HeadraceError('lease-lost', 'The lease of this partition has ended.'))
  const markLost = (): void => {
    if (lifetime.isClosed) return
    lifetime.end()
    onLost()
  }
  let cancelRetry = (): void => {}
  const renew = (): void => {
    const [sentAt, sentAtWall] = [performance.now(), Date.now()]
    extend().then(
      (held) => {
        if (!held) return markLost()
        if (sentAt >= renewedAt) [renewedAt, renewedAtWall] = [sentAt, sentAtWall]
        isConfirmed = true
        if (!lifetime.isClosed) onHeld()
      },
      (error: unknown) => {
        cancelRetry()
        if (isLeaseEndedError(error)) markLost()
        // Messages wait for the answer.
        else if (!isConfirmedHeld()) cancelRetry = lifetime.after(Math.min(intervalMs, renewRetryMs), 'busy', renew)
      },
    )
  }
  /** A clock that was set looks the same, so the engine is asked, and nothing is lost by this alone. */
  const mayHaveSlept = (): boolean => isOrdered && Date.now() - renewedAtWall > ttlMs
  let lastTickAt = renewedAt
  let resumedAt = Number.NEGATIVE_INFINITY
  /** After a pause of the process, answers may have come that are not read yet. */
  const hasPaused = (now: number): boolean => now - lastTickAt > intervalMs * 1.5
  const isExpired = (now: number): boolean => !hasPaused(now) && now - resumedAt >= intervalMs && isRenewalOverdue()
  /** Loses the lease at its end, if that comes before the next beat. A timer may fire early, so this sets the next one. */
  const watchExpiry = (): void => {
    const now = performance.now()
    const leftMs = renewedAt + ttlMs - now
    if (isExpired(now)) markLost()
    else if (isOrdered && leftMs >= 0 && leftMs < intervalMs) lifetime.after(Math.floor(leftMs) + 1, 'busy', watchExpiry)
  }
  const tick = (): void => {
    lifetime.after(untilNextTickMs(intervalMs), 'busy', tick)
    const now = performance.now()
    // The next beat may follow at once.
    if (hasPaused(now)) resumedAt = now
    lastTickAt = now
    if (mayHaveSlept()) isConfirmed = false
    watchExpiry()
    if (!lifetime.isClosed) renew()
  }
  lifetime.after(untilNextTickMs(intervalMs), 'busy', tick)
  if (!isConfirmed) renew()
  return {
    get isConfirmedHeld() {
      if (!isConfirmedHeld()) return false
      if (!mayHaveSlept()) return true
      isConfirmed = false
      if (!lifetime.isClosed) renew()
      return false
    },
    async confirm() {
      const mayBeExpired = performance.now() - renewedAt > ttlMs || Date.now() - renewedAtWall > ttlMs
      if (!lifetime.isClosed && mayBeExpired && !(await extend())) markLost()
      lifetime.throwIfClosed()
    },
    stop: () => lifetime.end(),
  }
}
