/**
 * Which tenants have sent most commands lately, and how many of those were refused
 * because too much came. Callers may be any number of tenants, so only the busiest
 * are remembered.
 *
 * Edges refuse most of a flood by themselves (`edge/admission/throttle.ts`). The owner still
 * hears from each tenant that they hold back, but counts fewer refusals than clients get.
 */
import type { ErrorCode } from '../../std/errors/error-table.ts'

/** "Lately" is the span under way and the one before it, each of so many milliseconds. */
const windowMs = 5_000
/** Tenants that one span remembers. Past it the quieter half is forgotten. */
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
  /** The time that was counted, in milliseconds: 5 to 10 seconds, and less after a start. */
  readonly overMs: number
  /** Of all tenants. */
  readonly refused: number
  /** Those of them that a rate limit refused: the app had room for them. */
  readonly limited: number
  /** The one that sent most comes first. */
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

  /** `wasAdmitted`: the command was counted as taken, and had to go. */
  recordRefused(tenant: string, code: ErrorCode, wasAdmitted = false): void {
    if (!overloadCodes.has(code)) return
    const count = this.#countOf(tenant)
    if (wasAdmitted && count.taken > 0) count.taken -= 1
    count.refused += 1
    this.#window.refused += 1
    if (code === 'rate-limited') this.#window.limited += 1
  }

  /** To be called about once a second, so that no command has to read the clock. */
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
