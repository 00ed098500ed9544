/** Taking the messages of one partition from the engine: as many as there is room for in memory, until the consumer stops. */
import { Wakeup } from '../std/wakeup.ts'
import { type QueueLease, type QueueMessage, sharedPartition } from './contract.ts'
import type { Dispatcher } from './dispatch.ts'
import type { KeyLanes } from './key-lanes.ts'
import type { LeaseCalls } from './lease-calls.ts'
import type { ConsumerLimits } from './options.ts'
import { PrefetchTuner } from './tuning.ts'

export interface IntakeOptions {
  readonly lease: QueueLease
  readonly limits: ConsumerLimits
  /** Messages in memory; undefined finds it by measurement. */
  readonly prefetch: number | undefined
  readonly dispatcher: Dispatcher
  readonly lanes: KeyLanes
  readonly calls: LeaseCalls
  readonly stop: AbortSignal
}

/** How long one take waits for messages, in milliseconds, and how many it gets; then it is asked again. */
const takeWaitMs = 5_000
const takeMessagesMax = 5_000

export class Intake {
  readonly tuner: PrefetchTuner
  readonly #options: IntakeOptions
  readonly #isShared: boolean
  readonly #prefetchMin: number
  readonly #wakeup = new Wakeup()
  #waits = false

  constructor(options: IntakeOptions) {
    const { lease, limits, prefetch } = options
    this.#options = options
    this.#isShared = lease.partition === sharedPartition
    // What one consumer has in memory no other can do: without a key, only what can begin at once.
    const spare = this.#isShared ? 1 : 2
    this.#prefetchMin = Math.min(limits.prefetchMax, Math.max(limits.concurrency, limits.batch) * spare)
    this.tuner = new PrefetchTuner({ min: this.#prefetchMin, max: limits.prefetchMax }, prefetch, performance.now())
  }

  async run(admit: (messages: readonly QueueMessage[]) => void): Promise<void> {
    const { lease, limits, dispatcher, lanes, calls, stop } = this.#options
    let full = false
    for (let failures = 0; !stop.aborted; ) {
      const room = this.#room
      if (room <= 0 || lanes.parked >= limits.parkedMax || dispatcher.paused) {
        this.#waits = true
        await this.#wakeup.wait({ signal: stop })
        this.#waits = false
        continue
      }
      const start = performance.now()
      try {
        const messages = await lease.take({ messagesMax: room, bytesMax: limits.prefetchBytesMax, waitMs: takeWaitMs, signal: stop })
        // Only a take that need not wait for messages tells what a take costs, and whether it came too late.
        if (full && messages.length > 0) this.tuner.took(performance.now() - start, lanes.held === 0)
        full = messages.length === room
        failures = 0
        if (messages.length > 0) admit(messages)
      } catch (error) {
        if (calls.goesOn(error) && !stop.aborted) await calls.rest(failures++)
      }
    }
  }

  /** A take that waits for room, or for the end of a pause, may go on. Called for each message. */
  refill(): void {
    if (this.#waits && this.#room > 0) this.#wakeup.wake()
  }

  /**
   * Messages to take now. Half of what may wait here is waited for: many small
   * takes cost the engine more than a few large ones. Of messages without a key
   * only those wait that are handled while a take is on its way: where handlers
   * are slow, none, and a handler that is free is worth a take.
   */
  get #room(): number {
    const { size } = this.tuner
    const room = Math.min(size - this.#options.lanes.held, takeMessagesMax)
    const enough = this.#isShared ? Math.max(1, (size - this.#prefetchMin) / 2) : size / 2
    return room >= Math.min(enough, takeMessagesMax) ? room : 0
  }
}
