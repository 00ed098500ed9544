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
const spanMs = 5_000
/** Tenants that one span remembers. Past it the quieter half is forgotten. */
const tenantsMax = 1_000

const ofTooMuch: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['overloaded', 'queue-full', 'queue-slow', 'rate-limited'])

interface Count {
  taken: number
  refused: number
}

export interface TenantCount extends Readonly<Count> {
  readonly tenant: string
}

export interface TenantsLately {
  /** The time that was counted, in milliseconds: 5 to 10 seconds, and less after a start. */
  readonly overMs: number
  /** Of all tenants. */
  readonly refused: number
  /** Those of them that a rate limit refused: the app had room for them. */
  readonly limited: number
  /** The one that sent most comes first. */
  readonly greediest: readonly TenantCount[]
}

const sent = ({ taken, refused }: Count): number => taken + refused
const newSpan = (since: number) => ({ since, refused: 0, limited: 0, tenants: new Map<string, Count>() })

export class TenantCounts {
  readonly #now: () => number
  #span: ReturnType<typeof newSpan>
  #before: ReturnType<typeof newSpan>

  /** `now` is a monotonic clock, in milliseconds. */
  constructor(now: () => number = () => performance.now()) {
    this.#now = now
    this.#span = newSpan(now())
    this.#before = newSpan(now())
  }

  taken(tenant: string): void {
    this.#countOf(tenant).taken += 1
  }

  /** `wasTaken`: the command was counted as taken, and had to go. */
  refused(tenant: string, code: ErrorCode, wasTaken = false): void {
    if (!ofTooMuch.has(code)) return
    const count = this.#countOf(tenant)
    if (wasTaken && count.taken > 0) count.taken -= 1
    count.refused += 1
    this.#span.refused += 1
    if (code === 'rate-limited') this.#span.limited += 1
  }

  /** To be called about once a second, so that no command has to read the clock. */
  tick(): void {
    const now = this.#now()
    if (now - this.#span.since < spanMs) return
    this.#before = this.#span
    this.#span = newSpan(now)
  }

  read(limit: number): TenantsLately {
    const sums = new Map<string, TenantCount>()
    for (const [tenant, count] of [...this.#before.tenants, ...this.#span.tenants]) {
      const { taken = 0, refused = 0 } = sums.get(tenant) ?? {}
      sums.set(tenant, { tenant, taken: taken + count.taken, refused: refused + count.refused })
    }
    return {
      overMs: this.#now() - this.#before.since,
      refused: this.#before.refused + this.#span.refused,
      limited: this.#before.limited + this.#span.limited,
      greediest: [...sums.values()].sort((a, b) => sent(b) - sent(a)).slice(0, limit),
    }
  }

  #countOf(tenant: string): Count {
    const known = this.#span.tenants.get(tenant)
    if (known !== undefined) return known
    if (this.#span.tenants.size >= tenantsMax)
      this.#span.tenants = new Map([...this.#span.tenants].sort(([, a], [, b]) => sent(b) - sent(a)).slice(0, tenantsMax / 2))
    const count = { taken: 0, refused: 0 }
    this.#span.tenants.set(tenant, count)
    return count
  }
}
