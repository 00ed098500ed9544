/**
 * Batches lock calls for PostgreSQL. Calls that arrive while a statement is in flight are sent together in the next
 * statement, so they share one round trip and one disk flush. If no statement is in flight, a call is sent immediately.
 */
import { type Deferred, deferred } from '../../../std/async/deferred.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'

/**
 * The maximum number of lock calls in one SQL statement. The rows of their lock keys stay locked until all of these
 * calls have finished.
 */
const batchCallsMax = 100

interface KeyedCall {
  readonly key: string
  readonly id: string
}

interface QueuedCall<Call, CallResult> {
  readonly call: Call
  readonly result: Deferred<CallResult>
}

const compare = (a: string, b: string): number => (a < b ? -1 : a > b ? 1 : 0)

type Order = (a: KeyedCall, b: KeyedCall) => number

/** Sorts by key, for calls that first lock the row of their key. Calls with the same key stay in order of arrival. */
export const byKey: Order = (a, b) => compare(a.key, b.key)
/**
 * Sorts calls that change the rows of lock holders, by lock key and then by holder id. A consistent order prevents
 * deadlocks. Sorting by key alone is not enough, because a call that extends a lease locks only the holder's row, not
 * the key's row.
 */
export const byHolder: Order = (a, b) => byKey(a, b) || compare(a.id, b.id)

export class CallBatcher<Call extends KeyedCall, Result> {
  /**
   * The sort order of the lock calls that are sent in one statement. All clients lock rows in the same order, so two
   * such statements cannot deadlock.
   */
  readonly #order: Order
  /** Sends a batch of calls, and returns their results in the same order. */
  readonly #send: (calls: readonly Call[]) => Promise<readonly Result[]>
  readonly #queue: QueuedCall<Call, Result>[] = []
  readonly #coalescer = new Coalescer(() => this.#sendNext())

  constructor(order: Order, send: (calls: readonly Call[]) => Promise<readonly Result[]>) {
    this.#order = order
    this.#send = send
  }

  add(call: Call): Promise<Result> {
    const result = deferred<Result>()
    this.#queue.push({ call, result })
    this.#coalescer.trigger()
    return result.promise
  }

  async #sendNext(): Promise<void> {
    const batch = this.#queue.splice(0, batchCallsMax).sort((a, b) => this.#order(a.call, b.call))
    if (batch.length === 0) return
    if (this.#queue.length > 0) this.#coalescer.trigger()
    try {
      const results = await this.#send(batch.map(({ call }) => call))
      for (const [index, { result }] of batch.entries()) result.resolve(results[index] as Result)
    } catch (error) {
      // Reject the queued calls too. They would wait for the same server, and would exceed their timeout.
      for (const { result } of [...batch, ...this.#queue.splice(0)]) result.reject(error)
    }
  }
}
