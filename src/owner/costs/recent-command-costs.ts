/**
 * Stores what commands have cost in the last minute (time, database round trips and fallbacks) for `headrace doctor`.
 * Also reports the costs of each batch attempt to the metrics and the logger.
 */
import { publish } from '../../std/diagnostics.ts'
import { explainFallback } from './cost-diagnostics.ts'
import { addCost, type CommandCost, type Fallback, type RecentCosts } from './handler-time-accounting.ts'

/** The history of command costs covers this many time periods, including the current one. */
const periodsMax = 6
const periodMs = 10_000

/** These fallback reasons are logged because they come from a table's schema or declaration, and are not visible in the handler's code. */
const loggedReasons: ReadonlySet<Fallback['reason']> = new Set(['side-effects', 'cascade', 'two-keys', 'view'])

export class CostHistory {
  readonly #app: string
  readonly #now: () => number
  readonly #startedAt: number
  /** The recent costs of commands, keyed by the number of the time period and then by command name. */
  readonly #periods = new Map<number, Map<string, CommandCost>>()
  /**
   * The pairs of fallback reason and command name that were already logged. Costs are recorded only for commands that
   * the app defines, so this set is bounded.
   */
  readonly #logged = new Set<string>()

  /** `now` is a monotonic clock, in milliseconds. */
  constructor(app: string, now: () => number = () => performance.now()) {
    this.#app = app
    this.#now = now
    this.#startedAt = now()
  }

  add(costs: readonly CommandCost[]): void {
    const { current } = this.#advance()
    const period = this.#periods.get(current) ?? new Map<string, CommandCost>()
    this.#periods.set(current, period)
    for (const cost of costs) {
      addCost(period, cost)
      for (const fallback of cost.fallbacks) this.#logOnce(cost.command, fallback)
    }
    publish('headrace:costs', () => ({ app: this.#app, costs }))
  }

  read(): RecentCosts {
    const { overMs } = this.#advance()
    const sums = new Map<string, CommandCost>()
    for (const period of this.#periods.values()) for (const cost of period.values()) addCost(sums, cost)
    return { overMs, commands: [...sums.values()].sort((a, b) => b.ms - a.ms) }
  }

  /** Drops the recorded command costs of the time periods that have expired. */
  #advance(): { current: number; overMs: number } {
    const elapsedMs = this.#now() - this.#startedAt
    const current = Math.floor(elapsedMs / periodMs)
    const oldest = Math.max(0, current - periodsMax + 1)
    for (const period of this.#periods.keys()) if (period < oldest) this.#periods.delete(period)
    return { current, overMs: Math.max(1, Math.round(elapsedMs - oldest * periodMs)) }
  }

  #logOnce(command: string, fallback: Fallback): void {
    const { reason, table } = fallback
    if (!loggedReasons.has(reason) || this.#logged.has(`${reason} ${command}`)) return
    this.#logged.add(`${reason} ${command}`)
    const { explanation, remedy } = explainFallback(fallback)
    const message = `Command '${command}' is not fully batched. ${explanation} ${remedy}`
    publish('headrace:notice', () => ({ app: this.#app, level: 'info', message, details: { command, reason, table } }))
  }
}
