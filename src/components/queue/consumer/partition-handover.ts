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
  runningCalls(): readonly Promise<void>[]
  hasReady(): boolean
  /** Returns true if the consumer cannot start another handler. */
  isBusy(): boolean
  resume(): void
  stop(): void
}

/** The first drain timeout. */
const drainMsMax = 1_000
/** The first drain timeout of a consumer without a free handler slot. */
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

  /** Called periodically. `isExcess` is true if the partition exceeds this consumer's share. */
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

  /** Resets the drain timeout. Called when this consumer holds no more than its share. */
  resetBackoff(): void {
    this.#postponements = 0
  }

  #cancel(): void {
    if (!this.isDraining) return
    this.#drainingSince = null
    this.#host.resume()
  }
}
