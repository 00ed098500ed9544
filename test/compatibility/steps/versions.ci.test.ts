/** Checks that the recorded schema version matches the actual tables, and that Headrace does not modify tables of a newer version. */
import { spawnSync } from 'node:child_process'
import { DatabaseSync } from 'node:sqlite'
import { createConnection } from 'mysql2/promise'
import { describe, expect, it } from 'vitest'
import { mysql } from '../../../src/entries/mysql.ts'
import { postgres, postgresLocks, postgresLocksSql, postgresQueue, postgresQueueSql } from '../../../src/entries/postgres.ts'
import { sqlite, sqliteLocks, sqliteQueue, sqliteSagaLog } from '../../../src/entries/sqlite.ts'
import { createLocks } from '../../../src/components/lock/index.ts'
import { programPath } from '../../../src/tools/dev-servers/binaries.ts'
import { newDatabase } from '../../support/shared-servers.ts'
import { runSql } from '../dumps.ts'
import { closedAtEnd, describeOn, storedDatabase, storedFile } from '../parts/stored.ts'

const release = '0.2.0'
const lacks = (column: string) => ({ code: 'tables-outdated', message: expect.stringContaining(column) })
const newer = (code = 'tables-outdated') => ({ code, message: expect.stringMatching(/newer version .* 99/) })

function changedFile(name: string, sql: string): string {
  const file = storedFile(release, name)
  const database = new DatabaseSync(file)
  database.exec(sql)
  database.close()
  return file
}

async function changedDatabase(name: string, kind: 'postgres' | 'mariadb', sql: string): Promise<string> {
  const url = await storedDatabase(release, name, kind)
  await runSql(url, sql)
  return url
}

describeOn(['postgres', 'mariadb'], 'older tables that lack a column get no version', () => {
  const older = 'update headrace_meta set value = 0; alter table headrace_decision drop column decided_at'

  it.each([
    ['postgres', 'stock', postgres],
    ['mariadb', 'wallet', mysql],
  ] as const)('in %s, neither from migrate nor from the printed script', async (kind, name, handleOf) => {
    const url = await changedDatabase(`transactions/${name}.sql`, kind, older)
    const participant = closedAtEnd(await handleOf(name, { url }).connect())
    await expect(participant.migrate()).rejects.toMatchObject(lacks('decided_at'))
    await expect(runSql(url, participant.migration())).rejects.toThrow('decided_at')
    expect(await runSql(url, 'select 1 from headrace_meta where value > 0')).toEqual([])
  })

  it("in a coordinator's SQLite file", async () => {
    const file = changedFile('transactions/shop.sqlite', older)
    await expect(sqlite('shop', { file }).connect()).rejects.toMatchObject(lacks('decided_at'))
  })

  it('in a queue on PostgreSQL', async () => {
    const change = 'update headrace_queue_meta set version = 0; alter table headrace_queue_message drop column crashes'
    const url = await changedDatabase('queues/postgres.sql', 'postgres', change)
    await expect(closedAtEnd(postgresQueue({ url })).topics()).rejects.toMatchObject(lacks('crashes'))
    expect(await runSql(url, 'select version from headrace_queue_meta')).toEqual([{ version: 0 }])
  })

  it('in a SQLite queue file', () => {
    const file = changedFile('queues/queue.sqlite', 'pragma user_version = 0; alter table message drop column crashes')
    expect(() => sqliteQueue({ file })).toThrow(expect.objectContaining(lacks('crashes')))
    expect(closedAtEnd(new DatabaseSync(file)).prepare('pragma user_version').get()).toEqual({ user_version: 0 })
  })
})

describeOn(['postgres'], 'newer tables in PostgreSQL are refused', () => {
  it('by migrate', async () => {
    const url = await changedDatabase('transactions/stock.sql', 'postgres', 'update headrace_meta set value = 99')
    await expect(closedAtEnd(await postgres('stock', { url }).connect()).migrate()).rejects.toMatchObject(newer())
  })

  it('by a queue, and by its SQL script, which would otherwise restore older functions', async () => {
    const url = await changedDatabase('queues/postgres.sql', 'postgres', 'update headrace_queue_meta set version = 99')
    await expect(closedAtEnd(postgresQueue({ url })).topics()).rejects.toMatchObject(newer())
    await expect(runSql(url, postgresQueueSql())).rejects.toThrow(/newer version .* 99/)
  })

  it('by locks, and by their SQL script', async () => {
    const url = await changedDatabase('locks/postgres.sql', 'postgres', "comment on table headrace_lock is 'headrace version 99'")
    await expect(closedAtEnd(createLocks(postgresLocks({ url }))).using('sku', () => {})).rejects.toMatchObject(newer())
    await expect(runSql(url, postgresLocksSql())).rejects.toThrow(/newer version .* 99/)
  })

  it('by the lock script under psql, although psql continues after an error', async () => {
    const url = await changedDatabase('locks/postgres.sql', 'postgres', "comment on table headrace_lock is 'headrace version 99'")
    const functions = () => runSql(url, "select xmin::text from pg_proc where proname like 'headrace%' order by oid")
    const before = await functions()
    const { stderr } = spawnSync(programPath('psql'), ['-qX', url], { input: postgresLocksSql(), encoding: 'utf8' })
    expect(stderr).toMatch(/newer version .* 99/)
    expect(await functions()).toEqual(before)
  })
})

describeOn(['postgres'], 'tables in PostgreSQL are created', () => {
  it('or upgraded by a queue when the database has a replication publication for all tables', async () => {
    for (const url of [await newDatabase('postgres'), await storedDatabase('0.1.0', 'queues/postgres.sql', 'postgres')]) {
      await runSql(url, 'create publication everything for all tables')
      await closedAtEnd(postgresQueue({ url })).topics()
      expect(await runSql(url, 'select version from headrace_queue_meta')).toEqual([{ version: 3 }])
    }
  })

  it('in the UTC time zone by the printed script, as they are by migrate', async () => {
    const url = await newDatabase('postgres')
    const schema = "create table made as select current_setting('timezone') as zone"
    const stock = closedAtEnd(await postgres('stock', { url, schema }).connect())
    await runSql(url, `set timezone = 'Europe/Berlin'; ${stock.migration()}`)
    expect(await runSql(url, 'select zone from made')).toEqual([{ zone: 'UTC' }])
  })
})

describe('SQLite tables of a newer version are refused', () => {
  const ahead = (table: string, column: string): string => `create index ${table}_version_99 on ${table} (${column}) where 0`

  it('by locks', () => {
    const file = changedFile('locks/locks.sqlite', ahead('headrace_lock', 'key'))
    expect(() => sqliteLocks({ file })).toThrow(expect.objectContaining(newer()))
  })

  it('by a saga log', () => {
    const file = changedFile('runs/runs.sqlite', ahead('saga_run', 'id'))
    expect(() => sqliteSagaLog({ file })).toThrow(expect.objectContaining(newer()))
  })

  it('by a database that has an outbox', async () => {
    const file = changedFile('queues/shop.sqlite', ahead('message_outbox', 'n'))
    await expect(sqlite('shop', { file }).connect()).rejects.toMatchObject(newer())
  })
})

describeOn(['mariadb'], 'the version in MariaDB', () => {
  it('is persisted by the printed script in a session without autocommit', async () => {
    const url = await newDatabase('mariadb')
    const wallet = closedAtEnd(await mysql('wallet', { url }).connect())
    await runSql(url, `set autocommit = 0; ${wallet.migration()}`)
    expect(await runSql(url, 'select value from headrace_meta')).toEqual([{ value: 1 }])
  })

  it('is recorded once by two concurrent printed scripts that both found no version', async () => {
    const url = await newDatabase('mariadb')
    const script = closedAtEnd(await mysql('wallet', { url }).connect()).migration()
    const cut = script.lastIndexOf('prepare headrace_step from')
    const sessions = await Promise.all([1, 2].map(() => createConnection({ uri: url, multipleStatements: true })))
    try {
      for (const session of sessions) await session.query(`set autocommit = 0; ${script.slice(0, cut)}`)
      await Promise.all(sessions.map((session) => session.query(script.slice(cut))))
    } finally {
      for (const session of sessions) session.destroy()
    }
    expect(await runSql(url, 'select value from headrace_meta')).toEqual([{ value: 1 }])
  })
})
