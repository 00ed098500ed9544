/**
 * Queues the waiters of this process if it has no listening session. The server skips a waiter without such a session, so
 * the first waiter of each key polls for a free lock. The processes do not take turns.
 */
import type { LockAnswer, LockRequest } from '../contract.ts'

/** A waiter is told that the lock may be free after this many milliseconds. It then asks again. */
const pollMs = 10
const queued: LockAnswer = { state: 'queued', endsInMs: pollMs, tokenBefore: 0 }

export class PollingWaiters {
  /** The ids of the waiters of each key, oldest first. */
  readonly #queues = new Map<string, Set<string>>()

  /** `tryAcquire` asks the server for the lock without waiting. */
  async acquire({ key, id }: LockRequest, tryAcquire: () => Promise<LockAnswer>): Promise<LockAnswer> {
    const [first = id] = this.#queues.get(key) ?? []
    const answer = first === id ? await tryAcquire() : null
    if (answer !== null && answer.state !== 'refused') {
      this.remove(key, id)
      return answer
    }
    this.#queues.set(key, (this.#queues.get(key) ?? new Set<string>()).add(id))
    return queued
  }

  remove(key: string, id: string): void {
    const queue = this.#queues.get(key)
    if (queue?.delete(id) === true && queue.size === 0) this.#queues.delete(key)
  }
}
