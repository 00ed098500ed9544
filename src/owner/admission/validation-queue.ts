/**
 * Holds commands that have arrived but are not in the backlog yet. A command waits here while an asynchronous schema
 * validates it. A command that is about to be refused also waits here, because the same command may have been accepted
 * earlier.
 *
 *   arrived ──valid────> admitted (to owner/backlog/backlog.ts, or to the command queue)
 *      └──────refused──> id looked up ──> status of the earlier copy if there is one, otherwise the refusal
 *
 * Commands with the same name are admitted in order of arrival. Commands with other names do not wait for them. The key
 * is not known before validation, so ordering across names would let one slow schema delay all commands.
 *
 * A refusal that is not retryable is reported only after a lookup of the id. A retryable refusal says nothing about
 * earlier attempts, so it may be reported without a lookup.
 */
import { type Caller, type CommandAddress, type CommandMessage, leave, type Taken } from '../../link/contract.ts'
import { detach } from '../../std/async/detach.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ValidatedCommand } from './validate.ts'
import { isFatal } from '../failures/retry-policy.ts'
import { type Reply, Waiter } from '../backlog/waiter.ts'

/** At least this many refused commands may wait for a lookup of their id, even if inFlightMax is lower. */
const lookupsMin = 1_000

/**
 * After a refusal with one of these codes, the owner does not look up whether the command's id was accepted earlier,
 * unless the message is marked as resent (`again`). These refusals are short-lived, and they occur when the owner has
 * no time to spare.
 */
const overloadCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['overloaded', 'queue-slow'])

export interface ValidationQueueDependencies {
  /**
   * The maximum number of commands in flight. The same limit applies separately to refused commands that may be
   * resends. Such a command waits for the lookup of its id, or for the outcome of the original command.
   */
  readonly inFlightMax: number
  /** Admits a validated command. Throws the reason if the command is refused. */
  readonly admit: (checked: ValidatedCommand, message: CommandMessage, caller: Caller) => Taken
  /**
   * Checks whether a command that is about to be refused is a resend of an accepted command. Resolves with the response
   * to that resend, or with null if the refusal stands.
   */
  readonly resolveResend: (incoming: IncomingCommand, refusal: HeadraceError) => Promise<Reply | null>
  /** Called when a command is not admitted, because other callers may be waiting for its id. */
  readonly onNotAdmitted: (address: CommandAddress, error: HeadraceError) => void
  /** Called with the reply that is sent to the caller of a command that was not admitted. */
  readonly onReply: (message: CommandMessage, reply: Reply) => void
}

export class IncomingCommand extends Waiter implements Taken {
  readonly message: CommandMessage
  #persistRequested = false
  #hasLeft = false
  #delegate: Taken | null = null

  constructor(message: CommandMessage, caller: Caller) {
    super(caller)
    this.message = message
  }

  get persistRequested(): boolean {
    return this.#persistRequested
  }

  keep(): void {
    this.#persistRequested = true
    this.#delegate?.keep()
  }

  leave(): void {
    this.#persistRequested = true
    this.#hasLeft = true
    if (this.#delegate !== null) leave(this.#delegate)
  }

  /**
   * Makes `handle` responsible for the command. Calls of `keep` and `leave` are passed on to `handle`, including a call
   * that was already made.
   */
  delegateTo(handle: Taken): void {
    this.#delegate = handle
    if (this.#hasLeft) leave(handle)
    else if (this.#persistRequested) handle.keep()
  }
}

export class ValidationQueue {
  readonly #dependencies: ValidationQueueDependencies
  /** The commands that are being validated. */
  readonly #validating = new Set<IncomingCommand>()
  /** The commands whose refusal is held back until an id lookup has shown whether they were accepted earlier. */
  readonly #awaitingLookup = new Set<IncomingCommand>()
  /** How many of the commands that wait for a lookup of their id came as single requests, rather than in a bulk request. */
  #singlesAwaitingLookup = 0
  /** For each command name, a promise that resolves when the last command in asynchronous validation has been admitted or refused. */
  readonly #lastValidationByName = new Map<string, Promise<void>>()

  constructor(dependencies: ValidationQueueDependencies) {
    this.#dependencies = dependencies
  }

  /** The number of callers whose commands are waiting for validation or for an id lookup. */
  get size(): number {
    return this.#validating.size + this.#awaitingLookup.size
  }

  /** Returns true if a command with this name, tenant and id is being validated. */
  has({ command, tenant, id }: CommandAddress): boolean {
    for (const { message } of this.#validating)
      if (message.id === id && message.command === command && message.tenant === tenant) return true
    return false
  }

  /** Returns true if commands with this name are being validated. A new command with the same name must then queue behind them. */
  isValidating(command: string): boolean {
    return this.#lastValidationByName.size > 0 && this.#lastValidationByName.has(command)
  }

  /**
   * Throws 'overloaded' if `callersMax` commands are already being validated. Lines of bulk requests and resent
   * commands are exempt, because they have separate limits.
   */
  checkCapacity({ patient, again }: CommandMessage, callersMax: number): void {
    if (patient || again || this.#validating.size < callersMax) return
    throw new HeadraceError(
      'overloaded',
      `${this.#validating.size} commands are being checked; inFlightMax is ${callersMax}. Send the command again after the pause.`,
      { retryAfterMs: 1_000 },
    )
  }

  /** Admits a command once it is validated and all earlier commands with the same name have been admitted or refused. */
  add(validation: ValidatedCommand | Promise<ValidatedCommand>, message: CommandMessage, caller: Caller): Taken {
    const incoming = new IncomingCommand(message, caller)
    this.#validating.add(incoming)
    const finished = this.#admit(incoming, validation, this.#lastValidationByName.get(message.command))
    this.#lastValidationByName.set(message.command, finished)
    detach(
      finished.then(() => {
        if (this.#lastValidationByName.get(message.command) === finished) this.#lastValidationByName.delete(message.command)
      }),
    )
    return incoming
  }

  /** Refuses a command, unless the same command was accepted before. */
  refuse(message: CommandMessage, caller: Caller, cause: unknown): Taken {
    const incoming = new IncomingCommand(message, caller)
    // The first copy of this command may still be in validation, so the id lookup may have to wait for that validation.
    detach(this.#refuse(incoming, cause, this.#lastValidationByName.get(message.command)))
    return incoming
  }

  /** Refuses every command in this queue. A command whose validation finishes later is not admitted. */
  close(error: HeadraceError): void {
    for (const incoming of [...this.#validating, ...this.#awaitingLookup]) incoming.sendReply(error)
    this.#validating.clear()
    this.#awaitingLookup.clear()
  }

  /**
   * Admits the command once it has been validated and the `previous` command has been admitted or refused. Refuses the
   * command on an error. Never rejects.
   */
  async #admit(
    incoming: IncomingCommand,
    validation: ValidatedCommand | Promise<ValidatedCommand>,
    previous: Promise<void> | undefined,
  ): Promise<void> {
    try {
      const [checked] = await Promise.all([validation, previous])
      // The caller is null if the validation queue was closed while the command was being validated. The command is then dropped.
      if (incoming.caller !== null) {
        const handle = this.#dependencies.admit(checked, incoming.message, incoming.caller)
        incoming.detachCaller()
        incoming.delegateTo(handle)
      }
      this.#validating.delete(incoming)
    } catch (error) {
      await previous
      this.#validating.delete(incoming)
      detach(this.#refuse(incoming, error))
    }
  }

  /** Sends the refusal to the caller, unless a lookup of the id finds that the command was accepted earlier. Never rejects. */
  async #refuse(incoming: IncomingCommand, cause: unknown, previous?: Promise<void>): Promise<void> {
    const { message } = incoming
    const error = HeadraceError.is(cause) ? cause : new HeadraceError('internal', undefined, { cause })
    this.#dependencies.onNotAdmitted(message, error)
    if (incoming.caller === null) return
    const reply = this.#refusalWithoutLookup(message, error) ?? (await this.#lookUp(incoming, error, previous))
    if (incoming.caller === null) return
    this.#dependencies.onReply(message, reply)
    incoming.sendReply(reply)
  }

  /**
   * Returns the refusal to send immediately, or null if the command's id must be looked up first, because the command
   * may have been accepted earlier. Lines of bulk requests and resent commands are exempt from the limit on concurrent
   * lookups, because they have separate limits.
   */
  #refusalWithoutLookup({ again, patient }: CommandMessage, error: HeadraceError): HeadraceError | null {
    if (again) return null
    if (overloadCodes.has(error.code)) return error
    if (patient || this.#singlesAwaitingLookup < Math.max(lookupsMin, this.#dependencies.inFlightMax)) return null
    return error.retryable ? error : tooManyLookups
  }

  /** Looks up the id of a refused command, and resolves with the reply for its caller. Never rejects. */
  async #lookUp(incoming: IncomingCommand, error: HeadraceError, previous: Promise<void> | undefined): Promise<Reply> {
    const singles = incoming.message.patient || incoming.message.again ? 0 : 1
    this.#awaitingLookup.add(incoming)
    this.#singlesAwaitingLookup += singles
    try {
      if (previous !== undefined && !error.retryable) await previous
      return (await this.#dependencies.resolveResend(incoming, error)) ?? error
    } catch (cause) {
      // This owner has lost home or is stopping. The next owner can determine the status of the command.
      if (HeadraceError.is(cause) && (cause.code === 'stopping' || isFatal(cause))) return cause
      return error.retryable && !incoming.message.again ? error : new HeadraceError('outcome-unknown', undefined, { cause })
    } finally {
      this.#awaitingLookup.delete(incoming)
      this.#singlesAwaitingLookup -= singles
    }
  }
}

/**
 * A refused command waits for a lookup of its id, in case it was accepted earlier. The `details` of this error tell an
 * edge that only these lookups are overloaded, and that valid commands are not affected.
 */
const tooManyLookups = new HeadraceError(
  'overloaded',
  'Too many refused commands are waiting for a lookup of their ids (inFlightMax). Send the command again after the pause.',
  { retryAfterMs: 1_000, details: { of: 'lookups' } },
)
