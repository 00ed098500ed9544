/**
 * A JavaScript program has no compiler to catch a misspelled option, so every function that takes options must check
 * their names at run time.
 */
import { join } from 'node:path'
import Fastify from 'fastify'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { cached, createCache } from '../../src/components/cache/index.ts'
import { createClient } from '../../src/client/index.ts'
import { createServer, headrace, serve } from '../../src/edge/index.ts'
import { memcachedCache } from '../../src/entries/memcached.ts'
import { MemoryLockStore, MemoryParticipant, memory, memoryLocks, memorySagaLog } from '../../src/entries/memory.ts'
import { sqlite, sqliteLocks, sqliteQueue, sqliteSagaLog, sqliteTransactions } from '../../src/entries/sqlite.ts'
import { createTestApp } from '../../src/entries/testing.ts'
import { accept, command, type Database, defineApp, query, table } from '../../src/entries/index.ts'
import { createLocks } from '../../src/components/lock/index.ts'
import { addToOutbox, createInbox, createQueue, startOutboxRelay } from '../../src/components/queue/index.ts'
import {
  createCoordinator,
  createHttpClient,
  createOrchestrator,
  defineSaga,
  defineTcc,
  enqueueSaga,
  receiveCall,
} from '../../src/components/transaction/index.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'

/** A test case: a description, the function to call, a misspelled option, and the option name that the error must suggest. */
type Case = readonly [what: string, call: (options: never) => unknown, wrong: string, meant: string]

async function expectRefusals(cases: readonly Case[]): Promise<void> {
  for (const [what, call, wrong, meant] of cases) {
    const error = await thrownBy(() => call({ [wrong]: 1 } as never))
    const message = expect.stringContaining(`has no option '${wrong}'; did you mean '${meant}'?`)
    expect.soft(error, what).toMatchObject({ code: 'option-unknown', message })
  }
}

async function thrownBy(call: () => unknown): Promise<unknown> {
  try {
    await call()
    return { code: 'nothing was thrown' }
  } catch (error) {
    return error
  }
}

function closedAfter<T extends { close(): unknown }>(opened: T): T {
  afterTest(() => opened.close())
  return opened
}

const input = z.any()
const one = (): number => 1
const db = sqlite('db', { schema: 'create table if not exists item (id text primary key not null)' })
const emit = command('emit', { input, key: one, databases: { db }, run: (context) => accept(null, context.input) })
const read = query('read', { input, load: one })
const newApp = () => defineApp({ name: 'shop', commands: [emit], queries: [read], events: { topics: { sold: {} } } })
const saga = defineSaga('trip', { input, steps: (steps) => steps.step('a', { do: one, undo: one }) })

async function testApp() {
  const app = await createTestApp(newApp())
  afterTest(() => app.stop())
  return app
}

const methodCases = (transact: (use: (database: Database) => Promise<unknown>) => unknown): Case[] => [
  ['selectIn', (options) => transact((database) => database.selectIn('item', 'id', ['a'], options)), 'column', 'columns'],
  ['insertMany', (options) => transact((database) => database.insertMany('item', [{ id: 'a' }], options)), 'onconflict', 'onConflict'],
  [
    'upsertMany',
    (options) => transact((database) => database.upsertMany('item', 'id', [{ id: 'a' }], options)),
    'insertonly',
    'insertOnly',
  ],
]

describe('an unknown option is refused with a suggestion of the most similar name', () => {
  it('by an app, its databases and its server', async () => {
    const app = await testApp()
    const enqueued = await app.enqueue(emit, {})
    const unstarted = newApp()
    afterTest(() => unstarted.stop())
    await expectRefusals([
      ['defineApp', (options: object) => defineApp({ name: 'a', commands: [], ...options }), 'querys', 'queries'],
      ['command', (options: object) => command('a', { input, key: one, run: () => accept(), ...options }), 'retrys', 'retries'],
      ['query', (options: object) => query('a', { input, load: one, ...options }), 'ttl', 'ttlMs'],
      ['table', (options) => table(db, 'item', options), 'readonly', 'readOnly'],
      ['sqlite', (options) => sqlite('a', options), 'shema', 'schema'],
      ['accept', (options) => accept(null, options), 'emits', 'emit'],
      ['start', (options: object) => unstarted.start({ dataDir: temporaryFolder(), ...options }), 'datadir', 'dataDir'],
      ['submit', (options) => app.submit(emit, {}, options), 'ID', 'id'],
      ['enqueue', (options) => app.enqueue(emit, {}, options), 'tennant', 'tenant'],
      ['outcome', (options) => enqueued.outcome(options), 'singal', 'signal'],
      ['app.query', (options) => app.query(read, {}, options), 'tennant', 'tenant'],
      ['deadLetters.list', (options) => app.deadLetters.list(options), 'limits', 'limit'],
      ['createTestApp', async (options) => (await createTestApp(newApp(), options)).stop(), 'onSQLite', 'onSqlite'],
      ['createServer', (options) => createServer(app, options), 'loglevel', 'logLevel'],
      ['serve', (options) => serve(app, options), 'prot', 'port'],
      ['the plugin', (options: object) => closedAfter(Fastify()).register(headrace, { app, ...options }), 'waitMax', 'waitMsMax'],
      ...methodCases((use) => use(app.database(db))),
    ])
  })

  it('by a client, before it sends any request', async () => {
    const sent: unknown[] = []
    const fetch = async (url: unknown): Promise<Response> => {
      sent.push(url)
      return Response.json({})
    }
    const client = createClient({ urls: 'http://shop.example', fetch })
    await expectRefusals([
      ['createClient', (options: object) => createClient({ urls: 'http://shop.example', fetch, ...options }), 'timeout', 'timeoutMs'],
      ['a command', (options) => client.buy({}, options), 'ID', 'id'],
      ['a query', (options) => client.query.left({}, options), 'timeout', 'timeoutMs'],
    ])
    expect(sent).toEqual([])
  })

  it('by a queue', async () => {
    const file = join(temporaryFolder(), 'queue.sqlite')
    const queue = closedAfter(createQueue({ engine: sqliteQueue({ file }) }))
    const topic = await queue.declare('mail')
    const { transact } = closedAfter(sqliteTransactions({ file: `${file}.own` }))
    const own = { engine: 'sqlite', transact } as const
    const schedule = { topic: 'mail', cron: '0 0 1 1 *', message: 1 }
    await expectRefusals([
      ['sqliteQueue', (options: object) => sqliteQueue({ file, ...options }), 'poll', 'pollMs'],
      ['createQueue', (options: object) => createQueue({ engine: queue.engine, ...options }), 'onerror', 'onError'],
      ['declare', (options) => queue.declare('a', options), 'group', 'groups'],
      ['publish', (options) => queue.producer.publish('mail', 1, options), 'delayMs', 'delay'],
      ['run', (options) => queue.consumer.run('mail', () => {}, options), 'groups', 'group'],
      ['runBatch', (options) => queue.consumer.runBatch('mail', () => {}, options), 'groups', 'group'],
      ['schedule', (options: object) => queue.schedule('a', { ...schedule, ...options }), 'timeZone', 'timezone'],
      ['peek', (options) => topic.peek(options), 'groups', 'group'],
      ['delayed', (options) => topic.delayed(options), 'groups', 'group'],
      ['status', (options) => topic.status('a', options), 'wait', 'waitMs'],
      ['deadLetters', (options) => topic.deadLetters(options), 'groups', 'group'],
      ['redrive', (options) => topic.redrive(options), 'letter', 'letters'],
      ['drop', (options: object) => topic.drop({ letters: [], ...options }), 'groups', 'group'],
      ['sqliteTransactions', (options: object) => sqliteTransactions({ file: `${file}.own`, ...options }).close(), 'timeout', 'timeoutMs'],
      ['createInbox', (options: object) => createInbox({ ...own, ...options }), 'retention', 'retentionMs'],
      ['startOutboxRelay', (options: object) => startOutboxRelay({ engine: queue.engine, transact, ...options }), 'poll', 'pollMs'],
      ['addToOutbox', (options) => transact((database) => addToOutbox(database, [], options)), 'messageBytes', 'messageBytesMax'],
    ])
  })

  it('by locks and caches', async () => {
    const locks = closedAfter(createLocks(memoryLocks()))
    const cache = closedAfter(createCache())
    const users = cache.namespace('users')
    await users.get('hit', one)
    await expectRefusals([
      ['memoryLocks', (options) => memoryLocks(options), 'waiterMax', 'waitersMax'],
      ['MemoryLockStore', (options) => new MemoryLockStore(options), 'wallMs', 'wallUs'],
      ['sqliteLocks', (options: object) => sqliteLocks({ file: join(temporaryFolder(), 'a'), ...options }), 'timeout', 'timeoutMs'],
      ['createLocks', (options) => createLocks(memoryLocks(), options), 'ttl', 'ttlMs'],
      ['acquire', (options) => locks.acquire('a', options), 'ttl', 'ttlMs'],
      ['tryAcquire', (options) => locks.tryAcquire('a', options), 'ttl', 'ttlMs'],
      ['using', (options) => locks.using('a', one, options), 'ttl', 'ttlMs'],
      ['semaphore', (options) => locks.semaphore('b', 2).acquire(options), 'ttl', 'ttlMs'],
      ['list', (options) => locks.list(options), 'Max', 'max'],
      ['break', (options) => locks.break('a', options), 'ID', 'id'],
      ['createCache', (options) => createCache(options), 'ttl', 'ttlMs'],
      ['namespace', (options) => cache.namespace('a', options), 'ttl', 'ttlMs'],
      ['get on a miss', (options) => users.get('miss', one, options), 'minversion', 'minVersion'],
      ['get on a hit', (options) => users.get('hit', one, options), 'minversion', 'minVersion'],
      ['getMany on a hit', (options) => users.getMany(['hit'], () => new Map(), options), 'minversion', 'minVersion'],
      ['set', (options) => users.set('a', 1, options), 'ttl', 'ttlMs'],
      ['warm', (options) => users.warm([], one, options), 'perSecond', 'perSecondMax'],
      ['cached', (options) => cached(1, options), 'ttl', 'ttlMs'],
    ])
  })

  it('by transactions and sagas', async () => {
    const tables = { item: { key: 'id' } }
    const stock = memory('stock', { tables })
    const coordinator = closedAfter(await createCoordinator({ deployment: 'test', databases: [await stock.connect()], recovery: false }))
    const open = await coordinator.begin()
    afterTest(() => open.abort())
    const log = memorySagaLog()
    const orchestrator = closedAfter(createOrchestrator({ deployment: 'test', log, runs: [saga] }))
    const file = join(temporaryFolder(), 'sagas.sqlite')
    const sagaWith = (step: object) => defineSaga('a', { input, steps: (steps) => steps.step('a', { do: one, undo: one, ...step }) })
    const tccWith = (limits: object) =>
      defineTcc('a', { input, participants: (all) => all.participant('a', { try: one, confirm: one, cancel: one, ...limits }) })
    const enqueue = (options: object) => enqueueSaga(open.database('stock'), saga, 'a', 1, { deployment: 'test', ...options })
    const receive = async (options: object) => {
      const { body } = await receiveCall({ headers: {}, transaction: (use) => use(open.database('stock')), handlers: {}, ...options })
      throw body
    }
    await expectRefusals([
      ['memory', (options: object) => memory('a', { tables, ...options }), 'faults', 'fault'],
      ['a table in memory', (options: object) => memory('a', { tables: { a: { key: 'id', ...options } } }), 'row', 'rows'],
      ['MemoryParticipant', (options: object) => new MemoryParticipant('a', stock.store, { tables, ...options }), 'faults', 'fault'],
      ['createCoordinator', (options: object) => createCoordinator({ deployment: 'a', databases: [], ...options }), 'timeout', 'timeoutMs'],
      ['transaction', (options) => coordinator.transaction(options, async () => {}), 'timeout', 'timeoutMs'],
      ['begin', (options) => coordinator.begin(options), 'timeout', 'timeoutMs'],
      ['enqueueSaga', enqueue, 'inputBytes', 'inputBytesMax'],
      ['receiveCall', receive, 'handler', 'handlers'],
      ['commit', (options) => open.commit(options), 'decided', 'decide'],
      ['memorySagaLog', (options) => memorySagaLog(options), 'faults', 'fault'],
      ['sqliteSagaLog', (options: object) => sqliteSagaLog({ file, ...options }).close(), 'timeout', 'timeoutMs'],
      ['createOrchestrator', (options: object) => createOrchestrator({ deployment: 'a', log, runs: [], ...options }), 'lease', 'leaseMs'],
      ['wait', (options) => orchestrator.wait(saga, 'a', options), 'singal', 'signal'],
      ['list', (options) => orchestrator.list(options), 'limits', 'limit'],
      ['parked', (options) => orchestrator.parked(options), 'limits', 'limit'],
      ['a step', sagaWith, 'timeout', 'timeoutMs'],
      ['undoLimits', (undoLimits) => sagaWith({ undoLimits }), 'timeout', 'timeoutMs'],
      ['tryLimits', (tryLimits) => tccWith({ tryLimits }), 'timeout', 'timeoutMs'],
      ['finishLimits', (finishLimits) => tccWith({ finishLimits }), 'timeout', 'timeoutMs'],
      ['createHttpClient', (options: object) => createHttpClient({ allow: ['http://a.example'], ...options }), 'timeout', 'timeoutMs'],
      ...methodCases((use) => coordinator.transaction({}, (tx) => use(tx.database('stock')))),
    ])
  })
})

it('a removed option is refused as unknown', async () => {
  const app = await testApp()
  const queue = closedAfter(createQueue({ engine: sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }) }))
  await queue.declare('mail')
  const stock = await memory('stock', { tables: {} }).connect()
  const coordinator = closedAfter(await createCoordinator({ deployment: 'test', databases: [stock], recovery: false }))
  const ofApp = ['queueWaitMsMax', 'queuedCommandsMax', 'queuedBytesMax', 'windowCommandsMax', 'windowBytesMax', 'lanes']
  const ofConsumer = ['leaseRetryMs', 'partitionsMax', 'unacknowledgedMax']
  const cases: readonly [what: string, call: (options: object) => unknown, removed: readonly string[]][] = [
    ['defineApp', (options) => defineApp({ name: 'a', commands: [], ...options }), ofApp],
    ['createServer', (options) => createServer(app, options), ['bulkRetryMs']],
    ['serve', (options) => serve(app, { port: 0, ...options }), ['bulkRetryMs']],
    ['the plugin', (options) => closedAfter(Fastify()).register(headrace, { app, ...options }), ['bulkRetryMs']],
    ['memcachedCache', (options) => memcachedCache(options), ['server']],
    ['createQueue', (options) => createQueue({ engine: queue.engine, ...options }), ['locks', 'companion']],
    ['run', (options) => queue.consumer.run('mail', () => {}, options), ofConsumer],
    ['runBatch', (options) => queue.consumer.runBatch('mail', () => {}, options), ofConsumer],
    ['transaction', (options) => coordinator.transaction(options, async () => {}), ['fences']],
    ['begin', (options) => coordinator.begin(options), ['fences']],
  ]
  for (const [what, call, removed] of cases)
    for (const option of removed)
      expect.soft(await thrownBy(() => call({ [option]: 2048 })), what).toMatchObject({ code: 'option-unknown', details: { option } })
})

it('the refusal of a companion queue says that the companion may still store messages', () => {
  const engine = closedAfter(sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }))
  expect(() => createQueue({ engine, companion: engine } as never)).toThrow('may still store delayed messages')
})

it('an unknown environment variable that looks like a limit is refused by an app, the plugin and the server', async () => {
  const app = await testApp()
  const option = 'HEADRACE_BODY_BYTE_MAX'
  afterTest(() => vi.unstubAllEnvs())
  vi.stubEnv(option, '2048')
  for (const call of [newApp, () => closedAfter(Fastify()).register(headrace, { app }), () => serve(app, { port: 0 })])
    expect.soft(await thrownBy(call), String(call)).toMatchObject({ code: 'option-unknown', details: { option } })
})

describe('a command fails without retries and emits no event', () => {
  it.each([
    [
      'with an unknown option in an event',
      { emit: [{ topic: 'sold', message: 1, delay: 600_000 }] },
      'option-unknown',
      "no option 'delay'",
    ],
    ['with an unknown option of accept()', { events: [{ topic: 'sold', message: 1 }] }, 'option-unknown', "no option 'events'"],
    ['with an event that is not in a list', { emit: { topic: 'sold', message: 1 } }, 'message-invalid', 'must emit a list'],
  ])('%s', async (_, options, code, text) => {
    const app = await testApp()
    expect(await app.submit(emit, options)).toMatchObject({ status: 'failed', code })
    expect(await app.deadLetters.list()).toMatchObject([{ attempts: 1, message: expect.stringContaining(text) }])
    expect(app.events).toEqual([])
  })
})

it('passing a name instead of a definition throws an error that explains the mistake', async () => {
  const app = await testApp()
  const orchestrator = closedAfter(createOrchestrator({ deployment: 'test', log: memorySagaLog(), runs: [saga] }))
  const cases: readonly [call: () => unknown, code: string][] = [
    [() => app.submit('emit' as never, {}), 'command-unknown'],
    [() => app.enqueue('emit' as never, {}), 'command-unknown'],
    [() => app.query('read' as never, {}), 'query-unknown'],
    [() => orchestrator.start('trip' as never, 'a', 1), 'saga-invalid'],
    [() => orchestrator.wait('trip' as never, 'a'), 'saga-invalid'],
    [() => enqueueSaga(app.database(db), 'trip' as never, 'a', 1, { deployment: 'test' }), 'saga-invalid'],
  ]
  for (const [call, code] of cases)
    expect.soft(await thrownBy(call), String(call)).toMatchObject({ code, message: expect.stringContaining('not its name') })
})
