/**
 * Counts the recent commands of each tenant, and how many of them were refused because of an overload or a rate limit.
 * The number of tenants is unbounded, so only the busiest tenants are tracked.
 */
import type { ErrorCode } from '../../std/errors/error-table.ts'

/**
 * The length of a time window in which each tenant's commands are counted, in milliseconds. The recent counts cover the
 * current window and the previous window.
 */
const windowMs = 5_000
/**
 * The maximum number of tenants whose commands are counted in one time window. At this limit, the counts of the less
 * active half of the tenants are deleted.
 */
const tenantsMax = 1_000

const overloadCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['overloaded', 'queue-full', 'queue-slow', 'rate-limited'])

interface Count {
  taken: number
  refused: number
}

export interface TenantCount extends Readonly<Count> {
  readonly tenant: string
}

export interface RecentTenantCounts {
  /** The period that the counts cover, in milliseconds. It is 5 to 10 seconds, or less just after startup. */
  readonly overMs: number
  /** The number of refused commands, summed over all tenants. */
  readonly refused: number
  /** How many of the refused commands were refused by a rate limit, and not for lack of capacity. */
  readonly limited: number
  /** The busiest tenants, in descending order of the number of commands sent. */
  readonly greediest: readonly TenantCount[]
}

const totalSent = ({ taken, refused }: Count): number => taken + refused
const newWindow = (since: number) => ({ since, refused: 0, limited: 0, tenants: new Map<string, Count>() })

export class TenantCounts {
  readonly #now: () => number
  #window: ReturnType<typeof newWindow>
  #previousWindow: ReturnType<typeof newWindow>

  /** `now` is a monotonic clock, in milliseconds. */
  constructor(now: () => number = () => performance.now()) {
    this.#now = now
    this.#window = newWindow(now())
    this.#previousWindow = newWindow(now())
  }

  recordAdmitted(tenant: string): void {
    this.#countOf(tenant).taken += 1
  }

  /** Counts a refusal that was caused by an overload or a rate limit. */
  recordRefused(tenant: string, code: ErrorCode): void {
    if (!overloadCodes.has(code)) return
    this.#countOf(tenant).refused += 1
    this.#window.refused += 1
    if (code === 'rate-limited') this.#window.limited += 1
  }

  /**
   * Starts a new time window for the per-tenant command counts if the current window has ended. Call this about once a
   * second, so that counting a command does not have to read the clock.
   */
  tick(): void {
    const now = this.#now()
    if (now - this.#window.since < windowMs) return
    this.#previousWindow = this.#window
    this.#window = newWindow(now)
  }

  read(limit: number): RecentTenantCounts {
    const sums = new Map<string, TenantCount>()
    for (const [tenant, count] of [...this.#previousWindow.tenants, ...this.#window.tenants]) {
      const { taken = 0, refused = 0 } = sums.get(tenant) ?? {}
      sums.set(tenant, { tenant, taken: taken + count.taken, refused: refused + count.refused })
    }
    return {
      overMs: this.#now() - this.#previousWindow.since,
      refused: this.#previousWindow.refused + this.#window.refused,
      limited: this.#previousWindow.limited + this.#window.limited,
      greediest: [...sums.values()].sort((a, b) => totalSent(b) - totalSent(a)).slice(0, limit),
    }
  }

  #countOf(tenant: string): Count {
    const known = this.#window.tenants.get(tenant)
    if (known !== undefined) return known
    if (this.#window.tenants.size >= tenantsMax)
      this.#window.tenants = new Map([...this.#window.tenants].sort(([, a], [, b]) => totalSent(b) - totalSent(a)).slice(0, tenantsMax / 2))
    const count = { taken: 0, refused: 0 }
    this.#window.tenants.set(tenant, count)
    return count
  }
}
