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
import { type Home, type Redriven, readPatience } from '../../home/contract.ts'
import type { Caller, CommandAddress, OutcomeState, Settled } from '../../link/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { insist, isPassing } from '../../std/async/retry.ts'
import { Rounds } from '../../std/async/coalescer.ts'
import { late, within } from '../../std/async/timeout.ts'
import { abortable } from './abortable-wait.ts'
import { checkAddress, knownCommand } from '../admission/validate.ts'
import type { Arrival, Arrivals } from '../admission/validation-queue.ts'
import { type Found, IdLookups, possibleId, RefusedInput } from '../admission/id-lookups.ts'
import { idReused, scopedId } from '../outcome.ts'
import type { CommandQueue } from '../command-queue/command-queue.ts'
import type { Told } from './waiter.ts'
import type { Waiting } from './backlog.ts'

export interface KnownIdsParts {
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly home: Pick<Home, 'waitingAmong' | 'outcomes' | 'redrive'>
  readonly waiting: Waiting
  readonly arrivals: Pick<Arrivals, 'has'>
  /** Whether the queue in front may have a command under this id. */
  readonly mayBeQueued: (id: string) => boolean
  readonly queue?: Pick<CommandQueue, 'holds'> | null
  /** For how long commands may still come that were sent to the owner before this one, in milliseconds. */
  readonly lateMs: number
  /** As `OwnerParts` has it. */
  readonly lookForNext: (() => Promise<void>) | undefined
  /** Aborts when the owner stops. */
  readonly stopped: AbortSignal
}

type Look = () => Promise<OutcomeState>

/** How often it is looked whether the queue can still have a command, in milliseconds. */
const queueLookMs = 250
/** The longest delay of a retryable refusal by the lookup of its id, in milliseconds. */
const optionalLookupMsMax = 500
/** The longest delay of a final refusal by the lookup of its id, in milliseconds. The caller then gets 'outcome-unknown'. */
const requiredLookupMsMax = 3_000
/** The longest wait of a final refusal until the queue in front has delivered what it had before this owner, in milliseconds. */
const queueWaitMsMax = 5_000

export class KnownIds {
  readonly #parts: KnownIdsParts
  /** On the monotonic clock. */
  readonly #lateUntil: number
  readonly #lookups: IdLookups
  readonly #ownerChecks = new Rounds(() => this.#mustBeOwner())
  readonly #redrives = { begun: 0, ended: 0 }
  /** The last redrive. Never rejects. */
  #redriving: Promise<unknown> = Promise.resolve()

  constructor(parts: KnownIdsParts) {
    this.#parts = parts
    this.#lookups = new IdLookups(parts)
    this.#lateUntil = performance.now() + parts.lateMs
  }

  /** Throws 'command-unknown', 'tenant-invalid' and 'id-invalid', and what the owner ended with. */
  async state(address: CommandAddress): Promise<OutcomeState> {
    knownCommand(this.#parts.commands, address.command)
    checkAddress(address)
    // Before the looks: it may come while they wait.
    const isOnItsWay = this.#parts.arrivals.has(address) || this.#lateMs > 0
    const taken = await this.#taken(idOf(address))
    if (taken.state !== 'unknown') return taken
    await this.#mustBeOwner()
    return { state: isOnItsWay ? 'pending' : 'unknown' }
  }

  /** Waits for the outcome. Throws 'wait-aborted', what the owner ends with, and 'outcome-missing' for an id that nobody knows. */
  async outcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    const outcome = await this.#wait(idOf(address), () => abortable(this.state(address), signal), signal)
    if (outcome === null) throw new HeadraceError('outcome-missing')
    return outcome
  }

  /**
   * The response to a command that is about to be refused, if the same command was accepted before: its outcome, or
   * 'kept' if the caller asks for no more than that. Null when the refusal stands. Rejects when that cannot be known.
   *
   * The caller schema hides nothing here, because every caller of a tenant can request the outcome by its id.
   */
  async past(arrival: Pick<Arrival, 'message' | 'caller' | 'keepAsked' | 'goesOn'>, refusal: HeadraceError): Promise<Told | null> {
    const { message } = arrival
    const id = possibleId(message)
    if (id === null) return null
    const input = new RefusedInput(message)
    const mustKnow = message.again || !refusal.retryable
    // Nodes ask home themselves before they deny a name (`cluster/remote-names.ts`).
    const mustBeOwner = message.again || (mustKnow && refusal.code !== 'command-unknown')
    // A caller who may not send this input learns nothing about the input that the id was used with.
    const ofOtherInput = (): Told | null => (refusal.retryable ? idReused({ id }) : null)
    const queueWaitEndsAt = performance.now() + queueWaitMsMax
    if (!mustKnow && this.#lookups.isBehind) return null
    // Bulk lines may be many, and what is sent again waits for the next owner.
    const inTime = <T>(work: Promise<T>): Promise<T> =>
      message.again || message.patient ? work : within(work, requiredLookupMsMax, tooLate)
    let found = await (mustKnow ? inTime(this.#find(id, input)) : within(this.#find(id, input), optionalLookupMsMax))
    for (; found !== late; found = await this.#find(id, input)) {
      if (found.state === 'done') return input.matches(found.outcome.digest) ? found.outcome : ofOtherInput()
      if (found.state === 'kept' && !input.matches(found.digest)) return ofOtherInput()
      if (found.state === 'kept' && arrival.keepAsked) return 'kept'
      if (found.state === 'kept') await this.#whileKept(id, input, arrival)
      if (found.state === 'unknown') return mustBeOwner ? inTime(this.#ownerChecks.next()).then(() => null) : null
      if (found.state === 'perhaps-queued' && !message.again) {
        // Only a final 4xx tells the caller that the command will never be applied.
        if (refusal.retryable || refusal.status >= 500) return null
        if (performance.now() >= queueWaitEndsAt) return new HeadraceError('outcome-unknown', undefined, { cause: refusal })
      }
      await this.#lookups.nextPoll()
      if (this.#parts.stopped.aborted) throw new HeadraceError('stopping')
      if (arrival.caller === null) break
    }
    return null
  }

  /** A command may be kept for hours, so its resend waits without polling. Ends early when the caller asks for no more than 'kept'. */
  async #whileKept(id: string, input: RefusedInput, arrival: Pick<Arrival, 'goesOn'>): Promise<void> {
    const keepAsked = new AbortController()
    arrival.goesOn({ keep: () => keepAsked.abort() })
    const look: Look = async () => ({ state: (await this.#find(id, input)).state === 'kept' ? 'pending' : 'unknown' })
    // The next lookup tells what has happened.
    await this.#hear(id, look, keepAsked.signal, { isCounted: false }).catch(() => undefined)
  }

  /** Finds the state of an id for a refused command. Unlike `#taken`, it shares its reads of home with other lookups. */
  async #find(id: string, input: RefusedInput): Promise<Found | { readonly state: 'perhaps-queued' }> {
    const { waiting, mayBeQueued, queue } = this.#parts
    const { ended } = this.#redrives
    const isPerhapsQueued = mayBeQueued(id)
    const digest = isPerhapsQueued ? input.digest : null
    const isQueued = digest !== null && queue?.holds(id, digest) === true
    const isAwaited = waiting.isAwaited(id)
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
  refused(address: CommandAddress, error: HeadraceError): void {
    this.#parts.waiting.callers.refuse(idOf(address), null, error)
  }

  /** Redrives dead letters, as home does: whoever asks for one of their ids meanwhile is told when that has ended. */
  redrive(...letters: Parameters<Home['redrive']>): Promise<Redriven[]> {
    this.#redrives.begun += 1
    const redriving = this.#parts.home.redrive(...letters).finally(() => {
      this.#redrives.ended += 1
    })
    this.#redriving = redriving.catch(() => undefined)
    return redriving
  }

  /** Before an id is called unknown: the next owner may know it. Throws what this one has ended with, and then it is asked there. */
  async #mustBeOwner(): Promise<void> {
    const { lookForNext, waiting } = this.#parts
    const look = () => (waiting.callers.closed === null ? lookForNext?.() : undefined)
    await insist(look, { passes: isPassing, signal: undefined, ...readPatience })
    if (waiting.callers.closed !== null) throw waiting.callers.closed
  }

  get #lateMs(): number {
    return this.#lateUntil - performance.now()
  }

  /** Whether a command that nobody knows may come under this id without being sent anew. */
  #mayCome(id: string): boolean {
    return this.#lateMs > 0 || this.#parts.mayBeQueued(id)
  }

  async #cannotCome(id: string, over: AbortSignal): Promise<null> {
    while (!over.aborted && this.#mayCome(id)) await pause(Math.max(this.#lateMs, queueLookMs), over)
    return null
  }

  async #taken(id: string): Promise<OutcomeState> {
    const { home, waiting, mayBeQueued } = this.#parts
    const { ended } = this.#redrives
    const waits = mayBeQueued(id) || waiting.has(id) || (await home.waitingAmong([id])).has(id)
    const outcome = (await home.outcomes([id])).get(id)
    // Asked last: it may have been decided since the first look.
    if (waiting.callers.hides(id)) return { state: 'pending' }
    if (outcome !== undefined) return { state: 'done', status: outcome.status, body: outcome.body }
    if (waits) return { state: 'pending' }
    if (this.#redrives.begun === ended) return { state: 'unknown' }
    // A redrive moves a command from its outcome back to what waits, against the order of the looks.
    await this.#redriving
    return this.#taken(id)
  }

  async #wait(id: string, look: Look, signal: AbortSignal): Promise<Settled | null> {
    for (;;) {
      const known = await look()
      if (known.state === 'done') return known
      if (known.state === 'unknown') return null
      const told = await this.#hear(id, look, signal)
      if (told !== null) return told
    }
  }

  /** Waits to be told; null when it is time to look again. */
  async #hear(id: string, look: Look, signal: AbortSignal, { isCounted = true } = {}): Promise<Settled | null> {
    const { callers } = this.#parts.waiting
    const { promise, resolve, reject } = deferred<Settled | null>()
    // It may be refused before anybody listens.
    promise.catch(() => undefined)
    const caller: Caller = {
      settled: resolve,
      kept: () => {},
      // The command was: another one may wait under its id.
      refused: (error) => (callers.closed === null ? resolve(null) : reject(error)),
    }
    callers.await({ id, digest: null }, caller, isCounted)
    const over = new AbortController()
    try {
      const mayCome = this.#mayCome(id)
      // It may have come between the look and the wait.
      const known = await look()
      if (known.state !== 'pending') return known.state === 'done' ? known : null
      // Nobody tells of what never comes.
      if (mayCome) detach(this.#cannotCome(id, over.signal).then(resolve))
      return await abortable(promise, signal)
    } finally {
      over.abort()
      callers.unawait(id, caller)
    }
  }
}

function idOf({ command, tenant, id }: CommandAddress): string {
  return scopedId(command, tenant, id)
}

function tooLate(): never {
  throw new HeadraceError('engine-unavailable', `Home did not respond to the lookup of an id within ${requiredLookupMsMax} ms.`)
}
