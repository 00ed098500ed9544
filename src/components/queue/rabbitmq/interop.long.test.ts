/** Tests the RabbitMQ engine with third-party AMQP clients, and with brokers that are not configured as Headrace requires. */
import { join } from 'node:path'
import { inspect } from 'node:util'
import amqp, { type Channel } from 'amqplib'
import { Connection } from 'rabbitmq-client'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { afterTest, temporaryFolder } from '../../../../test/support/apps.ts'
import { sqliteTransactions } from '../../../databases/sqlite/transactions.ts'
import { rabbitmqQueue } from '../../../entries/rabbitmq.ts'
import { addToOutbox, createQueue, outboxSchema, partitionOf, startOutboxRelay } from '../index.ts'
import { freePort, type RabbitmqServer, serverMissing, startRabbitmq } from '../../../../test/support/dev-servers/servers.ts'
import {
  closeClients,
  declare,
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
} from '../../../../test/support/queue/rabbitmq-fixture.ts'

const missing = serverMissing('rabbitmq')
const messageBytesMax = 1_000_000
const secret = 'hunter2-%-secret'

describe.skipIf(missing !== null)(`RabbitMQ interoperability${missing === null ? '' : ` (${missing})`}`, () => {
  let server: RabbitmqServer
  let raw: Channel
  let rawConnection: Awaited<ReturnType<typeof amqp.connect>>
  beforeAll(async () => {
    server = await startRabbitmq({ settings: { max_message_size: messageBytesMax } })
    rawConnection = await amqp.connect(server.url)
    raw = await rawConnection.createChannel()
  })
  afterAll(async () => {
    await rawConnection.close()
    await server.stop()
  })
  afterEach(closeClients)

  const url = (change: (url: URL) => void): string => {
    const changed = new URL(server.url)
    change(changed)
    return changed.href
  }

  /** Runs AMQP calls on a temporary channel, because the broker closes the channel when it refuses a call. */
  async function rawly(run: (channel: Channel) => Promise<unknown>): Promise<void> {
    const channel = await rawConnection.createChannel()
    channel.on('error', () => {})
    await run(channel)
    await channel.close()
  }

  describe('another client (rabbitmq-client)', () => {
    it('publishes plain JSON to the intake queue in order per key, and malformed messages become dead letters', async () => {
      const name = newTopic()
      const queue = createQueue({ engine: rabbitmqQueue({ url: server.url }) })
      const topic = await queue.declare(name, { partitions: 4 })
      const handled: { readonly key: string; readonly id: string; readonly value: unknown; readonly headers: unknown }[] = []
      await queue.consumer.run(name, ({ key, id, value, headers }) => void handled.push({ key, id, value, headers }))
      const other = new Connection(server.url)
      const publisher = other.createPublisher({ confirm: true })
      const routingKey = `headrace:${name}:in`
      const keys = ['a', 'b', 'c']
      for (let number = 0; number < 30; number++) {
        const headers = { 'headrace:key': keys[number % 3], 'type': 'order.placed', 'attempt': 3 }
        await publisher.send({ routingKey, durable: true, messageId: `o-${number}`, headers }, { number })
        if (number === 10) {
          await publisher.send({ routingKey, durable: true, headers: { 'headrace:key': 'a' } }, { no: 'message id' })
          await publisher.send(
            { routingKey, durable: true, messageId: 'bad-1', headers: { 'headrace:key': 'a' } },
            Buffer.from([0xff, 0xfe, 0x00]),
          )
          await publisher.send(
            { routingKey, durable: true, messageId: 'bad-2', headers: { 'headrace:key': 'b' } },
            Buffer.from('{"broken": '),
          )
          await publisher.send(
            { routingKey, durable: true, messageId: 'bad-3', headers: { 'headrace:key': { not: 'a text' } } },
            { number },
          )
        }
      }
      await expect.poll(() => handled.length).toBe(30)
      for (const [index, key] of keys.entries())
        expect(handled.filter((one) => one.key === key).map(({ value }) => value)).toEqual(
          upTo(10).map((round) => ({ number: round * 3 + index })),
        )
      expect(handled[0]?.headers).toEqual({ type: 'order.placed', attempt: '3' })
      await expect.poll(async () => (await topic.deadLetters()).length).toBe(4)
      const deadLetters = await topic.deadLetters()
      expect(new Set(deadLetters.map(({ reason }) => reason.code))).toEqual(new Set(['message-malformed']))
      const why = deadLetters.map(({ reason }) => reason.message).join('\n')
      for (const expected of [/needs a unique id/, /not UTF-8/, /not JSON/, /headrace:key must be a string/]) expect(why).toMatch(expected)
      await publisher.close()
      await other.close()
      await queue.close()
    })

    it('publishes directly to a partition, and a message in the wrong partition is marked as malformed', async () => {
      const { engine } = await newClient(server)
      const topic = await declare(engine, newTopic())
      const other = new Connection(server.url)
      const publisher = other.createPublisher({ confirm: true })
      const at = { exchange: `headrace:${topic.name}`, durable: true }
      const wrong = ['x', 'y', 'z', 'v', 'w'].find((key) => partitionOf(key, topic.partitions) !== keyPartition) as string
      await publisher.send({ ...at, routingKey: String(keyPartition), messageId: 'p-0', headers: { 'headrace:key': 'k' } }, 0)
      await publisher.send({ ...at, routingKey: String(keyPartition), messageId: 'p-1', headers: { 'headrace:key': wrong } }, 1)
      const [right, misplaced] = await takeMessages(await acquireLease(topic), 2)
      expect(right).toMatchObject({ id: 'p-0', key: 'k', body: '0', malformed: null })
      expect(misplaced?.malformed).toMatch(/belongs to partition \d, not \d/)
      await publisher.close()
      await other.close()
    })

    it('consumes its own group, and receives plain JSON with the id, key and headers', async () => {
      const { engine } = await newClient(server)
      const name = newTopic()
      const topic = await engine.declare({ name, partitions: 1, groups: [group, 'outside'], messagesMax: 1_000 })
      await topic.append(
        numberedMessages(0, 20, { partition: 0, headers: { type: 'order.placed' } }).map((one) => ({
          ...one,
          body: JSON.stringify({ n: Number(one.body) }),
        })),
      )
      const other = new Connection(server.url)
      const seen: { readonly id: string | undefined; readonly body: unknown; readonly headers: Record<string, unknown> | undefined }[] = []
      const consumer = other.createConsumer(
        { queue: `headrace:${name}:outside:0`, queueOptions: { passive: true }, qos: { prefetchCount: 5 } },
        async ({ messageId, body, headers }) => {
          seen.push({ id: messageId, body, headers })
        },
      )
      await expect.poll(() => seen.length).toBe(20)
      expect(seen.map(({ body }) => body)).toEqual(upTo(20).map((n) => ({ n })))
      expect(seen[3]).toMatchObject({ id: 'm-3', headers: { 'type': 'order.placed', 'headrace:key': 'k' } })
      await consumer.close()
      await other.close()
      expect((await topic.counts('outside'))[0]?.depth).toBe(0)
      expect((await topic.counts(group))[0]?.depth).toBe(20)
    })
  })

  describe('with a misconfigured broker or client, the engine', () => {
    it('refuses an invalid URL and unknown or invalid options', async () => {
      for (const bad of [
        '',
        'localhost',
        'http://127.0.0.1',
        `amqp://u:${secret}@:x`,
        'amqp://127.0.0.1/a/b',
        'amqp://127.0.0.1?heartbeat=never',
      ]) {
        const { code, message } = await refusal((async () => rabbitmqQueue({ url: bad }))())
        expect(code).toBe('option-invalid')
        expect(message).not.toContain(secret)
      }
      const unknown = await refusal((async () => rabbitmqQueue({ prefech: 1 } as never))())
      expect(unknown.code).toBe('option-unknown')
      expect(unknown.message).toMatch(/did you mean 'prefetch'/)
      expect((await refusal((async () => rabbitmqQueue({ prefetch: 0 }))())).code).toBe('option-invalid')
    })

    it('distinguishes wrong credentials, a missing virtual host and a closed port, and reveals no password', async () => {
      const password = encodeURIComponent(secret)
      const cases = [
        [url((at) => Object.assign(at, { password })), 'engine-refused', /refused the user 'guest' or its password/],
        [url((at) => Object.assign(at, { username: 'nobody' })), 'engine-refused', /refused the user 'nobody'/],
        [url((at) => Object.assign(at, { pathname: '/nowhere' })), 'engine-refused', /rabbitmqctl add_vhost 'nowhere'/],
        [`amqp://guest:${password}@127.0.0.1:${await freePort()}`, 'engine-unavailable', /cannot be reached.*ECONNREFUSED/],
      ] as const
      for (const [at, code, expected] of cases) {
        const engine = rabbitmqQueue({ url: at, timeoutMs: 5_000 })
        const refused = await refusal(declare(engine, newTopic()))
        expect(refused).toMatchObject({ code })
        expect(refused.message).toMatch(expected)
        expect(refused.message + inspect(engine, { depth: 10, showHidden: true }) + JSON.stringify(engine.status())).not.toContain(
          'hunter2',
        )
        await engine.close()
      }
    })

    it('points to set_permissions when the user lacks a permission', async () => {
      await server.ctl('add_user', 'weak', secret)
      await server.ctl('set_permissions', 'weak', '^nothing$', '.*', '.*')
      const engine = rabbitmqQueue({ url: url((at) => Object.assign(at, { username: 'weak', password: encodeURIComponent(secret) })) })
      const refused = await refusal(declare(engine, newTopic()))
      expect(refused.code).toBe('engine-refused')
      expect(refused.message).toMatch(/set_permissions/)
      expect(refused.message).not.toContain('hunter2')
      await engine.close()
    })

    it('refuses a classic queue or a quorum queue with other arguments, explains the fix, and deletes nothing', async () => {
      const { engine } = await newClient(server)
      const [classic, other] = [newTopic(), newTopic()]
      await rawly((channel) => channel.assertQueue(`headrace:${classic}:${group}:0`, { durable: true }))
      await rawly((channel) =>
        channel.assertQueue(`headrace:${other}:${group}:1`, { durable: true, arguments: { 'x-queue-type': 'quorum', 'x-max-length': 5 } }),
      )
      raw.sendToQueue(`headrace:${classic}:${group}:0`, Buffer.from('kept'))
      const refused = await refusal(declare(engine, classic))
      expect(refused.code).toBe('topic-differs')
      expect(refused.message).toMatch(/must be a durable quorum queue.*Nothing was changed.*delete it, or use a topic of another name/)
      const differs = await refusal(declare(engine, other))
      expect(differs.code).toBe('topic-differs')
      expect(differs.message).toMatch(/already exists with different settings: inequivalent arg 'x-/)
      expect(await raw.checkQueue(`headrace:${classic}:${group}:0`)).toMatchObject({ messageCount: 1 })
    })

    it('refuses a message that is too large for the broker, and stores the messages before and after it', async () => {
      const { engine } = await newClient(server)
      const topic = await declare(engine, newTopic())
      const large = numberedMessages(90, 1, { body: 'x'.repeat(messageBytesMax + 1) })
      const [before, refused, after] = [
        topic.append(numberedMessages(0, 10)),
        refusal(topic.append(large)),
        topic.append(numberedMessages(10, 10)),
      ]
      await Promise.all([before, after])
      expect(await refused).toMatchObject({ code: 'message-too-large' })
      expect((await refused).message).toMatch(/accepts at most 1000000.*max_message_size/)
      // The second oversized message is refused locally. Sending it to the broker would cause all in-flight messages to be republished.
      const { republished } = engine.status()
      await Promise.all([topic.append(numberedMessages(20, 10)), refusal(topic.append(large))])
      expect(engine.status().republished).toBe(republished)
      expect(distinctNumbers(await takeMessages(await acquireLease(topic), 30))).toEqual(upTo(30))
    })

    it('publishes each outbox message of every topic at most twice when some outbox messages are too large', async () => {
      const { engine } = await newClient(server)
      const topics = [await declare(engine, newTopic()), await declare(engine, newTopic())]
      const { transact, close } = sqliteTransactions({ file: join(temporaryFolder(), 'shop.sqlite'), schema: outboxSchema.sqlite })
      afterTest(close)
      const small = topics.flatMap(({ name }) => upTo(50).map((message) => ({ topic: name, key: `k${message}`, message })))
      const large = { topic: topics[1]?.name ?? '', key: 'large', message: 'x'.repeat(messageBytesMax) }
      await transact((database) => addToOutbox(database, [...small.slice(0, 50), large, ...small.slice(50, 75), large, ...small.slice(75)]))
      await using relay = startOutboxRelay({ engine, transact, onError: () => {} })
      await expect.poll(async () => [relay.published, (await relay.deadLetters()).length]).toEqual([100, 2])
      expect(engine.status().republished).toBeLessThanOrEqual(100)
      for (const topic of topics) {
        const depth = async (): Promise<number> => (await topic.counts(group)).reduce((sum, { depth }) => sum + depth, 0)
        await expect.poll(depth).toBeGreaterThanOrEqual(50)
        expect(await depth()).toBeLessThanOrEqual(100)
      }
    })

    it('confirms a message that is larger than all earlier messages, even while another queue sends no confirms', async () => {
      const { engine } = await newClient(server)
      const [stuck, fine] = [await declare(engine, newTopic()), await declare(engine, newTopic())]
      const process = `whereis('%2F_headrace:${stuck.name}:${group}:0')`
      await stuck.append(numberedMessages(0, 1))
      await server.ctl('eval', `sys:suspend(${process}).`)
      const waiting = stuck.append(numberedMessages(1, 1))
      try {
        await expect.poll(() => engine.status().unconfirmed).toBe(1)
        expect(await fine.append(numberedMessages(0, 1, { body: 'x'.repeat(2_000) }))).toEqual(['kept'])
      } finally {
        await Promise.all([server.ctl('eval', `sys:resume(${process}).`), waiting.catch(() => {})])
      }
    })

    it('fails a publish if no queue is bound for the message, or if the exchange has been deleted', async () => {
      const { engine } = await newClient(server)
      const topic = await declare(engine, newTopic())
      await rawly((channel) =>
        channel.unbindQueue(`headrace:${topic.name}:${group}:${keyPartition}`, `headrace:${topic.name}`, String(keyPartition)),
      )
      const unbound = await refusal(topic.append(numberedMessages(0, 3)))
      expect(unbound.code).toBe('topic-unknown')
      expect(unbound.message).toMatch(/No queue is bound to partition/)
      await declare(engine, topic.name)
      await topic.append(numberedMessages(0, 3))
      await rawly((channel) => channel.deleteExchange(`headrace:${topic.name}`))
      expect((await refusal(topic.append(numberedMessages(3, 1)))).code).toBe('topic-unknown')
      await declare(engine, topic.name)
      await topic.append(numberedMessages(3, 1))
      expect(distinctNumbers(await takeMessages(await acquireLease(topic), 4))).toEqual(upTo(4))
    })

    it("returns 'full' when a policy limits the queue length, and accepts messages again after acknowledgements", async () => {
      const { engine } = await newClient(server)
      const topic = await declare(engine, newTopic())
      await topic.append(numberedMessages(0, 5))
      await server.ctl(
        'set_policy',
        'bound',
        `^headrace:${topic.name}:${group}:.$`,
        '{"max-length":5,"overflow":"reject-publish"}',
        '--apply-to',
        'queues',
      )
      try {
        let next = 5
        let stored = 5
        // The broker accepts a few messages beyond the limit before it starts to refuse messages.
        const one = async (): Promise<string | undefined> => {
          const [result] = await topic.append(numberedMessages(next++, 1))
          if (result === 'kept') stored += 1
          return result
        }
        await expect.poll(one, { interval: 20 }).toBe('full')
        const lease = await acquireLease(topic)
        const messages = await takeMessages(lease, stored)
        await lease.acknowledge(messages.at(-1)?.position ?? 0)
        await expect.poll(one, { interval: 20 }).toBe('kept')
      } finally {
        await server.ctl('clear_policy', 'bound')
      }
    })

    it('reports a lease as lost when the queue of its partition is deleted', async () => {
      const { engine } = await newClient(server)
      const topic = await declare(engine, newTopic())
      const lease = await acquireLease(topic)
      await rawly((channel) => channel.deleteQueue(`headrace:${topic.name}:${group}:${keyPartition}`))
      await expect.poll(() => lease.lost.aborted).toBe(true)
    })
  })
})
