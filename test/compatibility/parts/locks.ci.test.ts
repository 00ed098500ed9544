import { DatabaseSync } from 'node:sqlite'
import { createLocks } from '../../../src/components/lock/index.ts'
import { mysqlFenced } from '../../../src/entries/mysql.ts'
import { postgresFenced, postgresLocks } from '../../../src/entries/postgres.ts'
import { redisLocks } from '../../../src/entries/redis.ts'
import { sqliteFenced, sqliteLocks } from '../../../src/entries/sqlite.ts'
import { Redis } from 'ioredis'
import { createPool } from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { startRedis } from '../../support/dev-servers/servers.ts'
import { newDatabase } from '../../support/shared-servers.ts'
import { runSql } from '../dumps.ts'
import { releases } from '../releases.ts'
import { closedAtEnd, describeOn, storedDatabase, storedFile, storedJson } from './stored.ts'

describeOn(['postgres', 'mariadb', 'redis'], 'locks', () => {
  describe.each(releases)('stored by %s', (release) => {
    const stored = storedJson<{ tokens: Record<string, number>; redis: Record<string, string> }>(release, 'locks/locks.json')
    const storedPostgres = () => storedDatabase(release, 'locks/postgres.sql', 'postgres')
    const engines = {
      sqlite: async () => sqliteLocks({ file: storedFile(release, 'locks/locks.sqlite') }),
      postgres: async () => postgresLocks({ url: await storedPostgres() }),
      redis: async () => {
        const server = await startRedis()
        onTestFinished(() => server.stop())
        const redis = new Redis(server.url)
        await redis.mset(stored.redis).finally(() => redis.disconnect())
        return redisLocks({ url: server.url })
      },
    }

    it.each(Object.entries(engines))('continue from their last fencing token on %s', async (name, engineOf) => {
      const locks = closedAtEnd(createLocks(await engineOf()))
      expect(await locks.using('sku', ({ token }) => token)).toBe(Number(stored.tokens[name]) + 1)
    })

    it('get the current PostgreSQL functions on first use', async () => {
      const functions = async (url: string) => {
        await closedAtEnd(createLocks(postgresLocks({ url }))).using('sku', () => {})
        return runSql(url, "select pg_get_functiondef(oid) from pg_proc where proname like 'headrace_lock%' order by 1")
      }
      expect(await functions(await storedPostgres())).toEqual(await functions(await newDatabase('postgres')))
    })

    it('keep the version that this release reads in PostgreSQL', async () => {
      const url = await storedPostgres()
      await closedAtEnd(createLocks(postgresLocks({ url }))).using('sku', () => {})
      expect(await runSql(url, "select obj_description(oid) as note from pg_class where relname = 'headrace_lock'")).toEqual([
        { note: null },
      ])
    })

    it('have fences that still refuse an older token', async () => {
      const file = closedAtEnd(new DatabaseSync(storedFile(release, 'locks/locks.sqlite')))
      const pools = [
        new pg.Pool({ connectionString: await storedPostgres() }),
        createPool(await storedDatabase(release, 'locks/mariadb.sql', 'mariadb')),
      ] as const
      onTestFinished(async () => void (await Promise.all(pools.map((pool) => pool.end()))))
      const write = async (token: number) => {
        const lease = { tokens: new Map([['sku', token]]) }
        const writes = [
          (async () => sqliteFenced(file, lease, () => 'written'))(),
          postgresFenced(pools[0], lease, async () => 'written'),
          mysqlFenced(pools[1], lease, async () => 'written'),
        ]
        return Promise.all(writes.map((each) => each.catch(({ code }) => code)))
      }
      expect(await write(4e15 - 1)).toEqual(['fenced', 'fenced', 'fenced'])
      expect(await write(4e15 + 1)).toEqual(['written', 'written', 'written'])
    })
  })
})
