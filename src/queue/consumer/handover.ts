/**
 * Giving a partition to another consumer. It starts no handler any more, and goes
 * when those that run have ended. If that takes long while other keys wait, it
 * stays until those have ended, and goes on meanwhile. Those that begin then may
 * take as long, so it waits twice as long each time. A consumer without a free
 * handler needs the relief, so it waits longer.
 *
 * States: kept ⇄ leaving → staying → kept.
 */
import { detach } from '../../std/async/detach.ts'

export interface HandoverHost {
  /** The calls of the handler that run. */
  runningCalls(): readonly Promise<void>[]
  hasReady(): boolean
  /** No handler is free. */
  isBusy(): boolean
  resume(): void
  stop(): void
}

/** How long the other keys of a partition wait for its handlers to end the first time, in milliseconds. */
const drainMsMax = 1_000
/** The same in a consumer that is busy. */
const busyDrainMsMax = 5_000

export class Handover {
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

  /** Called now and then, with whether the partition is more than the share of its consumer. */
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

  /** Its consumer has no more than its share: the next handover begins with the shortest wait. */
  resetBackoff(): void {
    this.#postponements = 0
  }

  #cancel(): void {
    if (!this.isDraining) return
    this.#drainingSince = null
    this.#host.resume()
  }
}
