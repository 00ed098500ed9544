/**
 * Commands that came, and are not among what waits yet: a schema takes time to
 * check them, or they are refused, and an earlier owner may have applied them.
 *
 *   arrived ──checked──> let in (waiting.ts, or the queue in front)
 *      └────refused────> told so; if it was sent before, told what became of it
 *
 * Those of one name are let in in the order in which they came. Other names do not
 * wait: the key is not known before the check, so one slow schema would hold up all.
 */
import type { Caller, CommandAddress, CommandMessage, Taken } from '../link/contract.ts'
import { detach } from '../std/detach.ts'
import { HeadraceError } from '../std/errors.ts'
import type { Checked } from './accept.ts'
import { isFatal } from './judgement.ts'
import { reportRefusal } from './report.ts'
import { type Told, Waiter } from './waiter.ts'

export interface ArrivalsParts {
  /** The name of the app. */
  readonly app: string
  /** Throws what refuses the command. */
  readonly letIn: (checked: Checked, message: CommandMessage, caller: Caller) => Taken
  /** Resolves with what became of a command that an earlier owner has taken; with null when none has. */
  readonly past: (message: CommandMessage, keepAsked: AbortSignal) => Promise<Told | null>
  /** A command has gone, and its caller was told why. Others may wait for its id. */
  readonly refused: (address: CommandAddress, error: HeadraceError) => void
}

export class Arrival extends Waiter implements Taken {
  readonly message: CommandMessage
  #keep = false
  #taken: Taken | null = null

  constructor(message: CommandMessage, caller: Caller) {
    super(caller)
    this.message = message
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
  readonly #here = new Set<Arrival>()
  /** Resolves when the last command of this name has gone that takes time to check. */
  readonly #checking = new Map<string, Promise<void>>()

  constructor(parts: ArrivalsParts) {
    this.#parts = parts
  }

  /** How many callers wait here. */
  get size(): number {
    return this.#here.size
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
    const arrival = this.#arrive(message, caller)
    const gone = this.#letIn(arrival, checking, this.#checking.get(message.command))
    this.#checking.set(message.command, gone)
    detach(
      gone.then(() => {
        if (this.#checking.get(message.command) === gone) this.#checking.delete(message.command)
      }),
    )
    return arrival
  }

  /** Refuses a command; if it was sent before, not until it is known that no earlier owner has taken it. */
  refuse(message: CommandMessage, caller: Caller, cause: unknown): Taken {
    const arrival = message.again ? this.#arrive(message, caller) : new Arrival(message, caller)
    detach(this.#refuse(arrival, cause))
    return arrival
  }

  /** Refuses everybody who is here. What is checked later is not let in. */
  close(error: HeadraceError): void {
    for (const arrival of this.#here) arrival.tell(error)
    this.#here.clear()
  }

  #arrive(message: CommandMessage, caller: Caller): Arrival {
    const arrival = new Arrival(message, caller)
    this.#here.add(arrival)
    return arrival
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
      detach(this.#refuse(arrival, error))
    }
  }

  /** Never rejects. */
  async #refuse(arrival: Arrival, cause: unknown): Promise<void> {
    const { message } = arrival
    const error = HeadraceError.is(cause) ? cause : new HeadraceError('internal', undefined, { cause })
    reportRefusal(this.#parts.app, message, error)
    arrival.tell(message.again ? await this.#past(arrival, error) : error)
    this.#here.delete(arrival)
    this.#parts.refused(message, error)
  }

  /** An earlier owner may have taken it, whatever this one thinks of it. */
  async #past(arrival: Arrival, error: HeadraceError): Promise<Told> {
    const keepAsked = new AbortController()
    arrival.goesOn({ keep: () => keepAsked.abort() })
    try {
      return (await this.#parts.past(arrival.message, keepAsked.signal)) ?? error
    } catch (cause) {
      // Home is lost or left: the next owner knows.
      if (HeadraceError.is(cause) && (cause.code === 'stopping' || isFatal(cause))) return cause
      return new HeadraceError('outcome-unknown', undefined, { cause })
    }
  }
}
