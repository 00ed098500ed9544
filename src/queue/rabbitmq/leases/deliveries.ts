/**
 * Messages that the broker has delivered to a lease, until they are acknowledged,
 * and which of them are next. An ordered partition is one source of them; of
 * messages without a key there is a source for each priority.
 */
import type { ConsumeMessage } from 'amqplib'
import { Deque } from '../../../std/collections/deque.ts'
import { SequenceMap } from '../../../std/collections/sequence-map.ts'
import type { MessagePosition } from '../../contract.ts'
import { takeOrder } from '../../partition.ts'

export interface Delivered extends MessagePosition {
  readonly raw: ConsumeMessage
  /** When the broker delivered it last, by `performance.now()`. */
  deliveredAt: number
}

interface Source {
  /** Delivered and not taken. */
  readonly untaken: Deque<Delivered>
  /** How many were delivered and not acknowledged. */
  held: number
  /** Until when the next one may be on its way. */
  expectMoreUntil: number
}

/**
 * How long the next message may take when one was acknowledged of as many as the
 * broker sends ahead, in milliseconds; then its queue is taken for empty.
 */
const nextDeliveryMs = 100

export class Deliveries {
  readonly #sources: ReadonlyMap<number, Source>
  /** By position, in the order of delivery. */
  readonly #held = new SequenceMap<Delivered>()
  /** Takes that gave something. */
  #takeCount = 0

  constructor(partitions: readonly number[]) {
    this.#sources = new Map(partitions.map((partition) => [partition, { untaken: new Deque(), held: 0, expectMoreUntil: 0 }]))
  }

  add(delivered: Delivered): void {
    const source = this.#sourceOf(delivered.partition)
    this.#held.set(delivered.position, delivered)
    source.untaken.push(delivered)
    source.held += 1
    source.expectMoreUntil = 0
  }

  get(position: number): Delivered | undefined {
    return this.#held.get(position)
  }

  /** It is acknowledged. `prefetch`: how many of its source the broker sends before one is. */
  remove({ position, partition }: Delivered, prefetch: number): void {
    const source = this.#sourceOf(partition)
    if (source.held >= prefetch) source.expectMoreUntil = performance.now() + nextDeliveryMs
    source.held -= 1
    this.#held.remove(position)
  }

  /** Those of a partition, or all of them, that are not acknowledged. */
  all(partition?: number): Delivered[] {
    const held = [...this.#held]
    return partition === undefined ? held : held.filter((each) => each.partition === partition)
  }

  upTo(last: number): Delivered[] {
    const delivered: Delivered[] = []
    for (const each of this.#held) {
      if (each.position > last) break
      delivered.push(each)
    }
    return delivered
  }

  /** The first that is not acknowledged. */
  get first(): Delivered | undefined {
    const [first] = this.#held
    return first
  }

  /** Those of these positions that were not taken. No take gets them any more. */
  withdraw(last: number, first = 0): Delivered[] {
    const withdrawn: Delivered[] = []
    for (const { untaken } of this.#sources.values()) {
      for (let left = untaken.length; left > 0; left--) {
        const each = untaken.shift() as Delivered
        if (each.position >= first && each.position <= last) withdrawn.push(each)
        else untaken.push(each)
      }
    }
    return withdrawn
  }

  /** One that was taken or withdrawn can be taken again, unless it is acknowledged by now. */
  offerAgain(delivered: Delivered): void {
    if (this.get(delivered.position) !== undefined) this.#sourceOf(delivered.partition).untaken.push(delivered)
  }

  /**
   * The next messages; or, when there is none to take now, in how many
   * milliseconds there may be. Those of a source that comes first are waited for
   * while they may be on their way.
   */
  take(messagesMax: number, bytesMax: number): Delivered[] | number {
    let waitMs = 0
    for (const partition of this.#sources.size === 1 ? this.#sources.keys() : takeOrder(this.#takeCount)) {
      const { untaken, expectMoreUntil } = this.#sourceOf(partition)
      if (untaken.length > 0) return waitMs > 0 ? waitMs : this.#shift(untaken, messagesMax, bytesMax)
      waitMs = Math.max(waitMs, expectMoreUntil - performance.now())
    }
    return Number.POSITIVE_INFINITY
  }

  #shift(next: Deque<Delivered>, messagesMax: number, bytesMax: number): Delivered[] {
    this.#takeCount += 1
    const messages: Delivered[] = []
    let bytes = 0
    for (let head = next.peek(); head !== undefined && messages.length < messagesMax; head = next.peek()) {
      bytes += head.raw.content.length
      if (messages.length > 0 && bytes > bytesMax) break
      next.shift()
      messages.push(head)
    }
    return messages
  }

  #sourceOf(partition: number): Source {
    return this.#sources.get(partition) as Source
  }
}
