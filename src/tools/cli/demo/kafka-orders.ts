/**
 * Runs the flash sale through a Kafka broker that the demo starts. The orders are published to Kafka as an external
 * program would publish them, and their outcomes are polled over HTTP.
 */
import { commandTopic } from '../../../components/log/contract.ts'
import { pause } from '../../../std/async/backoff.ts'
import { KafkaProducer } from '../../dev-servers/kafka-producer.ts'
import { kafkaMissing, startKafka } from '../../dev-servers/kafka.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { parseReply } from '../load/response.ts'
import type { Sender } from '../load/request-senders.ts'
import type { Transport } from '../load/transport.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import { asKillable } from './database-setup.ts'
import type { QueueSetup } from './queue-contract.ts'

const topic = commandTopic('flash-sale')
const partitions = 8
const batchOrdersMax = 10
const pollMs = 25

/** Also creates the topic for the orders. Throws 'server-missing' if the broker cannot be started. */
export async function setUpKafka(): Promise<QueueSetup> {
  const missing = kafkaMissing()
  if (missing !== null) throw new CliError(exitCodes.unavailable, 'server-missing', `${missing}.`, 'Or use another queue: --queue sqlite')
  const server = await startKafka().catch((error: unknown) => {
    throw new CliError(exitCodes.unavailable, 'server-missing', errorMessage(error))
  })
  let producer: KafkaProducer | undefined
  const close = async (): Promise<void> => {
    producer?.close()
    await server.stop()
  }
  try {
    const opened = await KafkaProducer.open(server.url)
    producer = opened
    await opened.makeTopic(topic, partitions)
    const sender = (transport: Transport): Sender => kafkaSender(opened, transport)
    return { url: `${server.url}?topics=${topic}`, description: `kafka (port ${server.port})`, server: asKillable(server), sender, close }
  } catch (error) {
    await close()
    throw error
  }
}

function kafkaSender(producer: KafkaProducer, transport: Transport): Sender {
  return {
    commandsMax: batchOrdersMax,
    async send(jobs, { timeoutMs, signal, onResponse }) {
      const messages = jobs.map(({ id, input }) => ({
        key: (JSON.parse(input) as { sku: string }).sku,
        headers: { type: 'order.buy', id },
        body: input,
      }))
      const deadline = performance.now() + timeoutMs
      await withAbort(producer.send(topic, messages), signal)
      for (const job of jobs) {
        const fetchOutcome = async () => parseReply(await transport.get(`/outcomes/order.buy/${job.id}`))
        let response = await fetchOutcome()
        // Keep polling, because an order is unknown to the nodes until it has been read from Kafka.
        while (!['committed', 'rejected', 'failed'].includes(response.kind) && performance.now() < deadline && signal?.aborted !== true) {
          await pause(pollMs, signal)
          response = await fetchOutcome()
        }
        onResponse(response, job)
      }
    },
  }
}
