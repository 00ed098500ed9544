/**
 * Moves all messages of a queue to the end of another, in order, and deletes it.
 *
 * A message is acknowledged when the other queue has it: a crash in between moves some
 * twice, under their ids. A quorum queue cannot be deleted "if empty", so its consumer stays
 * to the end, and moves what has arrived in the last moment, too.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { heldMax } from './inspection/browse.ts'
import { answered, stateOf } from './channel-calls.ts'
import { channelError } from './errors.ts'
import { checkKept, type Outgoing } from './publishing/publisher.ts'
import type { TokenHost } from './leases/lease-token.ts'
import { bind, exchangeName, hasEvicted, type MessageQueue } from './topology.ts'
import { propertiesAgain } from './message-format.ts'

/** Messages that are sent at once; as many may come twice after a crash. */
const togetherMax = 256
/** How often a broker that sends nothing is asked whether it is still there, in milliseconds. */
const lookMs = 100

export const inUse = (queue: string, how: 'consumes' | 'publishes to'): HeadraceError =>
  new HeadraceError(
    'engine-refused',
    `Another client ${how} '${queue}'. Stop all consumers and publishers of its topic, and run the upgrade again.`,
  )

/** Answers how many were moved. The channel holds no other messages. */
export async function moveQueue(host: TokenHost, channel: Channel, topic: string, from: MessageQueue, to: MessageQueue): Promise<number> {
  const { options } = host
  const { name, routingKey } = from
  const move = new Move(host, channel, name, to.name)
  await move.begin()
  await move.catchUp()
  if (routingKey !== undefined) {
    // One of the two is bound at every moment, for a publisher that nobody has thought of.
    await bind(channel, options, topic, to)
    await answered(options, `unbinding queue '${name}'`, channel.unbindQueue(name, exchangeName(topic), routingKey))
    await move.catchUp()
  }
  return move.end()
}

class Move {
  readonly #host: TokenHost
  readonly #channel: Channel
  readonly #from: string
  readonly #to: string
  readonly #what: string
  readonly #delivered: ConsumeMessage[] = []
  readonly #wakeup = new Wakeup()
  #moved = 0
  #isDeleted = false
  #isCancelled = false

  constructor(host: TokenHost, channel: Channel, from: string, to: string) {
    this.#host = host
    this.#channel = channel
    this.#from = from
    this.#to = to
    this.#what = `moving the messages of '${from}'`
  }

  /** Moves as many as the queue has now. */
  async begin(): Promise<void> {
    const { options } = this.#host
    const ready = await this.#ready(0)
    // As many as others have held, or a crash would turn the order (`inspection/browse.ts`).
    await answered(options, this.#what, this.#channel.prefetch(hasEvicted(this.#from) ? heldMax : options.prefetch))
    const deliver = (raw: ConsumeMessage | null): void => {
      if (raw === null) this.#isCancelled = true
      else this.#delivered.push(raw)
      this.#wakeup.wake()
    }
    await answered(options, this.#what, this.#channel.consume(this.#from, deliver))
    await this.#until(() => this.#moved >= ready)
  }

  /** Moves what has come since, until the queue is seen empty twice in a row: a delivery may come behind the answer that no longer counts it. */
  async catchUp(): Promise<void> {
    const deadline = performance.now() + this.#host.options.timeoutMs
    const isEmpty = async (): Promise<boolean> => (await this.#ready(1)) === 0 && this.#delivered.length === 0
    while (!((await isEmpty()) && (await isEmpty()))) {
      if (performance.now() > deadline) throw inUse(this.#from, 'publishes to')
      await this.#sendSome()
    }
  }

  async end(): Promise<number> {
    this.#isDeleted = true
    await answered(this.#host.options, `deleting queue '${this.#from}'`, this.#channel.deleteQueue(this.#from))
    await this.#until(() => this.#isCancelled && this.#delivered.length === 0)
    return this.#moved
  }

  async #ready(ownConsumers: number): Promise<number> {
    const { ready, consumers } = await stateOf(this.#channel, this.#host.options, this.#from)
    if (consumers > ownConsumers) throw inUse(this.#from, 'consumes')
    return ready
  }

  async #until(isDone: () => boolean): Promise<void> {
    const { options } = this.#host
    for (let silentMs = 0; !isDone(); ) {
      if (this.#delivered.length > 0) {
        await this.#sendSome()
        silentMs = 0
        continue
      }
      if (silentMs > options.timeoutMs)
        throw new HeadraceError(
          'engine-timeout',
          `RabbitMQ at ${options.target.address} sent no message from '${this.#from}' for ${options.timeoutMs} ms.`,
        )
      await stateOf(this.#channel, options, this.#to)
      await this.#wakeup.wait({ ms: lookMs })
      silentMs += lookMs
    }
  }

  async #sendSome(): Promise<void> {
    const { publisher, options } = this.#host
    const some = this.#delivered.splice(0, togetherMax)
    const copies = some.map((raw) => copyOf(raw, this.#to))
    const answers = await publisher.send(copies)
    const refused = answers.findIndex((answer) => answer !== 'confirmed')
    const last = some[(refused === -1 ? some.length : refused) - 1]
    try {
      if (last !== undefined && !this.#isDeleted) this.#channel.ack(last, true)
    } catch (error) {
      throw channelError(options.target, this.#what, error)
    }
    if (answers[refused] === 'refused')
      throw new HeadraceError(
        'queue-full',
        `A policy leaves no room in '${this.#to}'. Raise its max-length, and run the upgrade again. Purge nothing: that queue has the only copy of its messages.`,
      )
    checkKept(copies, answers)
    this.#moved += some.length
  }
}

/** With the properties that only other programs read. The broker would refuse `userId` of another user, and route by `CC` once more. */
function copyOf(raw: ConsumeMessage, queue: string): Outgoing {
  const { userId: _, ...all } = raw.properties
  return { exchange: '', routingKey: queue, content: raw.content, properties: { ...all, ...propertiesAgain(raw, { CC: undefined }) } }
}
