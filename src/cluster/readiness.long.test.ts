/**
 * Tests that a node is ready only while a write would succeed. The node must detect the end of each problem without
 * receiving a command, because a load balancer sends no commands to an unready node.
 */
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { skipSuffix, fill, smallDisk, whyNoSmallDisk } from '../../test/crash/disk.ts'
import { codeOf, createNotesApp, temporaryFolder } from '../../test/support/apps.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { postgres } from '../databases/postgres/database.ts'
import { sqlite } from '../databases/sqlite/database.ts'
import { type App, accept, command, defineApp } from '../entries/index.ts'
import { postgresQueue } from '../components/queue/postgres/engine.ts'
import { urlWithServerErrors } from '../../test/support/queue/protocol-proxy.ts'
import { pause } from '../std/async/backoff.ts'
import { serverMissing, startPostgres } from '../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../test/support/tcp-proxy.ts'
import { connectClient, countingApp, createDatabase, nodes, resets, startApp } from '../../test/support/cluster/harness.ts'

const missing = serverMissing('postgres')
const noDisk = whyNoSmallDisk() ?? missing

const reasonOf = async ({ app }: { readonly app: App }): Promise<string> => (await app.status()).reason ?? 'ready'

/** Waits until the readiness reason of every given node matches `words`. A ready node has the reason 'ready'. */
async function expectReason(words: RegExp, ...all: { readonly app: App }[]): Promise<void> {
  await expect.poll(() => Promise.all(all.map(reasonOf))).toEqual(all.map(() => expect.stringMatching(words)))
}

async function behindProxy(url: string): Promise<{ readonly proxy: TcpProxy; readonly url: string }> {
  const through = new URL(url)
  const proxy = await TcpProxy.to(Number(through.port))
  onTestFinished(() => proxy.close())
  through.port = String(proxy.port)
  return { proxy, url: through.href }
}

const two = async (url: string) =>
  [await startApp(countingApp(url, { nodeName: 'a' })), await startApp(countingApp(url, { nodeName: 'b' }))] as const

const outages = [
  ['silent', 'hold'],
  ['gone', 'cut'],
] as const

describe.skipIf(missing !== null)('an owner and a standby', () => {
  it.each(outages)('are not ready while home is %s, but still report their status', async (_, fault) => {
    const { proxy, url } = await behindProxy(await createDatabase())
    const [a, b] = await two(url)
    // Store a waiting command, so that the counts in a status have to be read from the database server.
    const waits = await startApp(countingApp(url, { nodeName: 'c' }, true))
    resets.may = false
    onTestFinished(() => {
      resets.may = true
    })
    await waits.app.enqueue(waits.reset, {})
    await expectReason(/^ready$/, a, b, waits)
    proxy[fault]()
    await expectReason(/^Home (does not respond|does not accept writes: PostgreSQL 'counters')/, a, b, waits)
    expect((await waits.app.status()).counts.waiting).toBe(1)
    proxy.heal()
    await expectReason(/^ready$/, a, b, waits)
    await b.app.submit(b.add, { id: 'one' })
  })

  it("are not ready while home refuses the owner's writes", async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const grant = 'grant all on all tables in schema public, headrace to refused'
    await client.query(`create role refused login; grant usage on schema headrace to refused; ${grant}`)
    const [a, b] = await two(Object.assign(new URL(url), { username: 'refused' }).href)
    await client.query(`revoke insert on ${[3, 4, 5, 6, 7].map((n) => `headrace.headrace_outcome_${n}`).join()} from refused`)
    const outcome = b.app.submit(b.add, { id: 'one' })
    await expectReason(/keeps failing: .*headrace_outcome/, a, b)
    await client.query(grant)
    expect(await outcome).toMatchObject({ status: 'committed' })
    await expectReason(/^ready$/, a, b)
  })

  it('stay ready during a handover under load, and count each in-flight command exactly once', async () => {
    const [a, b] = await two(await createDatabase())
    const seen = new Set<string>()
    let least = 0
    let goesOn = true
    const pollStatus = async (): Promise<void> => {
      while (goesOn) {
        const [mine, other] = await Promise.all([a.app.status(), b.app.status()])
        seen.add(`${other.state} ${other.reason}`)
        least = Math.min(least, mine.inFlight, other.inFlight)
        await pause(1)
      }
    }
    const order = async (node: typeof a): Promise<void> => {
      while (goesOn) await node.app.submit(node.add, { id: 'one' })
    }
    const work = Promise.all([pollStatus(), ...[a, a, a, b, b, b].map(order)])
    await expect.poll(async () => (await nodes(a.app)).map(({ state }) => state)).toEqual(['ready', 'ready'])
    await a.app.link.operations.drain('a', true)
    await expect.poll(async () => (await nodes(b.app)).find(({ owner }) => owner)?.name).toBe('b')
    await a.app.submit(a.add, { id: 'one' })
    goesOn = false
    await work
    expect([...seen]).toEqual(['ready null'])
    expect([least, (await a.app.status()).inFlight, (await b.app.status()).inFlight]).toEqual([0, 0, 0])
  })
})

/**
 * Starts an app whose command inserts a large row, so that PostgreSQL must allocate new pages. Home is a SQLite file if
 * `withFileDatabase` is true, and the PostgreSQL database otherwise.
 */
async function filling(url: string, nodeName: string, withFileDatabase: boolean) {
  const big = postgres('big', { url, schema: 'create table if not exists item (id text primary key, note text)' })
  const participant = await big.connect()
  await participant.migrate()
  await participant.close()
  const put = command('item.put', {
    input: z.object({}),
    key: () => 'item',
    databases: withFileDatabase ? { big, small: sqlite('small') } : { big },
    timeoutMs: 20_000,
    async run({ id, databases }) {
      await databases.big.insertMany('item', [{ id, note: randomBytes(100_000).toString('hex') }])
      return accept()
    },
  })
  return startApp({ app: defineApp({ name: 'filling', nodeName, dataDir: temporaryFolder(), commands: [put] }), put })
}

it.skipIf(noDisk !== null)(
  `no node is ready while PostgreSQL's disk is full, even though small writes still succeed${skipSuffix(noDisk)}`,
  async () => {
    vi.stubEnv('TMPDIR', smallDisk(400 * 1024 ** 2, onTestFinished))
    const server = await startPostgres({ args: ['-c', 'max_wal_size=64MB', '-c', 'min_wal_size=32MB'] }).finally(() => vi.unstubAllEnvs())
    onTestFinished(() => server.stop())
    await (await connectClient(server.url)).query('create database beside')
    const owner = await filling(server.url, 'a', false)
    const standby = await filling(server.url, 'b', false)
    const single = await filling(Object.assign(new URL(server.url), { pathname: '/beside' }).href, 'c', true)
    for (const { app, put } of [standby, single]) await app.submit(put, {})
    const free = fill(server.directory, 0)
    for (const { app, put } of [standby, single]) expect(await codeOf(app.submit(put, {}))).toBe('disk-full')
    await expectReason(/^The node 'a', which owns home, cannot write\. PostgreSQL 'big' has no disk space left/, standby)
    // Wait long enough for the owners to attempt a probe write.
    await pause(2_000)
    for (const node of [owner, standby, single]) expect(await reasonOf(node)).toContain('has no disk space left')
    free()
    await expectReason(/^ready$/, owner, standby, single)
    for (const { app, put } of [standby, single]) await app.submit(put, {})
  },
)

const diskFullTrigger = `create function no_room() returns trigger language plpgsql as
      $$begin raise exception 'No space left on device' using errcode = '53100'; end$$`

const problemsOf = async ({ app }: { readonly app: App }) => (await app.link.operations.vitals())?.troubles

describe.skipIf(missing !== null)('a node with a database in addition to home', () => {
  it('does not write to that database while idle, and stays ready for other commands while it is unavailable', async () => {
    const direct = await newDatabase('postgres')
    const { proxy, url } = await behindProxy(await urlWithServerErrors(direct))
    const far = postgres('far', { url, schema: 'create table if not exists item (id text primary key)' })
    const participant = await far.connect()
    await participant.migrate()
    await participant.close()
    const shared = { input: z.object({}) }
    const near = command('near', { ...shared, key: () => 'near', databases: { small: sqlite('small') }, run: async () => accept() })
    const put = command('put', {
      ...shared,
      key: () => 'put',
      databases: { far },
      async run({ id, databases }) {
        await databases.far.insertMany('item', [{ id }])
        return accept()
      },
    })
    const commands = [near, put]
    const node = await startApp({ app: defineApp({ name: 'both', dataDir: temporaryFolder(), commands }) })
    const client = await connectClient(direct)
    // A transaction that locks or updates a row leaves its id in the row's `xmax` column.
    const locker = async () => (await client.query('select xmax::text from headrace.headrace_epoch')).rows
    const before = await locker()
    await pause(1_200)
    expect(await locker()).toEqual(before)
    proxy.hold()
    await expect.poll(() => problemsOf(node)).toEqual(['away'])
    expect(await reasonOf(node)).toBe('ready')
    expect(await node.app.link.operations.troubles()).toContainEqual(expect.objectContaining({ check: 'database', level: 'error' }))
    expect(await node.app.submit(near, {})).toMatchObject({ status: 'committed' })
    proxy.heal()
    await expect.poll(() => problemsOf(node)).toEqual([])
    await client.query(`${diskFullTrigger}; create trigger no_room before insert on item execute function no_room()`)
    const together = [node.app.submit(put, {}), node.app.submit(near, {})]
    expect([...(await Promise.all(together.map(codeOf))), await reasonOf(node)]).toEqual(['disk-full', 'nothing', 'ready'])
  })
})

describe('a single node is not ready', () => {
  it.skipIf(missing !== null)('while its command queue responds but cannot store commands', async () => {
    const url = await newDatabase('postgres')
    const queued = createNotesApp({ queuePartitions: 1, queueTimeoutMs: 1_000 })
    onTestFinished(() => queued.app.stop())
    await queued.app.start({ queue: postgresQueue({ url: await urlWithServerErrors(url) }) })
    const client = await connectClient(url)
    await client.query(diskFullTrigger)
    for (const table of ['message', 'status'])
      await client.query(`create trigger no_room before insert on headrace_queue_${table} execute function no_room()`)
    await codeOf(queued.app.submit(queued.run, { key: 'a', value: 1 }))
    // Wait long enough for the node to poll the queue's message count again.
    await pause(1_500)
    expect([await reasonOf(queued), await problemsOf(queued)]).toEqual([expect.stringContaining('no disk space'), ['full']])
    await client.query('drop function no_room cascade')
    await expectReason(/^ready$/, queued)
  })

  it.skipIf(missing !== null).each(outages)('while a database other than home, or its command queue, is %s', async (_, fault) => {
    const { proxy, url } = await behindProxy(await newDatabase('postgres'))
    const mixedApp = await filling(url, 'a', true)
    const queued = createNotesApp({ queuePartitions: 1 })
    onTestFinished(() => queued.app.stop())
    await queued.app.start({ queue: postgresQueue({ url }) })
    await expectReason(/^ready$/, mixedApp, queued)
    proxy[fault]()
    await expectReason(/'big'/, mixedApp)
    await expectReason(/^The command queue/, queued)
    expect(await problemsOf(queued)).toEqual(['away'])
    proxy.heal()
    await expectReason(/^ready$/, mixedApp, queued)
  })

  it('while another program holds a lock on its home', async () => {
    const n = await startApp(createNotesApp({ batchRetriesMax: 0 }))
    const other = new DatabaseSync(join(n.dataDir, 'book.sqlite'))
    onTestFinished(() => other.close())
    other.exec('begin immediate')
    expect(await codeOf(n.app.submit(n.run, { key: 'a', value: 1 }))).toBe('sql-busy')
    await expectReason(/'book'/, n)
    other.exec('rollback')
    await expectReason(/^ready$/, n)
  })
})
