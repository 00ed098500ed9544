/**
 * Giving a partition to another consumer. It starts no handler any more, and goes
 * when those that run have ended. If that takes long while other keys wait, it
 * stays until those have ended, and goes on meanwhile. A consumer without a free
 * handler needs the relief, so it waits longer, and twice as long each time.
 *
 * States: kept ⇄ leaving → staying → kept.
 */
import { detach } from '../std/detach.ts'

export interface HandoverHost {
  /** The calls of the handler that run. */
  calls(): readonly Promise<void>[]
  hasReady(): boolean
  /** No handler is free. */
  isBusy(): boolean
  goOn(): void
  stop(): void
}

/** How long the other keys of a partition wait for its handlers to end, in milliseconds. */
const leaveMsMax = 1_000
/** The same in a consumer that is busy, for the first time. */
const busyLeaveMsMax = 5_000

export class Handover {
  readonly #host: HandoverHost
  #leavingSince: number | null = null
  #isStaying = false
  #busyLeaveMs = busyLeaveMsMax

  constructor(host: HandoverHost) {
    this.#host = host
  }

  get isLeaving(): boolean {
    return this.#leavingSince !== null
  }

  get isStaying(): boolean {
    return this.#isStaying
  }

  /** Called now and then, with whether the partition is more than the share of its consumer. */
  review(isExcess: boolean, now: number): void {
    if (!isExcess || this.#isStaying) return this.#keep()
    this.#leavingSince ??= now
    const calls = this.#host.calls()
    if (calls.length === 0) return this.#host.stop()
    const isBusy = this.#host.isBusy()
    if (now - this.#leavingSince < (isBusy ? this.#busyLeaveMs : leaveMsMax) || !this.#host.hasReady()) return
    if (isBusy) this.#busyLeaveMs *= 2
    this.#isStaying = true
    detach(
      Promise.allSettled(calls).then(() => {
        this.#isStaying = false
      }),
    )
    this.#keep()
  }

  #keep(): void {
    if (!this.isLeaving) return
    this.#leavingSince = null
    this.#host.goOn()
  }
}
