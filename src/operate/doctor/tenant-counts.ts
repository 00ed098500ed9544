/**
 * Counts the recent commands of each tenant, and how many of them were refused because of an overload or a rate limit.
 * The number of tenants is unbounded, so only the busiest tenants are tracked.
 */
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { RollingWindow } from '../../std/collections/rolling-window.ts'

/** At this many tenants in one period, the counts of the less active half are deleted. */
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
  /** The counts cover 5 to 10 seconds, or less just after startup. */
  readonly overMs: number
  /** Summed over all tenants. */
  readonly refused: number
  /** How many of the refused commands were refused by a rate limit, and not for lack of capacity. */
  readonly limited: number
  /** The tenant that sent the most commands is first. */
  readonly greediest: readonly TenantCount[]
}

const totalSent = ({ taken, refused }: Count): number => taken + refused
const newPeriod = () => ({ refused: 0, limited: 0, tenants: new Map<string, Count>() })
type Period = ReturnType<typeof newPeriod>

export class TenantCounts {
  readonly #now: () => number
  readonly #window: RollingWindow<Period>

  /** `now` is a monotonic clock. */
  constructor(now: () => number = () => performance.now()) {
    this.#now = now
    this.#window = new RollingWindow(5_000, 2, now(), newPeriod)
  }

  recordAdmitted(tenant: string): void {
    countOf(this.#window.at(this.#now()), tenant).taken += 1
  }

  recordRefused(tenant: string, code: ErrorCode): void {
    if (!overloadCodes.has(code)) return
    const period = this.#window.at(this.#now())
    countOf(period, tenant).refused += 1
    period.refused += 1
    if (code === 'rate-limited') period.limited += 1
  }

  read(limit: number): RecentTenantCounts {
    const { periods, overMs } = this.#window.read(this.#now())
    const sums = new Map<string, TenantCount>()
    for (const [tenant, count] of periods.flatMap(({ tenants }) => [...tenants])) {
      const { taken = 0, refused = 0 } = sums.get(tenant) ?? {}
      sums.set(tenant, { tenant, taken: taken + count.taken, refused: refused + count.refused })
    }
    return {
      overMs,
      refused: periods.reduce((sum, { refused }) => sum + refused, 0),
      limited: periods.reduce((sum, { limited }) => sum + limited, 0),
      greediest: [...sums.values()].sort((a, b) => totalSent(b) - totalSent(a)).slice(0, limit),
    }
  }
}

function countOf(period: Period, tenant: string): Count {
  const known = period.tenants.get(tenant)
  if (known !== undefined) return known
  if (period.tenants.size >= tenantsMax)
    period.tenants = new Map([...period.tenants].sort(([, a], [, b]) => totalSent(b) - totalSent(a)).slice(0, tenantsMax / 2))
  const count = { taken: 0, refused: 0 }
  period.tenants.set(tenant, count)
  return count
}
