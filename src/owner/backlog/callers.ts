/**
 * Callers who wait. Each is counted from the moment it comes until it is told.
 * Those who wait for a command that home keeps, or that is in a queue, are found
 * by its id.
 *
 * Home may show an outcome before it may be told: while its batch is committed,
 * and until every database shows the batch. Whoever finds it there meanwhile
 * leaves it to the batch, which tells all who wait for the id.
 */
import type { Entry, StoredOutcome } from '../../home/contract.ts'
import type { Caller } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isSameInput } from '../../std/json/json-digest.ts'
import type { Load } from '../admission/admission-control.ts'
import { idReused } from '../outcome.ts'
import { type Told, Waiter } from './waiter.ts'

/** What a caller is told, when `tell` is called. */
export interface Answer {
  readonly to: Awaiting
  readonly told: Told
}

/** A caller, and the command that it waits for. */
export abstract class Awaiting extends Waiter {
  /** What the caller sent; `digest` is null when it gave only the id. */
  abstract readonly entry: Pick<Entry, 'id' | 'digest' | 'input'> | { readonly id: string; readonly digest: null }

  /** Whether the caller counts toward inFlightMax. */
  get isCounted(): boolean {
    return true
  }

  /** What the caller is to hear of an outcome under its id. */
  answer(outcome: StoredOutcome): Answer {
    const { entry } = this
    return { to: this, told: entry.digest === null || isSameInput(outcome.digest, entry) ? outcome : idReused(outcome) }
  }
}

class AwaitingId extends Awaiting {
  readonly entry: Awaiting['entry']

  constructor(entry: Awaiting['entry'], caller: Caller) {
    super(caller)
    this.entry = entry
  }
}

/** A resend that a check or a limit has refused. `owner/admission/validation-queue.ts` counts it against a limit of its own. */
class AwaitingUncounted extends AwaitingId {
  override get isCounted(): boolean {
    return false
  }
}

export class Callers {
  readonly #load: Load
  readonly #byId = new Map<string, Awaiting[]>()
  #closed: HeadraceError | null = null
  /** Home may show their outcomes already, and cached answers are as old as before. */
  committing: readonly Pick<Awaiting, 'entry'>[] = []
  /** Their commands were sent to an earlier owner, too. */
  readonly resent = new WeakSet<Awaiting>()
  /** Outcomes that a database does not show yet, by id. */
  readonly #unshown = new Map<string, StoredOutcome>()

  constructor(load: Load) {
    this.#load = load
  }

  /** Why nobody is told anything more; null as long as somebody is. */
  get closed(): HeadraceError | null {
    return this.#closed
  }

  /** Whether an outcome may be decided, and must not be told yet. */
  hides(id: string): boolean {
    return this.#unshown.has(id) || this.committing.some(({ entry }) => entry.id === id)
  }

  /** The ids for which `hides` is true, found in one walk through the batch. */
  hiddenAmong(ids: ReadonlySet<string>): Set<string> {
    const hidden = new Set([...ids].filter((id) => this.#unshown.has(id)))
    for (const { entry } of this.committing) if (ids.has(entry.id)) hidden.add(entry.id)
    return hidden
  }

  /** Nobody hears this outcome until it is shown. */
  hide(outcome: StoredOutcome): void {
    this.#unshown.set(outcome.id, outcome)
  }

  /** Every database shows this outcome: whoever waits for its id is told. */
  show(outcome: StoredOutcome): void {
    // The id may have expired, and have another outcome by now.
    if (this.#unshown.get(outcome.id) !== outcome) return
    this.#unshown.delete(outcome.id)
    this.tell(this.answersTo(outcome))
  }

  /** Whether anybody waits here for a command under this id that they have sent. */
  has(id: string): boolean {
    return this.#awaiting(id).some(({ entry }) => entry.digest !== null)
  }

  /** Lets a caller wait for the outcome of a command by its id, and by its input where that is known. */
  await(entry: Awaiting['entry'], caller: Caller, isCounted = true): void {
    if (isCounted) this.#load.callers += 1
    this.follow(isCounted ? new AwaitingId(entry, caller) : new AwaitingUncounted(entry, caller))
  }

  /** The same for a caller who is counted already. */
  follow(awaiting: Awaiting): void {
    const { id } = awaiting.entry
    const known = this.#byId.get(id)
    if (known === undefined) this.#byId.set(id, [awaiting])
    else known.push(awaiting)
    if (this.#closed !== null) this.tell([{ to: awaiting, told: this.#closed }])
  }

  /** The caller waits no more. False when it does not wait for this id. */
  unawait(id: string, caller: Caller): boolean {
    const awaiting = this.#awaiting(id).find((each) => each.caller === caller)
    if (awaiting === undefined) return false
    this.#forget(awaiting)
    awaiting.leave()
    return true
  }

  /** Refuses those who wait for a command by its id and the digest of its input, or by the id alone (null). False when nobody does. */
  refuse(id: string, digest: string | null, error: HeadraceError): boolean {
    const refused = this.#awaiting(id).filter(({ entry }) => entry.digest === digest)
    this.tell(refused.map((to) => ({ to, told: error })))
    return refused.length > 0
  }

  /** Why a command goes without having been looked up. An earlier owner may have applied it; once this is closed, the next one tells. */
  refusalFor(awaiting: Awaiting, error: HeadraceError): HeadraceError {
    if (this.#closed !== null || !this.resent.has(awaiting)) return error
    return new HeadraceError('outcome-unknown', undefined, { retryAfterMs: 1_000, cause: error })
  }

  /** What those are to be told now who wait for the id of this outcome. */
  answersTo(outcome: StoredOutcome): readonly Answer[] {
    const awaiting = this.#awaiting(outcome.id)
    return awaiting.length === 0 || this.hides(outcome.id) ? none : awaiting.map((each) => each.answer(outcome))
  }

  /** Those who were told before hear nothing. */
  tell(answers: readonly Answer[]): void {
    for (const { to, told } of answers) {
      if (to.caller === null) continue
      this.#forget(to)
      to.tell(told)
    }
  }

  #awaiting(id: string): Awaiting[] {
    return this.#byId.size === 0 ? none : (this.#byId.get(id) ?? none)
  }

  #forget(awaiting: Awaiting): void {
    if (awaiting.isCounted) this.#load.callers -= 1
    const { id } = awaiting.entry
    const known = this.#awaiting(id)
    const index = known.indexOf(awaiting)
    if (index < 0) return
    known.splice(index, 1)
    if (known.length === 0) this.#byId.delete(id)
  }

  /** Refuses everybody who waits for an id, and whoever comes. */
  close(error: HeadraceError): void {
    this.#closed ??= error
    const unknown = new HeadraceError('outcome-unknown')
    // The next owner applies what home or a queue keeps.
    const goesOn = ({ digest }: Awaiting['entry']): boolean => digest !== null && error.code === 'stopping'
    const told = (entry: Awaiting['entry']): HeadraceError => (this.#unshown.has(entry.id) || goesOn(entry) ? unknown : error)
    this.tell([...this.#byId.values()].flat().map((to) => ({ to, told: told(to.entry) })))
  }
}

const none: never[] = []
