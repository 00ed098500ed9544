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
 * These refusals skip the lookup, unless the message is marked as resent (`again`). They are short-lived, and they
 * occur when the owner has no time to spare.
 */
const overloadCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['overloaded', 'queue-slow'])

export interface ValidationQueueDependencies {
  /**
   * This limit also applies, separately, to refused commands that wait for a lookup or for the outcome of the original
   * command.
   */
  readonly inFlightMax: number
  /** Admits a validated command. Throws the reason if the command is refused. */
  readonly admit: (checked: ValidatedCommand, message: CommandMessage, caller: Caller) => Taken
  /** Resolves with the reply if the command is a resend of an accepted command, or with null if the refusal stands. */
  readonly resolveResend: (incoming: IncomingCommand, refusal: HeadraceError) => Promise<Reply | null>
  /** Called when a command is not admitted, because other callers may be waiting for its id. */
  readonly onNotAdmitted: (address: CommandAddress, error: HeadraceError) => void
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

  /** Passes calls of `keep` and `leave` on to `handle`, including a call that was already made. */
  delegateTo(handle: Taken): void {
    this.#delegate = handle
    if (this.#hasLeft) leave(handle)
    else if (this.#persistRequested) handle.keep()
  }
}

export class ValidationQueue {
  readonly #dependencies: ValidationQueueDependencies
  readonly #validating = new Set<IncomingCommand>()
  readonly #awaitingLookup = new Set<IncomingCommand>()
  /** How many of `#awaitingLookup` came as single requests, rather than in a bulk request. */
  #singlesAwaitingLookup = 0
  /** Each promise resolves when the last command in asynchronous validation has been admitted or refused. */
  readonly #lastValidationByName = new Map<string, Promise<void>>()

  constructor(dependencies: ValidationQueueDependencies) {
    this.#dependencies = dependencies
  }

  get size(): number {
    return this.#validating.size + this.#awaitingLookup.size
  }

  has({ command, tenant, id }: CommandAddress): boolean {
    for (const { message } of this.#validating)
      if (message.id === id && message.command === command && message.tenant === tenant) return true
    return false
  }

  /** While this is true, a new command with the same name must join the queue. */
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

  /** Waits for the validation and for the `previous` command. Refuses the command on an error. Never rejects. */
  async #admit(
    incoming: IncomingCommand,
    validation: ValidatedCommand | Promise<ValidatedCommand>,
    previous: Promise<void> | undefined,
  ): Promise<void> {
    try {
      const [checked] = await Promise.all([validation, previous])
      // The caller is null if the queue was closed during the validation. The command is then dropped.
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
   * Returns null if the id must be looked up first. Lines of bulk requests and resent commands are exempt from the
   * limit on concurrent lookups, because they have separate limits.
   */
  #refusalWithoutLookup({ again, patient }: CommandMessage, error: HeadraceError): HeadraceError | null {
    if (again) return null
    if (overloadCodes.has(error.code)) return error
    if (patient || this.#singlesAwaitingLookup < Math.max(lookupsMin, this.#dependencies.inFlightMax)) return null
    return error.retryable ? error : tooManyLookups
  }

  /** Resolves with the reply for the caller. Never rejects. */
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

/** The `details` tell an edge that only the lookups are overloaded, and that valid commands are not affected. */
const tooManyLookups = new HeadraceError(
  'overloaded',
  'Too many refused commands are waiting for a lookup of their ids (inFlightMax). Send the command again after the pause.',
  { retryAfterMs: 1_000, details: { of: 'lookups' } },
)
