/**
 * Enforces the limits on the calls of one command's `perform`. A call takes a *slot* from its start until its code has
 * returned, which may be long after its timeout.
 *
 * The rate limit spaces the calls evenly (the generic cell rate algorithm, ITU-T I.371). So it has no burst to remember,
 * and a new owner keeps the rate by waiting for one interval. A call takes its *turn* in the rate right before its code
 * runs, and again if the end of a process makes it run again. Calls that have waited for a process would otherwise
 * reach the service together.
 */
import type { PerformLimits } from '../../app/perform.ts'

/** Calls start with commits, so they may catch up on this much lost time. */
const toleranceMs = 50
/** `free` divides by the interval and `takeTurn` adds it up, and the two must agree. */
const roundingErrorMs = 0.1

interface Call {
  readonly tenant: string
}

export class CallLimiter {
  readonly limits: PerformLimits
  slotsTaken = 0
  readonly #slotsByTenant = new Map<string, number>()
  /** Zero without a rate limit. */
  readonly #intervalMs: number
  #nextStartAt: number
  /** The calls that have a slot, and have not taken their first turn yet. */
  readonly #beforeTurn = new Set<Call>()

  /** Each partition gets an equal share of the rate. `lastStartAt` is the latest time at which an earlier owner may have started a call. */
  constructor(limits: PerformLimits, partitionCount: number, lastStartAt = Number.NEGATIVE_INFINITY) {
    const { calls = Number.POSITIVE_INFINITY, seconds = 1 } = limits.rate ?? {}
    this.limits = limits
    // The interval includes the tolerance, so that no period has more calls than the limit.
    this.#intervalMs = (seconds * 1_000 + toleranceMs) / (Math.floor(calls / partitionCount) || calls / partitionCount)
    this.#nextStartAt = lastStartAt + this.#intervalMs
  }

  get nextStartAt(): number {
    return Math.ceil(this.#nextStartAt)
  }

  /** Returns how many calls may start now. */
  free(now: number): number {
    const slots = this.limits.concurrency - this.slotsTaken
    if (this.#intervalMs === 0) return slots
    return Math.min(slots, Math.floor(Math.min(-this.#msUntilTurn(now), toleranceMs) / this.#intervalMs) + 1 - this.#beforeTurn.size)
  }

  #msUntilTurn(now: number): number {
    // The clock may have been set back.
    this.#nextStartAt = Math.min(this.#nextStartAt, now + this.#intervalMs)
    return this.#nextStartAt - now
  }

  /** Returns 0 if the call has got its turn. Otherwise returns how long to wait before trying again, in milliseconds. */
  takeTurn(call: Call, now: number): number {
    const waitMs = this.#msUntilTurn(now)
    if (waitMs > roundingErrorMs) return Math.ceil(waitMs)
    this.#beforeTurn.delete(call)
    this.#nextStartAt = Math.max(this.#nextStartAt, now - toleranceMs) + this.#intervalMs
    return 0
  }

  freeFor(tenant: string): number {
    return this.limits.tenantConcurrency - (this.#slotsByTenant.get(tenant) ?? 0)
  }

  takeSlot(call: Call): void {
    this.#count(call.tenant, 1)
    if (this.#intervalMs > 0) this.#beforeTurn.add(call)
  }

  releaseSlot(call: Call): void {
    this.#count(call.tenant, -1)
    this.#beforeTurn.delete(call)
  }

  #count(tenant: string, change: 1 | -1): void {
    const slots = (this.#slotsByTenant.get(tenant) ?? 0) + change
    this.slotsTaken += change
    if (slots === 0) this.#slotsByTenant.delete(tenant)
    else this.#slotsByTenant.set(tenant, slots)
  }
}
