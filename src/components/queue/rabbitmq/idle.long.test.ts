import { describe, expect, it, onTestFinished } from 'vitest'
import { newVirtualHost } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { interceptedUrl } from '../../../../test/support/queue/protocol-proxy.ts'
import { rabbitmqQueue } from './engine.ts'

const missing = serverMissing('rabbitmq')
/** The bytes of the AMQP method channel.open, followed by the frame-end byte. */
const channelOpen = Buffer.from([0, 20, 0, 10, 0, 0xce])

describe.skipIf(missing !== null)(`idle consumers on RabbitMQ${missing === null ? '' : ` (${missing})`}`, () => {
  it('reuse one channel to count the consumers, and open a new channel when that channel is lost', async () => {
    let [opened, cuts] = [0, 0]
    const url = await interceptedUrl(await newVirtualHost(), (piece) => {
      if (piece.includes(channelOpen)) opened += 1
      return piece.includes('counted') && cuts-- > 0 ? null : piece
    })
    const engine = rabbitmqQueue({ url })
    onTestFinished(() => engine.close())
    const topic = await engine.declare({ name: 'counted', partitions: 1, groups: ['g'], messagesMax: 10 })
    opened = 0
    for (let probe = 0; probe < 5; probe++) await topic.consumers('g')
    expect(opened).toBe(1)
    cuts = 1
    await expect(topic.consumers('g')).rejects.toMatchObject({ retryable: true })
    expect(await topic.consumers('g')).toBe(0)
  })
})
