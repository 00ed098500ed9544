/**
 * Enforces the rate limits that the app declares per tenant and per key. An app has only one owner, so the owner's
 * counters cover all nodes. The counters are in memory, and a new owner starts from zero.
 *
 * The limiter uses the generic cell rate algorithm (ITU-T I.371). For each tenant or key it stores one number: the time
 * at which the full allowance is available again. A rate of 100 in 10 s allows a burst of 100 commands, and then one
 * command every 0.1 s.
 *
 * The backlog of a previous owner is resent all at once, although its commands were accepted over a period of time. The
 * backlog therefore has separate counters, which allow as many commands as the rate allows in that period.
 */
import type { Rate, Rates } from '../../app/rate-limits.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/** Above this many tenants or keys, a limit deletes the least recently used entry, whose count restarts from zero. */
const namesMax = 1_000_000
/**
 * Sweeps are infrequent, because iterating over a Map must first skip the empty slots that deleted entries have left at
 * its front.
 */
const sweepEveryCommands = 1_024

/** The period in which a previous owner is assumed to have accepted its backlog. */
const backlogMsMax = 120_000

type RateSubjects = { readonly [K in keyof Rates]-?: string }

export class RateLimiter {
  readonly #appCounters: readonly RateCounter[]
  readonly #countersByCommand: ReadonlyMap<string, readonly RateCounter[]>

  /** `now` is a monotonic clock, in milliseconds. */
  constructor(
    app: Rates | null,
    commands: ReadonlyMap<string, { readonly options: { readonly rates?: Rates | undefined } }>,
    now: () => number = () => performance.now(),
  ) {
    this.#appCounters = createCounters('', app ?? {}, now)
    this.#countersByCommand = new Map(
      [...commands].map(([name, { options }]) => [name, [...this.#appCounters, ...createCounters(`${name}/`, options.rates ?? {}, now)]]),
    )
  }

  /** Throws 'rate-limited' if the command would exceed a rate limit. */
  check(command: string, subjects: RateSubjects): void {
    for (const counter of this.#countersByCommand.get(command) ?? []) counter.check(subjects)
  }

  count(command: string, subjects: RateSubjects): void {
    for (const counter of this.#countersByCommand.get(command) ?? []) counter.add(subjects)
  }

  /** Undoes `count` for a command that was not accepted after all. */
  refund(command: string, subjects: RateSubjects): void {
    for (const counter of this.#countersByCommand.get(command) ?? []) counter.subtract(subjects)
  }

  /**
   * Checks and updates the backlog's counters. Called instead of `check` for a command that a previous owner may have
   * accepted.
   */
  checkBacklog(command: string, subjects: RateSubjects): void {
    const counters = (this.#countersByCommand.get(command) ?? []).map(({ backlogCounter }) => backlogCounter)
    for (const counter of counters) counter.check(subjects)
    for (const counter of counters) counter.add(subjects)
  }
}

function createCounters(prefix: string, rates: Rates, now: () => number): RateCounter[] {
  return (['tenant', 'key'] as const).flatMap((scope) => {
    const rate = rates[scope]
    return rate === undefined ? [] : [new RateCounter(scope, `${prefix}${scope}`, rate, now)]
  })
}

class RateCounter {
  readonly #scope: keyof Rates
  /** The rate limit as it is reported to clients. `policy` names the limit, for example `tenant` or `order.buy/key`. */
  readonly #limit: Rate & { readonly policy: string }
  readonly #now: () => number
  /** When the full allowance is available again. The most recently used entry comes last. */
  readonly #emptyAt = new Map<string, number>()
  /** A burst may additionally contain as many commands as the rate allows in this time. */
  readonly #extraMs: number
  #sinceSweep = 0
  #backlogCounter: RateCounter | null = null

  constructor(scope: keyof Rates, policy: string, { commands, seconds }: Rate, now: () => number, extraMs = 0) {
    this.#scope = scope
    this.#extraMs = extraMs
    this.#limit = { policy, commands, seconds }
    this.#now = now
  }

  get backlogCounter(): RateCounter {
    this.#backlogCounter ??= new RateCounter(this.#scope, this.#limit.policy, this.#limit, this.#now, backlogMsMax)
    return this.#backlogCounter
  }

  check(subjects: RateSubjects): void {
    const emptyAt = this.#emptyAt.get(subjects[this.#scope])
    if (emptyAt === undefined) return
    const { commands, seconds } = this.#limit
    const windowMs = seconds * 1_000
    const waitMs = emptyAt + windowMs / commands - windowMs - this.#extraMs - this.#now()
    // The timestamps are sums of fractional milliseconds, so allow for rounding errors.
    if (waitMs <= 1e-6) return
    throw new HeadraceError(
      'rate-limited',
      `This ${this.#scope} has reached its limit of ${commands} commands in ${seconds} s. Send the command again after the pause.`,
      { retryAfterMs: waitMs, details: { of: this.#scope, rateLimit: this.#limit } },
    )
  }

  add(subjects: RateSubjects): void {
    const name = subjects[this.#scope]
    const { commands, seconds } = this.#limit
    const now = this.#now()
    const windowMs = seconds * 1_000
    // A backlog may use up the current allowance, but not the future allowance too.
    const emptyAt = Math.min(now + windowMs + this.#extraMs, Math.max(now, this.#emptyAt.get(name) ?? now) + windowMs / commands)
    this.#emptyAt.delete(name)
    this.#emptyAt.set(name, emptyAt)
    this.#sinceSweep = (this.#sinceSweep + 1) % sweepEveryCommands
    if (this.#sinceSweep === 0) this.#sweep(now)
  }

  subtract(subjects: RateSubjects): void {
    const name = subjects[this.#scope]
    const emptyAt = this.#emptyAt.get(name)
    if (emptyAt !== undefined) this.#emptyAt.set(name, emptyAt - (this.#limit.seconds * 1_000) / this.#limit.commands)
  }

  /**
   * Deletes the oldest entries that have their full allowance again, at most two for each command since the last sweep.
   * Also deletes the oldest entries while there are more than `namesMax`.
   */
  #sweep(now: number): void {
    let deleted = 0
    for (const [oldest, oldestEmptyAt] of this.#emptyAt) {
      if (this.#emptyAt.size <= namesMax && (oldestEmptyAt > now || deleted >= 2 * sweepEveryCommands)) return
      this.#emptyAt.delete(oldest)
      deleted += 1
    }
  }
}
