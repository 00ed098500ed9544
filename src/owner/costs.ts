/** Accounts for the time that the owner spends in handlers, by command name. Attempts that fail count, too. */
import type { Batch } from '../home/contract.ts'
import type { Command } from './command.ts'

/** Why a command that declares `tables` needed round trips of its own. */
export interface Fallback {
  readonly reason:
    | 'databases' // The command also declares `databases`, so it runs alone.
    | 'own-write' // The command reads what only the database knows after the command's own write, so it runs alone.
    | 'side-effects' // A write may change any row, for example through a trigger, so all rows are read again.
    | 'cascade' // A foreign key carries a write on to other rows, so all rows are read again.
    | 'two-keys' // One table is declared with different keys, so all rows are read again after a write to it.
    | 'key-comparison' // Only the database can tell which row a key or a condition matches.
    | 'unknown-value' // The command reads a value that the database computed in an earlier command's write.
    | 'dependent-read' // The rows that the command reads depend on an earlier command's write.
    | 'violation' // The database refused a write, so the commands were applied again in smaller groups.
  readonly table: string | null
  /** The column for 'unknown-value' and 'own-write', and `TableSchema.sideEffects` for 'side-effects'. Otherwise null. */
  readonly detail: string | null
}

export interface CommandCost {
  ms: number
  /** Waits for a database on a server. A wait that several commands share is divided among them. */
  roundTrips: number
  readonly fallbacks: Map<Fallback['reason'], { count: number; last: Fallback }>
}

export class Costs {
  #costs = new Map<string, CommandCost>()
  #batch: Pick<Batch, 'roundTrips'> = {}
  #chargedUntil = 0
  #chargedTrips = 0

  /** Starts the clock, before the first handler of an attempt. */
  start(batch: Pick<Batch, 'roundTrips'>): void {
    this.#batch = batch
    this.#chargedUntil = performance.now()
    this.#chargedTrips = batch.roundTrips ?? 0
  }

  /** Divides the time and the round trips since the last call evenly among these commands. */
  charge(commands: readonly Pick<Command, 'entry'>[]): void {
    if (commands.length === 0) return
    const [now, trips] = [performance.now(), this.#batch.roundTrips ?? 0]
    const msEach = (now - this.#chargedUntil) / commands.length
    const tripsEach = (trips - this.#chargedTrips) / commands.length
    this.#chargedUntil = now
    this.#chargedTrips = trips
    for (const { entry } of commands) {
      const cost = this.#of(entry.command)
      cost.ms += msEach
      cost.roundTrips += tripsEach
    }
  }

  fellBack({ entry }: Pick<Command, 'entry'>, fallback: Fallback): void {
    const { fallbacks } = this.#of(entry.command)
    fallbacks.set(fallback.reason, { count: (fallbacks.get(fallback.reason)?.count ?? 0) + 1, last: fallback })
  }

  /** Returns the costs since the last call, by command name. */
  take(): ReadonlyMap<string, CommandCost> {
    const costs = this.#costs
    this.#costs = new Map()
    return costs
  }

  #of(name: string): CommandCost {
    let cost = this.#costs.get(name)
    if (cost === undefined) {
      cost = { ms: 0, roundTrips: 0, fallbacks: new Map() }
      this.#costs.set(name, cost)
    }
    return cost
  }
}
