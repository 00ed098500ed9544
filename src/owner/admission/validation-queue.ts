/**
 * Commands that came, and are not among what waits yet: a schema takes time to
 * check them, or they are about to be refused, and may have been accepted before.
 *
 *   arrived ──checked──> let in (owner/backlog/backlog.ts, or the queue in front)
 *      └────refused────> id looked up ──> told what became of the same command, or else refused
 *
 * Those of one name are let in in the order in which they came. Other names do not
 * wait: the key is not known before the check, so one slow schema would hold up all.
 *
 * A refusal that is not retryable is reported only after a lookup of the id. A retryable
 * refusal says nothing about earlier attempts, so it may go without one.
 */
import type { Caller, CommandAddress, CommandMessage, Taken } from '../../link/contract.ts'
import { detach } from '../../std/async/detach.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ValidatedCommand } from './validate.ts'
import { isFatal } from '../failures/retry-policy.ts'
import { type Reply, Waiter } from '../backlog/waiter.ts'

/** So many refused commands may wait for a lookup even if inFlightMax is lower. */
const lookupsMin = 1_000

/** These pass within moments, and come when the owner has no time to spare: their ids are not looked up. */
const overloadCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['overloaded', 'queue-slow'])

export interface ValidationQueueDependencies {
  /** Also bounds the refused commands that wait for the lookup of their id, or for the command that was accepted under it. */
  readonly inFlightMax: number
  /** Throws what refuses the command. */
  readonly admit: (checked: ValidatedCommand, message: CommandMessage, caller: Caller) => Taken
  /** Resolves with the response to a resend of an accepted command, or with null if the refusal stands. */
  readonly resolveResend: (incoming: IncomingCommand, refusal: HeadraceError) => Promise<Reply | null>
  /** A command is not let in. Others may wait for its id. */
  readonly onNotAdmitted: (address: CommandAddress, error: HeadraceError) => void
  /** The caller of a command that was not let in is told this. */
  readonly onReply: (message: CommandMessage, reply: Reply) => void
}

export class IncomingCommand extends Waiter implements Taken {
  readonly message: CommandMessage
  #persistRequested = false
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

  /** Who is told from now on, or at once, that the caller asks to have it kept. */
  delegateTo(handle: Taken): void {
    this.#delegate = handle
    if (this.#persistRequested) handle.keep()
  }
}

export class ValidationQueue {
  readonly #dependencies: ValidationQueueDependencies
  /** The commands that are being checked. */
  readonly #validating = new Set<IncomingCommand>()
  /** The commands whose refusal waits for a lookup. */
  readonly #awaitingLookup = new Set<IncomingCommand>()
  /** How many of the commands that wait for a lookup came as single requests. */
  #singlesAwaitingLookup = 0
  /** Resolves when the last command of this name has gone that takes time to check. */
  readonly #lastValidationByName = new Map<string, Promise<void>>()

  constructor(dependencies: ValidationQueueDependencies) {
    this.#dependencies = dependencies
  }

  /** How many callers wait here. */
  get size(): number {
    return this.#validating.size + this.#awaitingLookup.size
  }

  /** Whether a command is here under this id. */
  has({ command, tenant, id }: CommandAddress): boolean {
    for (const { message } of this.#validating)
      if (message.id === id && message.command === command && message.tenant === tenant) return true
    return false
  }

  /** Whether commands of this name are being checked: who comes now waits behind them. */
  isValidating(command: string): boolean {
    return this.#lastValidationByName.size > 0 && this.#lastValidationByName.has(command)
  }

  /** Throws 'overloaded' when so many callers wait here. Lines of bulk requests and what is sent again have limits of their own. */
  checkCapacity({ patient, again }: CommandMessage, callersMax: number): void {
    if (patient || again || this.#validating.size < callersMax) return
    throw new HeadraceError(
      'overloaded',
      `${this.#validating.size} commands are being checked; inFlightMax is ${callersMax}. Send the command again after the pause.`,
      { retryAfterMs: 1_000 },
    )
  }

  /** Lets a command in when it is checked, and those of its name have gone that came before. */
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
    // The first copy of the command may be among those that are being checked.
    detach(this.#refuse(incoming, cause, this.#lastValidationByName.get(message.command)))
    return incoming
  }

  /** Refuses everybody who is here. What is checked later is not let in. */
  close(error: HeadraceError): void {
    for (const incoming of [...this.#validating, ...this.#awaitingLookup]) incoming.sendReply(error)
    this.#validating.clear()
    this.#awaitingLookup.clear()
  }

  /** Never rejects. */
  async #admit(
    incoming: IncomingCommand,
    validation: ValidatedCommand | Promise<ValidatedCommand>,
    previous: Promise<void> | undefined,
  ): Promise<void> {
    try {
      const [checked] = await Promise.all([validation, previous])
      // Nobody waits for it once this is closed.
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

  /** Never rejects. */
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

  /** Null when the id is to be looked up. Lines of bulk requests and what is sent again have limits of their own. */
  #refusalWithoutLookup({ again, patient }: CommandMessage, error: HeadraceError): HeadraceError | null {
    if (again) return null
    if (overloadCodes.has(error.code)) return error
    if (patient || this.#singlesAwaitingLookup < Math.max(lookupsMin, this.#dependencies.inFlightMax)) return null
    return error.retryable ? error : tooManyLookups
  }

  /** Never rejects. */
  async #lookUp(incoming: IncomingCommand, error: HeadraceError, previous: Promise<void> | undefined): Promise<Reply> {
    const singles = incoming.message.patient || incoming.message.again ? 0 : 1
    this.#awaitingLookup.add(incoming)
    this.#singlesAwaitingLookup += singles
    try {
      if (previous !== undefined && !error.retryable) await previous
      return (await this.#dependencies.resolveResend(incoming, error)) ?? error
    } catch (cause) {
      // Home is lost or left: the next owner knows.
      if (HeadraceError.is(cause) && (cause.code === 'stopping' || isFatal(cause))) return cause
      return error.retryable && !incoming.message.again ? error : new HeadraceError('outcome-unknown', undefined, { cause })
    } finally {
      this.#awaitingLookup.delete(incoming)
      this.#singlesAwaitingLookup -= singles
    }
  }
}

/** Its details tell an edge that valid commands are not affected. */
const tooManyLookups = new HeadraceError(
  'overloaded',
  'Too many refused commands are waiting for a lookup of their ids (inFlightMax). Send the command again after the pause.',
  { retryAfterMs: 1_000, details: { of: 'lookups' } },
)
