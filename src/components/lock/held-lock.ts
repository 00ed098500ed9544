/**
 * One held lock key. Extends the key's lease, and detects when the lease may have expired.
 *
 * The state changes from held to released, or from held to lost. A lock is lost in these cases:
 * - The engine reports that the lease has ended.
 * - An operator breaks the lease.
 * - The locks are closed.
 * - Nearly `ttlMs` has passed since the last confirmed extension. This time is measured on the monotonic clock from
 *   when the call was *sent*, minus a margin for clock drift. So the holder gives up before the engine can grant the
 *   lock to another caller. (Gray and Cheriton, "Leases", 1989, section 3.)
 *
 * The engine may execute extensions in any order, and the last one executed determines the expiry. So every extension
 * that may still reach the engine limits how long later extensions can be trusted. This applies to an extension in
 * flight, and, for the rest of the lease, to an extension that got no response. It does not apply to an extension that
 * the engine has refused.
 *
 * A process that is paused beyond its lease cannot notice the loss until it resumes. Only the fence in the database
 * stops the writes of such a process.
 */
import { checkInteger } from '../../std/options/bounds.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type LockEnd, type LockEngine, type LockRequest, ttlMsMax, ttlMsMin } from './contract.ts'
import type { LockClock } from './clock.ts'
import type { ReleaseRetrier } from './release-retrier.ts'
import { wasRefused } from './acquire-errors.ts'

/** An extension is sent when this fraction of the lease has elapsed. */
const extendShare = 1 / 3
/** The largest assumed difference between the clock rates of two machines, as a fraction. */
const driftShare = 0.01
/** Allows for a timer that fires late. */
const marginMs = 4

export interface Grant {
  readonly token: number
  /** The earliest time at which the engine may expire the lease, on this process's clock. */
  readonly endsAt: number
  readonly mayHavePendingRequest: () => boolean
  /** True if an earlier extension may still reach the engine. It asks for the same `ttlMs` as the original request. */
  readonly mayHavePendingExtension: boolean
}

/** The period for which a lease is guaranteed to be valid. */
interface LeaseTerm {
  /** The earliest time at which the engine may expire the lease, on this process's clock. */
  readonly endsAt: number
  readonly ms: number
}

const termOf = (sentAt: number, ms: number): LeaseTerm => ({ endsAt: sentAt + ms, ms })
const earlier = (a: LeaseTerm, b: LeaseTerm): LeaseTerm => (b.endsAt < a.endsAt ? b : a)

export interface HeldLockOwner {
  readonly engine: LockEngine
  readonly clock: LockClock
  readonly releases: ReleaseRetrier
  /** Records that the key's last token was `tokenBefore` when the engine executed a call that was sent at `sentAt`. */
  observeToken(key: string, tokenBefore: number | null, sentAt: number): void
  onLockLost(lock: HeldLock): void
  onLockReleased(lock: HeldLock): void
}

export class HeldLock {
  readonly key: string
  readonly id: string
  readonly token: number
  readonly ttlMs: number
  readonly heldSince: number
  readonly #owner: HeldLockOwner
  readonly #autoExtends: boolean
  readonly #mayHavePendingRequest: () => boolean
  #state: 'held' | 'lost' | 'released' = 'held'
  #reason: HeadraceError | null = null
  #term: LeaseTerm
  /** Each extension in flight, with the term that a successful response will guarantee. */
  readonly #pendingExtensions: { readonly ttlMs: number; guaranteed: LeaseTerm }[] = []
  /** The shortest `ttlMs` of the extensions that got no response. */
  #unconfirmedTtlMs: number
  /** The latest expiry that was requested for this lease. A failed release is retried until this time. */
  #releaseRetryUntil: number
  #extendAt: number
  #extending = false
  #timer: unknown = null
  #timerAt = Number.POSITIVE_INFINITY
  onLost: ((reason: HeadraceError) => void) | null = null

  constructor(owner: HeldLockOwner, { key, id, ttlMs }: LockRequest, grant: Grant, extend: boolean) {
    this.key = key
    this.id = id
    this.token = grant.token
    this.ttlMs = ttlMs
    this.#owner = owner
    this.#term = { endsAt: grant.endsAt, ms: ttlMs }
    this.#mayHavePendingRequest = grant.mayHavePendingRequest
    this.#unconfirmedTtlMs = grant.mayHavePendingExtension ? ttlMs : Number.POSITIVE_INFINITY
    this.#releaseRetryUntil = grant.endsAt
    this.#autoExtends = extend
    this.#extendAt = extend ? grant.endsAt - ttlMs * (1 - extendShare) : Number.POSITIVE_INFINITY
    this.heldSince = owner.clock.now()
    this.#arm(this.heldSince)
  }

  /** False as soon as the lease may have expired, even if no timer has had a chance to run. */
  get held(): boolean {
    return this.#state === 'held' && this.#owner.clock.now() < this.#lostAt
  }

  /** The remaining time of the lease minus the safety margin, in milliseconds. */
  get remainingMs(): number {
    return this.#state === 'held' ? Math.max(0, this.#lostAt - this.#owner.clock.now()) : 0
  }

  get #lostAt(): number {
    return this.#term.endsAt - this.#term.ms * driftShare - marginMs
  }

  /** Rejects with 'lease-lost' if the lease has ended. After any other error, the lease remains held. */
  async extend(ttlMs: number = this.ttlMs): Promise<void> {
    checkInteger('ttlMs', ttlMs, ttlMsMin, ttlMsMax)
    const { engine, clock } = this.#owner
    if (!this.held) throw this.#markLost('it had expired')
    const sentAt = clock.now()
    const requested = termOf(sentAt, ttlMs)
    const call = { ttlMs, guaranteed: termOf(sentAt, Math.min(ttlMs, this.#unconfirmedTtlMs)) }
    for (const other of this.#pendingExtensions) {
      other.guaranteed = earlier(other.guaranteed, requested)
      call.guaranteed = earlier(call.guaranteed, termOf(sentAt, other.ttlMs))
    }
    this.#pendingExtensions.push(call)
    // An extension can shorten the lease. Assume the shorter term immediately, because the engine may execute the extension even
    // if no response arrives.
    if (requested.endsAt < this.#term.endsAt) this.#setTerm(requested)
    this.#releaseRetryUntil = Math.max(this.#releaseRetryUntil, requested.endsAt)
    let result: LockEnd
    try {
      result = await engine.extend(this.key, this.id, this.token, ttlMs)
    } catch (error) {
      if (!wasRefused(error)) this.#unconfirmedTtlMs = Math.min(this.#unconfirmedTtlMs, ttlMs)
      throw error
    } finally {
      this.#pendingExtensions.splice(this.#pendingExtensions.indexOf(call), 1)
    }
    this.#owner.observeToken(this.key, result.tokenBefore, sentAt)
    if (this.#reason !== null) throw this.#reason
    if (this.#state !== 'held') return
    if (!result.held) throw this.#markLost('the engine had ended it')
    this.#setTerm(call.guaranteed)
  }

  #setTerm(term: LeaseTerm): void {
    this.#term = term
    if (this.#autoExtends) this.#extendAt = term.endsAt - term.ms * (1 - extendShare)
    this.#arm()
  }

  /** Returns true if the lock was held until this call. */
  async release(): Promise<boolean> {
    if (this.#state !== 'held') return false
    const { releases, clock } = this.#owner
    const sentAt = clock.now()
    const inTime = sentAt < this.#lostAt
    this.#state = 'released'
    this.#disarm()
    this.#owner.onLockReleased(this)
    const result = await releases.release(this.key, this.id, this.#releaseRetryUntil)
    if (this.#mayHavePendingRequest()) detach(releases.releaseUnconfirmed(this.key, this.id, this.#releaseRetryUntil))
    if (result === null) return inTime
    this.#owner.observeToken(this.key, result.tokenBefore, sentAt)
    return result.held && inTime
  }

  markBroken(): void {
    if (this.#state === 'held') this.#markLost('an operator broke it')
  }

  /** Notifies the holder before the next waiter can acquire the key. */
  close(): Promise<boolean> {
    if (this.#state === 'held') {
      this.#reason = this.#leaseLostError('the locks were closed')
      this.onLost?.(this.#reason)
    }
    return this.release()
  }

  #leaseLostError(why: string): HeadraceError {
    return new HeadraceError(
      'lease-lost',
      `The lease of the lock ${JSON.stringify(this.key)} was lost: ${why}. Stop writing under this lease, take the lock again and start over.`,
      { details: { key: this.key, token: this.token } },
    )
  }

  #markLost(why: string): HeadraceError {
    if (this.#state !== 'held') return this.#reason ?? this.#leaseLostError(why)
    const reason = this.#leaseLostError(why)
    this.#reason = reason
    this.#state = 'lost'
    this.#disarm()
    this.#owner.onLockLost(this)
    this.onLost?.(reason)
    // Release the lock even though it counts as lost. The engine may still have the lease, or may be about to grant or extend it,
    // and that would block other callers.
    detach(
      this.#owner.releases[this.#mayHavePendingRequest() ? 'releaseUnconfirmed' : 'release'](this.key, this.id, this.#releaseRetryUntil),
    )
    return reason
  }

  #arm(now = this.#owner.clock.now()): void {
    if (this.#state !== 'held') return
    const at = this.#extending ? this.#lostAt : Math.min(this.#extendAt, this.#lostAt)
    if (this.#timer !== null && at === this.#timerAt) return
    this.#disarm()
    this.#timerAt = at
    // Round the timer's delay down, as Node.js does. A lease must be given up before it expires, and an early extension is harmless.
    this.#timer = this.#owner.clock.set(this.#tick, Math.max(1, Math.floor(at - now)), 'idle')
  }

  #disarm(): void {
    if (this.#timer !== null) this.#owner.clock.clear(this.#timer)
    this.#timer = null
  }

  #tick = (): void => {
    this.#timer = null
    const now = this.#owner.clock.now()
    if (this.#lostAt - now < 1) {
      this.#markLost('it could not be extended in time')
    } else if (this.#extendAt - now < 1 && !this.#extending) {
      this.#extending = true
      detach(this.#autoExtend())
      this.#arm()
    } else {
      this.#arm()
    }
  }

  async #autoExtend(): Promise<void> {
    try {
      await this.extend()
    } catch {
      // Retry soon, unless the lease is lost.
      this.#extendAt = this.#owner.clock.now() + Math.min(1_000, Math.max(10, this.#term.ms / 20))
    }
    this.#extending = false
    this.#arm()
  }
}
