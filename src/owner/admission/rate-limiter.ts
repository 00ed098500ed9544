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
type Names = { readonly [K in keyof Rates]-?: string }

export class RateCounts {
  readonly #ofApp: readonly Count[]
  /** By name of the command. */
  readonly #ofCommands: ReadonlyMap<string, readonly Count[]>

  /** `now` is a monotonic clock, in milliseconds. */
  constructor(
    app: Rates | null,
    commands: ReadonlyMap<string, { readonly options: { readonly rates?: Rates | undefined } }>,
    now: () => number = () => performance.now(),
  ) {
    this.#ofApp = countsOf('', app ?? {}, now)
    this.#ofCommands = new Map(
      [...commands].map(([name, { options }]) => [name, [...this.#ofApp, ...countsOf(`${name}/`, options.rates ?? {}, now)]]),
    )
  }

  /** Throws 'rate-limited' when a command may not come now. */
  check(command: string, names: Names): void {
    for (const count of this.#ofCommands.get(command) ?? []) count.check(names)
  }

  /** A command has come. */
  count(command: string, names: Names): void {
    for (const count of this.#ofCommands.get(command) ?? []) count.add(names)
  }

  /** In place of `check`, for a command that an earlier owner may have accepted. */
  checkBacklog(command: string, names: Names): void {
    const counts = (this.#ofCommands.get(command) ?? []).map(({ ofBacklog }) => ofBacklog)
    for (const count of counts) count.check(names)
    for (const count of counts) count.add(names)
  }
}

function countsOf(prefix: string, rates: Rates, now: () => number): Count[] {
  return (['tenant', 'key'] as const).flatMap((of) => {
    const rate = rates[of]
    return rate === undefined ? [] : [new Count(of, `${prefix}${of}`, rate, now)]
  })
}

class Count {
  readonly #of: keyof Rates
  /** What a client is told: `policy` is `tenant`, or `order.buy/key`. */
  readonly #limit: Rate & { readonly policy: string }
  readonly #now: () => number
  /** When everything that came is made up for, by name; the one that came last is the last. */
  readonly #evenAt = new Map<string, number>()
  /** The count allows a further burst of what the rate allows in so many milliseconds. */
  readonly #extraMs: number
  #sinceSweep = 0
  #ofBacklog: Count | null = null

  constructor(of: keyof Rates, policy: string, { commands, seconds }: Rate, now: () => number, extraMs = 0) {
    this.#of = of
    this.#extraMs = extraMs
    this.#limit = { policy, commands, seconds }
    this.#now = now
  }

  get ofBacklog(): Count {
    this.#ofBacklog ??= new Count(this.#of, this.#limit.policy, this.#limit, this.#now, backlogMsMax)
    return this.#ofBacklog
  }

  check(names: Names): void {
    const evenAt = this.#evenAt.get(names[this.#of])
    if (evenAt === undefined) return
    const { commands, seconds } = this.#limit
    const windowMs = seconds * 1_000
    const waitMs = evenAt + windowMs / commands - windowMs - this.#extraMs - this.#now()
    // Times are sums of fractions.
    if (waitMs <= 1e-6) return
    throw new HeadraceError(
      'rate-limited',
      `This ${this.#of} has reached its limit of ${commands} commands in ${seconds} s. Send the command again after the pause.`,
      { retryAfterMs: waitMs, details: { of: this.#of, rateLimit: this.#limit } },
    )
  }

  add(names: Names): void {
    const name = names[this.#of]
    const { commands, seconds } = this.#limit
    const now = this.#now()
    const windowMs = seconds * 1_000
    // A backlog may use up the rate for new commands, but leaves no debt.
    const evenAt = Math.min(now + windowMs + this.#extraMs, Math.max(now, this.#evenAt.get(name) ?? now) + windowMs / commands)
    this.#evenAt.delete(name)
    this.#evenAt.set(name, evenAt)
    this.#sinceSweep = (this.#sinceSweep + 1) % sweepEveryCommands
    if (this.#sinceSweep === 0) this.#sweep(now)
  }

  /** Two of the oldest go for each that came, as far as nothing is held against them. */
  #sweep(now: number): void {
    let looked = 0
    for (const [oldest, theirs] of this.#evenAt) {
      if (this.#evenAt.size <= namesMax && (theirs > now || looked >= 2 * sweepEveryCommands)) return
      this.#evenAt.delete(oldest)
      looked += 1
    }
  }
}
