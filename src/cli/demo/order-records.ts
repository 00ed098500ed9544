/** What the client itself knows of every order: when it sent it, and what it was answered. Flat arrays, so that millions fit. */
import { hash53 } from '../../std/hash.ts'
import type { CompletedJob, ResponseKind } from '../load/response.ts'

/** No answer yet. */
type RecordedKind = ResponseKind | 'none'
const kinds: readonly RecordedKind[] = ['none', 'committed', 'rejected', 'failed', 'pending', 'problem', 'transport']

export class OrderRecords {
  readonly orders: number
  /** Of order i: the position in its outcome; NaN without one. */
  readonly positionOf: Float64Array
  /** Monotonic milliseconds: first sent, last answered. */
  readonly sentAt: Float64Array
  readonly completedAt: Float64Array
  /** Of order i: a hash of the body it was answered with. */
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

  /** Takes note of the answer to the order itself; repeats are compared elsewhere. */
  add({ job, response, sentAt, completedAt }: CompletedJob): void {
    if (job.repeat) return
    this.sentAt[job.index] = sentAt
    this.completedAt[job.index] = completedAt
    this.bodyHashOf[job.index] = hash53(response.body)
    this.set(job.index, response.kind, response.code, response.position)
  }

  /** Sets what became of an order, as when a pending one was looked up later. */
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
