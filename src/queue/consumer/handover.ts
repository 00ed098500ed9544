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
  calls(): readonly Promise<void>[]
  hasReady(): boolean
  /** No handler is free. */
  isBusy(): boolean
  goOn(): void
  stop(): void
}

/** How long the other keys of a partition wait for its handlers to end the first time, in milliseconds. */
const leaveMsMax = 1_000
/** The same in a consumer that is busy. */
const busyLeaveMsMax = 5_000

export class Handover {
  readonly #host: HandoverHost
  #leavingSince: number | null = null
  #isStaying = false
  #stays = 0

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
    const waitMs = (this.#host.isBusy() ? busyLeaveMsMax : leaveMsMax) * 2 ** this.#stays
    if (now - this.#leavingSince < waitMs || !this.#host.hasReady()) return
    this.#stays += 1
    this.#isStaying = true
    detach(
      Promise.allSettled(calls).then(() => {
        this.#isStaying = false
      }),
    )
    this.#keep()
  }

  /** Its consumer has no more than its share: the next handover begins with the shortest wait. */
  forgetStays(): void {
    this.#stays = 0
  }

  #keep(): void {
    if (!this.isLeaving) return
    this.#leavingSince = null
    this.#host.goOn()
  }
}
