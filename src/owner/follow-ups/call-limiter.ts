/**
 * Enforces the limits on the calls of one command's `perform`. A call takes a *slot* from its start until its code has
 * returned, which may be long after its timeout.
 *
 * The rate limit spaces the calls evenly (the generic cell rate algorithm, ITU-T I.371). So it has no burst to remember,
 * and a new owner keeps the rate by waiting for one interval. A call counts toward the rate when it *reaches* the code
 * of `perform`, because calls that wait for a process would otherwise reach it together.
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
  #nextStartAt: number
  /** The number of calls that have a slot, and have not reached the code yet. */
  #onTheirWay = 0

  /** Each partition gets an equal share of the rate. `lastStartAt` is the latest time at which an earlier owner may have started a call. */
  constructor(limits: PerformLimits, partitionCount: number, lastStartAt = Number.NEGATIVE_INFINITY) {
    const { calls = Number.POSITIVE_INFINITY, seconds = 1 } = limits.rate ?? {}
    this.limits = limits
    // The interval includes the tolerance, so that no period has more calls than the limit.
    this.#intervalMs = (seconds * 1_000 + toleranceMs) / (Math.floor(calls / partitionCount) || calls / partitionCount)
    this.#nextStartAt = lastStartAt + this.#intervalMs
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
    return Math.min(slots, Math.floor(Math.min(now - this.#nextStartAt, toleranceMs) / this.#intervalMs) + 1 - this.#onTheirWay)
  }

  freeFor(tenant: string): number {
    return this.limits.tenantConcurrency - (this.#slotsByTenant.get(tenant) ?? 0)
  }

  /** Takes a slot. Returns the function to call when the call reaches the code, or has ended before that. */
  take(tenant: string): (now: number) => void {
    let isOnItsWay = this.#intervalMs > 0
    this.#count(tenant, 1)
    if (isOnItsWay) this.#onTheirWay += 1
    return (now) => {
      if (!isOnItsWay) return
      isOnItsWay = false
      this.#onTheirWay -= 1
      this.#nextStartAt = Math.max(this.#nextStartAt, now - toleranceMs) + this.#intervalMs
    }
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
