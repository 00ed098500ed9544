/** A command on its way to whoever owns home. When the owner changes before it has its answer, it is sent to the next one. */
import {
  unavailableMsMax,
  type Caller,
  type CommandAddress,
  type CommandMessage,
  type Link,
  type Settled,
  type Taken,
} from '../link/contract.ts'
import { detach } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'

/** What waits at a node for an answer of the owner. The owner lets fewer wait, by the limits of the app: this is for the time without one. */
export const waitingMax = 1_000_000
/** UTF-16 units of the inputs of those commands. */
export const waitingUnitsMax = 1024 ** 3

/** Owners that may fail with a command, before its caller waits no longer than for an owner: home may refuse each of them alike. */
const failedOwnersMax = 3

/** Refusals of who has not looked whether the command was applied before. */
const notAdmittedCodes: ReadonlySet<string> = new Set(['stopping', 'not-ready'])

/** Who sends commands on, and keeps them while nobody can take them. */
export interface CommandHolder {
  /** Keeps a command that an owner gave back. False when the error is for its caller. */
  hold(command: PendingCommand, error: HeadraceError): boolean
  /** What a caller is told of a command that the owner does not know. Never rejects. */
  unknownCommandError(command: string, unknownError: HeadraceError): Promise<HeadraceError>
  onCommandFinished(): void
  /** The key of a command, as the owner finds it; null when that takes time, or the owner refuses it. */
  keyOf(message: CommandMessage, sent: Caller['sent']): string | null
}

export class PendingCommand implements Caller, Taken {
  /** Its place among the commands that came to this node. */
  readonly sequence: number
  readonly #holder: CommandHolder
  readonly #caller: Caller
  #message: CommandMessage
  readonly #receivedAt = performance.now()
  #handle: Taken | null = null
  #wantsPersist = false
  /** An owner had it before the one that has it now, or had it last. */
  #wasSent = false
  #failedOwners = 0
  #orderingKey: string | null = null

  constructor(holder: CommandHolder, sequence: number, message: CommandMessage, caller: Caller) {
    this.#holder = holder
    this.sequence = sequence
    this.#message = message
    this.#caller = caller
  }

  get sent(): Caller['sent'] {
    return this.#caller.sent
  }

  get name(): string {
    return this.#message.command
  }

  get units(): number {
    return this.#message.input.length
  }

  /** What orders it: its key, or its name while only the owner can find the key. */
  get orderingKey(): string {
    if (this.#orderingKey !== null) return this.#orderingKey
    const key = this.#holder.keyOf(this.#message, this.sent)
    this.#orderingKey = key === null ? `name ${this.name}` : `key ${key}`
    return this.#orderingKey
  }

  matches({ command, tenant, id }: CommandAddress): boolean {
    const message = this.#message
    return message.id === id && message.command === command && message.tenant === tenant
  }

  send(link: Pick<Link, 'take'>): void {
    const message = this.#message
    this.#wasSent = message.again
    // Whoever had it may have applied it.
    if (!message.again) this.#message = { ...message, again: true }
    this.#handle = link.take(message, this)
    if (this.#wantsPersist) this.#handle.keep()
  }

  keep(): void {
    this.#wantsPersist = true
    this.#handle?.keep()
  }

  /** Whether its caller has waited for as long as callers wait for an owner. */
  get hasTimedOut(): boolean {
    return performance.now() - this.#receivedAt > unavailableMsMax
  }

  /** `reason`: for a command that nobody can have applied. */
  abandon(reason: HeadraceError): void {
    this.refused(this.#message.again ? new HeadraceError('outcome-unknown') : reason)
  }

  settled(outcome: Settled): void {
    this.#holder.onCommandFinished()
    this.#caller.settled(outcome)
  }

  kept(): void {
    this.#holder.onCommandFinished()
    this.#caller.kept()
  }

  refused(error: HeadraceError): void {
    this.#handle = null
    const isFutile = error.code === 'storage-failed' && ++this.#failedOwners >= failedOwnersMax && this.hasTimedOut
    if (!isFutile && this.#holder.hold(this, error)) return
    if (error.code === 'command-unknown')
      detach(this.#holder.unknownCommandError(this.name, error).then((refusal) => this.#refuse(refusal)))
    else this.#refuse(error)
  }

  #refuse(error: HeadraceError): void {
    this.#holder.onCommandFinished()
    this.#caller.refused(this.#wasSent && notAdmittedCodes.has(error.code) ? new HeadraceError('outcome-unknown') : error)
  }
}

/** Commands that nobody can take now. Later ones of their keys wait behind them. */
export class PendingCommands {
  #all: PendingCommand[] = []
  readonly #orderingKeys = new Set<string>()
  /** How many have their line in the set: to find a key costs as much as to accept a command, and mostly nobody has to know. */
  #indexedCount = 0
  #units = 0

  get size(): number {
    return this.#all.length
  }

  /** Whether a new command finds no room. */
  get isFull(): boolean {
    return this.#all.length >= waitingMax || this.#units >= waitingUnitsMax
  }

  add(command: PendingCommand): void {
    this.#units += command.units
    this.#all.push(command)
  }

  /** Whether a command has to wait behind one of these. */
  blocks(command: PendingCommand): boolean {
    if (this.#all.length === 0) return false
    for (const { orderingKey } of this.#all.slice(this.#indexedCount)) this.#orderingKeys.add(orderingKey)
    this.#indexedCount = this.#all.length
    return this.#orderingKeys.has(command.orderingKey)
  }

  has(address: CommandAddress): boolean {
    return this.#all.some((command) => command.matches(address))
  }

  /** Takes all of them out, in the order in which they came. */
  takeAll(): PendingCommand[] {
    const all = this.#all.sort((a, b) => a.sequence - b.sequence)
    this.#all = []
    this.#orderingKeys.clear()
    this.#indexedCount = 0
    this.#units = 0
    return all
  }
}
