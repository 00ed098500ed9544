import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, createNotesApp, startForTest, sendCommand, temporaryFolder } from '../../../test/support/apps.ts'
import { RemoteDatabase } from '../../../test/support/server-homes.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { type App, accept, command, defineApp } from '../../entries/index.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { listAttention } from '../attention/attention.ts'
import type { NodeStatus } from '../../link/contract.ts'
import { diagnose, type DiagnosedNode } from './app-health-diagnostics.ts'
import type { Finding } from '../../link/doctor-report-contract.ts'
import { nodeFindings } from './cluster-diagnostics.ts'
import { forward } from '../../link/forward.ts'

const examined = (app: App): DiagnosedNode => forward(() => app.link).operations
const problems = async (node: DiagnosedNode): Promise<Finding[]> =>
  (await diagnose(node)).findings.filter(({ remedy }) => remedy !== undefined)
const poisoned = { does: ({ value }: { value: number }) => (value === 13 ? 'throw' : 'accept'), onDeadLetter: 'block' } as const
const pollOptions = { timeout: 20_000 }

async function blockedByDeadLetter(dataDir = temporaryFolder()): Promise<App> {
  const { app } = createNotesApp({ ...poisoned, retries: 0, dataDir })
  await startForTest(app)
  await sendCommand(app, 'note.run', { key: 'a', value: 13 }).outcome
  await sendCommand(app, 'note.run', { key: 'a', value: 1 }).persisted()
  await expect.poll(() => app.deadLetters.blockedKeys(), pollOptions).toMatchObject([{ parked: 1 }])
  return app
}

test('reports the dead letter that blocks a key and its error, also after a restart, until it is dropped', async () => {
  const dataDir = temporaryFolder()
  const expected = [
    {
      check: 'blocked-keys',
      level: 'error',
      found: `The key "a", with 1 command waiting, is blocked by a dead letter of 'note.run': handler-failed: note 13 is poisoned.`,
      remedy: expect.stringContaining('headrace dlq redrive 1 '),
    },
    { check: 'dead-letters', level: 'error', found: expect.stringMatching(/^1 dead letter with .*note 13 is poisoned/) },
  ]
  const first = await blockedByDeadLetter(dataDir)
  expect(await problems(examined(first))).toMatchObject(expected)
  await first.stop()
  const app = await startForTest(createNotesApp({ ...poisoned, dataDir }).app)
  expect(await problems(examined(app))).toMatchObject(expected)
  await app.deadLetters.drop(1)
  await expect.poll(() => diagnose(examined(app)), pollOptions).toMatchObject({ ok: true, errors: 0, warnings: 0, unknown: 0 })
})

test('reports the error of commands that are being retried in one finding for all affected keys', async () => {
  const app = await startForTest(createNotesApp({ ...poisoned, retries: 1_000, retryBaseMs: 5_000 }).app)
  for (const key of ['a', 'b', 'c', 'd']) sendCommand(app, 'note.run', { key, value: 13 })
  await expect
    .poll(() => problems(examined(app)), pollOptions)
    .toMatchObject([
      { check: 'blocked-keys', found: expect.stringMatching(/"a", "b", "c" and 1 more.*being retried.*note 13 is poisoned/) },
    ])
})

test('groups errors that differ only in their ids, and suggests a redrive of only that group', async () => {
  const app = await startForTest(
    createNotesApp({ does: ({ value }) => (value % 1 === 0 ? 'throw' : 'accept'), onDeadLetter: 'block', retries: 0 }).app,
  )
  for (const key of ['x', 'y']) await sendCommand(app, 'note.batch', { key, value: 0.5 }).outcome
  for (const value of [1, 2, 3]) await sendCommand(app, 'note.run', { key: `k${value}`, value }).outcome
  expect(await problems(examined(app))).toMatchObject([
    { details: { count: 3 }, remedy: expect.stringMatching(/redrive --all --command note\.run --error 'note # is poisoned'$/) },
    { details: { count: 2 } },
    { found: '5 dead letters. 3 with errors like handler-failed: note 1 is poisoned.' },
  ])
})

test('counts the dead letters only once if they all have the same error', async () => {
  const app = await startForTest(createNotesApp({ does: () => 'throw', retries: 0 }).app)
  await sendCommand(app, 'note.run', { key: 'a', value: 1 }).outcome
  expect(await problems(examined(app))).toMatchObject([{ found: '1 dead letter with handler-failed: note 1 is poisoned.' }])
})

test('reports that events are waiting for an unavailable queue, until the queue recovers', async () => {
  let isUnavailable = true
  const append = async (messages: readonly unknown[]) => {
    if (isUnavailable) throw new HeadraceError('engine-unavailable', 'The broker is away.')
    return messages.map(() => 'kept')
  }
  const queue = {
    engine: 'memory',
    declare: async () => ({ partitions: 1, append, groups: async () => [] }),
    close: async () => {},
  } as never
  const place = command('place', {
    input: z.number(),
    key: () => 'k',
    databases: { shop: sqlite('shop', { schema: 'create table if not exists t (v integer)' }) },
    run: async () => accept({}, { emit: [{ topic: 'placed', message: 1 }] }),
  })
  const app = await startForTest(
    defineApp({ name: 'shop', commands: [place], dataDir: temporaryFolder(), events: { topics: { placed: {} }, queue } }),
  )
  await app.submit(place, 1)
  await expect
    .poll(() => problems(examined(app)), pollOptions)
    .toMatchObject([{ check: 'events', level: 'error', found: expect.stringMatching(/'placed'.*The broker is away.*1 event/) }])
  isUnavailable = false
  await expect.poll(() => problems(examined(app)), pollOptions).toEqual([])
})

test('reports the tenant that sends the most commands when commands are refused', async () => {
  const app = await startForTest(createNotesApp({ rates: { tenant: { commands: 2, seconds: 3_600 } } }).app)
  const send = (tenant: string) => sendCommand(app, 'note.run', { key: 'a', value: 1 }, { tenant }).outcome
  await Promise.allSettled([send('modest'), ...Array.from({ length: 30 }, () => send('greedy'))])
  expect(await problems(examined(app))).toContainEqual(
    expect.objectContaining({ check: 'tenants', level: 'error', found: expect.stringContaining('"greedy" 30 (28 refused), "modest" 1') }),
  )
})

test('reports a SQLite file that another process has locked, and a transaction that a database has not confirmed', async () => {
  const dataDir = temporaryFolder()
  const held = await startForTest(createNotesApp({ dataDir }).app)
  const other = new DatabaseSync(join(dataDir, 'book.sqlite'))
  afterTest(() => other.close())
  other.exec('pragma busy_timeout = 10000; begin immediate')
  const { outcome } = sendCommand(held, 'note.run', { key: 'a', value: 1 })

  const remote = new RemoteDatabase('wallet')
  const file = sqlite('file', { schema: 'create table if not exists item (id text primary key not null)' })
  const put = command('item.put', {
    input: z.object({}),
    key: () => 'all',
    databases: { file, wallet: remote.handle },
    async run({ id, databases }) {
      for (const database of Object.values(databases)) await database.insertMany('item', [{ id }])
      return accept()
    },
  })
  const doubting = await startForTest(defineApp({ name: 'doubting', commands: [put], dataDir: temporaryFolder() }))
  remote.fault = (call) => (call === 'commitPrepared' ? 'lost-before' : null)
  const confirmed = sendCommand(doubting, 'item.put', {}).outcome

  const first = async (app: App): Promise<string> => (await problems(examined(app))).map(({ check, found }) => `${check} ${found}`)[0] ?? ''
  await expect.poll(() => first(held), pollOptions).toMatch(/^home Another process has locked one of the app's SQLite files/)
  await expect.poll(() => first(doubting), pollOptions).toMatch(/^in-doubt 1 transaction .*'wallet'/)
  expect((await problems(examined(doubting))).filter(({ check }) => check === 'in-doubt')).toHaveLength(1)
  expect((await listAttention(forward(() => doubting.link).operations, 5)).flatMap(({ items }) => items)).toMatchObject([
    { name: 'wallet', message: expect.stringContaining("Bring back 'wallet'"), actions: [] },
  ])
  other.exec('rollback')
  remote.fault = () => null
  await Promise.all([outcome, confirmed])
  for (const app of [held, doubting]) await expect.poll(() => first(app), pollOptions).toBe('')
})

test('reports why an app is not running', async () => {
  expect(await diagnose(examined(createNotesApp().app))).toMatchObject({
    ok: false,
    findings: [{ check: 'process', level: 'error', found: expect.stringContaining('start') }, { level: 'unknown' }],
  })
})

test('reports a home without an owner, a node that is gone, and a node that is draining', () => {
  const node = (name: string, state: NodeStatus['state'], owner = false): NodeStatus => {
    return { name, state, owner, url: null, epoch: null, lag: 0, version: '1', silentMs: 7_000 }
  }
  const findingsOf = (...nodes: NodeStatus[]): string[] => nodeFindings(nodes).map(({ check, level }) => `${check} ${level}`)
  expect(findingsOf(node('a', 'ready', true), node('b', 'ready'))).toEqual(['owner ok', 'nodes ok'])
  expect(findingsOf(node('a', 'gone', true), node('b', 'ready'))).toEqual(['owner error', 'nodes error'])
  expect(findingsOf(node('a', 'draining'))).toEqual(['owner error', 'draining warn', 'nodes ok'])
})
