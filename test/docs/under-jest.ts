/**
 * Tests that run under Jest, in the project that `nestjs.long.test.ts` creates. Jest runs code in a separate JavaScript
 * realm. There, errors and objects that come from Node.js or SQLite are not instances of the global classes that
 * Headrace sees.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import Fastify from 'fastify'
import { accept, command, defineApp, query, reject } from 'headrace'
import { createCache } from 'headrace/cache'
import { createClient } from 'headrace/client'
import { createLocks } from 'headrace/lock'
import { createQueue } from 'headrace/queue'
import { headrace } from 'headrace/server'
import { sqlite, sqliteLocks, sqliteQueue, sqliteSagaLog, sqliteTransactions } from 'headrace/sqlite'
import { createTestApp, type TestApp } from 'headrace/testing'
import { createHttpClient, createOrchestrator, defineSaga, httpStep, StepRefused } from 'headrace/transaction'
import { z } from 'zod'

// Declare Jest's globals with Vitest's types, which are the same for everything that this file uses.
declare const { afterEach, beforeEach, expect, test }: typeof import('vitest')

const schema =
  'create table if not exists seat (id text primary key not null, price integer not null check (price > 0), photo blob, sold text)'
const hall = sqlite('hall', { schema })

const book = command('seat.book', {
  input: z.object({ id: z.string(), price: z.int() }),
  key: ({ id }) => id,
  databases: { hall },
  async run({ input, databases: { hall } }) {
    if ((await hall.selectIn('seat', 'id', [input.id])).length > 0) return reject('taken')
    await hall.insertMany('seat', [input])
    return accept({ id: input.id })
  },
})

const seats = query('seat.all', {
  input: z.object({}),
  databases: { hall },
  load: (_, { hall }) => hall.sql`select id, price from seat order by id`,
})

const theatre = defineApp({ name: 'theatre', commands: [book], queries: [seats] })

let folder: string
let app: TestApp
const opened: { close(): unknown }[] = []

/** Closes the resource after the test, even if the test fails. Jest does not exit while a resource is open. */
function closedAfter<T extends { close(): unknown }>(thing: T): T {
  opened.unshift(thing)
  return thing
}

beforeEach(async () => {
  folder = mkdtempSync(join(tmpdir(), 'headrace-test-'))
  app = await createTestApp(theatre)
})
afterEach(async () => {
  for (const each of opened.splice(0)) await each.close()
  await app.stop()
  rmSync(folder, { recursive: true })
})

test('loads every entry point of the package', () => {
  const { exports } = require('headrace/package.json') as { readonly exports: object }
  for (const subpath of Object.keys(exports)) expect(Object.keys(require(`headrace${subpath.slice(1)}`) as object)).not.toEqual([])
})

test('commits a command, rejects another, and runs a query', async () => {
  expect(await app.submit(book, { id: 'a', price: 5 })).toMatchObject({ status: 'committed', result: { id: 'a' } })
  expect(await app.submit(book, { id: 'a', price: 5 })).toMatchObject({ status: 'rejected', code: 'taken' })
  expect(await app.query(seats, {})).toStrictEqual([{ id: 'a', price: 5 }])
})

test('fails only the command that violates a constraint, and commits the rest of its batch', async () => {
  const outcomes = await Promise.all([app.submit(book, { id: 'a', price: 0 }), app.submit(book, { id: 'b', price: 5 })])
  expect(outcomes).toMatchObject([{ status: 'failed' }, { status: 'committed' }])
  expect(JSON.stringify(await app.deadLetters.list())).toContain('CHECK constraint failed')
})

test("writes and reads bytes, big integers, and a Date that Node.js created outside Jest's realm", async () => {
  const database = app.database(hall)
  const row = { id: 'a', price: 2n ** 60n, photo: new Uint8Array([1, 2]) }
  await database.insertMany('seat', [{ ...row, sold: structuredClone(new Date(0)) }])
  expect(await database.selectIn('seat', 'photo', [row.photo])).toStrictEqual([{ ...row, sold: '1970-01-01T00:00:00.000Z' }])
})

test('reports a HeadraceError with a code when SQLite refuses a commit', async () => {
  const own = sqliteTransactions({
    file: join(folder, 'own.sqlite'),
    schema: 'create table node (id integer primary key, parent integer references node deferrable initially deferred)',
  })
  const refused = await closedAfter(own)
    .transact((database) => database.insertMany('node', [{ id: 1, parent: 2 }]))
    .catch((error: unknown) => error)
  expect(refused).toMatchObject({ name: 'HeadraceError', code: 'sql-failed' })
})

test('delivers a message, and accepts a schedule', async () => {
  const queue = closedAfter(createQueue({ engine: sqliteQueue({ file: join(folder, 'queue.sqlite') }) }))
  await queue.declare('mails')
  await queue.schedule('nightly', { cron: '0 3 1 1 *', topic: 'mails', message: 'report' })
  await queue.producer.publish('mails', 'hello', { at: structuredClone(new Date(0)) })
  const delivered = await new Promise((resolve, fail) => void queue.consumer.run('mails', ({ value }) => resolve(value)).catch(fail))
  expect(delivered).toBe('hello')
})

test('refuses a lock that is already held', async () => {
  const locks = closedAfter(createLocks(sqliteLocks({ file: join(folder, 'locks.sqlite') })))
  const lease = await locks.acquire('seat')
  expect(await locks.tryAcquire('seat')).toBeNull()
  await lease.release()
})

test('caches a frozen value until it is invalidated', async () => {
  const cache = closedAfter(createCache({ ttlMs: 3_600_000 }))
  const first = await cache.get('seat', () => structuredClone({ price: 5 }))
  const cached = await cache.get('seat', () => ({ price: 6 }))
  await cache.invalidate('seat')
  const renewed = await cache.get('seat', () => ({ price: 7 }))
  expect([first, cached, renewed]).toEqual([{ price: 5 }, { price: 5 }, { price: 7 }])
  expect(Object.isFrozen(cached)).toBe(true)
})

test('responds to a client through the Fastify plugin', async () => {
  const server = closedAfter(Fastify())
  await server.register(headrace, { app })
  const client = createClient<typeof theatre>({ urls: await server.listen({ host: '127.0.0.1', port: 0 }) })
  expect(await client.seat.book({ id: 'a', price: 5 })).toMatchObject({ status: 'committed' })
})

test('undoes the HTTP step of a saga whose next step is refused', async () => {
  const calls = new Set<string>()
  const bank = closedAfter(Fastify().post('/*', async ({ url }) => ({ calls: calls.add(url).size })))
  const url = await bank.listen({ host: '127.0.0.1', port: 0 })
  const http = closedAfter(createHttpClient({ allow: [url] }))
  const trip = defineSaga('trip', {
    input: z.object({}),
    steps: (saga) =>
      saga
        .step('pay', httpStep(http, { do: () => ({ url: `${url}/pay` }), undo: () => ({ url: `${url}/refund` }) }))
        .step('seat', { do: () => Promise.reject(new StepRefused('taken')), undo: () => {} }),
  })
  const log = closedAfter(sqliteSagaLog({ file: join(folder, 'sagas.sqlite') }))
  const orchestrator = closedAfter(createOrchestrator({ deployment: 'theatre', log, runs: [trip] }))
  const end = await (await orchestrator.start(trip, 'trip-1', {})).wait()
  expect([end.status, ...calls]).toEqual(['undone', '/pay', '/refund'])
})
