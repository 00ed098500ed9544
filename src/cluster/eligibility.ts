/**
 * Whether this node can serve home, as far as it knows. The others read it in its
 * row, and leave out a node that cannot while there is another one.
 *
 *   fit ──could not serve home──> unfit ──has what it needs──> fit
 *
 * Nobody writes while a node tries with home itself. So it first tries all that
 * serving home needs beside it: before it asks for home, and once it is unfit.
 */
import type { Definition } from '../app/definition.ts'
import type { SharedHome } from '../home/cluster-contract.ts'
import { commandTopic } from '../command-log/contract.ts'
import type { QueueEngine } from '../queue/contract.ts'
import { backoffMs } from '../std/async/backoff.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import type { Lifetime } from '../std/async/lifetime.ts'

/** Between two tries, in milliseconds. */
const restMs = 1_000
/** The same where nothing was missing, and the node could not serve home all the same. */
const puzzledBaseMs = 2_000
const puzzledMaxMs = 600_000

export class Fitness {
  readonly #tryNeeds: () => Promise<void>
  #isFit = true
  #failures = 0
  #failedAt = Number.NEGATIVE_INFINITY
  #triesFrom = Number.NEGATIVE_INFINITY
  #trying = false

  constructor(tryNeeds: () => Promise<void>) {
    this.#tryNeeds = tryNeeds
  }

  get isFit(): boolean {
    return this.#isFit
  }

  /** Whether this node may take home when nobody else can. */
  get isRested(): boolean {
    return performance.now() >= this.#failedAt + restMs
  }

  /** This node serves home. */
  served(): void {
    this.#isFit = true
    this.#failures = 0
  }

  /** It had home, or was to have it, and could not serve it. */
  failed(): void {
    this.#isFit = false
    this.#failedAt = performance.now()
    this.#triesFrom = this.#failedAt + backoffMs(this.#failures++, puzzledBaseMs, puzzledMaxMs)
  }

  /** Whether this node has all that it needs now. Throws what is missing; resolves with false while it is too early to try again. */
  async check(): Promise<boolean> {
    if (this.#trying || performance.now() < this.#triesFrom) return false
    this.#trying = true
    try {
      await this.#tryNeeds()
      this.#isFit = true
      return true
    } catch (error) {
      this.#isFit = false
      // What is missing is known, and home is not needed to see when it is back.
      this.#failures = 0
      this.#triesFrom = performance.now() + restMs
      throw error
    } finally {
      this.#trying = false
    }
  }
}

/** Looks for all that serving home needs, and changes nothing. Throws what is missing. Events wait in home for their queue. */
export async function tryNeeds(
  home: Pick<SharedHome, 'probe'>,
  { name, queue }: Pick<Definition, 'name' | 'queue'>,
  life: Lifetime,
): Promise<void> {
  await life.during(home.probe())
  // An engine that was closed would connect again.
  life.check()
  if (queue !== null) await reach(queue, commandTopic(name))
}

/** Throws when the engine does not answer. */
export async function reach(engine: QueueEngine, topic: string): Promise<void> {
  try {
    await (engine.find?.(topic, []) ?? engine.open(topic))
  } catch (error) {
    // Whoever serves home makes it.
    if (!HeadraceError.is(error) || error.code !== 'topic-unknown') throw error
  }
}
