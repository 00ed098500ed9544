/**
 * The client's own record of every order: when it was sent, and which response it received. The data is stored in flat
 * arrays by order index, so that millions of orders fit in memory.
 */
import { hash53 } from '../../../std/hash.ts'
import type { CompletedJob, ResponseKind } from '../load/response.ts'

/** 'none' if no response has arrived yet. */
type RecordedKind = ResponseKind | 'none'
const kinds: readonly RecordedKind[] = ['none', 'committed', 'rejected', 'failed', 'pending', 'problem', 'transport']

export class OrderRecords {
  readonly orders: number
  /** NaN if the order's outcome has no position. */
  readonly positionOf: Float64Array
  /** When each order was first sent, and when it received its last response, on the monotonic clock. */
  readonly sentAt: Float64Array
  readonly completedAt: Float64Array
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

  /** Ignores the responses to deliberate duplicates, because `IdempotencyCheck` compares them. */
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
