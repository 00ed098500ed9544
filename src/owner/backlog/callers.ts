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
import type { AdmissionControl } from '../admission/admission-control.ts'
import { idReusedError } from '../outcome.ts'
import { type Reply, Waiter } from './waiter.ts'

/** What a caller is told, when `tell` is called. */
export interface PendingReply {
  readonly waiter: OutcomeWaiter
  readonly reply: Reply
}

/** A caller, and the command that it waits for. */
export abstract class OutcomeWaiter extends Waiter {
  /** What the caller sent; `digest` is null when it gave only the id. */
  abstract readonly entry: Pick<Entry, 'id' | 'digest' | 'input'> | { readonly id: string; readonly digest: null }

  /** Whether the caller counts toward inFlightMax. */
  get isCounted(): boolean {
    return true
  }

  /** What the caller is to hear of an outcome under its id. */
  replyFor(outcome: StoredOutcome): PendingReply {
    const { entry } = this
    return { waiter: this, reply: entry.digest === null || isSameInput(outcome.digest, entry) ? outcome : idReusedError(outcome) }
  }
}

class IdWaiter extends OutcomeWaiter {
  readonly entry: OutcomeWaiter['entry']

  constructor(entry: OutcomeWaiter['entry'], caller: Caller) {
    super(caller)
    this.entry = entry
  }
}

/** A resend that a check or a limit has refused. `owner/admission/validation-queue.ts` counts it against a limit of its own. */
class UncountedWaiter extends IdWaiter {
  override get isCounted(): boolean {
    return false
  }
}

export class Callers {
  readonly #admission: AdmissionControl
  readonly #byId = new Map<string, OutcomeWaiter[]>()
  #closed: HeadraceError | null = null
  /** Home may show their outcomes already, and cached answers are as old as before. */
  committing: readonly Pick<OutcomeWaiter, 'entry'>[] = []
  /** Their commands were sent to an earlier owner, too. */
  readonly resent = new WeakSet<OutcomeWaiter>()
  /** Outcomes that a database does not show yet, by id. */
  readonly #hiddenOutcomes = new Map<string, StoredOutcome>()

  constructor(admission: AdmissionControl) {
    this.#admission = admission
  }

  /** Why nobody is told anything more; null as long as somebody is. */
  get closed(): HeadraceError | null {
    return this.#closed
  }

  /** Whether an outcome may be decided, and must not be told yet. */
  isHidden(id: string): boolean {
    return this.#hiddenOutcomes.has(id) || this.committing.some(({ entry }) => entry.id === id)
  }

  /** The ids for which `isHidden` is true, found in one walk through the batch. */
  hiddenAmong(ids: ReadonlySet<string>): Set<string> {
    const hidden = new Set([...ids].filter((id) => this.#hiddenOutcomes.has(id)))
    for (const { entry } of this.committing) if (ids.has(entry.id)) hidden.add(entry.id)
    return hidden
  }

  /** Nobody hears this outcome until it is shown. */
  hide(outcome: StoredOutcome): void {
    this.#hiddenOutcomes.set(outcome.id, outcome)
  }

  /** Every database shows this outcome: whoever waits for its id is told. */
  reveal(outcome: StoredOutcome): void {
    // The id may have expired, and have another outcome by now.
    if (this.#hiddenOutcomes.get(outcome.id) !== outcome) return
    this.#hiddenOutcomes.delete(outcome.id)
    this.sendReplies(this.repliesFor(outcome))
  }

  /** Whether anybody waits here for a command under this id that they have sent. */
  has(id: string): boolean {
    return this.#waitersFor(id).some(({ entry }) => entry.digest !== null)
  }

  /** Lets a caller wait for the outcome of a command by its id, and by its input where that is known. */
  addWaiter(entry: OutcomeWaiter['entry'], caller: Caller, isCounted = true): void {
    if (isCounted) this.#admission.callers += 1
    this.registerWaiter(isCounted ? new IdWaiter(entry, caller) : new UncountedWaiter(entry, caller))
  }

  /** The same for a caller who is counted already. */
  registerWaiter(waiter: OutcomeWaiter): void {
    const { id } = waiter.entry
    const waiters = this.#byId.get(id)
    if (waiters === undefined) this.#byId.set(id, [waiter])
    else waiters.push(waiter)
    if (this.#closed !== null) this.sendReplies([{ waiter, reply: this.#closed }])
  }

  /** The caller waits no more. False when it does not wait for this id. */
  removeWaiter(id: string, caller: Caller): boolean {
    const waiter = this.#waitersFor(id).find((each) => each.caller === caller)
    if (waiter === undefined) return false
    this.#unregister(waiter)
    waiter.detachCaller()
    return true
  }

  /** Refuses those who wait for a command by its id and the digest of its input, or by the id alone (null). False when nobody does. */
  refuse(id: string, digest: string | null, error: HeadraceError): boolean {
    const refused = this.#waitersFor(id).filter(({ entry }) => entry.digest === digest)
    this.sendReplies(refused.map((waiter) => ({ waiter, reply: error })))
    return refused.length > 0
  }

  /** Why a command goes without having been looked up. An earlier owner may have applied it; once this is closed, the next one tells. */
  refusalFor(waiter: OutcomeWaiter, error: HeadraceError): HeadraceError {
    if (this.#closed !== null || !this.resent.has(waiter)) return error
    return new HeadraceError('outcome-unknown', undefined, { retryAfterMs: 1_000, cause: error })
  }

  /** What those are to be told now who wait for the id of this outcome. */
  repliesFor(outcome: StoredOutcome): readonly PendingReply[] {
    const waiters = this.#waitersFor(outcome.id)
    return waiters.length === 0 || this.isHidden(outcome.id) ? none : waiters.map((each) => each.replyFor(outcome))
  }

  /** Those who were told before hear nothing. */
  sendReplies(replies: readonly PendingReply[]): void {
    for (const { waiter, reply } of replies) {
      if (waiter.caller === null) continue
      this.#unregister(waiter)
      waiter.sendReply(reply)
    }
  }

  #waitersFor(id: string): OutcomeWaiter[] {
    return this.#byId.size === 0 ? none : (this.#byId.get(id) ?? none)
  }

  #unregister(waiter: OutcomeWaiter): void {
    if (waiter.isCounted) this.#admission.callers -= 1
    const { id } = waiter.entry
    const waiters = this.#waitersFor(id)
    const index = waiters.indexOf(waiter)
    if (index < 0) return
    waiters.splice(index, 1)
    if (waiters.length === 0) this.#byId.delete(id)
  }

  /** Refuses everybody who waits for an id, and whoever comes. */
  close(error: HeadraceError): void {
    this.#closed ??= error
    const unknown = new HeadraceError('outcome-unknown')
    // The next owner applies what home or a queue keeps.
    const mayStillApply = ({ digest }: OutcomeWaiter['entry']): boolean => digest !== null && error.code === 'stopping'
    const errorFor = (entry: OutcomeWaiter['entry']): HeadraceError =>
      this.#hiddenOutcomes.has(entry.id) || mayStillApply(entry) ? unknown : error
    this.sendReplies([...this.#byId.values()].flat().map((waiter) => ({ waiter, reply: errorFor(waiter.entry) })))
  }
}

const none: never[] = []
