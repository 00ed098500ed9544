/**
 * Cheap timeouts for waits that almost always finish long before their timeout. Timeouts of the same duration expire in
 * the order in which they started, so one timer serves all of them. The timer is left running when a wait finishes
 * early.
 */
import { ioTimeout } from '../../../std/async/io-timeout.ts'
import { Deque } from '../../../std/collections/deque.ts'

/**
 * A wait with a timeout. The code that finishes the wait sets `over`. On timeout, `late` is called at most once, and
 * never if the wait has already finished.
 */
export interface TimedWait {
  over: boolean
  late(): void
}

function expireWait(wait: TimedWait): void {
  if (wait.over) return
  wait.over = true
  wait.late()
}

class DeadlineQueue {
  readonly #ms: number
  readonly #waits = new Deque<{ readonly deadline: number; readonly wait: TimedWait }>()
  #cancelTimeout: (() => void) | undefined

  constructor(ms: number) {
    this.#ms = ms
  }

  push(wait: TimedWait): void {
    // Remove finished waits from the front now, so that the queue's length stays close to the number of pending waits.
    while (this.#waits.peek()?.wait.over === true) this.#waits.shift()
    this.#waits.push({ deadline: performance.now() + this.#ms, wait })
    this.#cancelTimeout ??= ioTimeout(this.#ms, this.#expire)
  }

  clear(): void {
    this.#cancelTimeout?.()
    this.#cancelTimeout = undefined
    for (let next = this.#waits.shift(); next !== undefined; next = this.#waits.shift()) expireWait(next.wait)
  }

  readonly #expire = (readUntil: number): void => {
    this.#cancelTimeout = undefined
    for (let first = this.#waits.peek(); first !== undefined; first = this.#waits.peek()) {
      if (!first.wait.over) {
        if (first.deadline > readUntil) {
          this.#cancelTimeout = ioTimeout(Math.ceil(first.deadline - performance.now()), this.#expire)
          return
        }
        expireWait(first.wait)
      }
      this.#waits.shift()
    }
  }
}

/** Beyond this number of shared timers, a timeout with a new duration gets a timer of its own. */
const queuesMax = 32

export class Deadlines {
  readonly #queues = new Map<number, DeadlineQueue>()

  after(ms: number, wait: TimedWait): void {
    let queue = this.#queues.get(ms)
    if (queue === undefined) {
      if (this.#queues.size >= queuesMax) {
        setTimeout(() => setImmediate(expireWait, wait), ms).unref()
        return
      }
      queue = new DeadlineQueue(ms)
      this.#queues.set(ms, queue)
    }
    queue.push(wait)
  }

  /** Times out all queued waits immediately, because nothing else would finish them. */
  close(): void {
    for (const queue of this.#queues.values()) queue.clear()
  }
}
