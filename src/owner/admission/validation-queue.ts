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
import type { Checked } from './validate.ts'
import { isFatal } from '../failures/retry-policy.ts'
import { type Told, Waiter } from '../backlog/waiter.ts'

/** So many refused commands may wait for a lookup even if inFlightMax is lower. */
const lookupsMin = 1_000

/** These pass within moments, and come when the owner has no time to spare: their ids are not looked up. */
const ofOverload: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['overloaded', 'queue-slow'])

export interface ArrivalsParts {
  /** Also bounds the refused commands that wait for the lookup of their id, or for the command that was accepted under it. */
  readonly inFlightMax: number
  /** Throws what refuses the command. */
  readonly letIn: (checked: Checked, message: CommandMessage, caller: Caller) => Taken
  /** Resolves with the response to a resend of an accepted command, or with null if the refusal stands. */
  readonly past: (arrival: Arrival, refusal: HeadraceError) => Promise<Told | null>
  /** A command is not let in. Others may wait for its id. */
  readonly gone: (address: CommandAddress, error: HeadraceError) => void
  /** The caller of a command that was not let in is told this. */
  readonly answered: (message: CommandMessage, told: Told) => void
}

export class Arrival extends Waiter implements Taken {
  readonly message: CommandMessage
  #keep = false
  #taken: Taken | null = null

  constructor(message: CommandMessage, caller: Caller) {
    super(caller)
    this.message = message
  }

  get keepAsked(): boolean {
    return this.#keep
  }

  keep(): void {
    this.#keep = true
    this.#taken?.keep()
  }

  /** Who is told from now on, or at once, that the caller asks to have it kept. */
  goesOn(taken: Taken): void {
    this.#taken = taken
    if (this.#keep) taken.keep()
  }
}

export class Arrivals {
  readonly #parts: ArrivalsParts
  /** The commands that are being checked. */
  readonly #here = new Set<Arrival>()
  /** The commands whose refusal waits for a lookup. */
  readonly #refusing = new Set<Arrival>()
  /** How many of the commands that wait for a lookup came as single requests. */
  #singlesRefusing = 0
  /** Resolves when the last command of this name has gone that takes time to check. */
  readonly #checking = new Map<string, Promise<void>>()

  constructor(parts: ArrivalsParts) {
    this.#parts = parts
  }

  /** How many callers wait here. */
  get size(): number {
    return this.#here.size + this.#refusing.size
  }

  /** Whether a command is here under this id. */
  has({ command, tenant, id }: CommandAddress): boolean {
    for (const { message } of this.#here) if (message.id === id && message.command === command && message.tenant === tenant) return true
    return false
  }

  /** Whether commands of this name are being checked: who comes now waits behind them. */
  isChecking(command: string): boolean {
    return this.#checking.size > 0 && this.#checking.has(command)
  }

  /** Throws 'overloaded' when so many callers wait here. Lines of bulk requests and what is sent again have limits of their own. */
  checkRoom({ patient, again }: CommandMessage, callersMax: number): void {
    if (patient || again || this.#here.size < callersMax) return
    throw new HeadraceError(
      'overloaded',
      `${this.#here.size} commands are being checked; inFlightMax is ${callersMax}. Send the command again after the pause.`,
      { retryAfterMs: 1_000 },
    )
  }

  /** Lets a command in when it is checked, and those of its name have gone that came before. */
  add(checking: Checked | Promise<Checked>, message: CommandMessage, caller: Caller): Taken {
    const arrival = new Arrival(message, caller)
    this.#here.add(arrival)
    const gone = this.#letIn(arrival, checking, this.#checking.get(message.command))
    this.#checking.set(message.command, gone)
    detach(
      gone.then(() => {
        if (this.#checking.get(message.command) === gone) this.#checking.delete(message.command)
      }),
    )
    return arrival
  }

  /** Refuses a command, unless the same command was accepted before. */
  refuse(message: CommandMessage, caller: Caller, cause: unknown): Taken {
    const arrival = new Arrival(message, caller)
    // The first copy of the command may be among those that are being checked.
    detach(this.#refuse(arrival, cause, this.#checking.get(message.command)))
    return arrival
  }

  /** Refuses everybody who is here. What is checked later is not let in. */
  close(error: HeadraceError): void {
    for (const arrival of [...this.#here, ...this.#refusing]) arrival.tell(error)
    this.#here.clear()
    this.#refusing.clear()
  }

  /** Never rejects. */
  async #letIn(arrival: Arrival, checking: Checked | Promise<Checked>, before: Promise<void> | undefined): Promise<void> {
    try {
      const [checked] = await Promise.all([checking, before])
      // Nobody waits for it once this is closed.
      if (arrival.caller !== null) {
        const taken = this.#parts.letIn(checked, arrival.message, arrival.caller)
        arrival.leave()
        arrival.goesOn(taken)
      }
      this.#here.delete(arrival)
    } catch (error) {
      await before
      this.#here.delete(arrival)
      detach(this.#refuse(arrival, error))
    }
  }

  /** Never rejects. */
  async #refuse(arrival: Arrival, cause: unknown, before?: Promise<void>): Promise<void> {
    const { message } = arrival
    const error = HeadraceError.is(cause) ? cause : new HeadraceError('internal', undefined, { cause })
    this.#parts.gone(message, error)
    if (arrival.caller === null) return
    const told = this.#withoutLookup(message, error) ?? (await this.#lookUp(arrival, error, before))
    if (arrival.caller === null) return
    this.#parts.answered(message, told)
    arrival.tell(told)
  }

  /** Null when the id is to be looked up. Lines of bulk requests and what is sent again have limits of their own. */
  #withoutLookup({ again, patient }: CommandMessage, error: HeadraceError): HeadraceError | null {
    if (again) return null
    if (ofOverload.has(error.code)) return error
    if (patient || this.#singlesRefusing < Math.max(lookupsMin, this.#parts.inFlightMax)) return null
    return error.retryable ? error : tooManyLookups
  }

  /** Never rejects. */
  async #lookUp(arrival: Arrival, error: HeadraceError, before: Promise<void> | undefined): Promise<Told> {
    const singles = arrival.message.patient || arrival.message.again ? 0 : 1
    this.#refusing.add(arrival)
    this.#singlesRefusing += singles
    try {
      if (before !== undefined && !error.retryable) await before
      return (await this.#parts.past(arrival, error)) ?? error
    } catch (cause) {
      // Home is lost or left: the next owner knows.
      if (HeadraceError.is(cause) && (cause.code === 'stopping' || isFatal(cause))) return cause
      return error.retryable && !arrival.message.again ? error : new HeadraceError('outcome-unknown', undefined, { cause })
    } finally {
      this.#refusing.delete(arrival)
      this.#singlesRefusing -= singles
    }
  }
}

/** Its details tell an edge that valid commands are not affected. */
const tooManyLookups = new HeadraceError(
  'overloaded',
  'Too many refused commands are waiting for a lookup of their ids (inFlightMax). Send the command again after the pause.',
  { retryAfterMs: 1_000, details: { of: 'lookups' } },
)
