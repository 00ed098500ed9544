/**
 * Kills and pauses consumers that run in separate processes. Each message must still change the consumer's database
 * exactly once, in order per key.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { postgres } from '../../../databases/postgres/database.ts'
import { postgresQueue } from '../postgres/engine.ts'
import { rabbitmqQueue } from '../../../entries/rabbitmq.ts'
import { sqliteQueue } from '../sqlite/engine.ts'
import { type SqliteTransactions, sqliteTransactions } from '../../../databases/sqlite/transactions.ts'
import { createQueue, inboxSchema, type Queue } from '../index.ts'
import { newDatabase, newVirtualHost } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { QueueWorker, type WorkerOptions } from '../../../../test/support/queue/worker-process.ts'

const engines = ['sqlite', 'postgres', 'rabbitmq'] as const
/** The reason for skipping each engine, or null. The RabbitMQ tests also need PostgreSQL, because their consumers store data there. */
const missing = { sqlite: null, postgres: serverMissing('postgres'), rabbitmq: serverMissing('postgres') ?? serverMissing('rabbitmq') }
const ttlMs = 600
const directory = mkdtempSync(join(tmpdir(), 'headrace-test-queue-'))

interface Written {
  readonly id: string
  readonly key: string
}

interface Site {
  readonly options: () => Pick<WorkerOptions, 'engine' | 'queue' | 'data'>
  readonly queue: () => Queue
  /** Returns the messages that the consumers have written to the database, in commit order for each key. */
  readonly history: () => Promise<Written[]>
  readonly ledger: () => Promise<Map<string, number>>
}

let url = ''
let brokerUrl = ''
let pool: pg.Pool | null = null
let file: SqliteTransactions | null = null

beforeAll(async () => {
  file = sqliteTransactions({
    file: join(directory, 'data.sqlite'),
    schema: `create table history (n integer primary key, id text not null, key_text text not null) strict;
      create table ledger (id text primary key not null, n integer not null) strict; ${inboxSchema.sqlite}`,
  })
  if (missing.rabbitmq === null) brokerUrl = await newVirtualHost()
  if (missing.postgres !== null) return
  url = await newDatabase('postgres')
  pool = new pg.Pool({ connectionString: url })
  const participant = await postgres('data', {
    url,
    schema: `create table if not exists history (n bigint generated always as identity primary key, id text not null, key_text text not null);
      create table if not exists ledger (id text primary key, n integer not null); ${inboxSchema.postgres}`,
  }).connect()
  await participant.migrate()
  await participant.close()
})
afterEach(() => QueueWorker.endAll())
afterAll(async () => {
  file?.close()
  await pool?.end()
  rmSync(directory, { recursive: true })
})

const inPostgres: Pick<Site, 'history' | 'ledger'> = {
  history: async () => ((await pool?.query('select id, key_text as key from history order by n'))?.rows ?? []) as Written[],
  ledger: async () =>
    new Map(((await pool?.query('select id, n from ledger'))?.rows ?? []).map(({ id, n }) => [id as string, n as number])),
}

const sites: Readonly<Record<(typeof engines)[number], Site>> = {
  sqlite: {
    options: () => ({ engine: 'sqlite', queue: join(directory, 'queue.sqlite'), data: join(directory, 'data.sqlite') }),
    queue: () => createQueue({ engine: sqliteQueue({ file: join(directory, 'queue.sqlite') }) }),
    history: async () =>
      ((await file?.transact((database) => database.sql`select id, key_text from history order by n`)) ?? []).map((row) => ({
        id: String(row['id']),
        key: String(row['key_text']),
      })),
    ledger: async () =>
      new Map(
        ((await file?.transact((database) => database.sql`select id, n from ledger`)) ?? []).map((row) => [
          String(row['id']),
          Number(row['n']),
        ]),
      ),
  },
  postgres: {
    options: () => ({ engine: 'postgres', queue: url, data: url }),
    queue: () => createQueue({ engine: postgresQueue({ url }) }),
    ...inPostgres,
  },
  rabbitmq: {
    options: () => ({ engine: 'rabbitmq', queue: brokerUrl, data: url }),
    queue: () => createQueue({ engine: rabbitmqQueue({ url: brokerUrl }) }),
    ...inPostgres,
  },
}

for (const engine of engines) {
  describe.skipIf(missing[engine] !== null)(`consumers on ${engine}${missing[engine] === null ? '' : ` (${missing[engine]})`}`, () => {
    const site = sites[engine]

    it('apply every message once and in order per key when they are killed with SIGKILL during a batch', async () => {
      const queue = site.queue()
      const topic = `killed-${engine}`
      const id = (index: number): string => `${engine}-${index}`
      const numberIn = (messageId: string): number => Number(messageId.slice(engine.length + 1))
      const isOurs = (messageId: string): boolean => messageId.startsWith(`${engine}-`)
      const total = 240
      try {
        await queue.declare(topic, { partitions: 2 })
        await Promise.all(
          Array.from({ length: total }, (_, index) => queue.producer.publish(topic, index, { id: id(index), key: `key-${index % 6}` })),
        )
        const options: WorkerOptions = { ...site.options(), topic, partitions: 2, ttlMs }
        for (const at of [20, 90, 160]) {
          const worker = await QueueWorker.start(options)
          // Wait until the handler has written to the database but has not yet committed.
          await worker.waitForLine(({ inside }) => inside !== undefined && numberIn(inside) >= at)
          await worker.kill()
        }
        await QueueWorker.start(options)
        await expect.poll(async () => [...(await site.ledger()).keys()].filter(isOurs).length, { timeout: 60_000 }).toBe(total)
        const ledger = await site.ledger()
        for (let index = 0; index < total; index++) expect(ledger.get(id(index)), id(index)).toBe(1)
        const history = (await site.history()).filter((each) => isOurs(each.id))
        for (let key = 0; key < 6; key++) {
          const order = history.filter((each) => each.key === `key-${key}`).map((each) => numberIn(each.id))
          expect(order).toEqual(Array.from({ length: total / 6 }, (_, index) => index * 6 + key))
        }
      } finally {
        await queue.close()
      }
    })

    /**
     * Pauses a consumer in the middle of a message until its lease has expired. A second consumer handles the message,
     * and then the first consumer resumes.
     */
    const stopped = async (name: string, fault?: 'no-inbox'): Promise<{ readonly count: number; readonly error: string | undefined }> => {
      const queue = site.queue()
      const topic = `${name}-${engine}`
      const id = `${topic}-stalled`
      try {
        await queue.declare(topic, { partitions: 1 })
        const options: WorkerOptions = { ...site.options(), topic, partitions: 1, ttlMs, ...(fault === undefined ? {} : { fault }) }
        const old = await QueueWorker.start(options)
        await queue.producer.publish(topic, 1, { id, key: 'k', headers: { stall: '200' } })
        const { epoch = 0 } = await old.waitForLine(({ begun }) => begun === id)
        old.stop()
        const next = await QueueWorker.start(options)
        const taken = await next.waitForLine(({ begun }) => begun === id)
        expect(taken.epoch).toBeGreaterThan(epoch)
        await next.waitForLine(({ done }) => done === id)
        old.resume()
        const end = await old.waitForLine(({ done, failed }) => done === id || failed === id)
        return { count: (await site.ledger()).get(id) ?? 0, error: end.error }
      } finally {
        await queue.close()
      }
    }

    it('are fenced off by the database after being paused for longer than their lease', async () => {
      expect(await stopped('stopped')).toEqual({ count: 1, error: 'fenced' })
    })

    it('apply a message twice without the inbox, which shows that the previous test can fail', async () => {
      const { count, error } = await stopped('unguarded', 'no-inbox')
      expect(count).toBeGreaterThan(1)
      expect(error).toBe(undefined)
    })
  })
}
