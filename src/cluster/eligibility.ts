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
const retryDelayMs = 1_000
/** The same where nothing was missing, and the node could not serve home all the same. */
const unexplainedBackoffBaseMs = 2_000
const unexplainedBackoffMaxMs = 600_000

export class Eligibility {
  readonly #checkPrerequisites: () => Promise<void>
  #isEligible = true
  #failures = 0
  #failedAt = Number.NEGATIVE_INFINITY
  #nextAttemptAt = Number.NEGATIVE_INFINITY
  #isChecking = false

  constructor(checkPrerequisites: () => Promise<void>) {
    this.#checkPrerequisites = checkPrerequisites
  }

  get isEligible(): boolean {
    return this.#isEligible
  }

  /** Whether this node may take home when nobody else can. */
  get hasCooledDown(): boolean {
    return performance.now() >= this.#failedAt + retryDelayMs
  }

  /** This node serves home. */
  recordSuccess(): void {
    this.#isEligible = true
    this.#failures = 0
  }

  /** It had home, or was to have it, and could not serve it. */
  recordFailure(): void {
    this.#isEligible = false
    this.#failedAt = performance.now()
    this.#nextAttemptAt = this.#failedAt + backoffMs(this.#failures++, unexplainedBackoffBaseMs, unexplainedBackoffMaxMs)
  }

  /** Whether this node has all that it needs now. Throws what is missing; resolves with false while it is too early to try again. */
  async check(): Promise<boolean> {
    if (this.#isChecking || performance.now() < this.#nextAttemptAt) return false
    this.#isChecking = true
    try {
      await this.#checkPrerequisites()
      this.#isEligible = true
      return true
    } catch (error) {
      this.#isEligible = false
      // What is missing is known, and home is not needed to see when it is back.
      this.#failures = 0
      this.#nextAttemptAt = performance.now() + retryDelayMs
      throw error
    } finally {
      this.#isChecking = false
    }
  }
}

/** Looks for all that serving home needs, and changes nothing. Throws what is missing. Events wait in home for their queue. */
export async function checkPrerequisites(
  home: Pick<SharedHome, 'probe'>,
  { name, queue }: Pick<Definition, 'name' | 'queue'>,
  lifetime: Lifetime,
): Promise<void> {
  await lifetime.untilClosed(home.probe())
  // An engine that was closed would connect again.
  lifetime.throwIfClosed()
  if (queue !== null) await probeQueue(queue, commandTopic(name))
}

/** Throws when the engine does not answer. */
export async function probeQueue(engine: QueueEngine, topic: string): Promise<void> {
  try {
    await (engine.find?.(topic, []) ?? engine.open(topic))
  } catch (error) {
    // Whoever serves home makes it.
    if (!HeadraceError.is(error) || error.code !== 'topic-unknown') throw error
  }
}
