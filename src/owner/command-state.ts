/**
 * The state of one command inside the owner. The code that applies commands sees the read-only `Command` interface.
 * Only `backlog/backlog.ts` changes the state of a command.
 */
import type { AnyCommand } from '../app/command.ts'
import { databasesIn } from '../app/table.ts'
import type { Entry } from '../home/contract.ts'
import type { Caller, CommandMessage, Taken } from '../link/contract.ts'
import type { AcceptedCommand, ValidatedInput } from './admission/validate.ts'
import type { InputSnapshot } from './batch/input-snapshot.ts'
import { OutcomeWaiter } from './backlog/waiting-callers.ts'

export interface Command {
  readonly entry: Entry
  /** Null if the app no longer defines a command with this name. */
  readonly definition: AnyCommand | null
  /**
   * Null if the command was read from home, or was accepted earlier but failed validation when the command queue
   * delivered it. The input is then validated again.
   */
  readonly validated: ValidatedInput | null
  /** The time at which the command reached this process, on the monotonic clock. */
  readonly takenAt: number
  readonly inHome: boolean
  /** True if the command would survive a crash. A durable command must not be refused for a transient reason. */
  readonly isDurable: boolean
  readonly parked: boolean
  /** Null for a command that was read from home, whose callers are looked up by its id. */
  readonly caller: Caller | null
  /** The input as it was before a handler first received it. It belongs to the code that applies commands. */
  snapshot?: InputSnapshot | undefined
}

/**
 * The stage of a command inside the owner:
 *
 *   gate     a command of a bulk request, queued until there is capacity
 *   room     in the waiting room, and not accepted yet
 *   ready    in memory, queued in the order in which commands are applied
 *   batch    being applied
 *   home     stored only in home, or about to be written there
 *   over     has an outcome, was refused, or is represented by another command with the same id
 */
export type Stage = 'gate' | 'room' | 'ready' | 'batch' | 'home' | 'over'

/** Handles the calls of `Taken`. */
export interface CallerRequests {
  keep(command: CommandState): void
  leave(command: CommandState): void
}

export class CommandState extends OutcomeWaiter implements Command, Taken {
  entry: Entry
  readonly definition: AnyCommand | null
  readonly validated: ValidatedInput | null
  readonly takenAt = performance.now()
  stage: Stage
  inHome: boolean
  parked = false
  snapshot: InputSnapshot | undefined = undefined
  /** True if the command queue delivered the command. That queue retains it until its caller has received a response. */
  delivered = false
  /** True if the caller only needs confirmation that the command is persisted. */
  persistRequested = false
  readonly #requests: CallerRequests

  constructor(
    entry: Entry,
    definition: AnyCommand | null,
    checked: ValidatedInput | null,
    caller: Caller | null,
    stage: Stage,
    requests: CallerRequests,
  ) {
    super(caller)
    this.entry = entry
    this.definition = definition
    this.validated = checked
    this.stage = stage
    this.inHome = checked === null
    this.#requests = requests
  }

  get isDurable(): boolean {
    return this.inHome || this.delivered || this.entry.followUp !== undefined
  }

  keep(): void {
    if (this.persistRequested) return
    this.persistRequested = true
    this.#requests.keep(this)
  }

  leave(): void {
    this.#requests.leave(this)
  }
}

export function usesDatabase(definition: AnyCommand | null, name: string): boolean {
  return databasesIn(definition?.options).some((handle) => handle.name === name)
}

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

export function databasesOf(commands: readonly Command[]): string[] {
  const names = new Set<string>()
  for (const definition of new Set(commands.map((command) => command.definition)))
    for (const handle of databasesIn(definition?.options)) names.add(handle.name)
  return [...names]
}
