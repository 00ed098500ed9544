/**
 * The client's own record of every order: when it was sent, and which response it received. The data is stored in flat
 * arrays, so that millions of orders fit in memory.
 */
import { hash53 } from '../../../std/hash.ts'
import type { CompletedJob, ResponseKind } from '../load/response.ts'

/** The kind of an order's response, or 'none' if no response has arrived yet. */
type RecordedKind = ResponseKind | 'none'
const kinds: readonly RecordedKind[] = ['none', 'committed', 'rejected', 'failed', 'pending', 'problem', 'transport']

export class OrderRecords {
  readonly orders: number
  /** The position (the command's sequence number) from each order's outcome, by order index. NaN if the order has no position. */
  readonly positionOf: Float64Array
  /** The times at which each order was first sent and received its last response, in milliseconds on the monotonic clock. */
  readonly sentAt: Float64Array
  readonly completedAt: Float64Array
  /** A hash of each order's response body, by order index. */
  readonly bodyHashOf: Float64Array
  readonly #kindOf: Uint8Array
  readonly #codeOf: Uint16Array
  readonly #codes: string[] = ['']

  constructor(orders: number) {
    this.orders = orders
    this.positionOf = new Float64Array(orders).fill(Number.NaN)
    this.sentAt = new Float64Array(orders).fill(Number.NaN)
    this.completedAt = new Float64Array(orders).fill(Number.NaN)
    this.bodyHashOf = new Float64Array(orders)
    this.#kindOf = new Uint8Array(orders)
    this.#codeOf = new Uint16Array(orders)
  }

  /**
   * Records the response to an order. Responses to deliberate duplicates of an order are ignored here, because
   * `IdempotencyCheck` compares them.
   */
  add({ job, response, sentAt, completedAt }: CompletedJob): void {
    if (job.repeat) return
    this.sentAt[job.index] = sentAt
    this.completedAt[job.index] = completedAt
    this.bodyHashOf[job.index] = hash53(response.body)
    this.set(job.index, response.kind, response.code, response.position)
  }

  /** Sets the result of an order, for example after the outcome of a pending order has been fetched. */
  set(index: number, kind: ResponseKind, code: string | null, position: number | null): void {
    this.#kindOf[index] = kinds.indexOf(kind)
    this.positionOf[index] = position ?? Number.NaN
    if (code === null) {
      this.#codeOf[index] = 0
      return
    }
    let codeIndex = this.#codes.indexOf(code)
    if (codeIndex === -1) codeIndex = this.#codes.push(code) - 1
    this.#codeOf[index] = codeIndex
  }

  kindOf(index: number): RecordedKind {
    return kinds[this.#kindOf[index] as number] as RecordedKind
  }

  codeOf(index: number): string | null {
    const code = this.#codeOf[index] as number
    return code === 0 ? null : (this.#codes[code] as string)
  }

  count(kind: RecordedKind): number {
    const wanted = kinds.indexOf(kind)
    let count = 0
    for (const value of this.#kindOf) if (value === wanted) count += 1
    return count
  }
}
