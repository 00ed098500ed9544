/** Tests on every engine that a query with `tables` reads one snapshot of each database, and gives its connections back. */
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, codeOf, startForTest, temporaryFolder } from '../../test/support/apps.ts'
import { type Engine, openDatabase, type TestDatabase } from '../../test/support/tables.ts'
import { serverMissing, startPgbouncer } from '../../test/support/dev-servers/servers.ts'
import { postgres } from '../entries/postgres.ts'
import { accept, command, type DatabaseHandle, defineApp, query, table } from '../entries/index.ts'
import { TcpProxy } from '../../test/support/tcp-proxy.ts'
import { openReaders } from './open-query-readers.ts'

const schema = 'create table if not exists account (id integer primary key not null, cents integer not null)'
const transfer = 'update account set cents = cents + case id when 1 then -1 else 1 end'

// biome-ignore lint/suspicious/noExplicitAny: each test uses other tables and databases
type Load = (sources: any) => unknown

async function openBank(engine: Engine, name = 'bank', mapUrl?: (url: string) => Promise<string>): Promise<TestDatabase> {
  const bank = await openDatabase(engine, schema, name, mapUrl)
  if (engine === 'sqlite') await bank.runExternal(schema)
  await bank.runExternal('insert into account values (1, 500), (2, 500)')
  return bank
}

/** Returns a function that runs its argument as a query. The query has the database `bank`, and unless it is 'plain' the table `accounts`. */
async function startQueries(bank: DatabaseHandle) {
  const loads: Load[] = []
  const accounts = table(bank, 'account').key('id')
  const definition = {
    input: z.int(),
    tables: { accounts },
    databases: { bank },
    load: (at: number, sources: object) => loads[at]?.(sources),
  }
  const queries = {
    patient: query('patient', { ...definition, timeoutMs: 15_000 }),
    hasty: query('hasty', { ...definition, timeoutMs: 100 }),
    keyed: query('keyed', { ...definition, timeoutMs: 15_000, key: String }),
    plain: query('plain', { input: z.int(), databases: { bank }, load: definition.load }),
  }
  const touch = command('touch', { input: z.int(), key: (id) => id, tables: { accounts }, run: () => accept() })
  const app = await startForTest(
    defineApp({ name: 'bank', commands: [touch], queries: Object.values(queries), dataDir: temporaryFolder() }),
  )
  return (load: Load, kind: keyof typeof queries = 'patient') =>
    app.query(queries[kind] as typeof queries.patient, loads.includes(load) ? loads.indexOf(load) : loads.push(load) - 1)
}

type Ask = Awaited<ReturnType<typeof startQueries>>

/** Returns a `load` that adds up both accounts, and waits for `between` after the first. */
const sumAround =
  (between: () => unknown): Load =>
  async ({ accounts }) => {
    const first = await accounts.get(1)
    await between()
    return first.cents + (await accounts.get(2)).cents
  }

const nested = (ask: Ask, depth: number, innermost: () => unknown): Load =>
  sumAround(depth === 1 ? innermost : async () => expect(await ask(nested(ask, depth - 1, innermost))).toBe(1_000))

const distinctResults = async (count: number, run: () => Promise<unknown>): Promise<unknown[]> => [
  ...new Set(await Promise.all(Array.from({ length: count }, run))),
]

async function openWithReaders(readersMax: number): Promise<TestDatabase> {
  let url = ''
  const { runExternal } = await openBank('postgres', 'bank', async (own) => (url = own))
  return { handle: postgres('bank', { url, readersMax }), runExternal }
}

const setups: Record<string, () => Promise<TestDatabase>> = {
  sqlite: () => openBank('sqlite'),
  postgres: () => openBank('postgres'),
  mariadb: () => openBank('mariadb'),
  pgbouncer: () =>
    openBank('postgres', 'bank', async (postgresUrl) => {
      const pooler = await startPgbouncer({ postgresUrl, sessionsMax: 10 })
      afterTest(() => pooler.stop())
      return pooler.url
    }),
  async "the user's pool"() {
    let connectionString = ''
    const { runExternal } = await openBank('postgres', 'bank', async (url) => (connectionString = url))
    const pool = new pg.Pool({ connectionString, max: 6 })
    afterTest(() => pool.end())
    return { handle: postgres('bank', { pool }), runExternal }
  },
}

const missing = serverMissing('postgres') ?? serverMissing('mariadb') ?? serverMissing('pgbouncer')

describe.skipIf(missing !== null)(`a query with tables${missing === null ? '' : ` (${missing})`}`, () => {
  test.each(Object.entries(setups))('reads one snapshot, and releases it however the query ends: %s', async (name, open) => {
    const { handle, runExternal } = await open()
    const ask = await startQueries(handle)
    const balances = await ask(async ({ accounts, bank }) => {
      const first = await accounts.get(1)
      await runExternal(transfer)
      const second = await accounts.get(2)
      const wave = await Promise.allSettled([accounts.get(2), bank.sql`select missing from account`, accounts.find({ cents: 500 })])
      const [bySql] = await bank.sql`select cents from account where id = 2`
      return [first.cents, second.cents, bySql.cents, wave.map(({ status }) => status), (await accounts.find({ cents: 500 })).length]
    })
    expect(balances).toEqual([500, 500, 500, ['fulfilled', 'rejected', 'fulfilled'], 2])

    // Each kind of ending occurs more often than there are connections.
    const endings = (load: Load, kind?: 'hasty') => Promise.all(Array.from({ length: 20 }, () => codeOf(ask(load, kind))))
    const throwing: Load = async ({ accounts }) => {
      await accounts.get(1)
      throw new Error(String(accounts.get(2)))
    }
    expect(new Set(await endings(throwing))).toEqual(new Set(['query-failed']))
    expect(new Set(await endings(({ bank }) => bank.sql`select missing from account`))).toEqual(new Set(['sql-failed']))
    // Nothing awaits the first failure, and it must not terminate the process.
    expect(await codeOf(ask(({ accounts }) => [accounts.find({ missing: 1 }), accounts.find({ missing: 2 })][1]))).toBe('sql-failed')
    const late = Promise.withResolvers<void>()
    const hanging: Load = async ({ accounts }) => {
      await accounts.get(1)
      await late.promise
      await accounts.get(2)
    }
    expect(new Set(await endings(hanging, 'hasty'))).toEqual(new Set(['query-timeout']))
    late.resolve()

    await runExternal(transfer)
    const fresh = await Promise.all(Array.from({ length: 20 }, () => ask(async ({ accounts }) => (await accounts.get(1)).cents)))
    expect(new Set(fresh)).toEqual(new Set([498]))
    // These statements wait for every open snapshot.
    if (name === 'sqlite') expect(await runExternal('pragma wal_checkpoint(truncate)')).toMatchObject([{ busy: 0 }])
    else await runExternal('alter table account add column note integer')
    expect(await ask(({ accounts }) => accounts.get(2))).toMatchObject({ cents: 502 })
  })

  test('keeps its settings after a failed read, and passes them to no other query', async () => {
    const { handle, runExternal } = await openBank('postgres')
    await runExternal('create schema other; create table other.account as select 1 as id, 7 as cents')
    const ask = await startQueries(handle)
    const cents = await ask(async ({ accounts, bank }) => {
      const [before, , after] = await Promise.all([
        accounts.get(1),
        bank.sql`select set_config('search_path', 'other', false)`,
        accounts.get(1),
      ])
      await bank.sql`select 1 / 0`.catch(() => {})
      return [before.cents, after.cents, (await accounts.get(1)).cents]
    })
    expect(cents).toEqual([500, 7, 7])
    const others = await Promise.all(Array.from({ length: 8 }, () => ask(async ({ accounts }) => (await accounts.get(1)).cents)))
    expect(new Set(others)).toEqual(new Set([500]))
  })

  test.each(['postgres', 'mariadb'] as const)('needs no round trip to begin, and fails if its connection is lost: %s', async (engine) => {
    const proxies: TcpProxy[] = []
    const { handle } = await openBank(engine, 'bank', async (url) => {
      const proxied = new URL(url)
      const proxy = await TcpProxy.to(Number(proxied.port))
      afterTest(() => proxy.close())
      proxies.push(proxy)
      proxied.port = String(proxy.port)
      return proxied.href
    })
    const [proxy] = proxies as [TcpProxy]
    const readers = await openReaders({ dataDir: temporaryFolder(), databases: [handle], statementTimeoutMs: 5_000 })
    afterTest(() => readers.close())
    await readers.database('bank').selectIn('account', 'id', [1])
    const requests: string[] = []
    proxy.beforeEachPiece(({ direction, data }) => {
      if (direction === 'up') requests.push(String(data))
    })
    const snapshots = readers.openRun({ hasSnapshots: true, timeoutMs: 5_000, rank: null })
    const read = (id: number) => snapshots.database('bank').selectIn('account', 'id', [id])
    await Promise.all([read(1), read(2)])
    // MySQL may first have to check that the server is not read-only.
    expect(requests.filter((request) => !request.includes('@@global.read_only'))).toHaveLength(engine === 'postgres' ? 1 : 2)
    proxy.drop()
    expect([await codeOf(read(1)), await codeOf(read(1))]).toEqual(['engine-unavailable', 'engine-unavailable'])
    snapshots.close()
  })

  test.each(['sqlite', 'mariadb'] as const)('does not deadlock if it awaits another query between its reads: %s', async (engine) => {
    const { handle, runExternal } = await openBank(engine)
    const ask = await startQueries(handle)
    const inner: Load = async ({ accounts }) => (await accounts.get(1)) && sleep(25).then(() => accounts.get(2))
    const outer: Load = async ({ accounts }) => {
      const first = await accounts.get(1)
      await Promise.all([ask(inner), ask(inner)])
      await runExternal(transfer)
      return first.cents + (await accounts.get(2)).cents
    }
    expect(new Set(await Promise.all(Array.from({ length: engine === 'sqlite' ? 17 : 6 }, () => ask(outer))))).toEqual(new Set([1_000]))
  })

  test('lets a run finish that has lost its snapshot, with its settings, and only then runs again', async () => {
    const { handle, runExternal } = await openWithReaders(1)
    await runExternal('create schema other; create table other.account as select 1 as id, 7 as cents')
    const ask = await startQueries(handle)
    const [hasRead, hasYielded] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const steps: unknown[] = []
    const losing = ask(async ({ accounts, bank }) => {
      steps.push('start')
      await bank.sql`select set_config('search_path', 'other', false)`
      hasRead.resolve()
      await hasYielded.promise
      steps.push((await accounts.get(1)).cents)
      if (steps.length === 2) throw new Error('The error of a discarded run.')
      return 'second'
    })
    await hasRead.promise
    await ask(({ accounts }) => accounts.get(1))
    hasYielded.resolve()
    expect([await losing, steps]).toEqual(['second', ['start', 7, 'start', 7]])
  })

  test('can still read after it has ended or timed out, and does not run again', async () => {
    const ask = await startQueries((await openBank('sqlite')).handle)
    const late = Promise.withResolvers<void>()
    const reads: unknown[] = []
    const readLate: Load = async ({ accounts }) => reads.push(await late.promise.then(() => accounts.get(2)))
    await ask((sources) => [readLate(sources)].length)
    // One more than there are connections, so some runs lose their snapshots, and some may still wait for a connection.
    const hanging: Load = async (sources) => (await sources.accounts.get(1)) && readLate(sources)
    expect(await distinctResults(17, () => codeOf(ask(hanging, 'hasty')))).toEqual(['query-timeout'])
    late.resolve()
    await expect.poll(() => reads.length).toBe(18)
    await sleep(20)
    expect(reads).toEqual(Array(18).fill({ id: 2, cents: 500 }))
  })

  test('can be nested as deep as it has connections', async () => {
    const { handle, runExternal } = await openBank('mariadb')
    const ask = await startQueries(handle)
    const load = nested(ask, 4, () => runExternal(transfer))
    expect(await distinctResults(5, () => ask(load))).toEqual([1_000])
  })

  test('may await a query whose load other callers share, or a query without tables', async () => {
    const ask = await startQueries((await openWithReaders(2)).handle)
    const [hasRead, isShared] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const shared = sumAround(() => {
      hasRead.resolve()
      return isShared.promise
    })
    const loading = ask(shared, 'keyed')
    await hasRead.promise
    // These two queries take both connections, so the first runs of `sharing` and `shared` are lost.
    const takeBoth = () => ask(({ accounts }) => accounts.get(1).then(() => ask(({ accounts }) => accounts.get(1).then(() => sleep(25)))))
    let runs = 0
    const sharing = sumAround(() => (++runs === 1 ? takeBoth() : Promise.all([ask(shared, 'keyed'), Promise.resolve(isShared.resolve())])))
    expect([await ask(sharing), await loading, runs]).toEqual([1_000, 1_000, 2])

    const plain: Load = ({ bank }) => bank.sql`select 1`
    expect(await distinctResults(2, () => ask(sumAround(() => ask(plain, 'plain'))))).toEqual([1_000])
  })

  test('blocks no other query while its second run waits before the first read', async () => {
    const ask = await startQueries((await openBank('sqlite')).handle)
    const slow = sumAround(() => sleep(25))
    const [isWaiting, lock] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    let waiting = 0
    const locking =
      (runs = 0): Load =>
      async (sources) => {
        if (++runs === 2 && ++waiting === 15) isWaiting.resolve()
        if (runs > 1) await lock.promise
        return slow(sources)
      }
    const blocked = distinctResults(48, () => ask(locking()))
    await isWaiting.promise
    expect(await distinctResults(20, () => ask(slow))).toEqual([1_000])
    lock.resolve()
    expect(await blocked).toEqual([1_000])
  })

  test('is refused if the queries that await it hold all connections', async () => {
    const ask = await startQueries((await openWithReaders(2)).handle)
    const refusal = { code: 'query-failed', message: expect.stringMatching(/nested too deeply.*'bank' \(2\).*before the first read/) }
    await expect(ask(nested(ask, 3, () => null))).rejects.toMatchObject(refusal)
    await expect(ask(nested(ask, 2, () => ask(({ bank }) => bank.sql`select 1`, 'plain')))).rejects.toMatchObject(refusal)
    expect(await ask(nested(ask, 2, () => null))).toBe(1_000)
  })

  test('gets its original input if it runs again, and may await a query on two databases', async () => {
    const [a, b] = [
      table((await openBank('sqlite', 'a')).handle, 'account').key('id'),
      table((await openBank('sqlite', 'b')).handle, 'account').key('id'),
    ]
    const inner = query('inner', { input: z.null(), tables: { a, b }, load: (_, { a, b }) => Promise.all([a.get(1), b.get(1)]) })
    const outer = query('outer', {
      input: z.array(z.int()),
      tables: { a },
      async load(ids, { a }): Promise<number> {
        let count = 0
        while (ids.length > 0) {
          if ((await a.get(ids.shift() as number)) !== null) count += 1
          await app.query(inner, null)
        }
        return count
      },
    })
    const touch = command('touch', { input: z.int(), key: (id) => id, tables: { a, b }, run: () => accept() })
    const app = await startForTest(defineApp({ name: 'two', commands: [touch], queries: [inner, outer], dataDir: temporaryFolder() }))
    expect(new Set(await Promise.all(Array.from({ length: 40 }, () => app.query(outer, [1, 2]))))).toEqual(new Set([2]))
  })

  test('does not deadlock with queries that read the same databases in another order', async () => {
    const databases = { a: (await openBank('sqlite', 'a')).handle, b: (await openBank('sqlite', 'b')).handle }
    const tables = { a: table(databases.a, 'account').key('id'), b: table(databases.b, 'account').key('id') }
    const both = query('both', {
      input: z.boolean(),
      tables,
      load: async (isReversed, { a, b }) => (await (isReversed ? b : a).get(1)) && (await (isReversed ? a : b).get(1)) && 'read',
    })
    const touch = command('touch', { input: z.int(), key: (id) => id, tables, run: () => accept() })
    const app = await startForTest(defineApp({ name: 'two', commands: [touch], queries: [both], dataDir: temporaryFolder() }))
    let count = 0
    expect(await distinctResults(100, () => app.query(both, count++ % 2 === 0))).toEqual(['read'])
  })
})
