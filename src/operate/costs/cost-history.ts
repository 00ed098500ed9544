/**
 * Stores what commands have cost in the last minute (time, database round trips and fallbacks) for `headrace doctor`.
 * Also reports the costs of each batch attempt to the metrics and the logger.
 */
import { notify, publish } from '../../std/diagnostics.ts'
import { explainFallback } from './cost-diagnostics.ts'
import { addCost, type CommandCost, type Fallback, type RecentCosts } from '../../owner/batch/cost-accounting.ts'
import { RollingWindow } from '../../std/collections/rolling-window.ts'

/** These reasons come from a table's schema or declaration, and are not visible in the handler's code. */
const loggedReasons: ReadonlySet<Fallback['reason']> = new Set(['side-effects', 'cascade', 'two-keys', 'view'])

export class CostHistory {
  readonly #app: string
  readonly #now: () => number
  readonly #window: RollingWindow<Map<string, CommandCost>>
  /** Pairs of reason and command name. The set is bounded, because only the app's own commands have costs. */
  readonly #logged = new Set<string>()

  /** `now` is a monotonic clock. */
  constructor(app: string, now: () => number = () => performance.now()) {
    this.#app = app
    this.#now = now
    this.#window = new RollingWindow(10_000, 6, now(), () => new Map())
  }

  add(costs: readonly CommandCost[]): void {
    const period = this.#window.at(this.#now())
    for (const cost of costs) {
      addCost(period, cost)
      for (const fallback of cost.fallbacks) this.#logOnce(cost.command, fallback)
    }
    publish('headrace:costs', () => ({ app: this.#app, costs }))
  }

  read(): RecentCosts {
    const { periods, overMs } = this.#window.read(this.#now())
    const sums = new Map<string, CommandCost>()
    for (const period of periods) for (const cost of period.values()) addCost(sums, cost)
    return { overMs: Math.max(1, Math.round(overMs)), commands: [...sums.values()].sort((a, b) => b.ms - a.ms) }
  }

  #logOnce(command: string, fallback: Fallback): void {
    const { reason, table } = fallback
    if (!loggedReasons.has(reason) || this.#logged.has(`${reason} ${command}`)) return
    this.#logged.add(`${reason} ${command}`)
    const { explanation, remedy } = explainFallback(fallback)
    const message = `Command '${command}' is not fully batched. ${explanation} ${remedy}`
    notify(this.#app, 'info', message, { command, reason, table })
  }
}
