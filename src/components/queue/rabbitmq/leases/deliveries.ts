/**
 * Tracks the messages that the broker has delivered to a lease until they are acknowledged, and selects the messages to
 * take next.
 *
 * Messages are grouped by *source*. A lease on an ordered partition has one source. A lease on the messages without a
 * key has one source for each priority. All times are `performance.now()` values.
 */
import type { ConsumeMessage } from 'amqplib'
import { Deque } from '../../../../std/collections/deque.ts'
import { SequenceMap } from '../../../../std/collections/sequence-map.ts'
import type { MessagePosition } from '../../contract.ts'
import { takeOrder } from '../../partition.ts'

export interface Delivered extends MessagePosition {
  readonly raw: ConsumeMessage
  deliveredAt: number
}

interface Source {
  /** The messages that the broker has delivered and that `take` has not yet returned. */
  readonly untaken: Deque<Delivered>
  held: number
  /** The time until which the broker is expected to deliver another message. */
  expectMoreUntil: number
}

/** The wait for the next delivery after a full prefetch window has got space. After it, the queue is assumed to be empty. */
const nextDeliveryMs = 100

export class Deliveries {
  readonly #sources: ReadonlyMap<number, Source>
  /** The unacknowledged messages, indexed by position, in the order of delivery. */
  readonly #held = new SequenceMap<Delivered>()
  /** Counts the `take` calls that returned messages. It determines which priority the next call checks first. */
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

  /** `prefetch` is the number of unacknowledged messages that the broker allows for the message's source. */
  remove({ position, partition }: Delivered, prefetch: number): void {
    const source = this.#sourceOf(partition)
    if (source.held >= prefetch) source.expectMoreUntil = performance.now() + nextDeliveryMs
    source.held -= 1
    this.#held.remove(position)
  }

  /** Returns the unacknowledged messages of one partition, or of all partitions if none is given. */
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

  get first(): Delivered | undefined {
    const [first] = this.#held
    return first
  }

  /** Returns the untaken messages at positions `first` to `last`. Later calls of `take` skip them. */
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

  /** Reverses `take` or `withdraw`. Does nothing if the message has been acknowledged in the meantime. */
  offerAgain(delivered: Delivered): void {
    if (this.get(delivered.position) !== undefined) this.#sourceOf(delivered.partition).untaken.push(delivered)
  }

  /**
   * If no message can be taken now, returns the milliseconds to wait. The priorities take turns. If the priority whose
   * turn it is has no message yet, but the broker is expected to deliver one, the other priorities must wait.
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
