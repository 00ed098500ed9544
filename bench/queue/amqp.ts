/**
 * A baseline that uses the plain RabbitMQ client as efficiently as possible, with the same quorum queues as Headrace.
 * It sends the same messages as Headrace, and acknowledges each message.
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
}

/** Opens the plain RabbitMQ client. `settings` is called for each measurement, so the settings can change between rounds. */
export async function bareAmqp(url: string, settings: () => BareSettings): Promise<BenchQueue> {
  const [publishing, consuming] = await Promise.all([connect(url), connect(url)])
  const channel = await publishing.createConfirmChannel()
  await channel.assertExchange(exchange, 'direct', { durable: true })
  for (let partition = 0; partition < partitions; partition++) {
    const name = queueName(partition)
    await channel.assertQueue(name, { durable: true, arguments: { 'x-queue-type': 'quorum' } })
    await channel.bindQueue(name, exchange, String(partition))
  }
  return {
    publish: (count) => publishAll(channel, count, settings().window),
    // Filling the queue is not measured, so use a fixed window that is large enough to finish quickly.
    fill: (count) => publishAll(channel, count, 1_024),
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

function publishAll(channel: ConfirmChannel, count: number, window: number): Promise<void> {
  return new Promise((resolve, reject) => {
    let sent = 0
    let confirmed = 0
    const send = (): void => {
      while (sent < count && sent - confirmed < window) {
        const order = orderOf(sent)
        const routingKey = String(partitionOf(order.sku, partitions))
        const content = Buffer.from(JSON.stringify(order))
        const properties = sameProperties(`order-${String(sent).padStart(17, '0')}`, order.sku)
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

async function consumeAll(connection: ChannelModel, count: number, { prefetch }: BareSettings): Promise<number> {
  const meter = new Meter(count)
  const channels = await Promise.all(
    Array.from({ length: partitions }, async (_, partition) => {
      const channel = await connection.createChannel()
      await channel.prefetch(prefetch)
      await channel.consume(queueName(partition), (message) => {
        if (message === null) return
        JSON.parse(message.content.toString())
        channel.ack(message, true)
        meter.handle()
      })
      return channel
    }),
  )
  await meter.done
  // The broker's reply to closing a channel proves that it has received all earlier acknowledgements on that channel.
  await Promise.all(channels.map((channel) => channel.close()))
  return meter.rate()
}
