/**
 * Tests that each event is published to Kafka exactly once for consumers that read only committed messages, even if
 * requests or responses are lost. Events are published in pages. Each page is one Kafka transaction, which includes a
 * receipt that lists the events of the page.
 */
import { describe, expect, it } from 'vitest'
import { kafkaLog } from '../../src/entries/kafka.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import type { Home, QueuedEvent } from '../../src/home/contract.ts'
import { commitOf } from '../support/home/harness.ts'
import { openHome } from '../../src/home/open.ts'
import type { LogEvent } from '../../src/components/log/contract.ts'
import { LogEventPublisher } from '../../src/owner/command-log/event-publisher.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { injectAtEveryStep } from '../support/every-step.ts'
import { freePort } from '../support/dev-servers/servers.ts'
import { TcpProxy } from '../support/tcp-proxy.ts'
import { afterTest, errorOf, sendCommand } from '../support/apps.ts'
import { repeatCount } from '../support/tiers.ts'
import {
  waitUntilPublished,
  expectOnceInOrder,
  kcat,
  KafkaFixture,
  listDeadEvents,
  openLog,
  skipped,
  steps,
  useOwnKafka,
} from './harness.ts'

const page = (from: number, to: number): LogEvent[] =>
  steps(from, to).map(({ key, body }, index) => ({ key, id: `e${from + index}`, headers: {}, body: `${body}` }))

describe.skipIf(skipped)(`events to Kafka${skipped}`, () => {
  let proxy: TcpProxy
  const kafka = useOwnKafka(async () => {
    const port = await freePort()
    proxy = await TcpProxy.to(port)
    return { listeners: { VIA: { protocol: 'PLAINTEXT', port, advertised: proxy.port } } }
  })
  const viaProxy = () => ({ url: `kafka://127.0.0.1:${proxy.port}`, timeoutMs: 2_000 })

  const engine = (url = kafka.server.url) => openLog({ url })

  it('have their key, id and headers, and go to the partition that the Java producer chooses for their key', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 5 })
    const writer = await engine().writer({ app: scene.name, topic: scene.events })
    const keys = ['a', 'b', 'sku-17', 'größe', '靴']
    await writer.publish(
      keys.map((key) => ({ key, id: 'e1', headers: { type: 'sold' }, body: '"ours"' })),
      '',
    )
    await kcat(
      kafka.server,
      ['-P', '-t', scene.events, '-K|', '-X', 'partitioner=murmur2'],
      keys.map((key) => `${key}|"theirs"\n`).join(''),
    )
    const consume = async () =>
      (await kcat(kafka.server, ['-C', '-e', '-q', '-t', scene.events, '-f', '%k %p %s %h\n'])).trimEnd().split('\n')
    // The broker writes the commit markers after it has confirmed the transaction.
    await expect.poll(consume).toHaveLength(10)
    const lines = await consume()
    const placed = (marker: string): string[] => lines.flatMap((line) => (line.includes(marker) ? [line.split(' ', 2).join()] : [])).sort()
    expect(placed('"ours" id=e1,type=sold')).toHaveLength(5)
    expect(placed('ours')).toEqual(placed('theirs'))
  })

  it('from an older writer are refused, and the newer writer finds its last receipt among those of other topics', async () => {
    const scene = await KafkaFixture.open(kafka)
    const [log, own] = [engine(), { app: scene.name, topic: scene.events }]
    const older = await log.writer(own)
    expect(older.receipt).toBe(null)
    await older.publish(page(0, 5), 'first')
    const other = await log.writer({ ...own, topic: scene.commands })
    for (let count = 0; count < 30; count++) await other.publish(page(0, 1), 'of another topic')
    const newer = await log.writer(own)
    expect(newer.receipt).toBe('first')
    expect(await errorOf(older.publish(page(100, 105), 'stale'))).toMatchObject({
      code: 'engine-unavailable',
      message: expect.stringContaining('fenced'),
    })
    await newer.publish(page(5, 10), 'second')
    expect((await log.writer(own)).receipt).toBe('second')
    expectOnceInOrder(await scene.published(), 10)
  })

  it('are published in many consecutive pages without an error', async () => {
    const scene = await KafkaFixture.open(kafka)
    const writer = await engine().writer({ app: scene.name, topic: scene.events })
    const pages = repeatCount({ some: 200, all: 400 })
    for (let index = 0; index < pages; index++) await writer.publish(page(index * 3, index * 3 + 3), `${index}`)
    await expect.poll(async () => (await scene.published()).length).toBe(pages * 3)
    expectOnceInOrder(await scene.published(), pages * 3)
  })

  it('are published exactly once, whichever request or response of a page is lost', async () => {
    const scene = await KafkaFixture.open(kafka)
    const events = { topics: { [scene.events]: {} }, queue: kafkaLog(viaProxy()) }
    const app = await scene.start({ emits: true, events } as never)
    let count = 0
    // Publishing a page takes three requests and their three responses. The first request may be retried.
    for (const piece of [0, 1, 2, 3, 4, 5, 6, 7, 3, 4, 5]) {
      await sendCommand(app, 'step', { key: 'k', n: count++ }).outcome
      await waitUntilPublished(app)
      // Wait until Kafka's transaction coordinator has finished the previous transaction.
      await pause(50)
      let left = piece
      const stop = proxy.beforeEachPiece(() => left-- === 0 && proxy.drop())
      await sendCommand(app, 'step', { key: 'k', n: count++ }).outcome
      await waitUntilPublished(app)
      stop()
    }
    await expect.poll(async () => (await scene.published()).length).toBeGreaterThanOrEqual(count)
    expectOnceInOrder(await scene.published(), count)
    expect((await scene.published('read_uncommitted')).length).toBeGreaterThan(count)
  })

  it('and commands continue when connections are dropped or stop responding, and when the broker pauses or restarts', async () => {
    const scene = await KafkaFixture.open(kafka)
    await (await scene.start({ emits: true })).stop()
    const app = await scene.start({ emits: true, log: viaProxy(), batchCommandsMax: 32 })
    const faults = [
      async () => proxy.drop(),
      async () => proxy.forget(),
      async () => {
        kafka.server.pause()
        await pause(3_000)
        kafka.server.resume()
      },
      () => kafka.server.restart(),
    ]
    for (const [index, fault] of faults.entries()) {
      await scene.send(steps(index * 4_000, index * 4_000 + 4_000))
      await scene.waitForRows(index * 4_000 + 1)
      await fault()
    }
    await scene.waitForRows(16_000)
    await waitUntilPublished(app)
    expectOnceInOrder(await scene.applied(), 16_000)
    await expect.poll(async () => (await scene.published()).length).toBeGreaterThanOrEqual(16_000)
    expectOnceInOrder(await scene.published(), 16_000)
  })

  it('are split into batches that fit max.message.bytes, and an event that is too large becomes a dead event', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1, eventSettings: { 'max.message.bytes': '5000' } })
    const app = await scene.start({ emits: true })
    const sent = Array.from({ length: 300 }, (_, n) => sendCommand(app, 'step', { key: 'k', n, padding: n === 150 ? 6_000 : 100 }))
    await Promise.all(sent.map(({ outcome }) => outcome))
    await waitUntilPublished(app)
    expect(await listDeadEvents(app)).toMatchObject([{ code: 'message-too-large', message: expect.stringContaining('max.message.bytes') }])
    await expect.poll(async () => (await scene.published()).map(({ n }) => n)).toEqual([...Array(300).keys()].filter((n) => n !== 150))
  })

  it('leave no Kafka transaction open after an event has been refused', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1, eventSettings: { 'max.message.bytes': '5000' } })
    const app = await scene.start({ emits: true })
    await sendCommand(app, 'step', { key: 'k', n: 0, padding: 6_000 }).outcome
    await expect.poll(() => listDeadEvents(app)).toHaveLength(1)
    // Opening a writer would fail if the transaction were still open. A new writer waits for all open transactions in the
    // receipts topic, but only for a third of the transaction timeout.
    await engine().writer({ app: scene.name, topic: scene.commands })
  })

  it('make the first start fail if their topic does not exist', async () => {
    const scene = await KafkaFixture.open(kafka)
    const refusal = await errorOf(scene.start({ events: { topics: { absent: {} } } } as never))
    expect(refusal).toMatchObject({ code: 'topic-unknown', details: { topic: 'absent' } })
  })

  describe('stored in home', () => {
    async function place() {
      const scene = await KafkaFixture.open(kafka, { partitions: 1 })
      const options = { app: scene.name, dataDir: scene.dataDir, databases: [sqlite('book')], home: 'book', queue: null }
      const open = async (): Promise<Home> => {
        const home = await openHome({ ...options, databaseWaitMs: 1_000, statementTimeoutMs: 1_000, outcomeRetentionMs: 60_000 })
        afterTest(() => home.close())
        return home
      }
      const emit = async (home: Home, from: number, to: number): Promise<void> => {
        const events = page(from, to).map((event) => ({ ...event, topic: scene.events, headers: '{}', at: 1 }))
        await commitOf(home, { events })
      }
      const publisher = (home: Pick<Home, 'events' | 'isOwned'>) =>
        new LogEventPublisher(scene.name, home, new Map([[scene.events, engine()]]))
      /** Publishes all events that home has stored and then deletes them, as the relay does. */
      const drain = async (home: Home, through: LogEventPublisher, limit: number): Promise<void> => {
        for (let events = await home.events(limit); events.length > 0; events = await home.events(limit)) {
          const { published, blockedBy } = await through.send(scene.events, events)
          expect(blockedBy).toBe(null)
          await home.deleteEvents(published.map(({ n }) => n))
        }
      }
      const seen = async (): Promise<number[]> => (await scene.published()).map(({ n }) => n)
      return { scene, open, emit, publisher, drain, seen }
    }

    it('are not republished if a receipt lists them, even if older events were redriven and published in between', async () => {
      const { scene, open, emit, publisher, drain, seen } = await place()
      const home = await open()
      await emit(home, 0, 8)
      const [first, second, third, ...rest] = (await home.events(6)) as [QueuedEvent, QueuedEvent, QueuedEvent, QueuedEvent]
      await publisher(home).send(scene.events, [second, ...rest])
      await publisher(home).send(scene.events, [first])
      await drain(home, publisher(home), 2)
      await expect.poll(seen).toEqual([1, 3, 4, 5, 0, 2, 6, 7])
      expect(third.n).toBe(3)
    })

    it('are published even if home has reused the event numbers that a receipt lists', async () => {
      const { open, emit, publisher, drain, seen } = await place()
      for (const from of [0, 3]) {
        const home = await open()
        await emit(home, from, from + 3)
        expect((await home.events(1))[0]?.n).toBe(1)
        await drain(home, publisher(home), 10)
        await home.close()
      }
      await expect.poll(seen).toEqual([0, 1, 2, 3, 4, 5])
    })

    it('are not published by a node that loses home while fencing older writers, and that node does not fence again', async () => {
      const { scene, open, emit, publisher, drain, seen } = await place()
      const home = await open()
      await emit(home, 0, 2)
      const stale = await home.events(10)
      let ownershipChecks = 0
      const older = publisher({ events: (...args) => home.events(...args), isOwned: async () => ownershipChecks++ === 0 })
      expect((await older.send(scene.events, stale)).blockedBy?.message).toMatch(/^Home does not confirm/)
      const newer = publisher(home)
      await newer.open(scene.events)
      await older.send(scene.events, stale)
      await drain(home, newer, 10)
      await expect.poll(seen).toEqual([0, 1])
    })
  })

  it('leave no connection open if the engine is closed at any step of a writer or a reader', async () => {
    const scene = await KafkaFixture.open(kafka)
    await scene.send(steps(0, 1))
    const forgotten = proxy.connections
    await injectAtEveryStep('close', {
      port: proxy.port,
      open() {
        const log = kafkaLog(viaProxy())
        return {
          async call() {
            await (await log.writer({ app: scene.name, topic: scene.events })).publish(page(0, 1), '')
            await (await log.reader({ app: scene.name, positions: new Map() })).read()
          },
          close: () => log.close(),
          check: () => expect.poll(() => proxy.connections).toBeLessThanOrEqual(forgotten),
        }
      },
    })
  })
})
