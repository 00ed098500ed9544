import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { LockEngine } from '../../src/components/lock/contract.ts'
import { etcdLocks } from '../../src/entries/etcd.ts'
import { postgresLocks } from '../../src/entries/postgres.ts'
import { redisLocks } from '../../src/entries/redis.ts'
import { sqliteLocks } from '../../src/entries/sqlite.ts'
import { createLocks, type LockListing } from '../../src/components/lock/index.ts'
import { type Server, serverMissing, startEtcd, startRedis } from '../support/dev-servers/servers.ts'
import { refusingAddress } from '../support/refusing-address.ts'
import { newDatabase, roleWithPassword } from '../support/shared-servers.ts'
import { withAccount, onPostgres, withUnresponsiveServer } from './databases.ts'
import { headrace, onlyDocument, temporaryFolder } from './headrace.ts'
import { withoutPolling } from '../support/lock/without-polling.ts'

const missing = serverMissing('redis') ?? serverMissing('postgres') ?? serverMissing('etcd')
const secret = 'geh3im'

describe.skipIf(missing !== null)(`headrace lock${missing === null ? '' : ` (${missing})`}`, () => {
  const folder = temporaryFolder()
  const file = join(folder.path, 'locks.sqlite')
  let redis: Server
  let etcd: Server
  let databaseUrl: string

  beforeAll(async () => {
    ;[redis, etcd, databaseUrl] = await Promise.all([startRedis({ password: secret }), startEtcd(), newDatabase('postgres')])
  })
  afterAll(async () => {
    await Promise.all([redis?.stop(), etcd?.stop()])
    folder.drop()
  })

  const lock = (args: readonly string[], url: string, environment = {}) => headrace(['lock', ...args, '--url', url], { environment })
  const all = async (url: string): Promise<LockListing[]> => {
    const { code, stdout, stderr } = await lock(['ls', '--json'], url)
    expect(code, stderr).toBe(0)
    return stdout
      .split('\n')
      .slice(0, -1)
      .map((line) => JSON.parse(line) as LockListing)
  }

  const engines: Record<string, { url(): string; open(url: string): LockEngine }> = {
    'Redis': { url: () => redis.url, open: (url) => redisLocks({ url }) },
    'PostgreSQL': { url: () => databaseUrl, open: (url) => postgresLocks({ url }) },
    'etcd': { url: () => etcd.url, open: (url) => etcdLocks({ url }) },
    'a SQLite file': { url: () => file, open: (path) => sqliteLocks({ file: path }) },
  }

  for (const [name, { url, open }] of Object.entries(engines)) {
    it(`lists, shows and breaks locks on ${name}: the holder is notified, and the next holder gets a higher token`, async () => {
      const [holder, next] = [createLocks(open(url()), withoutPolling), createLocks(open(url()), withoutPolling)]
      try {
        // A lock client subscribes to notifications only after it has had to wait for a lock, so make `holder` wait once.
        const first = await holder.acquire('warm')
        const warm = holder.acquire('warm')
        await until(async () => (await holder.list()).some(({ waiting }) => waiting === 1))
        await first.release()
        await (await warm).release()

        const lease = await holder.acquire('sku:1')
        const waiting = next.acquire('sku:1')
        const seats = await next.semaphore('seats', 3).acquire({ permits: 2 })
        await until(async () => (await holder.list()).some(({ waiting: count }) => count === 1))
        expect(await all(url())).toMatchObject([
          { key: 'seats', kind: 'semaphore', limit: 3, holders: [{ permits: 2 }] },
          { key: 'sku:1', kind: 'exclusive', waiting: 1, holders: [{ token: lease.token }] },
        ])
        const person = await lock(['ls'], url())
        expect(person.stdout).toMatch(new RegExp(`sku:1 +exclusive +\\S+:${process.pid} +${lease.token} +\\d+ min \\d+ s +1\n`))
        expect(person.stdout).toMatch(/seats +semaphore of 3 +\S+ \(2\)/)
        expect((await lock(['ls', '--max', '1'], url())).stdout).toContain('1 lock shown. Raise --max')
        const listing = onlyDocument<LockListing>(await lock(['show', 'sku:1', '--json'], url()))
        expect(listing).toMatchObject({ key: 'sku:1', holders: [{ token: lease.token }] })

        expect((await lock(['break', 'sku:1'], url())).code).toBe(2)
        expect((await lock(['break', 'sku:1', '--id', 'nobody/1', '--yes'], url())).code).toBe(1)
        expect(lease.held).toBe(true)
        const lost = new Promise((resolve) => lease.signal.addEventListener('abort', resolve, { once: true }))
        const broken = await lock(['break', 'sku:1', '--id', listing.holders[0]?.id ?? '', '--yes', '--json'], url())
        expect(broken.code, broken.stderr).toBe(0)
        expect(onlyDocument(broken)).toMatchObject({ key: 'sku:1', broken: 1, from: [{ token: lease.token }] })
        await lost
        expect(lease.held).toBe(false)
        const taken = await waiting
        expect(taken.token).toBeGreaterThan(lease.token)
        expect(await all(url())).toMatchObject([{ key: 'seats' }, { key: 'sku:1', waiting: 0, holders: [{ token: taken.token }] }])
        await taken.release()
        await seats.release()

        const unknown = await lock(['break', 'sku:1', '--yes', '--json'], url())
        expect(unknown.code).toBe(1)
        expect(onlyDocument(unknown)).toMatchObject({ error: { code: 'lock-unknown' } })
        expect((await lock(['show', 'nobody'], url())).code).toBe(1)
        expect((await lock(['ls'], url())).stdout).toBe('No lock is held or has waiters.\n')
      } finally {
        await Promise.all([holder.close(), next.close()])
      }
    })
  }

  it('creates no file and no table when it only reads', async () => {
    const nowhere = join(folder.path, 'nowhere.sqlite')
    expect((await lock(['ls'], nowhere)).code).toBe(2)
    expect(existsSync(nowhere)).toBe(false)
    const other = join(folder.path, 'other.txt')
    writeFileSync(other, 'something else')
    expect((await lock(['ls'], other)).code).toBe(2)
    const empty = await newDatabase('postgres')
    const ended = await lock(['ls', '--json'], empty)
    expect(ended.code).toBe(1)
    expect(onlyDocument(ended)).toMatchObject({ error: { code: 'locks-missing' } })
    expect(await onPostgres(empty, "select from pg_class where relname like 'headrace%'")).toEqual([])
  })

  it('never prints a password, and exits with code 3 if the password is wrong', async () => {
    await onPostgres(databaseUrl, roleWithPassword('lock_user', 'right'))
    for (const url of [redis.url.replace(secret, 'wr0ng'), withAccount(databaseUrl, 'lock_user', 'wr0ng')]) {
      for (const args of [['ls'], ['ls', '--json'], ['break', 'a', '--yes']]) {
        const ended = await lock(args, url)
        expect(ended.code, ended.stderr).toBe(3)
        expect(ended.stdout + ended.stderr).not.toContain('wr0ng')
      }
    }
    expect((await headrace(['lock', 'ls'], { environment: { HEADRACE_LOCK_URL: redis.url } })).code).toBe(0)
    expect((await headrace(['lock', 'ls', '--help'], { environment: { HEADRACE_LOCK_URL: redis.url } })).stdout).not.toContain(secret)
  })

  it('exits with code 3 in bounded time if the server refuses connections or does not respond', async () => {
    const all = await Promise.all([
      ...[`redis://${refusingAddress}`, `postgres://u@${refusingAddress}/x`, `etcd://${refusingAddress}`].map((url) => lock(['ls'], url)),
      ...[redis.url, databaseUrl].map((url) => withUnresponsiveServer(url, (silent) => lock(['ls'], silent))),
    ])
    for (const ended of all) expect(ended.code, ended.stderr).toBe(3)
  })

  it.each([
    [['ls'], 'The location of the locks was not specified.'],
    [['ls', '--url', `mysql://root:geh3im@${refusingAddress}/x`], "'mysql:' is not supported for locks"],
    [['ls', '--url', `redis://${refusingAddress}`, '--prefix', 'a b'], 'prefix'],
    [['show', '--url', `redis://${refusingAddress}`], 'missing required argument'],
  ])('exits with code 2 for %j', async (args, words) => {
    const ended = await headrace(['lock', ...args])
    expect(ended.code).toBe(2)
    expect(ended.stderr).toContain(words)
    expect(ended.stderr).not.toContain(secret)
  })
})

async function until(is: () => Promise<boolean>): Promise<void> {
  while (!(await is())) await new Promise((resolve) => setTimeout(resolve, 20))
}
