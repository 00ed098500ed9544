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
import { checkWhole } from '../std/options/bounds.ts'
import { detach } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { type LockEnd, type LockEngine, type LockRequest, ttlMsMax, ttlMsMin } from './contract.ts'
import type { LockClock } from './clock.ts'
import type { Releases } from './release-retry.ts'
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
  readonly maybeAsked: () => boolean
  /** Whether an extension by the `ttlMs` of the request may still arrive. */
  readonly maybeExtended: boolean
}

/** The time that a lease is sure to have. */
interface Term {
  /** When the engine may end it, on our clock. */
  readonly endsAt: number
  readonly ms: number
}

const termOf = (sentAt: number, ms: number): Term => ({ endsAt: sentAt + ms, ms })
const earlier = (a: Term, b: Term): Term => (b.endsAt < a.endsAt ? b : a)

export interface HoldOwner {
  readonly engine: LockEngine
  readonly clock: LockClock
  readonly releases: Releases
  /** A call on this key was sent at `sentAt`, when its last token was `tokenBefore`. */
  seen(key: string, tokenBefore: number | null, sentAt: number): void
  lost(hold: Hold): void
  released(hold: Hold): void
}

export class Hold {
  readonly key: string
  readonly id: string
  readonly token: number
  readonly ttlMs: number
  readonly heldSince: number
  readonly #owner: HoldOwner
  readonly #extends: boolean
  readonly #maybeAsked: () => boolean
  #state: 'held' | 'lost' | 'released' = 'held'
  /** Why it was lost. */
  #reason: HeadraceError | null = null
  #term: Term
  /** Extensions that wait for their answers, each with what its answer will prove. */
  readonly #underWay: { readonly ttlMs: number; sure: Term }[] = []
  /** The shortest extension that had no answer: the engine may still come to it, after any other. */
  #unansweredMs: number
  /** The latest end that was asked for: until then a release is worth another try. */
  #keptUntil: number
  #extendAt: number
  #extending = false
  #timer: unknown = null
  #timerAt = Number.POSITIVE_INFINITY
  onLost: ((reason: HeadraceError) => void) | null = null

  constructor(owner: HoldOwner, { key, id, ttlMs }: LockRequest, grant: Grant, extend: boolean) {
    this.key = key
    this.id = id
    this.token = grant.token
    this.ttlMs = ttlMs
    this.#owner = owner
    this.#term = { endsAt: grant.endsAt, ms: ttlMs }
    this.#maybeAsked = grant.maybeAsked
    this.#unansweredMs = grant.maybeExtended ? ttlMs : Number.POSITIVE_INFINITY
    this.#keptUntil = grant.endsAt
    this.#extends = extend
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
    checkWhole('ttlMs', ttlMs, ttlMsMin, ttlMsMax)
    const { engine, clock } = this.#owner
    if (!this.held) throw this.#lose('it had expired')
    const sentAt = clock.now()
    const asked = termOf(sentAt, ttlMs)
    const call = { ttlMs, sure: termOf(sentAt, Math.min(ttlMs, this.#unansweredMs)) }
    for (const other of this.#underWay) {
      other.sure = earlier(other.sure, asked)
      call.sure = earlier(call.sure, termOf(sentAt, other.ttlMs))
    }
    this.#underWay.push(call)
    // An extension can make the lease shorter, and the engine may carry it out without an answer.
    if (asked.endsAt < this.#term.endsAt) this.#countWith(asked)
    this.#keptUntil = Math.max(this.#keptUntil, asked.endsAt)
    let end: LockEnd
    try {
      end = await engine.extend(this.key, this.id, this.token, ttlMs)
    } catch (error) {
      if (!wasRefused(error)) this.#unansweredMs = Math.min(this.#unansweredMs, ttlMs)
      throw error
    } finally {
      this.#underWay.splice(this.#underWay.indexOf(call), 1)
    }
    this.#owner.seen(this.key, end.tokenBefore, sentAt)
    if (this.#reason !== null) throw this.#reason
    if (this.#state !== 'held') return
    if (!end.held) throw this.#lose('the engine had ended it')
    this.#countWith(call.sure)
  }

  #countWith(term: Term): void {
    this.#term = term
    if (this.#extends) this.#extendAt = term.endsAt - term.ms * (1 - extendShare)
    this.#arm()
  }

  /** Ends it. True when it was held until now. */
  async release(): Promise<boolean> {
    if (this.#state !== 'held') return false
    const { releases, clock } = this.#owner
    const inTime = this.held
    this.#state = 'released'
    this.#disarm()
    this.#owner.released(this)
    const sentAt = clock.now()
    const end = await releases.giveBack(this.key, this.id, this.#keptUntil)
    if (this.#maybeAsked()) detach(releases.giveBackUnanswered(this.key, this.id, this.#keptUntil))
    if (end === null) return inTime
    this.#owner.seen(this.key, end.tokenBefore, sentAt)
    return end.held && inTime
  }

  /** An operator took it away. */
  broken(): void {
    if (this.#state === 'held') this.#lose('an operator broke it')
  }

  /** The locks are closed under its holder, who hears of it before the next one can have the key. */
  close(): Promise<boolean> {
    if (this.#state === 'held') {
      this.#reason = this.#lossFor('the locks were closed')
      this.onLost?.(this.#reason)
    }
    return this.release()
  }

  #lossFor(why: string): HeadraceError {
    return new HeadraceError(
      'lease-lost',
      `The lease of the lock ${JSON.stringify(this.key)} was lost: ${why}. Stop writing under this lease, take the lock again and start over.`,
      { details: { key: this.key, token: this.token } },
    )
  }

  #lose(why: string): HeadraceError {
    if (this.#state !== 'held') return this.#reason ?? this.#lossFor(why)
    const reason = this.#lossFor(why)
    this.#reason = reason
    this.#state = 'lost'
    this.#disarm()
    this.#owner.lost(this)
    this.onLost?.(reason)
    // Whatever the engine still has of it, or is yet to carry out, would only keep others waiting.
    detach(this.#owner.releases[this.#maybeAsked() ? 'giveBackUnanswered' : 'giveBack'](this.key, this.id, this.#keptUntil))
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
      this.#lose('it could not be extended in time')
    } else if (this.#extendAt - now < 1 && !this.#extending) {
      this.#extending = true
      detach(this.#extendSoon())
      this.#arm()
    } else {
      this.#arm()
    }
  }

  async #extendSoon(): Promise<void> {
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
