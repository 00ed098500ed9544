/**
 * Forwards messages from one queue to other queues. A message is acknowledged only after its destination has confirmed
 * it. A crash between the two steps forwards the message twice, with the same id.
 *
 * Messages for the same destination are sent in the order in which they were added. A message that its destination does
 * not accept is retried. It does not block other destinations, unless the waiting messages use up the channel's whole
 * prefetch.
 *
 * A delayed message is forwarded from the topic's input queue to a delay queue that suits its remaining delay. That
 * destination can change while the message waits for a retry, and the message must then be rerouted. Waiting for the
 * original delay queue could deadlock, because that full queue may itself be waiting for capacity in the input queue.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'
import { warnOfFull } from './errors.ts'
import type { Outgoing } from './publishing/publisher.ts'
import type { BrokerContext } from './leases/lease-token.ts'

/** The maximum number of messages that are sent to one destination at once. */
const batchMax = 512
const retryBaseMs = 50
const retryMaxMs = 5_000
/** This pause is long because every retry delivers another duplicate to the groups whose queues are not full. */
const refusedRetryMaxMs = 60_000
const refusalsBeforeWarning = 5

export interface ForwardedMessage {
  readonly raw: ConsumeMessage
  readonly outgoing: Outgoing
  /** True if no consumer would ever read the message when its destination queue does not exist. */
  readonly dropIfUnroutable: boolean
  /** Present only for a delayed message. If its destination has changed, routes it again and returns true. */
  readonly reroute?: () => boolean
}

export class MessageForwarder {
  readonly #host: BrokerContext
  readonly #channel: Channel
  readonly #lifetime: Lifetime
  readonly #backlogs = new Map<string, ForwardedMessage[]>()

  /** The messages were delivered on `channel`. `lifetime` tracks the sends in flight, and none starts after its end. */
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
    // Wait for one microtask, so that messages that were added synchronously are sent as one batch.
    await Promise.resolve()
    for (let batchSize = batchMax, failures = 0, refusals = 0; backlog.length > 0 && !this.#lifetime.isClosed;) {
      const sent = backlog.slice(0, batchSize)
      const { unsent, isRefused } = await this.#send(sent)
      backlog.splice(0, sent.length, ...unsent)
      refusals = isRefused ? refusals + 1 : 0
      if (unsent.length === 0) {
        batchSize = Math.min(batchMax, batchSize * 2)
        failures = 0
        continue
      }
      // Send one message at a time. A full queue occasionally has space again, and a later message must not take that space ahead
      // of an earlier message.
      batchSize = 1
      const { exchange, routingKey } = (unsent[0] as ForwardedMessage).outgoing
      if (refusals === refusalsBeforeWarning)
        warnOfFull(this.#host.options, `messages of an intake in '${exchange === '' ? routingKey : `${exchange}:GROUP:${routingKey}`}'`)
      await pause(backoffMs(failures++, retryBaseMs, isRefused && exchange !== '' ? refusedRetryMaxMs : retryMaxMs), this.#lifetime.signal)
      for (const message of backlog.splice(0)) if (message.reroute?.() !== true) backlog.push(message)
    }
    // This must run synchronously after the loop found the backlog empty, so that the next message starts a new backlog.
    this.#backlogs.delete(destination)
  }

  /** Acknowledges the forwarded messages, and returns the messages that must be retried. */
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
      // The channel is closed, so the broker will deliver the message to the next consumer.
    }
  }
}
