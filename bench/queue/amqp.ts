/**
 * A baseline that uses the plain RabbitMQ client as efficiently as possible, with the same quorum queues as Headrace.
 * It sends either the same messages as Headrace (persistent, mandatory, with id, key and time), or minimal messages
 * with only an id. A window limits the number of unconfirmed messages. The best window and prefetch sizes are found by
 * measuring several candidates.
 */
import { type ChannelModel, type ConfirmChannel, connect } from 'amqplib'
import { partitionOf } from 'headrace/queue'
import { type BenchQueue, Meter, orderOf } from './contender.ts'

const partitions = 16
const exchange = 'bare'
const queueName = (partition: number): string => `bare:${partition}`

export interface BareSettings {
  /** The maximum number of published messages that the broker has not yet confirmed. */
  readonly window: number
  /** The maximum number of delivered but unacknowledged messages per queue. */
  readonly prefetch: number
  /** The number of messages that one acknowledgement covers. */
  readonly acknowledged: number
}

/** Opens the plain RabbitMQ client. `settings` is called for each measurement, so the settings can change between rounds. */
export async function bareAmqp(url: string, settings: () => BareSettings, message: 'same' | 'least'): Promise<BenchQueue> {
  const [publishing, consuming] = await Promise.all([connect(url), connect(url)])
  const channel = await publishing.createConfirmChannel()
  await channel.assertExchange(exchange, 'direct', { durable: true })
  for (let partition = 0; partition < partitions; partition++) {
    const name = queueName(partition)
    await channel.assertQueue(name, { durable: true, arguments: { 'x-queue-type': 'quorum' } })
    await channel.bindQueue(name, exchange, String(partition))
  }
  return {
    publish: (count) => publishAll(channel, count, settings().window, message),
    // Filling the queue is not measured, so use a fixed window that is large enough to finish quickly.
    fill: (count) => publishAll(channel, count, 1_024, message),
    consume: (count) => consumeAll(consuming, count, settings()),
    async empty() {
      for (let partition = 0; partition < partitions; partition++) await channel.purgeQueue(queueName(partition))
    },
    async close() {
      await publishing.close()
      await consuming.close()
    },
  }
}

/** Returns the same message properties and headers that Headrace sends. */
function sameProperties(messageId: string, key: string) {
  const now = Date.now()
  return {
    persistent: true,
    mandatory: true,
    contentType: 'application/json',
    messageId,
    timestamp: Math.floor(now / 1_000),
    headers: { 'headrace:key': key, 'headrace:published-at': String(now) },
  }
}

function publishAll(channel: ConfirmChannel, count: number, window: number, message: 'same' | 'least'): Promise<void> {
  return new Promise((resolve, reject) => {
    let sent = 0
    let confirmed = 0
    const send = (): void => {
      while (sent < count && sent - confirmed < window) {
        const order = orderOf(sent)
        const routingKey = String(partitionOf(order.sku, partitions))
        const content = Buffer.from(JSON.stringify(order))
        const properties =
          message === 'least'
            ? { persistent: true, mandatory: true, contentType: 'application/json', messageId: `order-${sent}` }
            : sameProperties(`order-${String(sent).padStart(17, '0')}`, order.sku)
        sent += 1
        channel.publish(exchange, routingKey, content, properties, onConfirm)
      }
    }
    const onConfirm = (error: unknown): void => {
      if (error !== null) return reject(error as Error)
      confirmed += 1
      if (confirmed === count) resolve()
      else send()
    }
    send()
  })
}

async function consumeAll(connection: ChannelModel, count: number, { prefetch, acknowledged }: BareSettings): Promise<number> {
  const meter = new Meter(count)
  const consumers = await Promise.all(
    Array.from({ length: partitions }, async (_, partition) => {
      const channel = await connection.createChannel()
      await channel.prefetch(prefetch)
      let open = 0
      let last: Parameters<typeof channel.ack>[0] | null = null
      const acknowledge = (): void => {
        if (last !== null) channel.ack(last, true)
        last = null
        open = 0
      }
      await channel.consume(queueName(partition), (message) => {
        if (message === null) return
        JSON.parse(message.content.toString())
        last = message
        open += 1
        if (open >= acknowledged) acknowledge()
        meter.handle()
      })
      return { channel, acknowledge }
    }),
  )
  await meter.done
  // The broker's reply to closing a channel proves that it has received all earlier acknowledgements on that channel.
  await Promise.all(
    consumers.map(({ channel, acknowledge }) => {
      acknowledge()
      return channel.close()
    }),
  )
  return meter.rate()
}
