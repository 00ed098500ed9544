/**
 * Sends messages on from a queue, and acknowledges each when its next queue has
 * it: a crash in between moves it twice, under its id.
 *
 * Those for one queue go in the order in which they were added. What a queue
 * does not take is sent again, and waits without holding up the others, until it is
 * all that the channel may hold.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { backoffMs, pause } from '../../std/backoff.ts'
import { detach } from '../../std/detach.ts'
import type { Lifetime } from '../../std/lifetime.ts'
import type { Outgoing, Publisher } from './publisher.ts'

/** Messages that go to one queue at once. */
const togetherMax = 512
const retryBaseMs = 50
const retryMaxMs = 5_000

interface Forwarded {
  readonly raw: ConsumeMessage
  readonly outgoing: Outgoing
  /** Whether it has no reader any more when its queue is gone. */
  readonly mayVanish: boolean
}

export class Forwarding {
  readonly #publisher: Publisher
  readonly #channel: Channel
  readonly #life: Lifetime
  readonly #lines = new Map<string, Forwarded[]>()

  /** `channel` is where the messages came from. When `life` is over nothing more is sent; it keeps what is on its way. */
  constructor(publisher: Publisher, channel: Channel, life: Lifetime) {
    this.#publisher = publisher
    this.#channel = channel
    this.#life = life
  }

  add(message: Forwarded): void {
    const { exchange, routingKey } = message.outgoing
    const place = `${exchange}/${routingKey}`
    const line = this.#lines.get(place)
    if (line !== undefined) {
      line.push(message)
      return
    }
    const begun = [message]
    this.#lines.set(place, begun)
    detach(this.#life.keep(this.#run(place, begun)))
  }

  async #run(place: string, line: Forwarded[]): Promise<void> {
    // What was added in one go leaves together.
    await Promise.resolve()
    for (let together = togetherMax, failures = 0; line.length > 0 && !this.#life.isOver; ) {
      const sent = line.slice(0, together)
      const left = await this.#send(sent)
      line.splice(0, sent.length, ...left)
      if (left.length === 0) {
        together = Math.min(togetherMax, together * 2)
        failures = 0
        continue
      }
      // A full queue has room now and then: a later one must not take it first.
      together = 1
      await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), this.#life.signal)
    }
    // In one go with the last look at it: the next message begins another line.
    this.#lines.delete(place)
  }

  /** Those that must be sent again. */
  async #send(sent: readonly Forwarded[]): Promise<Forwarded[]> {
    const answers = await this.#publisher.send(sent.map(({ outgoing }) => outgoing)).catch(() => [])
    return sent.filter(({ raw, mayVanish }, index) => {
      const isDone = answers[index] === 'confirmed' || (answers[index] === 'returned' && mayVanish)
      if (isDone) this.#acknowledge(raw)
      return !isDone
    })
  }

  #acknowledge(raw: ConsumeMessage): void {
    try {
      this.#channel.ack(raw)
    } catch {
      // Without its channel the broker gives it to the next one.
    }
  }
}
