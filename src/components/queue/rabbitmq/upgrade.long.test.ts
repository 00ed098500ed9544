/**
 * Tests the upgrade that replaces the RabbitMQ queues of an earlier release. The tests with data that those releases
 * actually stored are in `test/compatibility/parts`.
 */
import { connect } from 'amqplib'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { pause } from '../../../std/async/backoff.ts'
import { type RabbitmqServer, serverMissing, startRabbitmq } from '../../../../test/support/dev-servers/servers.ts'
import { type Interceptor, interceptedUrl } from '../../../../test/support/queue/protocol-proxy.ts'
import {
  closeClients,
  declare,
  declareOldQueues,
  distinctNumbers,
  acquireLease,
  group,
  keyPartition,
  newClient,
  newTopic,
  numberedMessages,
  refusal,
  takeMessages,
  upTo,
  warningsOf,
} from '../../../../test/support/queue/rabbitmq-fixture.ts'
import { intakeName, partitionQueueName } from './topology.ts'

const missing = serverMissing('rabbitmq')

/** The class id and method id of each AMQP method that the tests intercept. */
const calls = {
  declareOk: [50, 11],
  bind: [50, 20],
  delete: [50, 40],
  deleteOk: [50, 41],
  unbind: [50, 50],
  deliver: [60, 60],
  ack: [60, 80],
} as const
const has = (piece: Buffer, call: keyof typeof calls): boolean =>
  piece[0] === 1 && piece[8] === calls[call][0] && piece[10] === calls[call][1]

describe.skipIf(missing !== null)(`an upgrade on RabbitMQ${missing === null ? '' : ` (${missing})`}`, { timeout: 240_000 }, () => {
  let server: RabbitmqServer
  beforeAll(async () => {
    server = await startRabbitmq()
    // Shorten the time after which the broker retries moving a delayed message whose target, the intake queue, was missing. The
    // default is three minutes.
    await server.ctl('eval', 'application:set_env(rabbit, dead_letter_worker_publisher_confirm_timeout, 2000).')
  })
  afterAll(() => server.stop())
  afterEach(closeClients)

  async function oldTopic(messages: number) {
    const name = newTopic()
    await declareOldQueues(server.url, name)
    const { engine } = await newClient(server)
    const topic = await declare(engine, name)
    await topic.append(numberedMessages(0, messages))
    return { name, engine, topic }
  }

  async function upgraded(name: string, meddle: Interceptor = (piece) => piece) {
    const { engine } = await newClient(server, { url: await interceptedUrl(server.url, meddle) })
    return engine.upgrade!(name, [group])
  }

  async function rawChannel() {
    const connection = await connect(server.url)
    onTestFinished(() => connection.close())
    return connection.createConfirmChannel()
  }

  it('moves all messages once and in order to queues that a policy cannot truncate, and ends the warnings', async () => {
    const warnings = warningsOf('HEADRACE_OLD_QUEUES')
    const { name, topic } = await oldTopic(6_000)
    const raw = await rawChannel()
    const properties = { messageId: 'x', correlationId: 'c', replyTo: 'r', headers: { Nested: { n: 1 } } }
    raw.sendToQueue(partitionQueueName(name, group, -1), Buffer.from([0xff]), properties)
    await raw.waitForConfirms()
    const both = await Promise.allSettled([upgraded(name), upgraded(name)])
    expect(both).toContainEqual({ status: 'fulfilled', value: { queues: 8, messages: 6_001 } })
    expect(both.find(({ status }) => status === 'rejected')).toMatchObject({
      reason: { message: expect.stringContaining('Another upgrade') },
    })
    await declare((await newClient(server)).engine, name)
    await topic.append(numberedMessages(6_000, 1))
    await server.ctl('set_policy', name, name, '{"max-length":10}', '--apply-to', 'queues')
    expect(await raw.get(partitionQueueName(name, group, -1))).toMatchObject({ content: Buffer.from([0xff]), properties })
    expect((await takeMessages(await acquireLease(topic), 6_001, true)).map(({ body }) => Number(body))).toEqual(upTo(6_001))
    expect(warnings).toEqual([expect.stringContaining(`headrace queue upgrade ${name} --group g`)])
  })

  it('changes nothing while another client publishes or consumes', async () => {
    const { name, engine, topic } = await oldTopic(1)
    const refused = refusal(upgraded(name))
    while ((await Promise.any([refused, pause(50)])) === undefined) await topic.append(numberedMessages(1, 1))
    expect((await refused).message).toContain('Another client publishes')
    const lease = await acquireLease(topic)
    expect((await refusal(upgraded(name))).message).toContain('Another client consumes')
    await declare(engine, name)
    expect(lease.lost.aborted).toBe(false)
  })

  it('explains the fix if a policy leaves no space for the messages, and succeeds after the fix', async () => {
    const { name, topic } = await oldTopic(1_000)
    await server.ctl('set_policy', name, name, '{"max-length":100,"overflow":"reject-publish"}', '--apply-to', 'queues')
    expect((await refusal(upgraded(name))).message).toMatch(/Raise.*Purge nothing/)
    await server.ctl('set_policy', name, name, '{"max-length":10000}', '--apply-to', 'queues')
    await expect.poll(() => upgraded(name)).toBeDefined()
    expect(distinctNumbers(await takeMessages(await acquireLease(topic), 1_000))).toEqual(upTo(1_000))
  })

  it('resumes after an interruption at any step, and keeps the topic from being opened until it has finished', async () => {
    const { name, engine } = await oldTopic(700)
    const queue = partitionQueueName(name, group, keyPartition)
    for (const call of ['ack', 'unbind', 'delete', 'deleteOk', 'ack', 'bind', 'unbind', 'delete'] as const) {
      let isOfQueue = false
      let isCut = false
      const cut: Interceptor = (piece, direction) => {
        if (isCut) return piece
        if (direction === 'up') isOfQueue = piece.includes(queue)
        isCut = has(piece, call) && (call === 'ack' ? direction === 'up' : isOfQueue)
        return isCut ? null : piece
      }
      // Retry, because the broker takes a moment to notice that the previous upgrade has disconnected.
      await expect.poll(() => refusal(upgraded(name, cut)).then(() => isCut), { message: call }).toBe(true)
      expect((await refusal(declare(engine, name))).message).toContain('has not finished')
      expect((await refusal(engine.find!(name, []))).message).toContain('has not finished')
    }
    await expect.poll(() => upgraded(name)).toBeDefined()
    const topic = await declare(engine, name)
    await topic.append(numberedMessages(700, 1))
    expect(distinctNumbers(await takeMessages(await acquireLease(topic), 701))).toEqual(upTo(701))
  })

  it('loses no delayed message that leaves its delay queue just before the intake is deleted, even if killed then', async () => {
    const { name, topic } = await oldTopic(0)
    let isDeleting = false
    const killed = upgraded(name, (piece) => {
      if (isDeleting) return null
      if (!has(piece, 'delete') || !piece.includes(`${intakeName(name)}\0`)) return piece
      return topic.append(numberedMessages(0, 1, { availableAt: Date.now() + 1_200 })).then(async () => {
        await pause(500)
        isDeleting = true
        return piece
      })
    })
    await refusal(killed)
    await expect.poll(() => upgraded(name)).toBeDefined()
    await takeMessages(await acquireLease(topic), 1, false, 20_000)
  })

  it('does not delete a queue while one of its messages is still being delivered to the upgrade', async () => {
    const { name, topic } = await oldTopic(0)
    const queue = partitionQueueName(name, group, keyPartition)
    const raw = await rawChannel()
    let isSent = false
    let replies = 0
    let delivery: Buffer | null = null
    let isDeleting = false
    const killed = upgraded(name, (piece, direction) => {
      if (isDeleting) return null
      isDeleting = has(piece, 'delete') && piece.includes(queue)
      if (!isSent && has(piece, 'unbind') && piece.includes(queue)) {
        isSent = true
        raw.sendToQueue(queue, Buffer.from('0'), { messageId: 'last' })
        return expect
          .poll(() => delivery)
          .not.toBeNull()
          .then(() => piece)
      }
      if (direction === 'up' || !isSent) return piece
      // Delay the delivery until after the response that reports an empty queue, as can happen on a busy channel.
      if (has(piece, 'deliver')) {
        delivery = piece
        return Buffer.alloc(0)
      }
      if (delivery === null || !has(piece, 'declareOk')) return piece
      if (replies++ === 0) return piece
      const both = Buffer.concat([delivery, piece])
      delivery = null
      return both
    })
    await refusal(killed)
    await expect.poll(() => upgraded(name)).toBeDefined()
    await takeMessages(await acquireLease(topic), 1, false, 20_000)
  })

  it('loses no message that arrives just before its queue is deleted, or whose delay ends during the upgrade', async () => {
    const { name, topic } = await oldTopic(0)
    const raw = await rawChannel()
    let count = 0
    const upgrading = upgraded(name, async (piece) => {
      if (has(piece, 'delete') && piece.includes(`${intakeName(name)}\0`)) {
        raw.sendToQueue(intakeName(name), Buffer.from(String(count++)), { messageId: 'last', headers: { 'headrace:key': 'k' } })
        await raw.waitForConfirms()
      } else if (has(piece, 'delete') && piece.includes(partitionQueueName(name, group, keyPartition)))
        await topic.append(numberedMessages(count++, 1))
      return piece
    })
    while ((await Promise.any([upgrading, pause(10)])) === undefined)
      await topic.append(numberedMessages(count++, 1, { availableAt: Date.now() + 1_200 }))
    const messages = await takeMessages(await acquireLease(topic), count)
    expect(distinctNumbers(messages).sort((a, b) => a - b)).toEqual(upTo(count))
    expect(messages.map(({ id }) => id)).toContain('last')
  })
})
