/**
 * Tests that home keeps its guarantees in unusual PostgreSQL setups: behind PgBouncer in transaction mode, with
 * serializable transactions, and with a server that stops responding.
 */
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { serverMissing, startPgbouncer, type Server } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { homeConformance } from '../../../test/support/home/conformance.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { newStore, store } from '../../../test/support/home/postgres/homes.ts'

const withoutPostgres = serverMissing('postgres')
const missing = withoutPostgres ?? serverMissing('pgbouncer')

describe.skipIf(missing !== null)(`behind PgBouncer${skipSuffix(missing)}`, { timeout: 120_000 }, () => {
  const poolers: Server[] = []
  afterAll(async () => {
    for (const pooler of poolers) await pooler.stop()
  })
  homeConformance({ describe, it }, 'PgBouncer', {
    databases: ['left'],
    async create() {
      const at = await newStore()
      const pooler = await startPgbouncer({ postgresUrl: at.url, sessionsMax: 4 })
      poolers.push(pooler)
      return { ...at, open: (options) => at.openWith({ ...options }, { url: pooler.url }) }
    },
  })
})

describe.skipIf(withoutPostgres !== null)(`with serializable transactions${skipSuffix(withoutPostgres)}`, () => {
  homeConformance({ describe, it }, 'serializable', {
    databases: ['left'],
    async create() {
      const at = await newStore()
      return { ...at, open: (options) => at.openWith({ ...options }, { isolation: 'serializable' }) }
    },
  })
})

describe.skipIf(withoutPostgres !== null)(`a server that stops responding${skipSuffix(withoutPostgres)}`, () => {
  it('while the backlog is being counted delays the start no longer than at any other step', { timeout: 30_000 }, async () => {
    const at = await store()
    await (await at.open()).close()
    await at.sql(`alter table headrace.headrace_event set schema public; alter table headrace_event rename to slow;
      create view headrace.headrace_event as select * from slow where pg_sleep(20) is not null;
      insert into slow values (1, '{}')`)
    const url = new URL(at.url)
    const proxy = await TcpProxy.to(Number(url.port))
    onTestFinished(() => proxy.close())
    url.port = String(proxy.port)
    const start = codeOf(at.openWith({ databaseWaitMs: 0 }, { url: url.href, connectTimeoutMs: 1_500 }))
    const sleeping = "select from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'"
    await expect.poll(() => at.sql(sleeping), { timeout: 15_000 }).toHaveLength(1)
    proxy.hold()
    expect(await start).toBe('engine-unavailable')
  })
})
