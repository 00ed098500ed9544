/**
 * Sends messages on from a queue, and acknowledges each when its next queue has
 * it: a crash in between moves it twice, under its id.
 *
 * Those for one queue go in the order in which they were added. What a queue
 * does not take is sent again, and waits without holding up the others, until it is
 * all that the channel may hold. Meanwhile a delayed message may come to belong elsewhere:
 * it must go there, since its full queue may in turn wait for room in the intake.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { warnOfFull } from './errors.ts'
import type { Outgoing } from './publishing/publisher.ts'
import type { TokenHost } from './leases/lease-token.ts'

/** Messages that go to one queue at once. */
const togetherMax = 512
const retryBaseMs = 50
const retryMaxMs = 5_000
/** The same when the exchange refuses: each try reaches the groups that have room once more. */
const refusedRetryMaxMs = 60_000
/** Refusals in a row that are worth a warning. */
const refusalsTold = 5

export interface Forwarded {
  readonly raw: ConsumeMessage
  readonly outgoing: Outgoing
  /** Whether it has no reader any more when its queue is gone. */
  readonly mayVanish: boolean
  /** Of a message that goes to wait: gives it another place if this is no longer the right one, and answers so. */
  readonly movesOn?: () => boolean
}

export class Forwarding {
  readonly #host: TokenHost
  readonly #channel: Channel
  readonly #life: Lifetime
  readonly #lines = new Map<string, Forwarded[]>()

  /** `channel` is where the messages came from. When `life` is over nothing more is sent; it keeps what is on its way. */
  constructor(host: TokenHost, channel: Channel, life: Lifetime) {
    this.#host = host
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
    for (let together = togetherMax, failures = 0, refusals = 0; line.length > 0 && !this.#life.isOver; ) {
      const sent = line.slice(0, together)
      const { left, isRefused } = await this.#send(sent)
      line.splice(0, sent.length, ...left)
      refusals = isRefused ? refusals + 1 : 0
      if (left.length === 0) {
        together = Math.min(togetherMax, together * 2)
        failures = 0
        continue
      }
      // A full queue has room now and then: a later one must not take it first.
      together = 1
      const { exchange, routingKey } = (left[0] as Forwarded).outgoing
      if (refusals === refusalsTold)
        warnOfFull(this.#host.options, `messages of an intake in '${exchange === '' ? routingKey : `${exchange}:GROUP:${routingKey}`}'`)
      await pause(backoffMs(failures++, retryBaseMs, isRefused && exchange !== '' ? refusedRetryMaxMs : retryMaxMs), this.#life.signal)
      for (const message of line.splice(0)) if (message.movesOn?.() !== true) line.push(message)
    }
    // In one go with the last look at it: the next message begins another line.
    this.#lines.delete(place)
  }

  /** Those that must be sent again. */
  async #send(sent: readonly Forwarded[]): Promise<{ readonly left: Forwarded[]; readonly isRefused: boolean }> {
    const answers = await this.#host.publisher.send(sent.map(({ outgoing }) => outgoing)).catch(() => [])
    const left = sent.filter(({ raw, mayVanish }, index) => {
      const isDone = answers[index] === 'confirmed' || (answers[index] === 'returned' && mayVanish)
      if (isDone) this.#acknowledge(raw)
      return !isDone
    })
    return { left, isRefused: answers.some((answer) => answer === 'refused') }
  }

  #acknowledge(raw: ConsumeMessage): void {
    try {
      this.#channel.ack(raw)
    } catch {
      // Without its channel the broker gives it to the next one.
    }
  }
}
