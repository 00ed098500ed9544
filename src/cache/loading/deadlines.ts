/**
 * Timeouts that hardly ever come true, and so must cost little: most waits are
 * over long before. Waits of the same length run out in the order they began, so
 * one timer does for all of them; it is left running when a wait ends early.
 */
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { Deque } from '../../std/collections/deque.ts'

/** Something that waits. Whoever ends the wait sets `over`; `late` is called at most once, and not after that. */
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
    // What is over goes at once, so that the queue is as long as what really waits.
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

/** Lengths that have a queue of their own; a wait of any other length gets a timer. */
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

  /** What still waits is late now: nothing else would end it. */
  close(): void {
    for (const queue of this.#queues.values()) queue.clear()
  }
}
