/** Tests several nodes that share a home in PostgreSQL. The tests use the home directly, without an app. */
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import type { Home, HomeOptions } from '../contract.ts'
import { entryOf, outcomeOf, recordOf } from '../../../test/support/home/harness.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { nodeInfo as about } from '../../../test/support/cluster/node-info.ts'
import type { SharedHome } from '../cluster-contract.ts'
import { shareHome } from '../open.ts'
import { invalidatedSince } from './cluster-statements.ts'

const missing = serverMissing('postgres')

/** Creates a migrated home that has no owner yet, and returns its options. */
async function newHome(url?: string): Promise<HomeOptions> {
  const options = homeAt(url ?? (await newDatabase('postgres')))
  const participant = await (options.databases[0] as ParticipantHandle).connect()
  await participant.migrate()
  await participant.close()
  return options
}

function homeAt(url: string): HomeOptions {
  return {
    app: 'shop',
    dataDir: '.',
    databases: [postgres('stock', { url })],
    home: 'stock',
    // This is longer than the test's timeout. Home is available, so no call should wait for it.
    databaseWaitMs: 3_600_000,
    statementTimeoutMs: 30_000,
    outcomeRetentionMs: 60_000,
    queue: null,
  }
}

async function joined(options: HomeOptions, name: string, incarnation = name): Promise<SharedHome> {
  const node = (await shareHome(options, { name, life: incarnation })) as SharedHome
  onTestFinished(() => node.close())
  await node.join(about)
  return node
}

async function behindProxy(direct: string): Promise<{ readonly proxy: TcpProxy; readonly url: string }> {
  const url = new URL(direct)
  const proxy = await TcpProxy.to(Number(url.port))
  onTestFinished(() => proxy.close())
  url.port = String(proxy.port)
  return { proxy, url: url.href }
}

/** Opens a direct connection to the home database, bypassing Headrace. */
async function connected(url: string): Promise<pg.Client> {
  const admin = new pg.Client(url)
  onTestFinished(() => admin.end())
  await admin.connect()
  return admin
}

/** Selects the sessions in this database that are waiting for any lock. */
const waiting = `select 1 from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'`

/** Blocks the commit of any node that takes over home, until `goOn` is called. */
async function holdTaking(admin: pg.Client): Promise<{ goOn(): Promise<unknown> }> {
  await admin.query(`
    create function hold_taking() returns trigger language plpgsql as $$ begin perform pg_advisory_xact_lock(1); return null; end $$;
    create constraint trigger hold_taking after update on headrace.headrace_home deferrable initially deferred
      for each row when (new.owner <> old.owner) execute function hold_taking();
    select pg_advisory_lock(1)`)
  return { goOn: () => admin.query('select pg_advisory_unlock(1)') }
}

/**
 * Joins two nodes to a new home. Returns one function per node, which opens home based on the cluster state that the
 * node saw after joining.
 */
async function twoNodes(): Promise<(() => Promise<Home>)[]> {
  const options = await newHome()
  const nodes = [await joined(options, 'a'), await joined(options, 'b')]
  const seen = await Promise.all(nodes.map((node) => node.heartbeat(about)))
  return nodes.map((node, index) => async () => {
    const home = await node.open(options, seen[index] as (typeof seen)[number])
    onTestFinished(() => home.close())
    return home
  })
}

describe.skipIf(missing !== null)(`when two nodes open the same home${skipSuffix(missing)}`, () => {
  it('the later node fails immediately with home-taken', async () => {
    const [first, second] = await twoNodes()
    await first?.()
    await expect(second?.()).rejects.toMatchObject({ code: 'home-taken' })
  })

  it('concurrently, one node becomes the owner and the other fails with home-taken', async () => {
    const opened = await Promise.allSettled((await twoNodes()).map((open) => open()))
    expect(opened.flatMap((each) => (each.status === 'rejected' ? [(each.reason as { code: string }).code] : []))).toEqual(['home-taken'])
  })
})

describe.skipIf(missing !== null)(`an owner that resumes while another node is taking over home${skipSuffix(missing)}`, () => {
  const owned = async () => {
    const url = await newDatabase('postgres')
    const options = await newHome(url)
    const [owner, other] = [await joined(options, 'a'), await joined(options, 'b')]
    const home = await owner.open(options, await owner.heartbeat(about))
    onTestFinished(() => home.close())
    const seen = await other.heartbeat(about)
    return { owner, admin: await connected(url), take: () => other.open(options, seen) }
  }

  it('stays the owner if its heartbeat arrives first', async () => {
    const { owner, admin, take } = await owned()
    await admin.query('begin; select 1 from headrace.headrace_home for update')
    const taking = codeOf(take())
    await expect.poll(async () => (await admin.query(waits)).rows).toHaveLength(1)
    expect((await owner.heartbeat(about)).ownership?.node).toBe('a')
    await admin.query('commit')
    expect(await taking).toBe('home-taken')
  })

  it('learns of the new owner if the takeover came first', async () => {
    const { owner, admin, take } = await owned()
    const { goOn } = await holdTaking(admin)
    const taking = take()
    await expect.poll(async () => (await admin.query(waiting)).rows).toHaveLength(1)
    const heartbeat = owner.heartbeat(about)
    await expect.poll(async () => (await admin.query(waiting)).rows).toHaveLength(2)
    await goOn()
    const home = await taking
    onTestFinished(() => home.close())
    expect((await heartbeat).ownership?.node).toBe('b')
  })
})

/** Selects the lock requests that are blocked by the session that runs this query. */
const waits = 'select 1 from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))'

describe.skipIf(missing !== null)(`a node that is paused while it takes over home${skipSuffix(missing)}`, () => {
  it('does not block other nodes from taking over', { timeout: 60_000 }, async () => {
    const direct = await newDatabase('postgres')
    const options = await newHome(direct)
    const { proxy, url } = await behindProxy(direct)
    const [frozen, other] = [await joined(homeAt(url), 'a'), await joined(options, 'b')]
    await (await other.open(options, await other.heartbeat(about))).close()
    const admin = await connected(direct)
    await admin.query('begin; select 1 from headrace.headrace_home for update')
    const taking = codeOf(frozen.open(homeAt(url), await frozen.heartbeat(about)))
    await expect.poll(async () => (await admin.query(waits)).rows).toHaveLength(1)
    proxy.hold()
    await admin.query('commit')
    const home = await other.open(options, await other.heartbeat(about))
    onTestFinished(() => home.close())
    proxy.heal()
    expect(await taking).toBe('home-taken')
  })

  it('still becomes the owner if no other node has taken over', { timeout: 60_000 }, async () => {
    const direct = await newDatabase('postgres')
    const options = await newHome(direct)
    const { proxy, url } = await behindProxy(direct)
    const node = await joined(homeAt(url), 'a')
    await (await node.open(options, await node.heartbeat(about))).close()
    const admin = await connected(direct)
    const begun = `select 1 from pg_stat_activity where datname = current_database() and state <> 'idle' and pid <> pg_backend_pid()`
    await admin.query('begin; select 1 from headrace.headrace_home for update')
    const taking = node.open({ ...homeAt(url), databaseWaitMs: 0 }, await node.heartbeat(about))
    await expect.poll(async () => (await admin.query(waits)).rows).toHaveLength(1)
    proxy.hold()
    await admin.query('commit')
    // The server terminates the paused node's session after one second.
    await expect.poll(async () => (await admin.query(begun)).rows).toHaveLength(0)
    proxy.heal()
    await (await taking).close()
  })
})

describe.skipIf(missing !== null)(`a node that has lost its session${skipSuffix(missing)}`, () => {
  it('opens only one new session, even for several concurrent heartbeats', async () => {
    const { proxy, url } = await behindProxy(await newDatabase('postgres'))
    const node = await joined(await newHome(url), 'a')
    proxy.cut()
    expect(await codeOf(node.heartbeat(about))).toBe('engine-unavailable')
    proxy.heal()
    await Promise.all([1, 2, 3].map(() => node.heartbeat(about)))
    expect(proxy.connections).toBe(1)
  })
})

describe.skipIf(missing !== null)(`a node that takes over home${skipSuffix(missing)}`, () => {
  it('knows that the previous owner closed home cleanly, even if the response to its commit is lost', async () => {
    const direct = await newDatabase('postgres')
    await newHome(direct)
    const { proxy, url } = await behindProxy(direct)
    const options = homeAt(url)
    const node = await joined(options, 'a')
    await (await node.open(options, await node.heartbeat(about))).close()
    const admin = await connected(direct)
    const { goOn } = await holdTaking(admin)
    const taking = node.open(options, await node.heartbeat(about))
    await expect.poll(async () => (await admin.query(waiting)).rows).toHaveLength(1)
    proxy.drop()
    await goOn()
    const home = await taking
    onTestFinished(() => home.close())
    expect(home.interrupted).toBe(false)
  })

  it('gives up with home-taken when another session keeps the home row locked for a long time', async () => {
    const url = await newDatabase('postgres')
    await newHome(url)
    const options = { ...homeAt(url), databaseWaitMs: 0 }
    const node = await joined(options, 'a')
    await (await node.open(options, await node.heartbeat(about))).close()
    await (await connected(url)).query('begin; select 1 from headrace.headrace_home for update')
    expect(await codeOf(node.open(options, await node.heartbeat(about)))).toBe('home-taken')
  })
})

describe.skipIf(missing !== null)(`an owner that has lost its session${skipSuffix(missing)}`, () => {
  it('counts as alive again, even if another node was probing its advisory lock when it reconnected', async () => {
    const url = await newDatabase('postgres')
    const options = await newHome(url)
    const [owner, other] = [await joined(options, 'a'), await joined(options, 'b')]
    const home = await owner.open(options, await owner.heartbeat(about))
    onTestFinished(() => home.close())
    const [admin, observer] = [await connected(url), await connected(url)]
    // Restrict the statement to this database, because other tests use the same server.
    const here = '(select oid from pg_database where datname = current_database())'
    await admin.query(
      `select pg_terminate_backend(pid) from pg_locks where locktype = 'advisory' and mode = 'ExclusiveLock' and database = ${here}`,
    )
    await observer.query('begin')
    const lockQuery = `select pg_try_advisory_xact_lock_shared(hashtextextended(owner, 4712)) as free from headrace.headrace_home`
    await expect.poll(async () => (await observer.query(lockQuery)).rows).toEqual([{ free: true }])
    await owner.heartbeat(about).catch(() => owner.heartbeat(about))
    await observer.query('commit')
    await owner.heartbeat(about)
    expect((await other.heartbeat(about)).ownership?.ended).toBe(false)
  })
})

describe.skipIf(missing !== null)(`an owner whose last commit was lost in a database failover${skipSuffix(missing)}`, () => {
  it('invalidates the whole cache exactly once, including results that were not checked against home since', async () => {
    const url = await newDatabase('postgres')
    const options = await newHome(url)
    const owner = await joined(options, 'a')
    const home = await owner.open(options, await owner.heartbeat(about))
    onTestFinished(() => home.close())
    const { seen } = await owner.invalidatedSince(null)
    await (await home.begin([], [])).commit(recordOf({ outcomes: [outcomeOf(entryOf(1))] }))
    expect((await owner.invalidatedSince(seen)).keys).toEqual([])
    await (await connected(url)).query('update headrace.headrace_home set batch = batch - 1')
    expect((await owner.invalidatedSince(seen)).keys).toBeNull()
    // Simulate a cache that failed to clear itself, and therefore repeats its previous query.
    const lost = await owner.invalidatedSince(seen)
    expect(lost.keys).toBeNull()
    const next = await owner.invalidatedSince(lost.seen)
    expect(next.keys).toEqual([])
    expect((await owner.invalidatedSince(next.seen)).keys).toEqual([])
    // Results that were cached after a check against the previous server may come from batches that the current server never received.
    expect((await owner.invalidatedSince({ ...next.seen, server: 'the one before' })).keys).toBeNull()
  })
})

describe.skipIf(missing !== null)(`a draining node${skipSuffix(missing)}`, () => {
  it('keeps draining after its owner process restarts, and stops draining when the whole node restarts', async () => {
    const options = await newHome()
    const draining = async (node: SharedHome): Promise<unknown> => (await node.heartbeat(about)).nodes.map((each) => each.draining)
    const first = await joined(options, 'a', 'life 1')
    expect(await first.drain('a', true)).toBe(true)
    expect(await draining(first)).toEqual([true])
    expect(await draining(await joined(options, 'a', 'life 1'))).toEqual([true])
    expect(await draining(await joined(options, 'a', 'life 2'))).toEqual([false])
  })
})

it.skipIf(missing !== null)(`a node discards a read-only session, and resumes its heartbeats${skipSuffix(missing)}`, async () => {
  const direct = await newDatabase('postgres')
  const { proxy, url } = await behindProxy(direct)
  const node = await joined(await newHome(url), 'a')
  const admin = await connected(direct)
  const database = new URL(direct).pathname.slice(1)
  const heartbeatResult = (): Promise<unknown> => node.heartbeat(about).then(() => 'a heartbeat', String)
  await admin.query(`alter database ${database} set default_transaction_read_only = on`)
  proxy.drop()
  await expect.poll(heartbeatResult).toMatch(/read-only/)
  await admin.query(`alter database ${database} reset default_transaction_read_only`)
  expect(await heartbeatResult()).toBe('a heartbeat')
})

it.skipIf(missing !== null)(`the invalidations of a home without statistics are read without JIT${skipSuffix(missing)}`, async () => {
  const url = await newDatabase('postgres')
  await newHome(url)
  const client = new pg.Client(url)
  onTestFinished(() => client.end())
  await client.connect()
  const { rows } = await client.query(`explain (format json) ${invalidatedSince(0).text}`, [0, 'tagging key'])
  // 100,000 is the default of `jit_above_cost`.
  expect(rows[0]['QUERY PLAN'][0].Plan['Total Cost']).toBeLessThan(100_000)
})
