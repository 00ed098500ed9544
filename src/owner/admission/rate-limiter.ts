/**
 * Counts how often commands come, for each tenant and each key, where the app has
 * declared a rate. There is one owner, so its count is that of all nodes. It is in
 * memory: a new owner begins anew.
 *
 * For each name one number is kept, the time at which its rate would be used up
 * by nothing: the generic cell rate algorithm (ITU-T I.371). A rate of 100 in 10 s
 * lets 100 come at once, and then one each 0.1 s.
 *
 * The backlog of an earlier owner arrives all at once, although it was accepted over
 * some time. So it has counts of its own, which allow what a rate allows in that time.
 */
import type { Rate, Rates } from '../../app/rate-limits.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/** Names that one rate remembers. Past it the one that came first is forgotten, and begins anew. */
const namesMax = 1_000_000
/** Commands between two looks for names to forget. Each look walks over all that was deleted from the front of the Map. */
const sweepEveryCommands = 1_024

/** The longest time over which the backlog of an earlier owner is taken to have been accepted, in milliseconds. */
const backlogMsMax = 120_000

/** The sender and the key of a command. */
type RateSubjects = { readonly [K in keyof Rates]-?: string }

export class RateLimiter {
  readonly #appCounters: readonly RateCounter[]
  /** By name of the command. */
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

  /** Throws 'rate-limited' when a command may not come now. */
  check(command: string, subjects: RateSubjects): void {
    for (const counter of this.#countersByCommand.get(command) ?? []) counter.check(subjects)
  }

  /** A command has come. */
  count(command: string, subjects: RateSubjects): void {
    for (const counter of this.#countersByCommand.get(command) ?? []) counter.add(subjects)
  }

  /** In place of `check`, for a command that an earlier owner may have accepted. */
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
  /** What a client is told: `policy` is `tenant`, or `order.buy/key`. */
  readonly #limit: Rate & { readonly policy: string }
  readonly #now: () => number
  /** When everything that came is made up for, by name; the one that came last is the last. */
  readonly #emptyAt = new Map<string, number>()
  /** The count allows a further burst of what the rate allows in so many milliseconds. */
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
    // Times are sums of fractions.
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
    // A backlog may use up the rate for new commands, but leaves no debt.
    const emptyAt = Math.min(now + windowMs + this.#extraMs, Math.max(now, this.#emptyAt.get(name) ?? now) + windowMs / commands)
    this.#emptyAt.delete(name)
    this.#emptyAt.set(name, emptyAt)
    this.#sinceSweep = (this.#sinceSweep + 1) % sweepEveryCommands
    if (this.#sinceSweep === 0) this.#sweep(now)
  }

  /** Two of the oldest go for each that came, as far as nothing is held against them. */
  #sweep(now: number): void {
    let deleted = 0
    for (const [oldest, oldestEmptyAt] of this.#emptyAt) {
      if (this.#emptyAt.size <= namesMax && (oldestEmptyAt > now || deleted >= 2 * sweepEveryCommands)) return
      this.#emptyAt.delete(oldest)
      deleted += 1
    }
  }
}
