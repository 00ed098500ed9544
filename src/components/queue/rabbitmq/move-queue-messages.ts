/**
 * Moves all messages of a source queue to the end of a destination queue, in order, and then deletes the source queue.
 *
 * A message is acknowledged only after the destination has confirmed it. A crash between the two steps moves some
 * messages twice, with the same ids. A quorum queue does not support "delete if empty". The consumer therefore stays
 * active until the source queue is deleted, and also moves the messages that arrive at the last moment.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { prefetchMax } from './inspection/browse.ts'
import { brokerCall, queueStateOf } from './channel-calls.ts'
import { channelError } from './errors.ts'
import { checkConfirmed, type Outgoing } from './publishing/publisher.ts'
import type { BrokerContext } from './leases/lease-token.ts'
import { bindQueue, exchangeName, hasEvictedQueue, type QueueSpec } from './topology.ts'
import { republishProperties } from './message-format.ts'

/** A crash can duplicate up to this many messages. */
const batchMax = 256
/** The interval at which the broker is probed for liveness while it delivers no messages. */
const pollMs = 100

export const queueInUseError = (queue: string, activity: 'consumes' | 'publishes to'): HeadraceError =>
  new HeadraceError(
    'engine-refused',
    `Another client ${activity} '${queue}'. Stop all consumers and publishers of its topic, and run the upgrade again.`,
  )

/** Moves a queue's messages and returns how many were moved. The channel must not hold any other unacknowledged messages. */
export async function moveQueue(host: BrokerContext, channel: Channel, topic: string, from: QueueSpec, to: QueueSpec): Promise<number> {
  const { options } = host
  const { name, routingKey } = from
  const move = new QueueMove(host, channel, name, to.name)
  await move.begin()
  await move.catchUp()
  if (routingKey !== undefined) {
    // Bind the destination queue to the exchange before unbinding the source queue. One of the queues is then always bound, in
    // case an overlooked publisher is still sending.
    await bindQueue(channel, options, topic, to)
    await brokerCall(options, `unbinding queue '${name}'`, channel.unbindQueue(name, exchangeName(topic), routingKey))
    await move.catchUp()
  }
  return move.end()
}

class QueueMove {
  readonly #host: BrokerContext
  readonly #channel: Channel
  readonly #from: string
  readonly #to: string
  readonly #action: string
  readonly #delivered: ConsumeMessage[] = []
  readonly #wakeup = new Wakeup()
  #moved = 0
  #isDeleted = false
  #isCancelled = false

  constructor(host: BrokerContext, channel: Channel, from: string, to: string) {
    this.#host = host
    this.#channel = channel
    this.#from = from
    this.#to = to
    this.#action = `moving the messages of '${from}'`
  }

  /** Starts consuming, and moves as many messages as the source queue contains at this moment. */
  async begin(): Promise<void> {
    const { options } = this.#host
    const ready = await this.#countReady(0)
    // Use the same prefetch as the queue's earlier consumers. With a different prefetch, a crash would reorder the messages (see
    // `inspection/browse.ts`).
    await brokerCall(options, this.#action, this.#channel.prefetch(hasEvictedQueue(this.#from) ? prefetchMax : options.prefetch))
    const deliver = (raw: ConsumeMessage | null): void => {
      if (raw === null) this.#isCancelled = true
      else this.#delivered.push(raw)
      this.#wakeup.wake()
    }
    await brokerCall(options, this.#action, this.#channel.consume(this.#from, deliver))
    await this.#moveUntil(() => this.#moved >= ready)
  }

  /**
   * Continues until two consecutive checks find the source empty. One check is not enough, because the broker's count
   * can already exclude a message that is still on its way to this consumer.
   */
  async catchUp(): Promise<void> {
    const deadline = performance.now() + this.#host.options.timeoutMs
    const isEmpty = async (): Promise<boolean> => (await this.#countReady(1)) === 0 && this.#delivered.length === 0
    while (!((await isEmpty()) && (await isEmpty()))) {
      if (performance.now() > deadline) throw queueInUseError(this.#from, 'publishes to')
      await this.#sendBatch()
    }
  }

  async end(): Promise<number> {
    this.#isDeleted = true
    await brokerCall(this.#host.options, `deleting queue '${this.#from}'`, this.#channel.deleteQueue(this.#from))
    await this.#moveUntil(() => this.#isCancelled && this.#delivered.length === 0)
    return this.#moved
  }

  async #countReady(ownConsumers: number): Promise<number> {
    const { ready, consumers } = await queueStateOf(this.#channel, this.#host.options, this.#from)
    if (consumers > ownConsumers) throw queueInUseError(this.#from, 'consumes')
    return ready
  }

  async #moveUntil(isDone: () => boolean): Promise<void> {
    const { options } = this.#host
    for (let idleMs = 0; !isDone();) {
      if (this.#delivered.length > 0) {
        await this.#sendBatch()
        idleMs = 0
        continue
      }
      if (idleMs > options.timeoutMs)
        throw new HeadraceError(
          'engine-timeout',
          `RabbitMQ at ${options.target.address} sent no message from '${this.#from}' for ${options.timeoutMs} ms.`,
        )
      await queueStateOf(this.#channel, options, this.#to)
      await this.#wakeup.wait({ ms: pollMs })
      idleMs += pollMs
    }
  }

  async #sendBatch(): Promise<void> {
    const { publisher, options } = this.#host
    const batch = this.#delivered.splice(0, batchMax)
    const copies = batch.map((raw) => copyOf(raw, this.#to))
    const confirmations = await publisher.send(copies)
    const refused = confirmations.findIndex((confirmation) => confirmation !== 'confirmed')
    const last = batch[(refused === -1 ? batch.length : refused) - 1]
    try {
      if (last !== undefined && !this.#isDeleted) this.#channel.ack(last, true)
    } catch (error) {
      throw channelError(options.target, this.#action, error)
    }
    if (confirmations[refused] === 'refused')
      throw new HeadraceError(
        'queue-full',
        `A policy leaves no capacity in '${this.#to}'. Raise its max-length, and run the upgrade again. Purge nothing: that queue has the only copy of its messages.`,
      )
    checkConfirmed(copies, confirmations)
    this.#moved += batch.length
  }
}

/**
 * Returns a copy of a message, including the properties that only other programs read. `userId` is removed because the
 * broker refuses the id of another user. `CC` is removed because the broker would route by it again.
 */
function copyOf(raw: ConsumeMessage, queue: string): Outgoing {
  const { userId: _, ...all } = raw.properties
  return { exchange: '', routingKey: queue, content: raw.content, properties: { ...all, ...republishProperties(raw, { CC: undefined }) } }
}
