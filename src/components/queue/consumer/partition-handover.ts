/**
 * Hands a partition over to another consumer. The partition first *drains*: it starts no new handlers, and is released
 * when its running handlers have finished.
 *
 * If draining takes too long while other keys are waiting, the handover is *postponed*. The partition then resumes work
 * until the handlers that it was waiting for have finished. Handlers that start in the meantime may take just as long,
 * so the drain timeout doubles after each postponement. A consumer without a free handler slot needs to shed load, so
 * its drain timeout is longer.
 *
 * States: kept ⇄ draining → postponed → kept.
 */
import { detach } from '../../../std/async/detach.ts'

export interface HandoverHost {
  /** Returns the partition's handler calls that are currently running. */
  runningCalls(): readonly Promise<void>[]
  hasReady(): boolean
  /** Returns true if the consumer cannot start another handler. */
  isBusy(): boolean
  resume(): void
  stop(): void
}

/** How long the first attempt to hand over a partition may block other keys while it waits for running handlers, in milliseconds. */
const drainMsMax = 1_000
/**
 * How long the first attempt to hand a partition over to another consumer may wait for running handlers, in
 * milliseconds. It replaces `drainMsMax` when this consumer has no capacity to start another handler.
 */
const busyDrainMsMax = 5_000

export class PartitionHandover {
  readonly #host: HandoverHost
  #drainingSince: number | null = null
  #isPostponed = false
  #postponements = 0

  constructor(host: HandoverHost) {
    this.#host = host
  }

  get isDraining(): boolean {
    return this.#drainingSince !== null
  }

  get isPostponed(): boolean {
    return this.#isPostponed
  }

  /**
   * Starts, completes, postpones or cancels the handover of the partition to another consumer. It is called
   * periodically. `isExcess` is true if the partition's current consumer must give it up, because that consumer holds
   * more than its share of the partitions.
   */
  review(isExcess: boolean, now: number): void {
    if (!isExcess || this.#isPostponed) return this.#cancel()
    this.#drainingSince ??= now
    const calls = this.#host.runningCalls()
    if (calls.length === 0) return this.#host.stop()
    const waitMs = (this.#host.isBusy() ? busyDrainMsMax : drainMsMax) * 2 ** this.#postponements
    if (now - this.#drainingSince < waitMs || !this.#host.hasReady()) return
    this.#postponements += 1
    this.#isPostponed = true
    detach(
      Promise.allSettled(calls).then(() => {
        this.#isPostponed = false
      }),
    )
    this.#cancel()
  }

  /**
   * Resets the drain timeout to its shortest value. This timeout is how long the handover of a partition to another
   * consumer waits for running handlers. Called when this consumer holds no more than its share of the partitions.
   */
  resetBackoff(): void {
    this.#postponements = 0
  }

  #cancel(): void {
    if (!this.isDraining) return
    this.#drainingSince = null
    this.#host.resume()
  }
}
