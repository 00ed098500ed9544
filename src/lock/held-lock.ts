/**
 * One key that is held: extends its lease, and knows when it may be over.
 *
 * States: held → released, or held → lost. Lost means: the engine said that the
 * lease is over, or an operator broke it, or the locks were closed, or the last
 * extension that is known to have worked is nearly `ttlMs` ago. That moment is counted on the
 * monotonic clock from when the call was *sent*, less a margin for clocks that
 * run at different rates, so it comes before the engine can give the lock to
 * somebody else. (Gray and Cheriton, "Leases", 1989, section 3.)
 *
 * The engine may come to extensions in any order, and the last one counts. So every
 * extension that may still arrive bounds the later ones: one that is on its way, and for
 * the rest of the lease one that had no answer. Only one that the engine has refused does not.
 *
 * A process that was stopped for longer than that cannot know it until it runs
 * again: only the fence in the database stops its writes.
 */
import { checkInteger } from '../std/options/bounds.ts'
import { detach } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { type LockEnd, type LockEngine, type LockRequest, ttlMsMax, ttlMsMin } from './contract.ts'
import type { LockClock } from './clock.ts'
import type { ReleaseRetrier } from './release-retry.ts'
import { wasRefused } from './acquire-errors.ts'

/** An extension is sent when this part of the lease is over. */
const extendShare = 1 / 3
/** Clocks of two machines may differ in rate by this much. */
const driftShare = 0.01
/** What a timer may be late, in milliseconds. */
const marginMs = 4

export interface Grant {
  readonly token: number
  /** When the engine may end the lease, on our clock. */
  readonly endsAt: number
  /** Whether a request may still be on its way. */
  readonly mayHavePendingRequest: () => boolean
  /** Whether an extension by the `ttlMs` of the request may still arrive. */
  readonly mayHavePendingExtension: boolean
}

/** The time that a lease is sure to have. */
interface LeaseTerm {
  /** When the engine may end it, on our clock. */
  readonly endsAt: number
  readonly ms: number
}

const termOf = (sentAt: number, ms: number): LeaseTerm => ({ endsAt: sentAt + ms, ms })
const earlier = (a: LeaseTerm, b: LeaseTerm): LeaseTerm => (b.endsAt < a.endsAt ? b : a)

export interface HeldLockOwner {
  readonly engine: LockEngine
  readonly clock: LockClock
  readonly releases: ReleaseRetrier
  /** A call on this key was sent at `sentAt`, when its last token was `tokenBefore`. */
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
  /** Why it was lost. */
  #reason: HeadraceError | null = null
  #term: LeaseTerm
  /** Extensions that wait for their answers, each with what its answer will prove. */
  readonly #pendingExtensions: { readonly ttlMs: number; guaranteed: LeaseTerm }[] = []
  /** The shortest extension that had no answer: the engine may still come to it, after any other. */
  #unconfirmedTtlMs: number
  /** The latest end that was asked for: until then a release is worth another try. */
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
    this.#arm()
  }

  /** False as soon as the lease may be over, even when no timer could run. */
  get held(): boolean {
    return this.#state === 'held' && this.#owner.clock.now() < this.#lostAt
  }

  /** What is left of the lease, in milliseconds, the margin taken off. */
  get remainingMs(): number {
    return this.#state === 'held' ? Math.max(0, this.#lostAt - this.#owner.clock.now()) : 0
  }

  get #lostAt(): number {
    return this.#term.endsAt - this.#term.ms * driftShare - marginMs
  }

  /** Extends now. Rejects with 'lease-lost', or with the error of the engine while the lease goes on. */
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
    // An extension can make the lease shorter, and the engine may carry it out without an answer.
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

  /** Ends it. True when it was held until now. */
  async release(): Promise<boolean> {
    if (this.#state !== 'held') return false
    const { releases, clock } = this.#owner
    const inTime = this.held
    this.#state = 'released'
    this.#disarm()
    this.#owner.onLockReleased(this)
    const sentAt = clock.now()
    const result = await releases.release(this.key, this.id, this.#releaseRetryUntil)
    if (this.#mayHavePendingRequest()) detach(releases.releaseUnconfirmed(this.key, this.id, this.#releaseRetryUntil))
    if (result === null) return inTime
    this.#owner.observeToken(this.key, result.tokenBefore, sentAt)
    return result.held && inTime
  }

  /** An operator took it away. */
  markBroken(): void {
    if (this.#state === 'held') this.#markLost('an operator broke it')
  }

  /** The locks are closed under its holder, who hears of it before the next one can have the key. */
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
    // Whatever the engine still has of it, or is yet to carry out, would only keep others waiting.
    detach(
      this.#owner.releases[this.#mayHavePendingRequest() ? 'releaseUnconfirmed' : 'release'](this.key, this.id, this.#releaseRetryUntil),
    )
    return reason
  }

  #arm(): void {
    if (this.#state !== 'held') return
    const at = this.#extending ? this.#lostAt : Math.min(this.#extendAt, this.#lostAt)
    if (this.#timer !== null && at === this.#timerAt) return
    this.#disarm()
    this.#timerAt = at
    // Node rounds down: a lease must be given up before its end, an extension may be early.
    this.#timer = this.#owner.clock.set(this.#tick, Math.max(1, Math.floor(at - this.#owner.clock.now())), 'idle')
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
      // Lost, or the engine did not answer: then again soon, as long as the lease lasts.
      this.#extendAt = this.#owner.clock.now() + Math.min(1_000, Math.max(10, this.#term.ms / 20))
    }
    this.#extending = false
    this.#arm()
  }
}
