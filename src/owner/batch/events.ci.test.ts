import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, codeOf, errorOf, collectEvents, sendCommand, temporaryFolder } from '../../../test/support/apps.ts'
import type { EventOptions } from '../../app/definition.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { sqliteQueue } from '../../components/queue/sqlite/engine.ts'
import { type App, accept, command, defineApp, reject } from '../../entries/index.ts'
import type { QueueEngine } from '../../components/queue/contract.ts'

const topic = 'order.placed'

const order = z.object({ sku: z.string(), n: z.number(), how: z.enum(['take', 'reject', 'throw', 'elsewhere', 'bulky']).default('take') })

function shop(dataDir: string, queue: QueueEngine | undefined): App {
  const book = sqlite('book', {
    schema: 'create table if not exists sold (id text primary key not null, n integer not null check (n >= 0))',
  })
  const shared = { input: order, key: ({ sku }: { sku: string }) => sku, databases: { book }, retries: 0 }
  const emitted = ({ how, n, sku }: z.output<typeof order>) => ({
    emit: [
      {
        topic: how === 'elsewhere' ? 'nowhere' : topic,
        message: how === 'bulky' ? 'x'.repeat(17 * 1024 ** 2) : { n },
        headers: { type: 'placed' },
      },
      { topic, message: { mail: n }, key: `mail ${sku}` },
    ],
  })
  const run = command('order.run', {
    ...shared,
    async run({ input, id, databases: { book } }) {
      await book.insertMany('sold', [{ id, n: input.n }])
      if (input.how === 'reject') return reject('not-wanted')
      if (input.how === 'throw') throw new Error('broken')
      return accept(input.n, emitted(input))
    },
  })
  const batch = command('order.batch', {
    ...shared,
    load: () => null,
    decide: (_state, input) => (input.how === 'reject' ? reject('not-wanted') : accept(input.n, emitted(input))),
    async save(_state, accepted, { book }) {
      await book.insertMany(
        'sold',
        accepted.map(({ id, input }) => ({ id, n: input.n })),
      )
    },
  })
  return defineApp({
    name: 'shop',
    commands: [run, batch],
    dataDir,
    events: { topics: { [topic]: { partitions: 2, groups: ['mail'] } }, ...(queue === undefined ? {} : { queue }) },
  })
}

interface Site {
  readonly app: App
  readonly dataDir: string
  readonly file: string
  /** Returns the messages in the topic, grouped by key and in order. */
  readonly published: () => Promise<Record<string, unknown[]>>
}

async function site(): Promise<Site> {
  const dataDir = temporaryFolder()
  const file = join(temporaryFolder(), 'queue.sqlite')
  const app = shop(dataDir, sqliteQueue({ file }))
  afterTest(() => app.stop())
  await app.start()
  return {
    app,
    dataDir,
    file,
    async published() {
      const engine = sqliteQueue({ file })
      const queue = await engine.open(topic)
      const messages = (await Promise.all([0, 1].map((partition) => queue.peek('mail', partition, 1_000)))).flat()
      await engine.close()
      const byKey: Record<string, unknown[]> = {}
      for (const { key, body } of messages) byKey[key] = [...(byKey[key] ?? []), JSON.parse(body)]
      return byKey
    },
  }
}

const send = (app: App, name: string, input: object, id?: string): Promise<{ body: string }> =>
  sendCommand(app, name, input, id === undefined ? {} : { id }).outcome

const empty = async (app: App): Promise<void> => {
  await expect.poll(async () => (await app.status()).counts.events).toBe(0)
}

describe('an event that a command emits', () => {
  it('is not published if save() violates a constraint, while the other events of the batch are published once', async () => {
    const { app, published } = await site()
    await Promise.all([1, 2, -1, 3].map((n) => send(app, 'order.batch', { sku: 'a', n })))
    await empty(app)
    expect((await published())['a']).toEqual([{ n: 1 }, { n: 2 }, { n: 3 }])
  })

  it.each(['order.run', 'order.batch'])('is published after the command has committed, in order per key (%s)', async (name) => {
    const { app, published } = await site()
    await Promise.all(Array.from({ length: 50 }, (_, n) => send(app, name, { sku: `s${n % 2}`, n })))
    await empty(app)
    const all = await published()
    for (const parity of [0, 1]) {
      const own = Array.from({ length: 25 }, (_, index) => index * 2 + parity)
      expect(all[`s${parity}`]).toEqual(own.map((n) => ({ n })))
      expect(all[`mail s${parity}`]).toEqual(own.map((mail) => ({ mail })))
    }
  })

  it.each(['order.run', 'order.batch'])('is not published if the command is rejected or fails (%s)', async (name) => {
    const { app, published } = await site()
    const bodies = await Promise.all(
      (['take', 'reject', 'throw', 'elsewhere', 'bulky'] as const).map((how, n) => send(app, name, { sku: `s${n}`, n, how })),
    )
    const outcomes = bodies.map(({ body }) => JSON.parse(body) as { status: string; code?: string })
    await empty(app)
    expect(outcomes[0]?.status).toBe('committed')
    expect(outcomes[1]).toMatchObject({ status: 'rejected' })
    expect(outcomes[3]).toMatchObject({ status: 'failed', code: 'topic-unknown' })
    expect(outcomes[4]).toMatchObject({ status: 'failed', code: 'message-too-large' })
    expect(Object.keys(await published()).filter((key) => ['s1', 's3', 's4'].includes(key))).toEqual([])
  })

  it('is published once for a command that is sent twice', async () => {
    const { app, published } = await site()
    await send(app, 'order.run', { sku: 'a', n: 1 }, 'same')
    await send(app, 'order.run', { sku: 'a', n: 1 }, 'same')
    await empty(app)
    expect(await published()).toEqual({ a: [{ n: 1 }], 'mail a': [{ mail: 1 }] })
  })

  it('stays in home while its queue is unavailable, and is published in order after the next start', async () => {
    const { app, dataDir, file, published } = await site()
    await app.stop()
    const second = shop(dataDir, sqliteQueue({ file, timeoutMs: 200 }))
    afterTest(() => second.stop())
    const other = new DatabaseSync(file)
    other.exec('begin immediate')
    await second.start()
    for (let n = 0; n < 5; n++) await send(second, 'order.run', { sku: 'a', n })
    expect((await second.status()).counts.events).toBe(10)
    await second.stop()
    other.exec('rollback')
    other.close()
    const third = shop(dataDir, sqliteQueue({ file }))
    afterTest(() => third.stop())
    await third.start()
    await empty(third)
    expect((await published())['a']).toEqual([0, 1, 2, 3, 4].map((n) => ({ n })))
  })

  it('is published once, even if earlier events belong to a full topic that is no longer declared', async () => {
    const dataDir = temporaryFolder()
    const file = join(dataDir, 'queue.sqlite')
    const emitting = command('emit', {
      input: z.array(z.string()),
      key: () => 'a',
      run: ({ input }) => accept(null, { emit: input.map((topic) => ({ topic, message: topic })) }),
    })
    const begin = async (topics: EventOptions['topics']): Promise<App> => {
      const app = defineApp({ name: 'shop', commands: [emitting], dataDir, events: { queue: sqliteQueue({ file }), topics } })
      afterTest(() => app.stop())
      await app.start()
      return app
    }
    const first = await begin({ full: { partitions: 1, messagesMax: 1 }, news: { partitions: 1 } })
    await first.submit(emitting, ['full', 'full', 'news'])
    await expect.poll(async () => (await first.status()).counts.events).toBe(1)
    await first.stop()

    const second = await begin({ news: { partitions: 1 } })
    const engine = sqliteQueue({ file })
    afterTest(() => engine.close())
    const lease = await (await engine.open('news')).lease({ group: 'default', partition: 0, ttlMs: 60_000 })
    const published = collectEvents('headrace:queue-publish')
    for (const n of [1, 2, 3]) {
      await second.submit(emitting, ['news'])
      // The queue does not deduplicate against acknowledged messages, so an event that was published twice would be delivered here.
      await expect.poll(async () => (await second.status()).counts).toMatchObject({ events: 0, deadEvents: 1 })
      const messages = (await lease?.take({ messagesMax: 10, bytesMax: 1_000_000, waitMs: 0 })) ?? []
      expect(messages).toHaveLength(n === 1 ? 2 : 1)
      await lease?.acknowledge(messages.at(-1)?.position ?? 0)
    }
    expect(published.filter(({ event }) => event === 'kept')).toHaveLength(3)
  })

  it('counts toward eventsMax, at which new commands are refused until the topic has capacity again', async () => {
    const queue = sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') })
    const emitting = command('emit', {
      input: z.object({ events: z.number() }),
      key: () => 'a',
      run: ({ input: { events } }) => accept(null, { emit: Array.from({ length: events }, (_, message) => ({ topic: 'full', message })) }),
    })
    const topics = { full: { partitions: 1, messagesMax: 1 } }
    const app = defineApp({ name: 'shop', commands: [emitting], dataDir: temporaryFolder(), eventsMax: 3, events: { queue, topics } })
    afterTest(() => app.stop())
    await app.start()
    await app.submit(emitting, { events: 3 })
    await expect.poll(async () => (await app.status()).counts.events).toBe(2)
    await app.submit(emitting, { events: 1 })
    expect(await errorOf(app.submit(emitting, { events: 0 }))).toMatchObject({
      code: 'queue-full',
      retryAfterMs: 1_000,
      message: expect.stringContaining('eventsMax is 3'),
    })
    await queue.declare({ name: 'full', partitions: 1, groups: ['default'], messagesMax: 10 })
    await expect.poll(() => codeOf(app.submit(emitting, { events: 0 }))).toBe('nothing')
  })

  it('counts toward deadEventsMax once it is dead, and new commands are refused until enough are dropped', async () => {
    const dataDir = temporaryFolder()
    const emitting = command('emit', {
      input: z.object({ events: z.number() }),
      key: () => 'a',
      run: ({ input: { events } }) => accept(null, { emit: Array.from({ length: events }, (_, message) => ({ topic: 'old', message })) }),
    })
    const started = async (topics: EventOptions['topics']): Promise<App> => {
      const events = { queue: sqliteQueue({ file: join(dataDir, 'queue.sqlite') }), topics }
      const app = defineApp({ name: 'shop', commands: [emitting], dataDir, deadEventsMax: 3, events })
      afterTest(() => app.stop())
      await app.start()
      return app
    }
    const refusal = (app: App) => codeOf(app.submit(emitting, { events: 0 }))
    const first = await started({ old: { partitions: 1, messagesMax: 1 } })
    await first.submit(emitting, { events: 5 })
    await expect.poll(async () => (await first.status()).counts.events).toBe(4)
    await first.stop()
    const without = await started({ other: {} })
    await expect.poll(() => refusal(without)).toBe('queue-full')
    await without.stop()
    const next = await started({ other: {} })
    expect((await errorOf(next.submit(emitting, { events: 0 }))).message).toContain('There are 4 dead events; deadEventsMax is 3')
    await next.link.operations.dropEvent(2)
    expect(await refusal(next)).toBe('queue-full')
    await next.link.operations.dropEvent(3)
    expect(await refusal(next)).toBe('nothing')
  })

  it('is not delayed by the backlog of another topic that is full, and that backlog is later published in order', async () => {
    const dataDir = temporaryFolder()
    const queue = sqliteQueue({ file: join(dataDir, 'queue.sqlite') })
    const emitting = command('emit', {
      input: z.object({ topic: z.string(), from: z.number() }),
      key: () => 'a',
      run: ({ input: { topic, from } }) => accept(null, { emit: Array.from({ length: 100 }, (_, n) => ({ topic, message: from + n })) }),
    })
    const topics = { full: { partitions: 1, messagesMax: 10 }, news: { partitions: 1 } }
    const app = defineApp({ name: 'shop', commands: [emitting], dataDir, events: { queue, topics } })
    afterTest(() => app.stop())
    await app.start()
    const waiting = async (): Promise<number> => (await app.status()).counts.events
    await Promise.all(Array.from({ length: 30 }, (_, hundred) => app.submit(emitting, { topic: 'full', from: hundred * 100 })))
    await app.submit(emitting, { topic: 'news', from: 0 })
    await expect.poll(waiting).toBe(2_990)
    const full = await queue.open('full')
    const lease = await full.lease({ group: 'default', partition: 0, ttlMs: 60_000 })
    // Raise the limit of the topic, so that all waiting events fit.
    await queue.declare({ name: 'full', partitions: 1, groups: ['default'], messagesMax: 10_000 })
    const seen: unknown[] = []
    while (seen.length < 3_000) {
      const messages = (await lease?.take({ messagesMax: 1_000, bytesMax: 1_000_000, waitMs: 1_000 })) ?? []
      seen.push(...messages.map(({ body }) => JSON.parse(body)))
      await lease?.acknowledge(messages.at(-1)?.position ?? 0)
    }
    expect(seen).toEqual(Array.from({ length: 3_000 }, (_, message) => message))
  })

  it('requires a queue and valid topic definitions', async () => {
    const app = shop(temporaryFolder(), undefined)
    afterTest(() => app.stop())
    expect(await codeOf(app.start())).toBe('option-invalid')
    const defined = (events: object) =>
      codeOf(Promise.resolve().then(() => defineApp({ name: 'shop', commands: [], events: events as never })))
    expect(await defined({ topics: {} })).toBe('option-invalid')
    expect(await defined({ topics: { 'Bad Name': {} } })).toBe('topic-invalid')
    expect(await defined({ topics: { placed: { partition: 2 } } })).toBe('option-unknown')
    expect(await defined({ topics: { placed: {} }, queue: {} })).toBe('option-invalid')
  })
})
