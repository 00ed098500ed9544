// needs: postgres, mariadb, redis
/** Locks on every engine, and the fences that refuse a holder whose time is over. */
import assert from 'node:assert/strict'
import { createLocks, FencedError } from 'headrace/lock'
import { memoryLocks } from 'headrace/memory'
import { mysqlFenced, mysqlFenceSql } from 'headrace/mysql'
import { postgresFenced, postgresFenceSql, postgresLocks } from 'headrace/postgres'
import { redisLocks } from 'headrace/redis'
import { sqliteLocks } from 'headrace/sqlite'
import { createPool } from 'mysql2/promise'
import pg from 'pg'

const { POSTGRES_URL = '', MARIADB_URL = '', REDIS_URL = '' } = process.env
const postgresPool = new pg.Pool({ connectionString: POSTGRES_URL })
const mysqlPool = createPool(MARIADB_URL)
await postgresPool.query(postgresFenceSql)
await mysqlPool.query(mysqlFenceSql)

const engines = [memoryLocks(), sqliteLocks({ file: 'locks.sqlite' }), redisLocks({ url: REDIS_URL }), postgresLocks({ url: POSTGRES_URL })]
for (const [at, engine] of engines.entries()) {
  const locks = createLocks(engine)
  const key = `report:${at}`
  const old = await locks.acquire(key, { waitMs: 10_000 })
  assert.equal(await locks.tryAcquire(key), null)
  assert.deepEqual(
    (await locks.list()).map((lock) => lock.key),
    [key],
  )
  await old.release()

  await locks.using(key, async (lease) => {
    assert.ok(lease.token > old.token)
    assert.equal(await postgresFenced(postgresPool, lease, async () => 'written'), 'written')
    assert.equal(await mysqlFenced(mysqlPool, lease, async () => 'written'), 'written')
  })
  await assert.rejects(
    postgresFenced(postgresPool, old, async () => {}),
    FencedError,
  )

  const readers = await Promise.all([1, 2].map(() => locks.acquire('prices', { mode: 'shared' })))
  assert.equal(await locks.tryAcquire('prices'), null)
  for (const reader of readers) await reader.release()
  assert.equal(await locks.semaphore('mail', 3).using(() => 'sent'), 'sent')
  await locks.close()
}
await Promise.all([postgresPool.end(), mysqlPool.end()])
