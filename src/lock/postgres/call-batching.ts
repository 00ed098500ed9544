/**
 * Calls that are made while the last ones are on their way go together in the
 * next statement: one trip and one wait for the disk for all of them. A call
 * that is alone is sent at once, and waits for nobody.
 */
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { Coalescer } from '../../std/async/coalescer.ts'

/** Calls in one statement: they hold the rows of their keys until all are done. */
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

/** For calls that take the row of their key first. Those of one key keep the order in which they came. */
export const byKey: Order = (a, b) => compare(a.key, b.key)
/** For calls that change the rows of holders: an extension takes no row of a key. */
export const byHolder: Order = (a, b) => byKey(a, b) || compare(a.id, b.id)

export class CallBatcher<Call extends KeyedCall, Result> {
  /** Everybody takes rows in one order, so that two batches cannot wait for each other. */
  readonly #order: Order
  /** Sends some calls; their answers are in the same order. */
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
      // Calls behind them would wait for the same server, and longer than a call may: all of them hear it now.
      for (const { result } of [...batch, ...this.#queue.splice(0)]) result.reject(error)
    }
  }
}
