/**
 * Saves the lock 'sku' on each engine, and a fence in each database. The engines are given a fencing token far ahead of
 * any clock. A later token can therefore be higher only if it is derived from the stored data.
 */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { createLocks } from 'headrace/lock'
import { mysqlFenced, mysqlFenceSql } from 'headrace/mysql'
import { postgresFenced, postgresFenceSql, postgresLocks } from 'headrace/postgres'
import { redisLocks } from 'headrace/redis'
import { sqliteFenced, sqliteFenceSql, sqliteLocks } from 'headrace/sqlite'
import { Redis } from 'ioredis'
import mysql from 'mysql2/promise'
import pg from 'pg'

export async function store({ folder, start, dumpOf }) {
  const urls = { postgres: await start('postgres'), mariadb: await start('mariadb'), redis: await start('redis') }
  const file = join(folder, 'locks.sqlite')
  const engines = { sqlite: sqliteLocks({ file }), postgres: postgresLocks({ url: urls.postgres }), redis: redisLocks({ url: urls.redis }) }
  const tokens = {}
  for (const [name, engine] of Object.entries(engines)) {
    const locks = createLocks(engine)
    tokens[name] = await locks.using('sku', ({ token }) => token, { tokenFloor: 4e15 })
    await locks.close()
  }
  const lease = { tokens: new Map([['sku', 4e15]]) }
  const fence = new DatabaseSync(file)
  fence.exec(sqliteFenceSql)
  sqliteFenced(fence, lease, () => {})
  fence.close()
  rmSync(`${file}-wake`, { recursive: true })
  for (const [name, pool, sql, fenced] of [
    ['postgres', new pg.Pool({ connectionString: urls.postgres }), postgresFenceSql, postgresFenced],
    ['mariadb', mysql.createPool(urls.mariadb), mysqlFenceSql, mysqlFenced],
  ]) {
    await pool.query(sql)
    await fenced(pool, lease, async () => {})
    await pool.end()
    writeFileSync(join(folder, `${name}.sql`), dumpOf(urls[name]))
  }
  const redis = new Redis(urls.redis)
  const keys = {}
  // Skip the index key. The index lists only locks that are held or awaited, and no fencing token depends on it.
  for (const key of await redis.keys('*')) if (key !== 'headrace:lock:index') keys[key] = await redis.get(key)
  redis.disconnect()
  writeFileSync(join(folder, 'locks.json'), JSON.stringify({ tokens, redis: keys }))
}
