/**
 * What is known of an id: that its command waits, what became of it, or that
 * nobody has taken it. The last is what callers order again by, so it is said
 * only when it is true: a command counts wherever it is.
 *
 *   arrivals ──> queue in front ──> gate, memory, batch ──> home ──> outcome
 *
 * The looks go the same way, so that no command passes between two of them.
 *
 * What was sent to the owner before this one comes again, from each edge and each
 * node when it has found this owner. Until all that may come has come, an id that
 * nobody knows is one that waits; and so it is while the queue in front may have it.
 */
import type { AnyCommand } from '../../app/command.ts'
import { type Home, type RedriveResult, readRetryOptions } from '../../home/contract.ts'
import type { Caller, CommandAddress, OutcomeState, Settled } from '../../link/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry, isRetryable } from '../../std/async/retry.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { abortable } from '../abortable-wait.ts'
import { checkAddress, requireCommand } from '../admission/validate.ts'
import type { IncomingCommand, ValidationQueue } from '../admission/validation-queue.ts'
import { type IdLookupResult, IdLookups, validScopedId, RefusedInput } from '../admission/id-lookups.ts'
import { idReusedError, scopedId } from '../outcome.ts'
import type { CommandQueue } from '../command-queue/command-queue.ts'
import type { Reply } from './waiter.ts'
import type { Backlog } from './backlog.ts'

export interface IdStatusDependencies {
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly home: Pick<Home, 'waitingAmong' | 'outcomes' | 'redrive'>
  readonly backlog: Backlog
  readonly validationQueue: Pick<ValidationQueue, 'has'>
  /** Whether the queue in front may have a command under this id. */
  readonly mayBeQueued: (id: string) => boolean
  readonly queue?: Pick<CommandQueue, 'holds'> | null
  /** For how long commands may still come that were sent to the owner before this one, in milliseconds. */
  readonly resendWindowMs: number
  /** As `OwnerDependencies` has it. */
  readonly checkOwnership: (() => Promise<void>) | undefined
  /** Aborts when the owner stops. */
  readonly stopped: AbortSignal
}

type StateLookup = () => Promise<OutcomeState>

/** How often it is looked whether the queue can still have a command, in milliseconds. */
const queuePollMs = 250
/** The longest delay of a retryable refusal by the lookup of its id, in milliseconds. */
const optionalLookupMsMax = 500
/** The longest delay of a final refusal by the lookup of its id, in milliseconds. The caller then gets 'outcome-unknown'. */
const requiredLookupMsMax = 3_000
/** The longest wait of a final refusal until the queue in front has delivered what it had before this owner, in milliseconds. */
const queueWaitMsMax = 5_000

export class IdStatus {
  readonly #dependencies: IdStatusDependencies
  /** On the monotonic clock. */
  readonly #resendWindowEndsAt: number
  readonly #lookups: IdLookups
  readonly #ownerChecks = new Coalescer(() => this.#assertOwner())
  readonly #redrives = { begun: 0, ended: 0 }
  /** The last redrive. Never rejects. */
  #redriving: Promise<unknown> = Promise.resolve()

  constructor(dependencies: IdStatusDependencies) {
    this.#dependencies = dependencies
    this.#lookups = new IdLookups(dependencies)
    this.#resendWindowEndsAt = performance.now() + dependencies.resendWindowMs
  }

  /** Throws 'command-unknown', 'tenant-invalid' and 'id-invalid', and what the owner ended with. */
  async state(address: CommandAddress): Promise<OutcomeState> {
    requireCommand(this.#dependencies.commands, address.command)
    checkAddress(address)
    // Before the looks: it may come while they wait.
    const mayArrive = this.#dependencies.validationQueue.has(address) || this.#resendWindowLeftMs > 0
    const stored = await this.#readState(scopedIdOf(address))
    if (stored.state !== 'unknown') return stored
    await this.#assertOwner()
    return { state: mayArrive ? 'pending' : 'unknown' }
  }

  /** Waits for the outcome. Throws 'wait-aborted', what the owner ends with, and 'outcome-missing' for an id that nobody knows. */
  async outcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    const outcome = await this.#waitForOutcome(scopedIdOf(address), () => abortable(this.state(address), signal), signal)
    if (outcome === null) throw new HeadraceError('outcome-missing')
    return outcome
  }

  /**
   * The response to a command that is about to be refused, if the same command was accepted before: its outcome, or
   * 'kept' if the caller asks for no more than that. Null when the refusal stands. Rejects when that cannot be known.
   *
   * The caller schema hides nothing here, because every caller of a tenant can request the outcome by its id.
   */
  async resolveResend(
    incoming: Pick<IncomingCommand, 'message' | 'caller' | 'persistRequested' | 'delegateTo'>,
    refusal: HeadraceError,
  ): Promise<Reply | null> {
    const { message } = incoming
    const id = validScopedId(message)
    if (id === null) return null
    const input = new RefusedInput(message)
    const mustKnow = message.again || !refusal.retryable
    // Nodes ask home themselves before they deny a name (`cluster/remote-names.ts`).
    const mustBeOwner = message.again || (mustKnow && refusal.code !== 'command-unknown')
    // A caller who may not send this input learns nothing about the input that the id was used with.
    const otherInputReply = (): Reply | null => (refusal.retryable ? idReusedError({ id }) : null)
    const queueWaitEndsAt = performance.now() + queueWaitMsMax
    if (!mustKnow && this.#lookups.isBehind) return null
    // Bulk lines may be many, and what is sent again waits for the next owner.
    const withLookupTimeout = <T>(work: Promise<T>): Promise<T> =>
      message.again || message.patient ? work : withTimeout(work, requiredLookupMsMax, throwLookupTimeout)
    let found = await (mustKnow ? withLookupTimeout(this.#find(id, input)) : withTimeout(this.#find(id, input), optionalLookupMsMax))
    for (; found !== timedOut; found = await this.#find(id, input)) {
      if (found.state === 'done') return input.matches(found.outcome.digest) ? found.outcome : otherInputReply()
      if (found.state === 'kept' && !input.matches(found.digest)) return otherInputReply()
      if (found.state === 'kept' && incoming.persistRequested) return 'kept'
      if (found.state === 'kept') await this.#waitWhilePersisted(id, input, incoming)
      if (found.state === 'unknown') return mustBeOwner ? withLookupTimeout(this.#ownerChecks.run()).then(() => null) : null
      if (found.state === 'perhaps-queued' && !message.again) {
        // Only a final 4xx tells the caller that the command will never be applied.
        if (refusal.retryable || refusal.status >= 500) return null
        if (performance.now() >= queueWaitEndsAt) return new HeadraceError('outcome-unknown', undefined, { cause: refusal })
      }
      await this.#lookups.nextPoll()
      if (this.#dependencies.stopped.aborted) throw new HeadraceError('stopping')
      if (incoming.caller === null) break
    }
    return null
  }

  /** A command may be kept for hours, so its resend waits without polling. Ends early when the caller asks for no more than 'kept'. */
  async #waitWhilePersisted(id: string, input: RefusedInput, incoming: Pick<IncomingCommand, 'delegateTo'>): Promise<void> {
    const persistRequested = new AbortController()
    incoming.delegateTo({ keep: () => persistRequested.abort() })
    const lookUp: StateLookup = async () => ({ state: (await this.#find(id, input)).state === 'kept' ? 'pending' : 'unknown' })
    // The next lookup tells what has happened.
    await this.#waitForReply(id, lookUp, persistRequested.signal, { isCounted: false }).catch(() => undefined)
  }

  /** Finds the state of an id for a refused command. Unlike `#readState`, it shares its reads of home with other lookups. */
  async #find(id: string, input: RefusedInput): Promise<IdLookupResult | { readonly state: 'perhaps-queued' }> {
    const { backlog, mayBeQueued, queue } = this.#dependencies
    const { ended } = this.#redrives
    const isPerhapsQueued = mayBeQueued(id)
    const digest = isPerhapsQueued ? input.digest : null
    const isQueued = digest !== null && queue?.holds(id, digest) === true
    const isAwaited = backlog.isAwaited(id)
    const found = await this.#lookups.find(id)
    if (isQueued && (found.state === 'unknown' || found.state === 'running')) return { state: 'kept', digest }
    if (found.state !== 'unknown') return found
    if (isAwaited) return { state: 'running' }
    if (isPerhapsQueued) return { state: 'perhaps-queued' }
    if (this.#redrives.begun === ended) return found
    await this.#redriving
    return this.#find(id, input)
  }

  /** A command under this id was refused: whoever waits by the id alone looks again. */
  notifyRefused(address: CommandAddress, error: HeadraceError): void {
    this.#dependencies.backlog.callers.refuse(scopedIdOf(address), null, error)
  }

  /** Redrives dead letters, as home does: whoever asks for one of their ids meanwhile is told when that has ended. */
  redrive(...args: Parameters<Home['redrive']>): Promise<RedriveResult[]> {
    this.#redrives.begun += 1
    const redriving = this.#dependencies.home.redrive(...args).finally(() => {
      this.#redrives.ended += 1
    })
    this.#redriving = redriving.catch(() => undefined)
    return redriving
  }

  /** Before an id is called unknown: the next owner may know it. Throws what this one has ended with, and then it is asked there. */
  async #assertOwner(): Promise<void> {
    const { checkOwnership, backlog } = this.#dependencies
    const check = () => (backlog.callers.closed === null ? checkOwnership?.() : undefined)
    await retry(check, { shouldRetry: isRetryable, signal: undefined, ...readRetryOptions })
    if (backlog.callers.closed !== null) throw backlog.callers.closed
  }

  get #resendWindowLeftMs(): number {
    return this.#resendWindowEndsAt - performance.now()
  }

  /** Whether a command that nobody knows may come under this id without being sent anew. */
  #mayArrive(id: string): boolean {
    return this.#resendWindowLeftMs > 0 || this.#dependencies.mayBeQueued(id)
  }

  async #waitUntilCannotArrive(id: string, signal: AbortSignal): Promise<null> {
    while (!signal.aborted && this.#mayArrive(id)) await pause(Math.max(this.#resendWindowLeftMs, queuePollMs), signal)
    return null
  }

  async #readState(id: string): Promise<OutcomeState> {
    const { home, backlog, mayBeQueued } = this.#dependencies
    const { ended } = this.#redrives
    const waits = mayBeQueued(id) || backlog.has(id) || (await home.waitingAmong([id])).has(id)
    const outcome = (await home.outcomes([id])).get(id)
    // Asked last: it may have been decided since the first look.
    if (backlog.callers.isHidden(id)) return { state: 'pending' }
    if (outcome !== undefined) return { state: 'done', status: outcome.status, body: outcome.body }
    if (waits) return { state: 'pending' }
    if (this.#redrives.begun === ended) return { state: 'unknown' }
    // A redrive moves a command from its outcome back to what waits, against the order of the looks.
    await this.#redriving
    return this.#readState(id)
  }

  async #waitForOutcome(id: string, lookUp: StateLookup, signal: AbortSignal): Promise<Settled | null> {
    for (;;) {
      const status = await lookUp()
      if (status.state === 'done') return status
      if (status.state === 'unknown') return null
      const outcome = await this.#waitForReply(id, lookUp, signal)
      if (outcome !== null) return outcome
    }
  }

  /** Waits to be told; null when it is time to look again. */
  async #waitForReply(id: string, lookUp: StateLookup, signal: AbortSignal, { isCounted = true } = {}): Promise<Settled | null> {
    const { callers } = this.#dependencies.backlog
    const { promise, resolve, reject } = deferred<Settled | null>()
    // It may be refused before anybody listens.
    promise.catch(() => undefined)
    const caller: Caller = {
      settled: resolve,
      kept: () => {},
      // The command was: another one may wait under its id.
      refused: (error) => (callers.closed === null ? resolve(null) : reject(error)),
    }
    callers.addWaiter({ id, digest: null }, caller, isCounted)
    const finished = new AbortController()
    try {
      const mayArrive = this.#mayArrive(id)
      // It may have come between the look and the wait.
      const status = await lookUp()
      if (status.state !== 'pending') return status.state === 'done' ? status : null
      // Nobody tells of what never comes.
      if (mayArrive) detach(this.#waitUntilCannotArrive(id, finished.signal).then(resolve))
      return await abortable(promise, signal)
    } finally {
      finished.abort()
      callers.removeWaiter(id, caller)
    }
  }
}

function scopedIdOf({ command, tenant, id }: CommandAddress): string {
  return scopedId(command, tenant, id)
}

function throwLookupTimeout(): never {
  throw new HeadraceError('engine-unavailable', `Home did not respond to the lookup of an id within ${requiredLookupMsMax} ms.`)
}
