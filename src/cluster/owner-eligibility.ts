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

/** The delay between two attempts to check the prerequisites for becoming the owner, or to take over as the owner, in milliseconds. */
const retryDelayMs = 1_000
/**
 * The base and maximum backoff between takeover attempts, in milliseconds. It applies after this node has failed as the
 * owner although it met the prerequisites of ownership.
 */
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

  /**
   * True if this node's last failure as the owner, or in a takeover, was long enough ago. The node may then take over
   * again if no other node can.
   */
  get hasCooledDown(): boolean {
    return performance.now() >= this.#failedAt + retryDelayMs
  }

  /** Records that this node has become the owner of home. */
  recordSuccess(): void {
    this.#isEligible = true
    this.#failures = 0
  }

  /** Records that this node failed as the owner, or failed to take over. */
  recordFailure(): void {
    this.#isEligible = false
    this.#failedAt = performance.now()
    this.#nextAttemptAt = this.#failedAt + backoffMs(this.#failures++, unexplainedBackoffBaseMs, unexplainedBackoffMaxMs)
  }

  /**
   * Checks whether this node meets the prerequisites for becoming the owner, and resolves with true if it does. Throws
   * an error that describes a missing prerequisite. Resolves with false if it is too early to check again.
   */
  async check(): Promise<boolean> {
    if (this.#isChecking || performance.now() < this.#nextAttemptAt) return false
    this.#isChecking = true
    try {
      await this.#checkPrerequisites()
      this.#isEligible = true
      return true
    } catch (error) {
      this.#isEligible = false
      // Reset the backoff between takeover attempts. The cause of the failure is known: a prerequisite of ownership is missing.
      // The node can check whether that prerequisite is met again without attempting a takeover.
      this.#failures = 0
      this.#nextAttemptAt = performance.now() + retryDelayMs
      throw error
    } finally {
      this.#isChecking = false
    }
  }
}

/**
 * Checks that everything an owner needs is available, and changes nothing. Throws if a prerequisite is missing. The
 * queue for events is not checked, because events can wait in home until that queue is available.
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

/** Throws if the queue engine does not respond. */
export async function probeQueue(engine: QueueEngine, topic: string): Promise<void> {
  try {
    await (engine.find?.(topic, []) ?? engine.open(topic))
  } catch (error) {
    // A missing topic is not an error, because the node that becomes the owner creates the topic.
    if (!HeadraceError.is(error) || error.code !== 'topic-unknown') throw error
  }
}
