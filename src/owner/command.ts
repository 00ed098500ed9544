/**
 * One command on its way through the owner. Those who apply it see a `Command`,
 * which they cannot change; its state is changed in `backlog/backlog.ts` alone.
 */
import type { AnyCommand } from '../app/command.ts'
import { databasesIn } from '../app/table.ts'
import type { Entry } from '../home/contract.ts'
import type { Caller, CommandMessage, Taken } from '../link/contract.ts'
import type { AcceptedCommand, ValidatedInput } from './admission/validate.ts'
import { OutcomeWaiter } from './backlog/callers.ts'

export interface Command {
  readonly entry: Entry
  /** Null when the app has no such command any more. */
  readonly definition: AnyCommand | null
  /** Null for a command that was accepted by another owner, which is checked again. */
  readonly validated: ValidatedInput | null
  /** When it came to this process, on the monotonic clock. */
  readonly takenAt: number
  /** Whether home keeps it. */
  readonly inHome: boolean
  /** Whether a crash could not lose it: then it must not be refused for a reason that passes. */
  readonly isDurable: boolean
  /** Whether home keeps it as parked. */
  readonly parked: boolean
  /** Who waits for it, and was not told yet; null for a command that was read from home, whose callers are found by its id. */
  readonly caller: Caller | null
}

/**
 *   gate     there is no room, and the command waits for some
 *   ready    in memory, in its place in the order
 *   batch    being applied
 *   home     in home alone, or on its way there
 *   over     decided, refused, or another command stands for it
 */
export type Stage = 'gate' | 'ready' | 'batch' | 'home' | 'over'

export class CommandState extends OutcomeWaiter implements Command, Taken {
  entry: Entry
  readonly definition: AnyCommand | null
  readonly validated: ValidatedInput | null
  readonly takenAt = performance.now()
  stage: Stage
  inHome: boolean
  parked = false
  /** The queue in front of the path has delivered it, and keeps it until its caller hears of it. */
  delivered = false
  /** The caller does not wait for the outcome: it wants to know the command in home. */
  persistRequested = false
  readonly #onPersistRequest: (command: CommandState) => void

  constructor(
    entry: Entry,
    definition: AnyCommand | null,
    checked: ValidatedInput | null,
    caller: Caller | null,
    stage: Stage,
    onPersistRequest: (command: CommandState) => void,
  ) {
    super(caller)
    this.entry = entry
    this.definition = definition
    this.validated = checked
    this.stage = stage
    this.inHome = checked === null
    this.#onPersistRequest = onPersistRequest
  }

  get isDurable(): boolean {
    return this.inHome || this.delivered
  }

  keep(): void {
    if (this.persistRequested) return
    this.persistRequested = true
    this.#onPersistRequest(this)
  }
}

export function usesDatabase(definition: AnyCommand | null, name: string): boolean {
  return databasesIn(definition?.options).some((handle) => handle.name === name)
}

/** A command that has just come, in its place in the order. */
export function entryOf(checked: Omit<AcceptedCommand, 'command'>, message: CommandMessage, position: number): Entry {
  return {
    position,
    key: checked.key,
    id: checked.id,
    command: message.command,
    tenant: message.tenant,
    caller: message.caller,
    input: message.input,
    digest: checked.digest,
    acceptedAt: checked.acceptedAt,
    attempts: 0,
    kills: 0,
    suspect: message.suspect,
    traceparent: message.traceparent,
  }
}
