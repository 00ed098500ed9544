/**
 * Enforces the limits on the calls of one command's `perform`. A call takes a *slot* from its start until its code has
 * returned, which may be long after its timeout.
 *
 * The rate limit spaces the calls evenly (the generic cell rate algorithm, ITU-T I.371). So it has no burst to remember,
 * and a new owner exceeds the rate by at most one call, or by the calls of `toleranceMs`.
 */
import type { PerformLimits } from '../../app/perform.ts'

/** Calls start with commits, so they may catch up on this much lost time, in milliseconds. */
const toleranceMs = 50

export class CallLimiter {
  readonly limits: PerformLimits
  slotsTaken = 0
  readonly #slotsByTenant = new Map<string, number>()
  /** Zero without a rate limit. */
  readonly #intervalMs: number
  #nextStartAt = Number.NEGATIVE_INFINITY

  /** Each partition gets an equal share of the rate. */
  constructor(limits: PerformLimits, partitionCount: number) {
    const { rate } = limits
    this.limits = limits
    // The interval includes the tolerance, so that no period has more calls than the limit.
    this.#intervalMs = rate === undefined ? 0 : (partitionCount * (rate.seconds * 1_000 + toleranceMs)) / rate.calls
  }

  /** The time from which the rate allows the next call. */
  get nextStartAt(): number {
    return Math.ceil(this.#nextStartAt)
  }

  /** Returns how many calls may start now. */
  free(now: number): number {
    const slots = this.limits.concurrency - this.slotsTaken
    if (this.#intervalMs === 0) return slots
    // The clock may have been set back.
    this.#nextStartAt = Math.min(this.#nextStartAt, now + this.#intervalMs)
    return Math.min(slots, Math.floor(Math.min(now - this.#nextStartAt, toleranceMs) / this.#intervalMs) + 1)
  }

  freeFor(tenant: string): number {
    return this.limits.tenantConcurrency - (this.#slotsByTenant.get(tenant) ?? 0)
  }

  take(tenant: string, now: number): void {
    this.#count(tenant, 1)
    if (this.#intervalMs > 0) this.#nextStartAt = Math.max(this.#nextStartAt, now - toleranceMs) + this.#intervalMs
  }

  release(tenant: string): void {
    this.#count(tenant, -1)
  }

  #count(tenant: string, change: 1 | -1): void {
    const slots = (this.#slotsByTenant.get(tenant) ?? 0) + change
    this.slotsTaken += change
    if (slots === 0) this.#slotsByTenant.delete(tenant)
    else this.#slotsByTenant.set(tenant, slots)
  }
}
