/**
 * Finds the status of a command id: pending, done with an outcome, or unknown because the command was never accepted.
 * Callers rely on "unknown" to submit the work again, so that status is reported only when it is certain. Every place
 * where a command can be is checked:
 *
 *   validation queue ──> command queue ──> bulk queue, waiting room, memory, batch ──> home ──> outcome
 *
 * The places are checked in the order in which a command moves through them, so that a command cannot be missed by
 * moving between two checks.
 *
 * Each edge and each node resends the commands that it sent to the previous owner, once it has found this owner. Until
 * all such resends can have arrived (the *resend window*), an id that is found nowhere is reported as pending. The same
 * applies while the command queue may contain the id.
 */
import type { AnyCommand } from '../../app/command.ts'
import { type Home, type RedriveResult, readRetryOptions } from '../../home/contract.ts'
import type { Caller, CommandAddress, OutcomeState, Settled } from '../../link/contract.ts'
import { pause } from '../../std/async/backoff.ts'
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
  readonly mayBeQueued: (id: string) => boolean
  readonly queue?: Pick<CommandQueue, 'holds'> | null
  readonly resendWindowMs: number
  /** Resolves once it is known whether another owner has taken over. See `OwnerDependencies`. */
  readonly checkOwnership: (() => Promise<void>) | undefined
  readonly stopped: AbortSignal
}

type StateLookup = () => Promise<OutcomeState>

const queuePollMs = 250
/** The longest time that a lookup delays a retryable refusal. */
const optionalLookupMsMax = 500
/** The longest time that a lookup delays a non-retryable refusal. After this time the caller gets 'outcome-unknown'. */
const requiredLookupMsMax = 3_000
/**
 * Before a non-retryable refusal, the owner checks the command queue for an earlier copy of the command. This is the
 * longest wait for the delivery of the messages that were queued before this owner started.
 */
const queueWaitMsMax = 5_000

export class IdStatus {
  readonly #dependencies: IdStatusDependencies
  /** On the monotonic clock. */
  readonly #resendWindowEndsAt: number
  readonly #lookups: IdLookups
  readonly #ownerChecks = new Coalescer(() => this.#assertOwner())
  readonly #redrives = { begun: 0, ended: 0 }
  /** Resolves when the most recent redrive has finished. Never rejects. */
  #redriving: Promise<unknown> = Promise.resolve()

  constructor(dependencies: IdStatusDependencies) {
    this.#dependencies = dependencies
    this.#lookups = new IdLookups(dependencies)
    this.#resendWindowEndsAt = performance.now() + dependencies.resendWindowMs
  }

  /** Throws 'command-unknown', 'tenant-invalid', 'id-invalid', or the error that stopped the owner. */
  async state(address: CommandAddress): Promise<OutcomeState> {
    requireCommand(this.#dependencies.commands, address.command)
    checkAddress(address)
    // Check this before the lookup, because the command may arrive during the lookup.
    const mayArrive = this.#dependencies.validationQueue.has(address) || this.#resendWindowLeftMs > 0
    const stored = await this.#readState(scopedIdOf(address))
    if (stored.state !== 'unknown') return stored
    await this.#ownerChecks.run()
    return { state: mayArrive ? 'pending' : 'unknown' }
  }

  /** Throws 'wait-aborted', the error that stops the owner, or 'outcome-missing' if the id is unknown. */
  async outcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    const outcome = await this.#waitForOutcome(scopedIdOf(address), () => abortable(this.state(address), signal), signal)
    if (outcome === null) throw new HeadraceError('outcome-missing')
    return outcome
  }

  /**
   * Checks whether a command that is about to be refused was accepted before. If so, resolves with its outcome, or with
   * 'kept' if the caller only needs to know that the command is stored. Resolves with null if the refusal stands.
   * Rejects if the command's status cannot be determined.
   *
   * The outcome is returned even if the caller's identity failed the command's `caller` schema. This leaks nothing,
   * because every caller of a tenant can request the outcome by its id.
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
    // For a 'command-unknown' refusal, this process need not verify that it is still the owner. The node that received the
    // request checks home itself before it tells the caller that a command name is unknown (`cluster/remote-name-lookup.ts`).
    const mustBeOwner = message.again || (mustKnow && refusal.code !== 'command-unknown')
    // The command may have been refused because its caller is not allowed to send it. Such a caller must learn nothing about the
    // input that the id was first used with.
    const otherInputReply = (): Reply | null => (refusal.retryable ? idReusedError({ id }) : null)
    const queueWaitEndsAt = performance.now() + queueWaitMsMax
    if (!mustKnow && this.#lookups.isBehind) return null
    // The lookup has no timeout for the lines of a bulk request, because there may be many of them, or for resent
    // commands, because they wait for the next owner.
    const withLookupTimeout = <T>(work: Promise<T>): Promise<T> =>
      message.again || message.patient ? work : withTimeout(work, requiredLookupMsMax, throwLookupTimeout)
    let found = await (mustKnow ? withLookupTimeout(this.#find(id, input)) : withTimeout(this.#find(id, input), optionalLookupMsMax))
    for (; found !== timedOut; found = await this.#find(id, input)) {
      if (found.state === 'done') return input.outcomeAmong(found.outcome) ?? otherInputReply()
      if (found.state === 'kept' && !input.matches(found.digest)) return otherInputReply()
      if (found.state === 'kept' && incoming.persistRequested) return 'kept'
      if (found.state === 'kept') await this.#waitWhilePersisted(id, input, incoming)
      if (found.state === 'unknown') return mustBeOwner ? withLookupTimeout(this.#ownerChecks.run()).then(() => null) : null
      if (found.state === 'perhaps-queued' && !message.again) {
        // Only a non-retryable 4xx refusal promises the caller that the command will never be applied. Other refusals
        // need not wait for the command queue.
        if (refusal.retryable || refusal.status >= 500) return null
        if (performance.now() >= queueWaitEndsAt) return new HeadraceError('outcome-unknown', undefined, { cause: refusal })
      }
      await this.#lookups.nextPoll()
      if (this.#dependencies.stopped.aborted) throw new HeadraceError('stopping')
      if (incoming.caller === null) break
    }
    return null
  }

  /**
   * Waits while the original of a resent command is stored and has no outcome. That can take hours, so this does not
   * poll. Returns early if the caller asks only for confirmation that the command is stored.
   */
  async #waitWhilePersisted(id: string, input: RefusedInput, incoming: Pick<IncomingCommand, 'delegateTo'>): Promise<void> {
    const persistRequested = new AbortController()
    incoming.delegateTo({ keep: () => persistRequested.abort() })
    const lookUp: StateLookup = async () => ({ state: (await this.#find(id, input)).state === 'kept' ? 'pending' : 'unknown' })
    // Ignore the result and any error. The next lookup finds the command's current status.
    await this.#waitForReply(id, lookUp, persistRequested.signal, { isCounted: false }).catch(() => undefined)
  }

  /** `input` is null if the caller has only the id. */
  async #find(id: string, input: RefusedInput | null): Promise<IdLookupResult | { readonly state: 'perhaps-queued' }> {
    const { backlog, mayBeQueued, queue } = this.#dependencies
    const { ended } = this.#redrives
    const isPerhapsQueued = mayBeQueued(id)
    const digest = isPerhapsQueued && input !== null ? input.digest : null
    const isQueued = digest !== null && queue?.holds(id, digest) === true
    const isAwaited = backlog.isAwaited(id)
    const found = await this.#lookups.find(id)
    if (isQueued && (found.state === 'unknown' || found.state === 'running')) return { state: 'kept', digest }
    if (found.state !== 'unknown') return found
    if (isAwaited) return { state: 'running' }
    if (isPerhapsQueued) return { state: 'perhaps-queued' }
    if (this.#redrives.begun === ended) return found
    // A redrive moves a command from the outcomes back to the waiting commands. The lookup checks the waiting commands first and
    // the outcomes last, so it may have missed the command.
    await this.#redriving
    return this.#find(id, input)
  }

  /** Makes the callers that wait for the id without having sent a command look it up again. */
  notifyRefused(address: CommandAddress, error: HeadraceError): void {
    this.#dependencies.backlog.callers.refuse(scopedIdOf(address), null, error)
  }

  /** A concurrent lookup that finds nothing for its id waits until the redrive has finished. */
  redrive(...args: Parameters<Home['redrive']>): Promise<RedriveResult[]> {
    this.#redrives.begun += 1
    const redriving = this.#dependencies.home.redrive(...args).finally(() => {
      this.#redrives.ended += 1
    })
    this.#redriving = redriving.catch(() => undefined)
    return redriving
  }

  /**
   * Required before an id is reported as unknown, because a newer owner may know the id. Throws the error that stopped
   * this owner, and the request then goes to the next owner.
   */
  async #assertOwner(): Promise<void> {
    const { checkOwnership, backlog } = this.#dependencies
    const check = () => (backlog.callers.closed === null ? checkOwnership?.() : undefined)
    await retry(check, { shouldRetry: isRetryable, signal: undefined, ...readRetryOptions })
    if (backlog.callers.closed !== null) throw backlog.callers.closed
  }

  get #resendWindowLeftMs(): number {
    return this.#resendWindowEndsAt - performance.now()
  }

  /** Returns true if an edge, a node or the command queue may still deliver this id, without the client sending it again. */
  #mayArrive(id: string): boolean {
    return this.#resendWindowLeftMs > 0 || this.#dependencies.mayBeQueued(id)
  }

  async #waitUntilCannotArrive(id: string, signal: AbortSignal): Promise<null> {
    while (!signal.aborted && this.#mayArrive(id)) await pause(Math.max(this.#resendWindowLeftMs, queuePollMs), signal)
    return null
  }

  async #readState(id: string): Promise<OutcomeState> {
    const found = await this.#find(id, null)
    if (found.state !== 'done') return { state: found.state === 'unknown' ? 'unknown' : 'pending' }
    const { status, body, duplicates } = found.outcome
    if (duplicates !== undefined)
      throw new HeadraceError('id-reused', 'Several earlier partitions have a command with this id. Resend the command to get its outcome.')
    return { state: 'done', status, body }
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

  /** Resolves with null if the command's status must be looked up again. */
  async #waitForReply(id: string, lookUp: StateLookup, signal: AbortSignal, { isCounted = true } = {}): Promise<Settled | null> {
    const { callers } = this.#dependencies.backlog
    const { promise, resolve, reject } = Promise.withResolvers<Settled | null>()
    // The promise may be rejected before it is awaited.
    promise.catch(() => undefined)
    const caller: Caller = {
      settled: resolve,
      kept: () => {},
      // A refusal concerns only one command. Another command with the same id may still be waiting, so look up the id again.
      refused: (error) => (callers.closed === null ? resolve(null) : reject(error)),
    }
    callers.addWaiter({ id, digest: null }, caller, isCounted)
    const finished = new AbortController()
    try {
      const mayArrive = this.#mayArrive(id)
      // Look up the id again, because the outcome may have arrived between the previous lookup and the registration of the waiter.
      const status = await lookUp()
      if (status.state !== 'pending') return status.state === 'done' ? status : null
      // There is no notification if the command never arrives, so stop waiting once it can no longer arrive.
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
