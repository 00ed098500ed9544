/**
 * A command that this node is forwarding to the owner of home. If the owner changes before the command has a response,
 * the command is resent to the next owner.
 */
import {
  leave,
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

/** The owner enforces the app's lower limits, so these limits matter only while there is no owner. */
export const waitingMax = 1_000_000
/** The total size of the inputs, in UTF-16 code units. */
export const waitingUnitsMax = 1024 ** 3

/**
 * After this many owners have failed while handling a command, the command is resent only until `unavailableMsMax` has
 * passed since its arrival. Home may be refusing the writes of every owner in the same way.
 */
const failedOwnersMax = 3

/** The codes of refusals that are issued without checking whether the command was already applied. */
const notAdmittedCodes: ReadonlySet<string> = new Set(['stopping', 'not-ready'])

export interface CommandHolder {
  /** Keeps a refused command in order to resend it. Returns false if its caller should get the refusal instead. */
  hold(command: PendingCommand, error: HeadraceError): boolean
  /** Returns the error to report to the caller of a command that the owner does not define. Never rejects. */
  unknownCommandError(command: string, unknownError: HeadraceError): Promise<HeadraceError>
  onCommandFinished(): void
  /** Computes the key as the owner does. Returns null if the validation is asynchronous, or if the command is invalid. */
  keyOf(message: CommandMessage, sent: Caller['sent']): string | null
}

export class PendingCommand implements Caller, Taken {
  /** The command's position in the order of arrival at this node. */
  readonly sequence: number
  readonly #holder: CommandHolder
  readonly #caller: Caller
  #message: CommandMessage
  readonly #receivedAt = performance.now()
  #handle: Taken | null = null
  #endWait: ((handle: Taken) => void) | null = null
  /** True if the command had already been sent to an owner before the most recent send. */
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

  /** The command's key, or its name if only the owner can compute the key. */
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
    // Any owner that has received the command may have applied it.
    if (!message.again) this.#message = { ...message, again: true }
    this.#handle = link.take(message, this)
    this.#endWait?.(this.#handle)
  }

  keep(): void {
    this.#endWait = (handle) => handle.keep()
    this.#handle?.keep()
  }

  leave(): void {
    this.#endWait = leave
    if (this.#handle !== null) leave(this.#handle)
  }

  get hasTimedOut(): boolean {
    return performance.now() - this.#receivedAt > unavailableMsMax
  }

  /** The caller receives `reason` if no owner can have applied the command, and 'outcome-unknown' otherwise. */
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

/** The commands that no owner can accept at the moment. Later commands with the same keys wait behind them. */
export class PendingCommands {
  #all: PendingCommand[] = []
  readonly #orderingKeys = new Set<string>()
  /** The commands whose keys are in `#orderingKeys`. A key is rarely needed, and costs as much as accepting a command. */
  #indexedCount = 0
  #units = 0

  get size(): number {
    return this.#all.length
  }

  get isFull(): boolean {
    return this.#all.length >= waitingMax || this.#units >= waitingUnitsMax
  }

  add(command: PendingCommand): void {
    this.#units += command.units
    this.#all.push(command)
  }

  blocks(command: PendingCommand): boolean {
    if (this.#all.length === 0) return false
    for (const { orderingKey } of this.#all.slice(this.#indexedCount)) this.#orderingKeys.add(orderingKey)
    this.#indexedCount = this.#all.length
    return this.#orderingKeys.has(command.orderingKey)
  }

  has(address: CommandAddress): boolean {
    return this.#all.some((command) => command.matches(address))
  }

  /** Returns the commands in their order of arrival. */
  takeAll(): PendingCommand[] {
    const all = this.#all.sort((a, b) => a.sequence - b.sequence)
    this.#all = []
    this.#orderingKeys.clear()
    this.#indexedCount = 0
    this.#units = 0
    return all
  }
}
