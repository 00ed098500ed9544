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
import type { AnyCommand } from '../app/command.ts'
import { type Home, type Redriven, readPatience } from '../home/contract.ts'
import type { Caller, CommandAddress, CommandMessage, OutcomeState, Settled } from '../link/contract.ts'
import { pause } from '../std/backoff.ts'
import { deferred } from '../std/deferred.ts'
import { detach } from '../std/detach.ts'
import { HeadraceError } from '../std/errors.ts'
import { insist, isPassing } from '../std/insist.ts'
import { digestOfJson, isSameInput } from '../std/json-digest.ts'
import { parseJson } from '../std/json-input.ts'
import { abortable } from './abortable.ts'
import { checkAddress, knownCommand } from './accept.ts'
import type { Arrivals } from './arrivals.ts'
import { idReused, scopedId } from './outcome.ts'
import type { Told } from './waiter.ts'
import type { Waiting } from './waiting.ts'

export interface KnownIdsParts {
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly home: Pick<Home, 'waiting' | 'outcomes' | 'redrive'>
  readonly waiting: Waiting
  readonly arrivals: Pick<Arrivals, 'has'>
  /** Whether the queue in front may have a command under this id. */
  readonly mayBeQueued: (id: string) => boolean
  /** For how long commands may still come that were sent to the owner before this one, in milliseconds. */
  readonly lateMs: number
  /** As `OwnerParts` has it. */
  readonly lookForNext: (() => Promise<void>) | undefined
}

/** With the digest of the input that an outcome is of. */
type Known = Exclude<OutcomeState, Settled> | (Extract<OutcomeState, Settled> & { readonly digest: string })
type Look = () => Promise<OutcomeState>

/** How often it is looked whether the queue can still have a command, in milliseconds. */
const queueLookMs = 250

export class KnownIds {
  readonly #parts: KnownIdsParts
  /** On the monotonic clock. */
  readonly #lateUntil: number
  readonly #redrives = { begun: 0, ended: 0 }
  /** The last redrive. Never rejects. */
  #redriving: Promise<unknown> = Promise.resolve()

  constructor(parts: KnownIdsParts) {
    this.#parts = parts
    this.#lateUntil = performance.now() + parts.lateMs
  }

  /** Throws 'command-unknown', 'tenant-invalid' and 'id-invalid', and what the owner ended with. */
  async state(address: CommandAddress): Promise<OutcomeState> {
    knownCommand(this.#parts.commands, address.command)
    checkAddress(address)
    // Before the looks: it may come while they wait.
    const isOnItsWay = this.#parts.arrivals.has(address) || this.#lateMs > 0
    const taken = await this.#taken(idOf(address))
    if (taken.state === 'done') return { state: 'done', status: taken.status, body: taken.body }
    if (taken.state === 'pending') return taken
    await this.#mustBeOwner()
    return { state: isOnItsWay ? 'pending' : 'unknown' }
  }

  /** Waits for the outcome. Throws 'wait-aborted', what the owner ends with, and 'outcome-missing' for an id that nobody knows. */
  async outcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    const outcome = await this.#wait(idOf(address), () => abortable(this.state(address), signal), signal)
    if (outcome === null) throw new HeadraceError('outcome-missing')
    return outcome
  }

  /** Waits for what became of a command that an earlier owner has taken; null when none has. Once `keepAsked` aborts, it is enough that home keeps it. */
  async past(message: CommandMessage, keepAsked: AbortSignal): Promise<Told | null> {
    const id = idOf(message)
    const { input } = message
    const digest = digestIn(input)
    if (digest === null) return null
    const look = (): Promise<Known> => this.#taken(id)
    for (;;) {
      const isEnough = keepAsked.aborted
      const known = await look()
      if (known.state === 'unknown') return this.#mustBeOwner().then(() => null)
      if (known.state === 'done') return isSameInput(known.digest, { digest, input }) ? known : idReused({ id })
      const kept = await this.#parts.home.waiting(id)
      if (kept !== null && kept.digest !== digest) return idReused({ id })
      if (kept !== null && isEnough) return 'kept'
      // What is heard may be of another input: the next look tells.
      await this.#hear(id, look, isEnough ? undefined : keepAsked).catch((error: unknown) => {
        if (!HeadraceError.is(error) || error.code !== 'wait-aborted') throw error
      })
    }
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

  async #taken(id: string): Promise<Known> {
    const { home, waiting, mayBeQueued } = this.#parts
    const { ended } = this.#redrives
    const waits = mayBeQueued(id) || waiting.has(id) || (await home.waiting(id)) !== null
    const outcome = (await home.outcomes([id])).get(id)
    // Asked last: it may have been decided since the first look.
    if (waiting.callers.hides(id)) return { state: 'pending' }
    if (outcome !== undefined) return { state: 'done', status: outcome.status, body: outcome.body, digest: outcome.digest }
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
  async #hear(id: string, look: Look, signal: AbortSignal | undefined): Promise<Settled | null> {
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
    callers.await({ id, digest: null }, caller)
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

/** Null for an input that no owner can have taken. */
function digestIn(input: string): string | null {
  try {
    return digestOfJson(parseJson(input, { name: 'The input' }))
  } catch {
    return null
  }
}

function idOf({ command, tenant, id }: CommandAddress): string {
  return scopedId(command, tenant, id)
}
