/** Tests how `headrace migrate` prints, checks and creates tables. */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { refusingAddress } from '../support/refusing-address.ts'
import { onMysql, onPostgres } from './databases.ts'
import { onlyDocument } from './headrace.ts'
import { type Migration, missing, openMigrationFixture, type MigrationFixture } from './migration.ts'

describe.skipIf(missing !== null)(`headrace migrate${missing === null ? '' : ` (${missing})`}`, () => {
  let stage: MigrationFixture
  beforeAll(async () => {
    stage = await openMigrationFixture()
  })
  afterAll(() => stage?.close())

  it('prints the SQL without connecting to anything, and changes nothing', async () => {
    const unreachableUrls = { STOCK_URL: `postgres://u@${refusingAddress}/x`, WALLET_URL: `mysql://u@${refusingAddress}/x` }
    const printed = await stage.migrate(['--print'], unreachableUrls)
    expect(printed.code).toBe(0)
    for (const words of ['-- stock (postgres)', '-- wallet (mysql)', 'headrace_branch', 'create table if not exists account'])
      expect(printed.stdout).toContain(words)
    expect(printed.stderr).toContain('log  SQLite: skipped')
    const { databases } = onlyDocument<{ databases: { name: string; sql: string }[] }>(
      await stage.migrate(['--print', '--json', '--only', 'wallet']),
    )
    expect(databases.map(({ name }) => name)).toEqual(['wallet'])
    expect((await onMysql(stage.maria.url, 'show tables')).length).toBe(0)
    expect(await onPostgres(stage.databaseUrl, "select from pg_tables where tablename like 'headrace%'")).toEqual([])
  })

  it('reports missing tables, creates them, and changes nothing on a second run', async () => {
    const before = await stage.migrate(['--check', '--json'])
    expect(before.code).toBe(1)
    const found = onlyDocument<Migration>(before)
    expect(found.databases.map(({ migrated }) => migrated)).toEqual([null, null])
    for (const { findings } of found.databases) expect(findings[0]).toMatchObject({ name: 'tables', level: 'error' })

    for (const time of ['first', 'second']) {
      const done = await stage.migrate(['--json'])
      expect(done.code, `${time}: ${done.stderr}`).toBe(0)
      const { ok, databases, skipped } = onlyDocument<Migration>(done)
      expect({ ok, skipped, migrated: databases.map(({ name, migrated }) => [name, migrated]) }).toEqual({
        ok: true,
        skipped: [{ name: 'log', engine: 'sqlite' }],
        migrated: [
          ['stock', true],
          ['wallet', true],
        ],
      })
      // The migration also creates the app's own tables. Their rows must survive the second run.
      const insert = "insert into account (name, balance) values ('kept', 1)"
      if (time === 'first') await Promise.all([onPostgres(stage.databaseUrl, insert), onMysql(stage.maria.url, insert)])
    }
    expect((await onPostgres(stage.databaseUrl, 'select name from account')).length).toBe(1)
    expect((await onMysql(stage.maria.url, 'select name from account')).length).toBe(1)

    const person = await stage.migrate(['--check'])
    expect(person.code).toBe(0)
    expect(person.stdout).toMatch(/stock {2}postgres at 127\.0\.0\.1:\d+\/\w+\n {2}✓/)
    expect(person.stdout).toContain('No problems found.')
  })

  it('migrates the other databases if one is unavailable, and exits with code 3 in bounded time', async () => {
    stage.maria.pause()
    const ended = await stage.migrate(['--json'])
    stage.maria.resume()
    expect(ended.code).toBe(3)
    const { ok, databases } = onlyDocument<Migration>(ended)
    expect(ok).toBe(false)
    expect(databases).toMatchObject([
      { name: 'stock', reached: true, migrated: true, error: null },
      { name: 'wallet', reached: false, migrated: false, error: { code: 'engine-unavailable' } },
    ])
  })
})
