/**
 * Batches lock calls for PostgreSQL. Calls that arrive while a statement is in flight are sent together in the next
 * statement, so they share one round trip and one disk flush. If no statement is in flight, a call is sent immediately.
 */
import { Coalescer } from '../../../std/async/coalescer.ts'

/** The rows of a batch's keys stay locked until all of its calls have finished. */
const batchCallsMax = 100

interface KeyedCall {
  readonly key: string
  readonly id: string
}

interface QueuedCall<Call, CallResult> {
  readonly call: Call
  readonly result: PromiseWithResolvers<CallResult>
}

const compare = (a: string, b: string): number => (a < b ? -1 : a > b ? 1 : 0)

type Order = (a: KeyedCall, b: KeyedCall) => number

/** For calls that first lock the row of their key. Calls with the same key stay in order of arrival. */
export const byKey: Order = (a, b) => compare(a.key, b.key)
/** Sorting by key alone could deadlock, because an extension locks only the holder's row, not the key's row. */
export const byHolder: Order = (a, b) => byKey(a, b) || compare(a.id, b.id)

export class CallBatcher<Call extends KeyedCall, Result> {
  /** All clients lock rows in the same order, so two batches cannot deadlock. */
  readonly #order: Order
  /** Returns the results in the order of the calls. */
  readonly #send: (calls: readonly Call[]) => Promise<readonly Result[]>
  readonly #queue: QueuedCall<Call, Result>[] = []
  readonly #coalescer = new Coalescer(() => this.#sendNext())

  constructor(order: Order, send: (calls: readonly Call[]) => Promise<readonly Result[]>) {
    this.#order = order
    this.#send = send
  }

  add(call: Call): Promise<Result> {
    const result = Promise.withResolvers<Result>()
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
