/** Renews the lease on a partition while the partition's messages are being handled. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { untilNextTickMs } from '../../../std/async/aligned-timer.ts'
import { type QueueLease, sharedPartition } from '../contract.ts'

/** After any other error, the call may be retried under the same lease. */
export function isLeaseEndedError(error: unknown): boolean {
  return HeadraceError.is(error) && ['lease-lost', 'fenced', 'queue-closed'].includes(error.code)
}

/**
 * Returns true if a database refused a handler's write because this lease epoch is outdated. A 'fenced' error for a
 * different token, such as the token of a lock, is an ordinary handler failure.
 */
export function isFenced(error: unknown, epoch: number): error is HeadraceError {
  return HeadraceError.is(error) && error.code === 'fenced' && error.details?.['token'] === epoch
}

/** The delay before a failed renewal is retried, while fetched messages wait for the lease to be confirmed. */
const renewRetryMs = 200

export interface LeaseRenewal {
  /**
   * True if fetched messages may be passed to the handler. It is false for an ordered partition whose lease may have
   * expired, for example after the process was paused, because another consumer may already be further ahead. The
   * engine's next response shows whether the lease is still held.
   */
  readonly isConfirmedHeld: boolean
  /**
   * Checks with the engine that the lease is still held, if it may have expired. Call this before a write that the
   * engine does not guard with the lease. Rejects with 'lease-lost' if the lease is lost.
   */
  confirm(): Promise<void>
  stop(): void
}

/**
 * Extends the lease periodically until the renewal is stopped or the lease is lost. Calls `onHeld` or `onLost`,
 * depending on the engine's response. Only the engine knows whether a lease has ended, so a late renewal alone does not
 * mean that the lease is lost.
 *
 * There is one exception. If the engine does not respond for the whole duration of the lease, another consumer may
 * acquire the partition. For an ordered partition, the lease is then treated as lost, so that work stops before the
 * order is violated.
 */
export function startLeaseRenewal(lease: QueueLease, ttlMs: number, onLost: () => void, onHeld: () => void = () => {}): LeaseRenewal {
  const isOrdered = lease.partition !== sharedPartition
  const intervalMs = ttlMs / 3
  /** The time at which the latest successful renewal was sent, or at which the lease was received. */
  let renewedAt = performance.now()
  /** Like `renewedAt`, but on the wall clock. The monotonic clock does not advance while the machine sleeps. */
  let renewedAtWall = Date.now()
  /**
   * A lease on an ordered partition is not trusted until the engine has confirmed it again. If the process was paused,
   * it may have received the lease long after the engine granted it.
   */
  let isConfirmed = !isOrdered
  const isRenewalOverdue = (): boolean => isOrdered && performance.now() - renewedAt > ttlMs
  const isConfirmedHeld = (): boolean => isConfirmed && !isRenewalOverdue()
  const extend = async (): Promise<boolean> => {
    // On RabbitMQ, `extend` does not contact the broker, which may have reassigned the lease in the meantime. An empty `record`
    // call forces a round trip to the broker.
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
        // Retry soon, because no handler can start until the lease is confirmed.
        else if (!isConfirmedHeld()) cancelRetry = lifetime.after(Math.min(intervalMs, renewRetryMs), 'busy', renew)
      },
    )
  }
  /**
   * A clock adjustment has the same symptom as sleep, so this only triggers a check with the engine, and never marks
   * the lease as lost.
   */
  const mayHaveSlept = (): boolean => isOrdered && Date.now() - renewedAtWall > ttlMs
  let lastTickAt = renewedAt
  let resumedAt = Number.NEGATIVE_INFINITY
  /** After a pause of the process, responses from the engine may have arrived without being read yet. */
  const hasPaused = (now: number): boolean => now - lastTickAt > intervalMs * 1.5
  const isExpired = (now: number): boolean => !hasPaused(now) && now - resumedAt >= intervalMs && isRenewalOverdue()
  /**
   * Marks the lease as lost when it expires, if it expires before the next renewal tick. A timer may fire early, so
   * this function reschedules itself if time is left.
   */
  const watchExpiry = (): void => {
    const now = performance.now()
    const leftMs = renewedAt + ttlMs - now
    if (isExpired(now)) markLost()
    else if (isOrdered && leftMs >= 0 && leftMs < intervalMs) lifetime.after(Math.floor(leftMs) + 1, 'busy', watchExpiry)
  }
  const tick = (): void => {
    lifetime.after(untilNextTickMs(intervalMs), 'busy', tick)
    const now = performance.now()
    // The lease must not be treated as expired straight after a pause. The next tick may follow immediately, before the
    // engine has had time to respond.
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
