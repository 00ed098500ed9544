/**
 * Tracks the callers that are waiting for a reply. Each caller is counted from its arrival until its reply is sent. A
 * caller whose command is stored in home or in a queue is indexed by the command's id.
 *
 * An outcome can be readable in home before it may be reported: while its batch is committing, and until the batch is
 * visible in every database. Such an outcome is *hidden*. Code that finds a hidden outcome in home must not report it.
 * The batch later replies to all callers that wait for the id.
 */
import type { Entry, StoredOutcome } from '../../home/contract.ts'
import type { Caller } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isSameInput } from '../../std/json/json-digest.ts'
import type { AdmissionControl } from '../admission/admission-control.ts'
import { idReusedError } from '../outcome.ts'
import { type Reply, Waiter } from './waiter.ts'

export interface PendingReply {
  readonly waiter: OutcomeWaiter
  readonly reply: Reply
}

export abstract class OutcomeWaiter extends Waiter {
  /** The command that the caller sent. `digest` is null if the caller supplied only the id. */
  abstract readonly entry: Pick<Entry, 'id' | 'digest' | 'input'> | { readonly id: string; readonly digest: null }

  get isCounted(): boolean {
    return true
  }

  /** The reply is the outcome itself, or an error if the id was used with a different input. */
  replyFor(outcome: StoredOutcome): PendingReply {
    const { entry } = this
    if (entry.digest === null || isSameInput(outcome.digest, entry)) return { waiter: this, reply: outcome }
    return { waiter: this, reply: outcome.duplicates?.find(({ digest }) => isSameInput(digest, entry)) ?? idReusedError(outcome) }
  }
}

class IdWaiter extends OutcomeWaiter {
  readonly entry: OutcomeWaiter['entry']

  constructor(entry: OutcomeWaiter['entry'], caller: Caller) {
    super(caller)
    this.entry = entry
  }
}

/**
 * A caller that waits for the outcome of an earlier command, after its resend of that command was refused by validation
 * or by a limit. Admission control does not count such callers. `owner/admission/validation-queue.ts` limits them
 * separately.
 */
class UncountedWaiter extends IdWaiter {
  override get isCounted(): boolean {
    return false
  }
}

export class WaitingCallers {
  readonly #admission: AdmissionControl
  readonly #byId = new Map<string, OutcomeWaiter[]>()
  #closed: HeadraceError | null = null
  /**
   * The commands of the batch that is committing. Their outcomes may already be readable in home, but the cached query
   * results have not been invalidated yet.
   */
  committing: readonly Pick<OutcomeWaiter, 'entry'>[] = []
  /** The callers whose commands were also sent to a previous owner. */
  readonly resent = new WeakSet<OutcomeWaiter>()
  readonly #hiddenOutcomes = new Map<string, StoredOutcome>()

  constructor(admission: AdmissionControl) {
    this.#admission = admission
  }

  /** The error of `close`, or null before it. After closing, callers receive no more outcomes. */
  get closed(): HeadraceError | null {
    return this.#closed
  }

  isHidden(id: string): boolean {
    return this.#hiddenOutcomes.has(id) || this.committing.some(({ entry }) => entry.id === id)
  }

  /** Like `isHidden`, but scans the committing batch only once. */
  hiddenAmong(ids: ReadonlySet<string>): Set<string> {
    const hidden = new Set([...ids].filter((id) => this.#hiddenOutcomes.has(id)))
    for (const { entry } of this.committing) if (ids.has(entry.id)) hidden.add(entry.id)
    return hidden
  }

  hide(outcome: StoredOutcome): void {
    this.#hiddenOutcomes.set(outcome.id, outcome)
  }

  /** Sends a hidden outcome to all callers that wait for its id. Called when its batch is visible in every database. */
  reveal(outcome: StoredOutcome): void {
    // The command id may have expired and been reused, and may have a different outcome by now.
    if (this.#hiddenOutcomes.get(outcome.id) !== outcome) return
    this.#hiddenOutcomes.delete(outcome.id)
    this.sendReplies(this.repliesFor(outcome))
  }

  /** Returns true if a caller that sent a command with this id is waiting. Callers that supplied only the id do not count. */
  has(id: string): boolean {
    return this.#waitersFor(id).some(({ entry }) => entry.digest !== null)
  }

  /** The command is matched by its id, and also by its input if the input is known. */
  addWaiter(entry: OutcomeWaiter['entry'], caller: Caller, isCounted = true): void {
    if (isCounted) this.#admission.callers += 1
    this.registerWaiter(isCounted ? new IdWaiter(entry, caller) : new UncountedWaiter(entry, caller))
  }

  /** Unlike `addWaiter`, this does not count the caller in admission control. */
  registerWaiter(waiter: OutcomeWaiter): void {
    const { id } = waiter.entry
    const waiters = this.#byId.get(id)
    if (waiters === undefined) this.#byId.set(id, [waiter])
    else waiters.push(waiter)
    if (this.#closed !== null) this.sendReplies([{ waiter, reply: this.#closed }])
  }

  /** Sends no reply. Returns false if the caller was not waiting for this id. */
  removeWaiter(id: string, caller: Caller): boolean {
    const waiter = this.#waitersFor(id).find((each) => each.caller === caller)
    if (waiter === undefined) return false
    this.#unregister(waiter)
    waiter.detachCaller()
    return true
  }

  /**
   * Refuses the callers that wait for this id with this digest. A null `digest` selects the callers that supplied only
   * the id. Returns false if no caller matched.
   */
  refuse(id: string, digest: string | null, error: HeadraceError): boolean {
    const refused = this.#waitersFor(id).filter(({ entry }) => entry.digest === digest)
    this.sendReplies(refused.map((waiter) => ({ waiter, reply: error })))
    return refused.length > 0
  }

  /**
   * Returns the error for a command that is refused without a lookup of its id. A resent command gets
   * 'outcome-unknown', because a previous owner may have applied it. After `close` the original error is returned,
   * because the next owner reports the command's status.
   */
  refusalFor(waiter: OutcomeWaiter, error: HeadraceError): HeadraceError {
    if (this.#closed !== null || !this.resent.has(waiter)) return error
    return new HeadraceError('outcome-unknown', undefined, { retryAfterMs: 1_000, cause: error })
  }

  /** Returns no replies while the outcome is hidden. */
  repliesFor(outcome: StoredOutcome): readonly PendingReply[] {
    const waiters = this.#waitersFor(outcome.id)
    return waiters.length === 0 || this.isHidden(outcome.id) ? none : waiters.map((each) => each.replyFor(outcome))
  }

  /** Skips any caller that has already received a reply. */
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

  /** Refuses all callers that are waiting for the outcome of a command id, and all callers that start waiting later. */
  close(error: HeadraceError): void {
    this.#closed ??= error
    const unknown = new HeadraceError('outcome-unknown')
    // A command that is stored in home or in a queue is still applied by the next owner.
    const mayStillApply = ({ digest }: OutcomeWaiter['entry']): boolean => digest !== null && error.code === 'stopping'
    const errorFor = (entry: OutcomeWaiter['entry']): HeadraceError =>
      this.#hiddenOutcomes.has(entry.id) || mayStillApply(entry) ? unknown : error
    this.sendReplies([...this.#byId.values()].flat().map((waiter) => ({ waiter, reply: errorFor(waiter.entry) })))
  }
}

const none: never[] = []
