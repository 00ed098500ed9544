/**
 * Tracks whether this node is eligible, which means that it can act as the owner of home as far as it knows. Other
 * nodes read this state from the node's row in home. They do not choose an ineligible node while another node is
 * available.
 *
 *   eligible ──failed as the owner──> ineligible ──prerequisites are met──> eligible
 *
 * No node can write while a node attempts to take over. So a node first checks the prerequisites of ownership without
 * opening home. It runs this check before it requests ownership, and while it is ineligible.
 */
import type { Definition } from '../app/definition.ts'
import type { SharedHome } from '../home/cluster-contract.ts'
import { commandTopic } from '../components/log/contract.ts'
import type { QueueEngine } from '../components/queue/contract.ts'
import { backoffMs } from '../std/async/backoff.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import type { Lifetime } from '../std/async/lifetime.ts'

/** The delay between two checks of the prerequisites, or two attempts to take over. */
const retryDelayMs = 1_000
/** The backoff after this node has failed as the owner although it met the prerequisites. */
const unexplainedBackoffBaseMs = 2_000
const unexplainedBackoffMaxMs = 600_000

export class OwnerEligibility {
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

  /** True if the last failure was long enough ago. The node may then take over again if no other node can. */
  get hasCooledDown(): boolean {
    return performance.now() >= this.#failedAt + retryDelayMs
  }

  recordSuccess(): void {
    this.#isEligible = true
    this.#failures = 0
  }

  recordFailure(): void {
    this.#isEligible = false
    this.#failedAt = performance.now()
    this.#nextAttemptAt = this.#failedAt + backoffMs(this.#failures++, unexplainedBackoffBaseMs, unexplainedBackoffMaxMs)
  }

  /** Throws an error that describes a missing prerequisite. Resolves with false if it is too early to check again. */
  async check(): Promise<boolean> {
    if (this.#isChecking || performance.now() < this.#nextAttemptAt) return false
    this.#isChecking = true
    try {
      await this.#checkPrerequisites()
      this.#isEligible = true
      return true
    } catch (error) {
      this.#isEligible = false
      // Reset the backoff, because the cause is known, and the node can check the prerequisite without attempting a takeover.
      this.#failures = 0
      this.#nextAttemptAt = performance.now() + retryDelayMs
      throw error
    } finally {
      this.#isChecking = false
    }
  }
}

/**
 * Changes nothing, and throws if a prerequisite is missing. The queue for events is not checked, because events can
 * wait in home until that queue is available.
 */
export async function checkPrerequisites(
  home: Pick<SharedHome, 'probe'>,
  { name, queue }: Pick<Definition, 'name' | 'queue'>,
  lifetime: Lifetime,
): Promise<void> {
  await lifetime.untilClosed(home.probe())
  // Do not probe after the node has stopped, because a closed queue engine would reconnect.
  lifetime.throwIfClosed()
  if (queue !== null) await probeQueue(queue, commandTopic(name))
}

export async function probeQueue(engine: QueueEngine, topic: string): Promise<void> {
  try {
    await (engine.find?.(topic, []) ?? engine.open(topic))
  } catch (error) {
    // A missing topic is not an error, because the node that becomes the owner creates the topic.
    if (!HeadraceError.is(error) || error.code !== 'topic-unknown') throw error
  }
}
