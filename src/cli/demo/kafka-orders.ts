/** The flash sale on a Kafka of its own: orders are published as another program would do it, and their outcomes are asked for over HTTP. */
import { commandTopic } from '../../command-log/contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { PlainProducer } from '../../dev-servers/kafka-producer.ts'
import { kafkaMissing, startKafka } from '../../dev-servers/kafka.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { answerIn } from '../load/response.ts'
import type { Sender } from '../load/sender.ts'
import type { Transport } from '../load/transport.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { unless } from '../../std/async/timeout.ts'
import { mortal } from './database-setup.ts'
import type { QueuePlace } from './queue-contract.ts'

const topic = commandTopic('flash-sale')
const partitions = 8
/** Orders that are published together. */
const ordersMax = 10
/** Between two questions for an outcome, in milliseconds. */
const pollMs = 25

/** Throws 'server-missing'. */
export async function openKafkaPlace(): Promise<QueuePlace> {
  const missing = kafkaMissing()
  if (missing !== null) throw new CliError(exitCodes.unavailable, 'server-missing', `${missing}.`, 'Or use another queue: --queue sqlite')
  const server = await startKafka().catch((error: unknown) => {
    throw new CliError(exitCodes.unavailable, 'server-missing', errorMessage(error))
  })
  let producer: PlainProducer | undefined
  const close = async (): Promise<void> => {
    producer?.close()
    await server.stop()
  }
  try {
    const opened = await PlainProducer.open(server.url)
    producer = opened
    await opened.makeTopic(topic, partitions)
    const sender = (transport: Transport): Sender => throughKafka(opened, transport)
    return { url: `${server.url}?topics=${topic}`, about: `kafka (port ${server.port})`, server: mortal(server), sender, close }
  } catch (error) {
    await close()
    throw error
  }
}

function throughKafka(producer: PlainProducer, transport: Transport): Sender {
  return {
    commandsMax: ordersMax,
    async send(jobs, { timeoutMs, signal, onAnswer }) {
      const messages = jobs.map(({ id, input }) => ({
        key: (JSON.parse(input) as { sku: string }).sku,
        headers: { type: 'order.buy', id },
        body: input,
      }))
      const until = performance.now() + timeoutMs
      await unless(producer.send(topic, messages), signal)
      for (const job of jobs) {
        const ask = async () => answerIn(await transport.look(`/outcomes/order.buy/${job.id}`))
        let answer = await ask()
        // No node knows an order before it has read it.
        while (!['committed', 'rejected', 'failed'].includes(answer.kind) && performance.now() < until && signal?.aborted !== true) {
          await pause(pollMs, signal)
          answer = await ask()
        }
        onAnswer(answer, job)
      }
    },
  }
}
