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
import type { BrokerContext } from './leases/lease-token.ts'

/** Messages that go to one queue at once. */
const batchMax = 512
const retryBaseMs = 50
const retryMaxMs = 5_000
/** The same when the exchange refuses: each try reaches the groups that have room once more. */
const refusedRetryMaxMs = 60_000
/** Refusals in a row that are worth a warning. */
const refusalsBeforeWarning = 5

export interface ForwardedMessage {
  readonly raw: ConsumeMessage
  readonly outgoing: Outgoing
  /** Whether it has no reader any more when its queue is gone. */
  readonly dropIfUnroutable: boolean
  /** Of a message that goes to wait: gives it another place if this is no longer the right one, and answers so. */
  readonly reroute?: () => boolean
}

export class Forwarder {
  readonly #host: BrokerContext
  readonly #channel: Channel
  readonly #lifetime: Lifetime
  readonly #backlogs = new Map<string, ForwardedMessage[]>()

  /** `channel` is where the messages came from. When `lifetime` is over nothing more is sent; it keeps what is on its way. */
  constructor(host: BrokerContext, channel: Channel, lifetime: Lifetime) {
    this.#host = host
    this.#channel = channel
    this.#lifetime = lifetime
  }

  add(message: ForwardedMessage): void {
    const { exchange, routingKey } = message.outgoing
    const destination = `${exchange}/${routingKey}`
    const backlog = this.#backlogs.get(destination)
    if (backlog !== undefined) {
      backlog.push(message)
      return
    }
    const newBacklog = [message]
    this.#backlogs.set(destination, newBacklog)
    detach(this.#lifetime.track(this.#run(destination, newBacklog)))
  }

  async #run(destination: string, backlog: ForwardedMessage[]): Promise<void> {
    // What was added in one go leaves together.
    await Promise.resolve()
    for (let batchSize = batchMax, failures = 0, refusals = 0; backlog.length > 0 && !this.#lifetime.isClosed; ) {
      const sent = backlog.slice(0, batchSize)
      const { unsent, isRefused } = await this.#send(sent)
      backlog.splice(0, sent.length, ...unsent)
      refusals = isRefused ? refusals + 1 : 0
      if (unsent.length === 0) {
        batchSize = Math.min(batchMax, batchSize * 2)
        failures = 0
        continue
      }
      // A full queue has room now and then: a later one must not take it first.
      batchSize = 1
      const { exchange, routingKey } = (unsent[0] as ForwardedMessage).outgoing
      if (refusals === refusalsBeforeWarning)
        warnOfFull(this.#host.options, `messages of an intake in '${exchange === '' ? routingKey : `${exchange}:GROUP:${routingKey}`}'`)
      await pause(backoffMs(failures++, retryBaseMs, isRefused && exchange !== '' ? refusedRetryMaxMs : retryMaxMs), this.#lifetime.signal)
      for (const message of backlog.splice(0)) if (message.reroute?.() !== true) backlog.push(message)
    }
    // In one go with the last look at it: the next message begins another line.
    this.#backlogs.delete(destination)
  }

  /** Those that must be sent again. */
  async #send(sent: readonly ForwardedMessage[]): Promise<{ readonly unsent: ForwardedMessage[]; readonly isRefused: boolean }> {
    const confirmations = await this.#host.publisher.send(sent.map(({ outgoing }) => outgoing)).catch(() => [])
    const unsent = sent.filter(({ raw, dropIfUnroutable }, index) => {
      const isDone = confirmations[index] === 'confirmed' || (confirmations[index] === 'returned' && dropIfUnroutable)
      if (isDone) this.#acknowledge(raw)
      return !isDone
    })
    return { unsent, isRefused: confirmations.some((confirmation) => confirmation === 'refused') }
  }

  #acknowledge(raw: ConsumeMessage): void {
    try {
      this.#channel.ack(raw)
    } catch {
      // Without its channel the broker gives it to the next one.
    }
  }
}
