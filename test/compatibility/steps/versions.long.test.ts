/** The version that tables have on record is true, and tables of a newer version are left alone. */
import { DatabaseSync } from '@photostructure/sqlite'
import { describe, expect, it } from 'vitest'
import { mysql } from '../../../src/entries/mysql.ts'
import { postgres, postgresLocks, postgresLocksSql, postgresQueue, postgresQueueSql } from '../../../src/entries/postgres.ts'
import { sqlite, sqliteLocks, sqliteQueue, sqliteSagaLog } from '../../../src/entries/sqlite.ts'
import { createLocks } from '../../../src/lock/index.ts'
import { newDatabase } from '../../support/shared-servers.ts'
import { runSql } from '../dumps.ts'
import { closedAtEnd, describeOn, storedDatabase, storedFile } from '../parts/stored.ts'

const release = '65c8e7d'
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
  ] as const)('in %s, by migrate or by the printed script', async (kind, name, handleOf) => {
    const url = await changedDatabase(`transactions/${name}.sql`, kind, older)
    const participant = closedAtEnd(await handleOf(name, { url }).connect())
    await expect(participant.migrate()).rejects.toMatchObject(lacks('decided_at'))
    await expect(runSql(url, participant.migration())).rejects.toThrow('decided_at')
    expect(await runSql(url, 'select 1 from headrace_meta where value > 0')).toEqual([])
  })

  it('in the file of a coordinator', async () => {
    const file = changedFile('transactions/shop.sqlite', older)
    await expect(sqlite('shop', { file }).connect()).rejects.toMatchObject(lacks('decided_at'))
  })

  it('in a queue on PostgreSQL', async () => {
    const change = 'update headrace_queue_meta set version = 0; alter table headrace_queue_message drop column crashes'
    const url = await changedDatabase('queues/postgres.sql', 'postgres', change)
    await expect(closedAtEnd(postgresQueue({ url })).topics()).rejects.toMatchObject(lacks('crashes'))
    expect(await runSql(url, 'select version from headrace_queue_meta')).toEqual([{ version: 0 }])
  })

  it('in a queue file', () => {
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

  it('by a queue, and by its script, which would bring older functions back', async () => {
    const url = await changedDatabase('queues/postgres.sql', 'postgres', 'update headrace_queue_meta set version = 99')
    await expect(closedAtEnd(postgresQueue({ url })).topics()).rejects.toMatchObject(newer())
    await expect(runSql(url, postgresQueueSql())).rejects.toThrow(/newer version .* 99/)
  })

  it('by locks, and by their script', async () => {
    const url = await changedDatabase('locks/postgres.sql', 'postgres', "comment on table headrace_lock is 'headrace version 99'")
    await expect(closedAtEnd(createLocks(postgresLocks({ url }))).using('sku', () => {})).rejects.toMatchObject(newer())
    await expect(runSql(url, postgresLocksSql())).rejects.toThrow(/newer version .* 99/)
  })
})

describe('newer tables in a file are refused', () => {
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
  it('is kept by the printed script in a session without autocommit', async () => {
    const url = await newDatabase('mariadb')
    const wallet = closedAtEnd(await mysql('wallet', { url }).connect())
    await runSql(url, `set autocommit = 0; ${wallet.migration()}`)
    expect(await runSql(url, 'select value from headrace_meta')).toEqual([{ value: 1 }])
  })
})
