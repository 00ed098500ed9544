/** Tests the RocketMQ engine against the command log contract, on a real broker that keeps running throughout. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { inspect } from 'node:util'
import { deflateSync, gzipSync } from 'node:zlib'
import definition from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb.js'
import service from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/service_pb.js'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, collectEvents, startForTest, temporaryFolder } from '../../../../test/support/apps.ts'
import { refusingAddress } from '../../../../test/support/refusing-address.ts'
import { checkStatus, type Route, Session } from '../../../connections/rocketmq/session.ts'
import { rocketmqUrl } from '../../../connections/rocketmq/url.ts'
import { sqliteTransactions } from '../../../databases/sqlite/transactions.ts'
import { addToOutbox, outboxSchema, startOutboxRelay } from '../../queue/index.ts'
import { accept, command, defineApp } from '../../../entries/index.ts'
import { injectAtEveryStep, type Fault } from '../../../../test/support/every-step.ts'
import { type RocketmqServer, startRocketmq, startRocketmqProxy } from '../../../../test/support/dev-servers/servers.ts'
import { pause } from '../../../std/async/backoff.ts'
import { TcpProxy } from '../../../../test/support/tcp-proxy.ts'
import type { LogEntry, LogReader } from '../contract.ts'
import { rocketmqLog } from './engine.ts'
import {
  byCounter,
  eventsReaderOf,
  idOf,
  logAt,
  newApp,
  publish,
  readerOf,
  readMessages,
  skipped,
  step,
  steps,
  take,
  urlAt,
} from '../../../../test/support/log/rocketmq/harness.ts'
import { toRocketmqMessage } from './message.ts'
import { Positions } from './positions.ts'
import { BrokerTopic } from './broker-topic.ts'
import { readNext } from '../../../../test/support/log-reader.ts'

describe.skipIf(skipped !== '')(`the RocketMQ engine${skipped}`, () => {
  let broker: RocketmqServer
  let folder = ''
  const certificate = (): string => join(folder, 'proxy.crt')

  beforeAll(async () => {
    folder = mkdtempSync(join(tmpdir(), 'headrace-test-'))
    const made = '-x509 -newkey rsa:2048 -nodes -subj /CN=proxy -addext subjectAltName=IP:127.0.0.1 -out proxy.crt -keyout proxy.key'
    execFileSync('openssl', ['req', ...made.split(' ')], { cwd: folder, stdio: 'ignore' })
    broker = await startRocketmq({ tls: { certificate: certificate(), key: join(folder, 'proxy.key') } })
  })
  afterAll(async () => {
    await broker?.stop()
    rmSync(folder, { recursive: true, force: true })
  })

  /** Creates an app, and publishes `count` increment commands to its command topic, spread over `counters` counters. */
  async function appWith(count: number, counters: number): Promise<string> {
    const app = await newApp(broker)
    await publish(logAt(broker.url), `${app}.commands`, steps(count, counters))
    return app
  }

  async function readFor(reader: LogReader, ms: number): Promise<LogEntry[]> {
    const entries: LogEntry[] = []
    for (const until = performance.now() + ms; performance.now() < until;) entries.push(...(await readMessages(reader)))
    return entries
  }

  async function proxied(): Promise<TcpProxy> {
    const proxy = await TcpProxy.to(broker.port)
    afterTest(() => proxy.close())
    return proxy
  }

  describe('the reader', () => {
    test('returns the published messages in order within each message group', async () => {
      const app = await appWith(200, 5)
      const entries = await take(await readerOf(logAt(broker.url), app), 200)
      expect(byCounter(new Set(entries.map(idOf)))).toEqual(byCounter(steps(200, 5).map(({ id }) => id)))
      expect(entries.find((entry) => idOf(entry) === 'c1-2')?.message).toEqual({
        topic: `${app}.commands`,
        id: expect.stringMatching(/^[0-9A-F]{32}$/),
        place: expect.stringMatching(new RegExp(`^message \\w{32}, offset \\d+ of ${app}_commands/broker-\\d+/\\d$`)),
        key: 'c1',
        headers: { type: 'counter.add', id: 'c1-2' },
        body: Buffer.from('{"name":"c1","n":2}'),
      })
    })

    test.concurrent('leaves only its unacknowledged messages to the next reader, with unchanged ids', async () => {
      const app = await appWith(3, 1)
      const first = await readerOf(logAt(broker.url, { invisibleMs: 5_000 }), app)
      const delivered = await take(first, 3, { keeps: true })
      // close() must wait for this pending acknowledgement.
      const acknowledging = first.acknowledge?.(delivered.slice(0, 1))
      await Promise.all([first.close(), acknowledging])
      const again = await take(await readerOf(logAt(broker.url), app), 2)
      expect(again.map(({ message }) => message)).toEqual(delivered.slice(1).map(({ message }) => message))
    })

    test.concurrent('returns an unacknowledged message only once despite redeliveries, and acknowledges the latest delivery', async () => {
      const app = await appWith(2, 1)
      const reader = await readerOf(logAt(broker.url, { invisibleMs: 4_000 }), app)
      const delivered = await take(reader, 2, { keeps: true })
      await publish(logAt(broker.url), `${app}.commands`, [step('c0', 3)])
      // The broker delivers the third message only when it redelivers the first two messages.
      const later = await take(reader, 1, { keeps: true })
      expect(later.map(idOf)).toEqual(['c0-3'])
      await reader.acknowledge?.([...delivered, ...later])
      await publish(logAt(broker.url), `${app}.commands`, [step('c0', 4)])
      expect((await take(reader, 1)).map(idOf)).toEqual(['c0-4'])
    })

    test.concurrent('leaves settledAt null until the unacknowledged messages of an earlier reader have been redelivered', async () => {
      const app = await appWith(1, 1)
      const first = await readerOf(logAt(broker.url, { invisibleMs: 6_000 }), app)
      await take(first, 1, { keeps: true })
      await first.close()
      const reader = await readerOf(logAt(broker.url, { invisibleMs: 6_000 }), app)
      const entries: LogEntry[] = []
      while (reader.settledAt === null) {
        const more = await readNext(reader)
        entries.push(...more)
        await reader.acknowledge?.(more)
      }
      expect(entries.map(idOf)).toContain('c0-1')
      expect(reader.settledAt).toBeLessThan(performance.now())
    })

    test.concurrent('reports the age of its oldest message as the lag, until the topic has no more messages', async () => {
      const startedAt = performance.now()
      const app = await appWith(1, 1)
      await pause(1_000)
      const reader = await readerOf(logAt(broker.url), app)
      const delivered = await take(reader, 1, { keeps: true })
      await pause(1_000)
      expect(reader.lagMs).toBeGreaterThan(1_900)
      expect(reader.lagMs).toBeLessThan(performance.now() - startedAt)
      await reader.acknowledge?.(delivered)
      while (reader.lagMs !== 0) await reader.acknowledge?.(await readNext(reader))
    })

    test.concurrent('reads several topics, and reports each topic under the name that the app uses', async () => {
      const app = await appWith(1, 1)
      const log = logAt(broker.url, { topics: [`${app}.commands`, `${app}_events`] })
      await publish(log, `${app}.events`, [step('other', 1)])
      const entries = await take(await readerOf(log, app), 2)
      expect(entries.map(({ message }) => message?.topic).toSorted()).toEqual(log.commandTopics(app).toSorted())
    })

    test('handles compressed bodies, unusual message ids and a body of 4 MiB', async () => {
      const app = await newApp(broker, 1)
      const url = rocketmqUrl(broker.url, [])
      const session = new Session(url, 30_000)
      afterTest(() => session.lifetime.end())
      const large = Buffer.alloc(4 * 1024 ** 2, 'a')
      const bomb = gzipSync(Buffer.alloc(5 * 1024 ** 2))
      const { GZIP, IDENTITY } = definition.Encoding
      const cases = [
        { sent: gzipSync('{"a":1}'), encoding: GZIP, given: Buffer.from('{"a":1}') },
        { sent: deflateSync('{"a":2}'), encoding: GZIP, given: Buffer.from('{"a":2}') },
        { sent: Buffer.from([1, 2, 255]), encoding: GZIP, given: Buffer.from([1, 2, 255]) },
        { sent: bomb, encoding: GZIP, given: bomb },
        { sent: large, encoding: IDENTITY, given: large },
      ]
      for (const [index, { sent, encoding }] of cases.entries()) {
        const message = toRocketmqMessage(`${app}_commands`, step('c', index)).setBody(sent)
        message
          .getSystemProperties()
          ?.setBodyEncoding(encoding)
          .setMessageId(`ü ${'x'.repeat(200)}${index}`)
        const request = new service.SendMessageRequest().setMessagesList([message])
        const [response] = await session.call(url.proxies, { method: 'SendMessage', request, responseType: service.SendMessageResponse })
        checkStatus(response?.getStatus(), 'send')
      }
      const messages = (await take(await readerOf(logAt(broker.url), app), cases.length)).map(({ message }) => message)
      expect(cases.map(({ given: delivered }, index) => messages[index]?.body?.equals(delivered))).toEqual(cases.map(() => true))
      expect(messages[3]?.undecodable).toContain('cannot be decompressed')
      expect(new Set(messages.map((message) => /^[!-~]{1,128}$/.exec(message?.id ?? '')?.[0])).size).toBe(cases.length)
    })

    test('reports a lost connection, and resumes reading automatically', async () => {
      const app = await newApp(broker)
      const proxy = await proxied()
      const reader = await readerOf(logAt(urlAt(broker, proxy.port), { invisibleMs: 2_000 }), app)
      proxy.cut()
      while (reader.trouble === null) await readNext(reader)
      expect(reader.trouble).toMatchObject({ code: 'engine-unavailable' })
      expect(reader.lagMs).toBeNull()
      proxy.heal()
      await publish(logAt(broker.url), `${app}.commands`, steps(3, 1))
      await take(reader, 3)
      while (reader.trouble !== null) await readNext(reader)
    })

    test('stops reading when its consumer group is no longer ordered', async () => {
      const app = await newApp(broker)
      const proxy = await proxied()
      const reader = await readerOf(logAt(urlAt(broker, proxy.port)), app)
      await broker.makeGroup(app, { isOrdered: false })
      proxy.cut()
      while (reader.trouble === null) await readNext(reader)
      proxy.heal()
      await publish(logAt(broker.url), `${app}.commands`, steps(1, 1))
      while (reader.trouble?.code !== 'engine-refused') expect(await readMessages(reader)).toEqual([])
      expect(await readFor(reader, 600)).toEqual([])
    })

    test('fails to receive from a proxy that it has not joined, because that proxy would not preserve the order', async () => {
      const app = await appWith(1, 1)
      const session = new Session(rocketmqUrl(broker.url, []), 30_000)
      afterTest(() => session.lifetime.end())
      const [route] = (await session.routes(`${app}_commands`, 'read')) as [Route]
      const positions = new Positions({ app, positions: new Map() })
      const source = new BrokerTopic(session, { topics: [], group: app, invisibleMs: 10_000, positions }, `${app}.commands`, route)
      source.join = async () => 0
      await expect(source.receive()).rejects.toThrow(`RocketMQ could not read the topic '${app}_commands'`)
    })

    test('warns if its consumer group gives up on a command after a limited number of deliveries', async () => {
      const app = await newApp(broker)
      const notices = collectEvents('headrace:notice')
      await readerOf(logAt(broker.url), app)
      expect(notices).toEqual([])
      await broker.makeGroup(app, { retries: 16 })
      await readerOf(logAt(broker.url), app)
      expect(notices).toMatchObject([{ app, level: 'warn', message: expect.stringContaining('after 17 deliveries') }])
    })
  })

  describe('a gap', () => {
    /** Creates an app with one queue. Each call of `start` runs the app on the same home. */
    async function scene(server: RocketmqServer) {
      const name = await newApp(server, 1)
      const dataDir = temporaryFolder()
      const notices = collectEvents('headrace:notice')
      const applied: number[] = []
      const input = z.object({ n: z.number() })
      const add = command('counter.add', { input, key: () => 'one', run: async ({ input: { n } }) => accept(applied.push(n)) })
      return {
        name,
        applied,
        errors: () => notices.filter(({ app, level }) => app === name && level === 'error').map(({ message }) => message),
        send: (count: number, from: number) => publish(logAt(server.url), `${name}.commands`, steps(count, 1, from)),
        start: (query = '') =>
          startForTest(defineApp({ name, commands: [add], dataDir, queue: logAt(`${server.url}?invisibleMs=2000${query}`) })),
      }
    }
    const pollOptions = { timeout: 60_000 }

    test('stops the reading across restarts, until a start with passGap', async () => {
      const { name, applied, errors, send, start } = await scene(broker)
      await send(2, 0)
      const first = await start()
      await expect.poll(() => applied, pollOptions).toEqual([0, 1])
      await first.stop()
      await send(5, 2)
      await broker.moveGroup(name, `${name}_commands`, 5)
      for (const count of [1, 2]) {
        const app = await start()
        await expect.poll(() => errors().length, pollOptions).toBe(count)
        await app.stop()
      }
      expect(errors()[1]).toContain(`Offsets 2 to 4 of ${name}_commands/`)
      expect(applied).toEqual([0, 1])
      await start(`&${/passGap=\S+/.exec(errors()[0] ?? '')?.[0]}`)
      await expect.poll(() => applied, pollOptions).toEqual([0, 1, 5, 6])
    })

    // A broker deletes nothing during its first minute.
    test('is found after retention has deleted messages', { timeout: 600_000 }, async () => {
      const server = await startRocketmq({ settings: { mappedFileSizeCommitLog: 1024 ** 2, cleanResourceInterval: 500 } })
      afterTest(() => server.stop())
      const [emptied, withoutPosition] = [await scene(server), await scene(server)]
      await emptied.send(1, 0)
      const first = await emptied.start()
      await expect.poll(() => emptied.applied, pollOptions).toEqual([0])
      await first.stop()
      await emptied.send(3, 1)
      await withoutPosition.send(3, 0)
      await server.moveGroup(withoutPosition.name, `${withoutPosition.name}_commands`, 1)
      const padding = steps(3, 1).map((event) => ({ ...event, body: 'x'.repeat(600_000) }))
      await publish(logAt(server.url), `${emptied.name}.events`, padding)
      await withoutPosition.send(1, 3)
      await server.expire(`${withoutPosition.name}_commands`)

      await emptied.start()
      const stopped = await withoutPosition.start()
      await expect.poll(() => withoutPosition.errors()[0], pollOptions).toContain('Offsets 1 to 2 of')
      await stopped.stop()
      await withoutPosition.start(`&${/passGap=\S+/.exec(withoutPosition.errors()[0] ?? '')?.[0]}`)
      await withoutPosition.send(1, 4)
      await expect.poll(() => withoutPosition.applied, pollOptions).toEqual([3, 4])
      await emptied.send(1, 4)
      await expect.poll(() => emptied.errors()[0], pollOptions).toContain('Offsets 1 to 3 of')
    })
  })

  describe('the writer', () => {
    test('does not republish an event when another event of the same page is refused', async () => {
      const name = await newApp(broker)
      const topic = `${name}.events`
      const reader = await eventsReaderOf(broker, name)
      const emit = Array.from({ length: 10 }, (_, message) => ({
        topic,
        message,
        headers: { note: message % 2 === 0 ? 'fine' : 'two\nlines' },
      }))
      const burst = command('burst', { input: z.null(), key: () => 'one', run: async () => accept(null, { emit }) })
      const events = { topics: { [topic]: {} }, queue: logAt(broker.url) }
      const app = await startForTest(defineApp({ name, commands: [burst], dataDir: temporaryFolder(), events }))
      await app.submit(burst, null)
      expect((await take(reader, 5)).map(({ message }) => `${message?.body}`).slice(0, 5)).toEqual(['0', '2', '4', '6', '8'])
    })

    test('preserves the order of keys that are not valid message group names', async () => {
      const app = await newApp(broker)
      const keys = ['k'.repeat(63), 'k'.repeat(64), 'ü'.repeat(40), ' ', 'a\nb', '\ud800', 'größe 😀']
      const events = [1, 2, 3].flatMap((n) => keys.map((key, index) => ({ ...step(`k${index}`, n), key })))
      await publish(logAt(broker.url), `${app}.events`, [...events, { ...step('none', 1), key: '', headers: { odd: '\ud800' } }])
      const entries = await take(await eventsReaderOf(broker, app), events.length + 1)
      expect(byCounter(entries.map(idOf))).toEqual(byCounter([...events.map(({ id }) => id), 'none-1']))
      const groups = new Set(entries.map(({ message }) => message?.key ?? ''))
      expect(groups.size).toBe(keys.length + 1)
      expect(keys.filter((key) => groups.has(key))).toEqual([keys[0], keys[6]])
    })

    test.each([
      ['message-too-large', 'a body', { body: 'x'.repeat(4 * 1024 ** 2 + 1) }],
      ['message-too-large', 'headers', { headers: { long: 'x'.repeat(17_000) } }],
      ['message-invalid', 'a bar in a tag', { headers: { 'rocketmq-tag': 'a|b' } }],
      ['message-invalid', 'a control character in a key', { headers: { 'rocketmq-keys': 'a\u0001' } }],
      ['message-invalid', 'no body', { body: '' }],
      ['message-invalid', "a header of RocketMQ's own", { headers: { TAGS: 'a' } }],
      ['message-invalid', 'a line break in a header', { headers: { note: 'a\nb' } }],
    ])('fails with %s for %s, identifies the event, and sends no later event with the same key', async (code, _, odd) => {
      const app = await newApp(broker)
      const log = logAt(broker.url)
      const publishing = publish(log, `${app}.events`, [step('c', 1), { ...step('c', 2), ...odd }, step('c', 3)])
      await expect(publishing).rejects.toMatchObject({ code, details: { id: 'c-2' } })
      await publish(log, `${app}.events`, [step('c', 4)])
      expect((await take(await eventsReaderOf(broker, app), 2)).map(idOf)).toEqual(['c-1', 'c-4'])
    })
  })

  describe('startup', () => {
    test('refuses a topic or a consumer group that is missing or does not preserve order', async () => {
      const app = await newApp(broker)
      await broker.makeTopic('plain', { type: 'NORMAL' })
      await broker.makeGroup('unordered', { isOrdered: false })
      const refusal = (code: string, text: string): object => ({ code, retryable: false, message: expect.stringContaining(text) })
      const unknown = { code: 'engine-unavailable', message: expect.stringContaining("could not find the topic 'no_such'") }
      const plain = refusal('engine-refused', "The RocketMQ topic 'plain' does not preserve order")
      await expect(readerOf(logAt(broker.url, { topics: ['no.such'] }), app)).rejects.toMatchObject(unknown)
      await expect(publish(logAt(broker.url), 'no.such', [])).rejects.toMatchObject(unknown)
      await expect(readerOf(logAt(broker.url, { topics: ['plain'] }), app)).rejects.toMatchObject(plain)
      await expect(publish(logAt(broker.url), 'plain', [])).rejects.toMatchObject(plain)
      for (const group of ['missing', 'unordered'])
        await expect(readerOf(logAt(broker.url, { group }), app)).rejects.toMatchObject(
          refusal('engine-refused', `The RocketMQ group '${group}' is missing or does not preserve order`),
        )
    })

    test.each(['key-of-tests:hunter2@', 'hunter2:hunter2@', ''])(
      "fails for the credentials '%s', and does not reveal them in the error",
      async (login) => {
        const app = await newApp(broker)
        const error: unknown = await readerOf(logAt(`rocketmq://${login}127.0.0.1:${broker.port}`), app).catch((thrown) => thrown)
        expect(error).toMatchObject({ code: 'engine-refused', message: expect.stringContaining('access key and secret') })
        expect(inspect(error, { depth: 9, showHidden: true })).not.toMatch(/hunter2|key-of-tests/)
      },
    )

    test('skips a proxy that refuses connections', async () => {
      const app = await appWith(1, 1)
      await take(await readerOf(logAt(broker.url.replace('@', `@${refusingAddress},`)), app), 1)
    })

    test('times out if the proxy does not respond, and fails if the port does not belong to a proxy', async () => {
      const proxy = await proxied()
      proxy.hold()
      await expect(readerOf(logAt(urlAt(broker, proxy.port), { timeoutMs: 1_000 }), 'a')).rejects.toMatchObject({ code: 'engine-timeout' })
      await expect(readerOf(logAt(urlAt(broker, broker.cluster.port)), 'a')).rejects.toThrow('must point to the gRPC port of a proxy')
    })

    test('verifies the TLS certificate and its host name, and never falls back to plain text', async () => {
      const app = await appWith(1, 1)
      const trusted = `sslrootcert=${certificate()}`
      const byName = broker.url.replace('127.0.0.1', 'localhost')
      const refusal = (text: string): object => ({ message: expect.stringContaining(text), details: { tls: true } })
      await expect(readerOf(logAt(`${broker.url}?sslmode=require`), app)).rejects.toMatchObject(refusal('not trusted here'))
      await expect(readerOf(logAt(`${byName}?sslmode=verify-full&${trusted}`), app)).rejects.toMatchObject(refusal('for another host'))
      await readerOf(logAt(`${byName}?sslmode=verify-ca&${trusted}`), app)
      await take(await readerOf(logAt(`${broker.url}?sslmode=verify-full&${trusted}`), app), 1)
    })
  })

  const faults: Fault[] = ['close', 'silence-and-close', 'cut', 'silence']
  test.each(faults)("finishes every call and leaks nothing when the fault '%s' is injected at each step", async (fault) => {
    const app = await newApp(broker)
    await injectAtEveryStep(fault, {
      port: broker.port,
      open(port) {
        const log = rocketmqLog({ url: urlAt(broker, port), invisibleMs: 1_000, timeoutMs: fault === 'silence' ? 3_000 : 20_000 })
        return {
          async call() {
            await publish(log, `${app}.commands`, steps(2, 2))
            const reader = await readerOf(log, app)
            await reader.acknowledge?.(await reader.read())
          },
          close: () => log.close(),
        }
      },
    })
  })

  test('reads and writes a topic on two brokers', { timeout: 600_000 }, async () => {
    const second = await startRocketmq({ clusterPeer: broker })
    afterTest(() => second.stop())
    const proxy = await startRocketmqProxy(broker)
    afterTest(() => proxy.stop())
    const app = await newApp(broker)
    await second.makeTopic(`${app}_commands`)
    await second.makeGroup(app)
    const hostsBy = async (url: string): Promise<unknown[]> => {
      const session = new Session(rocketmqUrl(url, []), 30_000)
      const routes = await session.routes(`${app}_commands`, 'read').finally(() => session.lifetime.end())
      return routes.map(({ proxies }) => proxies[0]?.host).toSorted()
    }
    // A proxy that is embedded in a broker redirects its clients to the other broker. A standalone proxy serves both brokers itself.
    await expect.poll(() => hostsBy(broker.url)).toEqual(['127.0.0.1', '127.0.0.2'])
    await expect.poll(() => hostsBy(proxy.url)).toEqual(['127.0.0.1', '127.0.0.1'])
    await publish(logAt(proxy.url), `${app}.commands`, steps(200, 20))
    const entries = await take(await readerOf(logAt(proxy.url), app), 200)
    expect(byCounter(new Set(entries.map(idOf)))).toEqual(byCounter(steps(200, 20).map(({ id }) => id)))
    expect(new Set(entries.map(({ lane }) => lane.split('/')[1])).size).toBe(2)
  })

  test('publishes an outbox in order per key, past a refused message and a missing topic', async () => {
    const app = await newApp(broker)
    const { transact, close } = sqliteTransactions({ file: join(temporaryFolder(), 'shop.sqlite'), schema: outboxSchema.sqlite })
    afterTest(close)
    const topic = `${app}.events`
    const messages = steps(30, 5).map(({ key, id }) => ({ topic, key, id, message: id }))
    const large = { topic, key: 'c0', id: 'large', message: 'x'.repeat(4 * 1024 ** 2) }
    const all = [{ topic: 'absent', message: 1 }, ...messages.toSpliced(12, 0, large)]
    await transact((database) => addToOutbox(database, all, { messageBytesMax: 5 * 1024 ** 2 }))
    const errors: string[] = []
    await using relay = startOutboxRelay({ engine: logAt(broker.url), transact, onError: ({ message }) => errors.push(message) })
    const entries = await take(await eventsReaderOf(broker, app), 30)
    expect(byCounter(new Set(entries.map(idOf)))).toEqual(byCounter(messages.map(({ id }) => id)))
    await expect.poll(() => relay.published).toBe(30)
    expect(await relay.deadLetters()).toMatchObject([{ id: 'large', code: 'message-too-large' }])
    await expect.poll(() => errors.join()).toContain("could not find the topic 'absent'")
  })
})
