/** Tests the guarantees of the relay with both kinds of feed: the events of an app, and an outbox. */
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, codeOf, collectEvents, temporaryFolder } from '../../../test/support/apps.ts'
import type { EventOptions } from '../../app/definition.ts'
import { sqliteTransactions } from '../../databases/sqlite/transactions.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import type { NewMessage, QueueEngine, QueueTopic } from '../../components/queue/contract.ts'
import { forward } from '../../link/forward.ts'
import type { DeadItem } from '../../components/queue/outbox/feed-contract.ts'
import { addToOutbox, outboxSchema, startOutboxRelay } from '../../components/queue/outbox/outbox.ts'
import { sqliteQueue } from '../../components/queue/sqlite/engine.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

const item = z.object({ topic: z.string(), key: z.string(), message: z.string() })
type Item = z.output<typeof item>
type Topics = EventOptions['topics']

/**
 * A SQLite queue that refuses oversized messages as a message broker does. When an append fails on an oversized
 * message, the messages before it have already been stored.
 */
class Broker {
  readonly folder = temporaryFolder()
  bytesMax = 2_000
  /** The messages that have arrived, including repeats. `refusals` counts how often an oversized message was refused. */
  readonly arrived: string[] = []
  refusals = 0

  engine(): QueueEngine {
    const engine = sqliteQueue({ file: join(this.folder, 'queue.sqlite') })
    afterTest(() => engine.close())
    const strict = (topic: QueueTopic) => ({
      partitions: topic.partitions,
      append: async (messages: readonly NewMessage[]) => {
        const large = messages.find(({ body }) => body.length > this.bytesMax)
        const taken = large === undefined ? messages : messages.slice(0, messages.indexOf(large))
        const results = taken.length === 0 ? [] : await topic.append(taken)
        for (const [index, { body }] of taken.entries()) if (results[index] !== 'full') this.arrived.push(String(JSON.parse(body)).trim())
        if (large === undefined) return results
        this.refusals += 1
        throw new HeadraceError('message-too-large', 'It is too large.', { details: { id: large.id } })
      },
    })
    return {
      declare: (options) => engine.declare(options).then(strict),
      open: (name) => engine.open(name).then(strict),
      close: () => engine.close(),
    } as QueueEngine
  }
}

interface Running {
  add(items: readonly Item[]): Promise<void>
  dead(): Promise<DeadItem[]>
  redrive(position: number): Promise<boolean>
  drop(position: number): Promise<boolean>
  /** Returns the messages that the relay has logged. */
  notices(): string[]
  stop(): Promise<void>
}

const emitting = command('emit', { input: z.array(item), key: () => 'a', run: ({ input }) => accept(null, { emit: input }) })

async function startApp(broker: Broker, topics: Topics | null) {
  const events = topics === null ? {} : { events: { queue: broker.engine(), topics } }
  const app = defineApp({ name: 'shop', commands: [emitting], dataDir: broker.folder, ...events })
  const notices = collectEvents('headrace:notice')
  afterTest(() => app.stop())
  await app.start()
  const { operations } = forward(() => app.link)
  const isFound = async (call: Promise<void>): Promise<boolean> => (await codeOf(call)) !== 'dead-letter-unknown'
  return {
    async add(items: readonly Item[]) {
      const hundreds = Array.from({ length: Math.ceil(items.length / 100) }, (_, n) => items.slice(n * 100, n * 100 + 100))
      await Promise.all(hundreds.map((each) => app.submit(emitting, each)))
    },
    dead: () => operations.deadEvents({ after: 0, limit: 1_000 }),
    redrive: (position: number) => isFound(operations.redriveEvent(position)),
    drop: (position: number) => isFound(operations.dropEvent(position)),
    notices: () => notices.map(({ message }) => message),
    stop: () => app.stop(),
    counts: async () => (await app.status()).counts,
  }
}

async function startOutbox(broker: Broker, topics: Topics): Promise<Running> {
  const engine = broker.engine()
  for (const [name, { messagesMax = 10_000 }] of Object.entries(topics))
    await engine.declare({ name, partitions: 1, groups: ['default'], messagesMax })
  const { transact, close } = sqliteTransactions({ file: join(broker.folder, 'shop.sqlite'), schema: outboxSchema.sqlite })
  const notices: string[] = []
  const relay = startOutboxRelay({ engine, transact, onError: ({ message }) => notices.push(message) })
  afterTest(() => relay.close().then(close))
  return {
    add: async (items) => void (await transact((database) => addToOutbox(database, items))),
    dead: () => relay.deadLetters({ limit: 1_000 }),
    redrive: (position) => relay.redrive(position),
    drop: (position) => relay.drop(position),
    notices: () => notices,
    stop: () => relay.close(),
  }
}

const news = (message: string, key = message): Item => ({ topic: 'news', key, message })
const large = (message: string, key = message): Item => news(message.padEnd(2_001), key)
const many = (count: number, make: (name: string) => Item): Item[] => Array.from({ length: count }, (_, n) => make(String(n)))
const one = { partitions: 1 }
const quickly = { interval: 5, timeout: 20_000 }

describe.each([
  ['the events of an app', startApp],
  ['an outbox', startOutbox],
] as const)('the relay of %s', (_name, start: (broker: Broker, topics: Topics) => Promise<Running>) => {
  it('skips an oversized message, repeats the messages before it once, and publishes all later messages of any key', async () => {
    const broker = new Broker()
    const running = await start(broker, { news: one })
    await running.add([news('a 1', 'a'), news('b 1', 'b'), large('a 2', 'a'), news('a 3', 'a'), news('b 2', 'b')])
    await expect.poll(() => broker.arrived, quickly).toEqual(['a 1', 'b 1', 'a 1', 'b 1', 'a 3', 'b 2'])
  })

  it('is not blocked by more than a page of oversized messages', async () => {
    const broker = new Broker()
    const running = await start(broker, { news: one })
    await running.add([...many(1_100, large), news('last')])
    await expect.poll(() => broker.arrived, quickly).toEqual(['last'])
    expect(broker.refusals).toBe(1_100)
  })

  it('stores oversized messages as dead letters with the reason, across restarts, until they are redriven or dropped', async () => {
    const broker = new Broker()
    const counted = collectEvents('headrace:queue-publish')
    const first = await start(broker, { news: one })
    await first.add([large('wanted'), large('unwanted')])
    await expect
      .poll(first.notices, quickly)
      .toEqual([expect.stringMatching(/(?=.*(became dead letters|moved to the dead events))(?=.*'news')(?=.*It is too large)/)])
    expect(counted.filter(({ code }) => code === 'message-too-large')).toHaveLength(2)
    await first.stop()

    const second = await start(broker, { news: one })
    await second.add([news('later')])
    await expect.poll(() => broker.arrived, quickly).toEqual(['later'])
    expect(broker.refusals).toBe(2)
    const dead = await second.dead()
    const reason = { topic: 'news', code: 'message-too-large', message: 'It is too large.', diedAt: expect.any(Number) }
    expect(dead).toMatchObject(['wanted', 'unwanted'].map((key) => ({ key, ...reason })))
    const [wanted = 0, unwanted = 0] = dead.map(({ position }) => position)

    expect(await second.redrive(wanted)).toBe(true)
    await expect.poll(async () => [broker.refusals, (await second.dead()).length], quickly).toEqual([3, 2])
    broker.bytesMax = 10_000
    expect([await second.drop(unwanted), await second.drop(unwanted), await second.redrive(unwanted)]).toEqual([true, false, false])
    expect([await second.redrive(wanted), await second.drop(wanted), await second.redrive(wanted)]).toEqual([true, false, false])
    await expect.poll(() => broker.arrived, quickly).toEqual(['later', 'wanted'])
    expect(await second.dead()).toEqual([])
  })

  it('lets more than a page of messages wait for a full topic without blocking other topics', async () => {
    const broker = new Broker()
    const running = await start(broker, { full: { ...one, messagesMax: 1 }, news: one })
    await running.add([...many(1_100, (message) => ({ topic: 'full', key: 'a', message })), news('last')])
    await expect.poll(() => broker.arrived, quickly).toEqual(['0', 'last'])
    expect([await running.dead(), running.notices()]).toEqual([[], []])
  })
})

it('sets aside the events of an undeclared topic, and publishes them in order once the topic is declared again', async () => {
  const broker = new Broker()
  const old = (message: string): Item => ({ topic: 'old', key: 'a', message })
  const first = await startApp(broker, { old: { ...one, messagesMax: 1 } })
  await first.add(many(600, old))
  await expect.poll(first.counts, quickly).toMatchObject({ events: 599 })
  await first.stop()

  const without = await startApp(broker, null)
  await expect.poll(without.counts, quickly).toMatchObject({ events: 0, deadEvents: 599 })
  expect((await without.dead())[0]).toMatchObject({ topic: 'old', code: 'topic-unknown' })
  await without.stop()

  const again = await startApp(broker, { old: one })
  await again.add([old('600')])
  await expect.poll(again.counts, quickly).toMatchObject({ events: 0, deadEvents: 0 })
  expect(broker.arrived).toEqual(many(601, old).map(({ message }) => message))
})
