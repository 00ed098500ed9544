/** Tests database server failures that look like an outage, but affect only some of the commands. */
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, codeOf, collectEvents, nextEvent, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { type AppOptions, accept, command, defineApp } from '../../entries/index.ts'
import { urlWithServerErrors } from '../../../test/support/queue/protocol-proxy.ts'
import { pause } from '../../std/async/backoff.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { freezeFor, useSteppedClock } from '../../../test/support/stepped-clock.ts'
import { homeProbeMs } from './outage.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'

const missing = serverMissing('postgres')
const skipped = missing === null ? '' : ` (${missing})`
const schema = `create table if not exists item (id text primary key);
  create or replace function fail(state text, said text) returns int language plpgsql as $$ begin raise exception '%', said using errcode = state; end $$`

const states = {
  locks: ['53200', 'out of shared memory'],
  sort: ['53100', 'could not write to file "base/pgsql_tmp/pgsql_tmp1.0": No space left on device'],
  table: ['53100', 'could not extend file "base/1/2": No space left on device'],
  conflict: ['40001', 'could not serialize access'],
  account: ['28000', 'not your order'],
  readOnly: ['25006', 'the books are closed'],
} as const
const input = z.object({
  key: z.string(),
  fault: z.enum(['locks', 'sort', 'table', 'conflict', 'session', 'account', 'readOnly']).optional(),
})

/** Starts an app on PostgreSQL. PostgreSQL is home, unless `withFile` adds a SQLite file to the app. */
async function shop(withFile: boolean, limits: AppOptions = {}) {
  const url = new URL(await newDatabase('postgres'))
  const direct = await postgres('stock', { url: url.href, schema }).connect()
  await direct.migrate()
  await direct.close()
  const admin = new pg.Client(url.href)
  await admin.connect()
  afterTest(() => admin.end())
  url.username = `of_${url.pathname.slice(1)}`
  await admin.query(`create role ${url.username} superuser login`)
  const alterAccount = (change: string) => admin.query(`alter role ${url.username} ${change}`)
  const proxy = await TcpProxy.to(Number(new URL(await urlWithServerErrors(url.href)).port))
  afterTest(() => proxy.close())
  url.port = String(proxy.port)
  const stock = postgres('stock', { url: url.href, schema, connectTimeoutMs: 1_500 })
  const file = sqlite('file', { schema: 'create table if not exists sale (id text primary key not null)' })
  const state = { isMended: false }
  const common = { input, key: ({ key }: { key: string }) => key, retries: 0, timeoutMs: 20_000 }
  const remote = command('remote', {
    ...common,
    databases: { stock },
    async run({ id, input: { fault }, databases }) {
      await databases.stock.insertMany('item', [{ id }])
      if (fault === undefined || state.isMended) return accept()
      if (fault === 'session') await databases.stock.sql`select pg_terminate_backend(pg_backend_pid())`
      else await databases.stock.sql`select fail(${states[fault][0]}, ${states[fault][1]})`
      return accept()
    },
  })
  const order: string[] = []
  const local = command('local', {
    ...common,
    databases: { file },
    async run({ id, databases }) {
      order.push(id)
      await databases.file.insertMany('sale', [{ id }])
      return accept()
    },
  })
  const commands = withFile ? [remote, local] : [remote]
  const app = await startForTest(
    defineApp({ name: 'shop', commands, dataDir: temporaryFolder(), retryBaseMs: 2, retryMaxMs: 50, ...limits }),
  )
  afterTest(() => proxy.heal())
  return { app, remote, local, proxy, state, order, alterAccount }
}

const committed = { status: 'committed' }

describe.skipIf(missing !== null).each(['PostgreSQL', 'a file'])(`with home in %s${skipped}`, { timeout: 60_000 }, (home) => {
  it.concurrent.each([
    ['is read-only', 'set default_transaction_read_only = on', 'reset all'],
    ['refuses their account', 'nologin', 'login'],
  ])('commands wait while their server %s, block no other commands, and do not become dead letters', async (_, change, undo) => {
    const { app, remote, local, proxy, alterAccount } = await shop(home === 'a file', { batchRetriesMax: 100, retryMaxMs: 200 })
    await alterAccount(change)
    proxy.drop()
    const receipt = home === 'a file' ? await app.enqueue(remote, { key: 'a' }) : null
    const outcome = receipt?.outcome() ?? app.submit(remote, { key: 'a' })
    await pause(500)
    if (home === 'a file') expect(await app.submit(local, { key: 'b' })).toMatchObject(committed)
    await alterAccount(undo)
    expect(await outcome).toMatchObject(committed)
    expect(await app.deadLetters.list()).toEqual([])
  })

  it.concurrent.each(['locks', 'sort', 'session', 'account', 'readOnly'] as const)(
    'only the command that causes a server error (%s) becomes a dead letter',
    async (fault) => {
      const { app, remote } = await shop(home === 'a file')
      const all = await Promise.all(['a', 'b', 'bad', 'c'].map((key) => app.enqueue(remote, key === 'bad' ? { key, fault } : { key })))
      const outcomes = await Promise.all(all.map((each) => each.outcome()))
      expect(outcomes.map(({ status }) => status)).toEqual(['committed', 'committed', 'failed', 'committed'])
      expect(await app.deadLetters.list()).toMatchObject([{ key: 'bad' }])
    },
  )

  it.each(['table', 'conflict'] as const)(
    'a command that is not the cause of its failure (%s) waits, and other commands proceed',
    async (fault) => {
      const { app, remote, state } = await shop(home === 'a file')
      const [bad, good] = await Promise.all([app.enqueue(remote, { key: 'bad', fault }), app.enqueue(remote, { key: 'good' })])
      expect(await good.outcome()).toMatchObject(committed)
      for (let batches = 0; batches < 3; batches++) await nextEvent('headrace:batch')
      state.isMended = true
      expect(await bad.outcome()).toMatchObject(committed)
      expect(await app.deadLetters.list()).toEqual([])
    },
  )
})

describe.skipIf(missing !== null)(`an unavailable database other than home${skipped}`, { timeout: 60_000 }, () => {
  it.concurrent.each(['cut', 'hold'] as const)('blocks only the commands that use it, and their keys (%s)', async (fault) => {
    const { app, remote, local, proxy, order } = await shop(true, { statementTimeoutMs: 1_000 })
    proxy[fault]()
    const receipt = await app.enqueue(remote, { key: 'a' })
    const behind = app.submit(local, { key: 'a' }, { id: 'behind' })
    const refused = codeOf(app.submit(remote, { key: 'b' }))
    for (const id of ['one', 'two']) expect(await app.submit(local, { key: 'c' }, { id })).toMatchObject(committed)
    expect(await refused).toBe('engine-unavailable')
    proxy.heal()
    expect([await receipt.outcome(), await behind]).toMatchObject([committed, committed])
    expect(order).toEqual(['one', 'two', 'behind'])
    expect(await app.deadLetters.list()).toEqual([])
  })

  it('uses up its retries only once, not for each batch of a backlog that is ahead of other commands', async () => {
    const { app, remote, local, proxy } = await shop(true, {
      batchCommandsMax: 2,
      memoryCommandsMax: 16,
      batchRetriesMax: 8,
      retryMaxMs: 100,
    })
    proxy.cut()
    const retries = collectEvents('headrace:retry')
    await Promise.all(Array.from({ length: 40 }, (_, key) => app.enqueue(remote, { key: String(key) })))
    expect(await app.submit(local, { key: 'a' })).toMatchObject(committed)
    // The limit allows for twenty batches of new commands, twenty batches of postponed commands, and the initial retries.
    expect(retries.length).toBeLessThan(80)
  })

  it('only delays its commands if the outage is short and no other commands are waiting', async () => {
    const { app, remote, proxy } = await shop(true, { batchRetriesMax: 100, retryMaxMs: 500 })
    proxy.cut()
    const outcome = app.submit(remote, { key: 'a' })
    await pause(300)
    proxy.heal()
    expect(await outcome).toMatchObject(committed)
  })
})

describe.skipIf(missing !== null)(`the delay before a batch is retried${skipped}`, { timeout: 20_000 }, () => {
  const aMinute = { retryBaseMs: 60_000, retryMaxMs: 60_000 }

  it('ends when home is available again', async () => {
    const { app, remote, proxy } = await shop(false, aMinute)
    proxy.cut()
    const outcome = app.submit(remote, { key: 'a' })
    await nextEvent('headrace:retry')
    await pause(1_500)
    proxy.heal()
    expect(await outcome).toMatchObject(committed)
  })

  it('ends if home recovered between the last attempt and the first probe', async () => {
    useSteppedClock()
    const { app, remote, proxy } = await shop(false, aMinute)
    proxy.cut()
    const outcome = app.submit(remote, { key: 'a' })
    await nextEvent('headrace:retry')
    // Skip the first delay. Without an early end, the second delay would outlast the test's timeout.
    const secondRetry = nextEvent('headrace:retry')
    while ((await withTimeout(secondRetry, 2 * homeProbeMs)) === timedOut) freezeFor(aMinute.retryMaxMs)
    proxy.heal()
    expect(await outcome).toMatchObject(committed)
  })

  it('is not shortened while home responds but refuses writes', async () => {
    const { app, remote, proxy, alterAccount } = await shop(false, aMinute)
    await alterAccount('set default_transaction_read_only = on')
    proxy.drop()
    await pause(200)
    const retries = collectEvents('headrace:retry')
    const refused = codeOf(app.submit(remote, { key: 'a' }))
    await nextEvent('headrace:retry')
    await pause(1_000)
    expect(retries).toHaveLength(1)
    await app.stop()
    await refused
  })
})
