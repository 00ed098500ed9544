/**
 * Accounts for the time that the owner spends in handlers and their statements, by command name. Attempts that fail
 * count, too. Beginning and committing a batch is charged to no command.
 */
import type { Batch } from '../../home/contract.ts'
import type { Command } from '../command-state.ts'

/** The reason why a command that declares `tables` needed separate database round trips. */
export interface Fallback {
  readonly reason:
    | 'databases' // The command also declares `databases`, so it runs alone.
    | 'view' // The command declares a view with a key, so it runs alone.
    | 'own-write' // The command reads a value that depends on its own write and that only the database can compute, so it runs alone.
    | 'side-effects' // A write may change any row, for example through a trigger, so all rows are read again.
    | 'cascade' // A foreign key cascades a write to other rows, so all rows are read again.
    | 'two-keys' // Commands declare the same table with different key columns, so all cached rows are read again after a write to that table.
    | 'key-comparison' // Only the database can determine which row a key or a condition matches.
    | 'unknown-value' // The command reads a value that the database computed in an earlier command's write.
    | 'dependent-read' // The rows that the command reads depend on an earlier command's write.
    | 'violation' // The database refused a write, so the commands were applied again in smaller groups.
  readonly table: string | null
  /**
   * The column involved, if the fallback's reason is 'unknown-value' or 'own-write'. For 'side-effects', the cause of
   * the side effects (`TableSchema.sideEffects`), such as 'has triggers'. For 'cascade', an undeclared table through
   * which the write may cascade. Otherwise null.
   */
  readonly detail: string | null
}

export interface CommandCost {
  readonly command: string
  /** How many commands were attempted. A command counts again when it or its batch is retried. */
  attempts: number
  ms: number
  /** The part of the total time (`ms`) in which the batched handlers of table commands waited for something other than their tables. */
  outsideMs: number
  /** The number of round trips to a database server. A round trip that several commands share is divided among them. */
  roundTrips: number
  /** One entry for each fallback reason, with the table and the detail of its first occurrence. */
  readonly fallbacks: (Fallback & { count: number })[]
}

export interface RecentCosts {
  /** The length of the observed period, in milliseconds. It is 50 to 60 seconds, or less if the owner has just started. */
  readonly overMs: number
  /** The cost of each command name, sorted by time spent, highest first. */
  readonly commands: readonly CommandCost[]
}

type NamedCommand = Pick<Command, 'entry'>

export class CostAccounting {
  readonly #report: (costs: readonly CommandCost[]) => void
  readonly #costs = new Map<string, CommandCost>()
  #batch: Pick<Batch, 'roundTrips'> = {}
  #chargedUntil = 0
  #chargedTrips = 0

  /** `report` is called with the costs of each batch attempt. */
  constructor(report: (costs: readonly CommandCost[]) => void) {
    this.#report = report
  }

  /** Starts measuring a batch attempt. Call it before the first handler runs. */
  start(batch: Pick<Batch, 'roundTrips'>, segments: readonly (readonly NamedCommand[])[]): void {
    this.#batch = batch
    this.#chargedUntil = performance.now()
    this.#chargedTrips = batch.roundTrips ?? 0
    for (const commands of segments) for (const { entry } of commands) costOf(this.#costs, entry.command).attempts += 1
  }

  /**
   * Charges the time and the database round trips since the last call of this method to these commands, in equal
   * shares. Returns the time of this call.
   */
  charge(commands: readonly NamedCommand[], hasWaitedOutside = false): number {
    const now = performance.now()
    if (commands.length === 0) return now
    const trips = this.#batch.roundTrips ?? 0
    const msEach = (now - this.#chargedUntil) / commands.length
    const tripsEach = (trips - this.#chargedTrips) / commands.length
    this.#chargedUntil = now
    this.#chargedTrips = trips
    for (const { entry } of commands) {
      const cost = costOf(this.#costs, entry.command)
      cost.ms += msEach
      cost.roundTrips += tripsEach
      if (hasWaitedOutside) cost.outsideMs += msEach
    }
    return now
  }

  /** Charges the time since the last call of `charge` to no command. */
  skipTime(): void {
    this.#chargedUntil = performance.now()
  }

  recordFallback({ entry }: NamedCommand, fallback: Fallback): void {
    addFallback(costOf(this.#costs, entry.command), fallback, 1)
  }

  /** Reports the costs of the batch attempt, whether or not the attempt has failed. */
  end(): void {
    const costs = [...this.#costs.values()]
    this.#costs.clear()
    if (costs.length > 0) this.#report(costs)
  }
}

/** Adds a measured cost (attempts, time, round trips and fallbacks) to the total for its command name. */
export function addCost(sums: Map<string, CommandCost>, cost: CommandCost): void {
  const sum = costOf(sums, cost.command)
  sum.attempts += cost.attempts
  sum.ms += cost.ms
  sum.outsideMs += cost.outsideMs
  sum.roundTrips += cost.roundTrips
  for (const fallback of cost.fallbacks) addFallback(sum, fallback, fallback.count)
}

function costOf(costs: Map<string, CommandCost>, command: string): CommandCost {
  return costs.getOrInsertComputed(command, () => ({ command, attempts: 0, ms: 0, outsideMs: 0, roundTrips: 0, fallbacks: [] }))
}

function addFallback({ fallbacks }: CommandCost, fallback: Fallback, count: number): void {
  const known = fallbacks.find(({ reason }) => reason === fallback.reason)
  if (known === undefined) fallbacks.push({ ...fallback, count })
  else known.count += count
}
