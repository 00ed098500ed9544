/**
 * Tests `headrace migrate`: its arguments, the privileges of database accounts, that it never prints passwords, and how
 * it releases databases that an app has claimed.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { mysql } from '../../src/entries/mysql.ts'
import { postgres, postgresLocksSql, postgresQueueSql } from '../../src/entries/postgres.ts'
import { createCoordinator } from '../../src/components/transaction/index.ts'
import { refusingAddress } from '../support/refusing-address.ts'
import { newDatabase, roleWithPassword } from '../support/shared-servers.ts'
import { runAppKilledAt, withAccount, runTransferKilledAt, onMysql, onPostgres } from './databases.ts'
import { flashSale, headrace, onlyDocument, post, startNode } from './headrace.ts'
import { type Migration, missing, openMigrationFixture, type MigrationFixture } from './migration.ts'

const secret = 'geh3im'

/**
 * Returns the first SQL block under a heading in the documentation. The block has the GRANT statements that the
 * documentation says are sufficient.
 */
function documentedGrants(page: string, heading: string): string {
  const text = readFileSync(fileURLToPath(new URL(`../../docs/${page}`, import.meta.url)), 'utf8')
  const [, sql = ''] = /```sql\n([\s\S]*?)```/.exec(text.slice(text.indexOf(heading))) ?? []
  if (sql === '') throw new Error(`docs/${page} has no SQL under ${heading}`)
  return sql
}

describe.skipIf(missing !== null)(`headrace migrate${missing === null ? '' : ` (${missing})`}`, () => {
  let stage: MigrationFixture
  beforeAll(async () => {
    stage = await openMigrationFixture()
  })
  afterAll(() => stage?.close())

  it('never prints a password, even if the password is wrong or is passed in the wrong argument', async () => {
    await onPostgres(stage.databaseUrl, roleWithPassword('migrate_user', 'right'))
    await onMysql(stage.maria.url, `create user locked@'%' identified by 'right'`)
    const wrong = {
      STOCK_URL: withAccount(stage.databaseUrl, 'migrate_user', secret),
      WALLET_URL: withAccount(stage.maria.url, 'locked', secret),
    }
    for (const args of [[], ['--check']]) {
      const refused = await stage.migrate([...args, '--json'], wrong)
      expect(refused.code).toBe(3)
      expect(refused.stdout + refused.stderr).not.toContain(secret)
      for (const { reached, error } of onlyDocument<Migration>(refused).databases) {
        expect(reached).toBe(false)
        expect(error?.message).toMatch(/password/i)
      }
    }
    const url = `postgres://locked:${secret}@${refusingAddress}/x`
    for (const args of [
      [url],
      ['--url', url],
      ['--url', `stock=${url}`, '--ulr', url],
      ['--only', 'x', '--url', `stock=${url}`],
      ['app.ts', url],
    ]) {
      for (const json of [[], ['--json']]) {
        const ended = await headrace(['migrate', ...args, ...json])
        expect(ended.code, args.join(' ')).toBe(2)
        expect(ended.stdout + ended.stderr, args.join(' ')).not.toContain(secret)
      }
    }
    expect((await headrace(['tx', url])).stderr).not.toContain(secret)
  })

  it('reads passwords or complete URLs from environment variables', async () => {
    await onPostgres(stage.databaseUrl, roleWithPassword('migrate_env', secret))
    await onMysql(stage.maria.url, `create user from_env@'%' identified by '${secret}'`, `grant select on *.* to from_env@'%'`)
    const [stock, wallet] = [withAccount(stage.databaseUrl, 'migrate_env', ''), withAccount(stage.maria.url, 'from_env', '')]
    const urls = [`stock=${stock}`, `wallet=${wallet}`, 'orders=env:ADMIN_URL'].flatMap((url) => ['--url', url])
    const environment = { PGPASSWORD: secret, MYSQL_PWD: secret, ADMIN_URL: withAccount(wallet, 'from_env', secret) }
    const checked = await headrace(['migrate', '--check', '--json', ...urls], { environment })
    expect(onlyDocument<Migration>(checked).databases.map(({ reached }) => reached)).toEqual([true, true, true])
    expect(checked.stdout + checked.stderr).not.toContain(secret)
    const unset = await headrace(['migrate', '--url', 'stock=env:NOT_SET'])
    expect(unset).toMatchObject({ code: 2, stderr: expect.stringContaining('NOT_SET') })
  })

  it('lets an account with the documented privileges do everything except migrate', async () => {
    const owner = await newDatabase('postgres')
    await onMysql(stage.maria.url, 'create database shop')
    const root = stage.maria.url.replace(/[^/]+$/, 'shop')
    expect((await stage.migrate([], { STOCK_URL: owner, WALLET_URL: root })).code).toBe(0)
    const grants = documentedGrants('engines/postgres.md', '## Tables and privileges')
    await onPostgres(
      owner,
      'create role shop login',
      ...['account', 'entry'].map((table) => grants.replaceAll('your_table', table)),
      "insert into account values ('x', 100)",
    )
    // Skip the second statement, which is only for MySQL. MariaDB does not have that privilege.
    const [grant = ''] = documentedGrants('engines/mysql.md', '## Set-up and privileges').split('-- MySQL')
    await onMysql(root, "create user 'app'@'%' identified by 'app'", grant, "insert into account values ('x', 100)")
    const urls = { STOCK_URL: withAccount(owner, 'shop', ''), WALLET_URL: withAccount(root, 'app', 'app') }

    const refused = onlyDocument<Migration>(await stage.migrate(['--json'], { STOCK_URL: urls.STOCK_URL, WALLET_URL: urls.WALLET_URL }))
    expect(refused.databases.map(({ reached, migrated }) => ({ reached, migrated }))).toContainEqual({ reached: true, migrated: false })
    const checked = await stage.migrate(['--check', '--json'], urls)
    expect(checked.code, checked.stderr).toBe(0)

    await using coordinator = await createCoordinator({
      deployment: 'crash',
      databases: [postgres('stock', { url: urls.STOCK_URL }), mysql('wallet', { url: urls.WALLET_URL })],
      graceMs: 0,
      recovery: false,
    })
    await coordinator.transaction({ databases: ['stock', 'wallet'] }, async (tx) => {
      await tx.database('stock').addMany('account', 'name', [{ name: 'x', balance: -1 }])
      await tx.database('wallet').addMany('account', 'name', [{ name: 'x', balance: 1 }])
      await tx.database('stock').selectIn('account', 'name', ['x'])
    })
    await coordinator.deployment.participant('stock').raiseEpochs([{ deployment: 'crash', partition: 0, epoch: 1 }])
    await coordinator.deployment.participant('wallet').raiseEpochs([{ deployment: 'crash', partition: 0, epoch: 1 }])
    // The same privileges are enough to list and resolve the prepared transactions that a crash leaves behind.
    for (const [number, point] of ['transaction.before-decision', 'transaction.after-decision'].entries()) {
      await runTransferKilledAt(point, number, { stock: urls.STOCK_URL, wallet: urls.WALLET_URL })
      const seen = await headrace(['tx', 'ls', stage.file, '--json'], { environment: urls })
      expect(seen.code, seen.stderr).toBe(1)
      await coordinator.recover()
      expect((await headrace(['tx', 'ls', stage.file], { environment: urls })).code).toBe(0)
    }
  })

  it('releases databases whose home is lost, but refuses while that home has left a prepared transaction', async () => {
    expect((await stage.migrate([])).code).toBe(0)
    const [first, second] = [join(stage.folder, 'first'), join(stage.folder, 'second')]
    const node = await startNode(stage.file, first, [], { environment: stage.environment })
    expect(await post(node.url, 'move', 'm1', {})).toMatchObject({ body: { status: 'committed' } })
    await node.stop()
    const claimed = await headrace(['start', stage.file, '--data', second, '--port', '0', '--json'], { environment: stage.environment })
    expect(claimed.code).toBe(3)
    expect(claimed.stdout).toContain('database-claimed')

    const warned = { stderr: expect.stringContaining('treats every id as new') as string }
    expect(await stage.migrate(['--release', '--json'])).toMatchObject({ code: 2, ...warned })
    await runAppKilledAt('transaction.after-decision', { file: stage.file, dataDir: first, id: 'm2', environment: stage.environment })
    const refused = await stage.migrate(['--release', '--yes', '--json'])
    expect(refused.code).toBe(1)
    expect(onlyDocument(refused)).toMatchObject({ error: { code: 'release-refused' } })
    await (await startNode(stage.file, first, [], { environment: stage.environment })).stop()

    const released = await stage.migrate(['--release', '--yes', '--json'])
    expect(released).toMatchObject({ code: 0, ...warned })
    expect(onlyDocument(released)).toMatchObject({
      databases: [
        { name: 'stock', released: true },
        { name: 'wallet', released: true },
      ],
    })
    const other = await startNode(stage.file, second, [], { environment: stage.environment })
    expect(await post(other.url, 'move', 'm3', {})).toMatchObject({ body: { status: 'committed' } })
    expect((await other.stop()).code).toBe(0)
  })

  it('prints SQL with --print that creates the same tables when it is run in a SQL client', async () => {
    await onMysql(stage.maria.url, 'create database printed')
    const urls = { STOCK_URL: await newDatabase('postgres'), WALLET_URL: stage.maria.url.replace(/[^/]+$/, 'printed') }
    const { databases } = onlyDocument<{ databases: { sql: string }[] }>(await stage.migrate(['--print', '--json'], urls))
    await onPostgres(urls.STOCK_URL, databases[0]?.sql ?? '')
    await onMysql(urls.WALLET_URL, databases[1]?.sql ?? '')
    expect((await stage.migrate(['--check'], urls)).code).toBe(0)
  })

  it('uses --url for an account that may create tables, and reads the schema from the app', async () => {
    const other = await newDatabase('postgres')
    const ended = await stage.migrate(['--url', `stock=${other}`, '--only', 'stock'], { STOCK_URL: `postgres://u@${refusingAddress}/x` })
    expect(ended.code, ended.stderr).toBe(0)
    expect(await onPostgres(other, 'select name from account')).toEqual([])
    const alone = await headrace(['migrate', '--url', `a=${other}`, '--url', `b=${stage.maria.url}`, '--json'])
    expect(onlyDocument<Migration>(alone)).toMatchObject({ ok: true, databases: [{ name: 'a' }, { name: 'b' }] })
  })

  it('moves the queue and lock tables with --schema, and the MySQL tables to the headraceSchema database', async () => {
    const [stock, wallet] = [await newDatabase('postgres'), await newDatabase('mariadb')]
    const own = `${new URL(wallet).pathname.slice(1)}_own`
    await onPostgres(stock, postgresQueueSql() + postgresLocksSql())
    const before = await mysql('wallet', { url: wallet }).connect()
    await before.migrate()
    await before.close()
    const file = join(stage.folder, 'moved.ts')
    const handle = `mysql('wallet', { url: 'mysql://u@${refusingAddress}/x', headraceSchema: '${own}' })`
    writeFileSync(file, `import { mysql } from 'headrace/mysql'\nexport const wallet = ${handle}`)
    const ended = await headrace(['migrate', file, '--url', `stock=${stock}`, '--url', `wallet=${wallet}`, '--schema', own])
    expect(ended.code, ended.stdout).toBe(0)
    expect(ended.stdout.match(/(?<=Moved the tables of ).*(?= from)/g)).toEqual(['Headrace', 'the queue', 'locks'])
    expect(await onPostgres(stock, "select 1 from pg_class where relnamespace = 'public'::regnamespace")).toEqual([])
  })

  it('moves the tables with --schema, and other subcommands then find them from the URL alone', async () => {
    const url = await newDatabase('postgres')
    const exported = join(stage.folder, 'named.ts')
    writeFileSync(
      exported,
      `import { postgres } from 'headrace/postgres'\nexport const stock = postgres('stock', { url: 'postgres://${refusingAddress}/x', headraceSchema: 'ops' })`,
    )
    expect((await headrace(['migrate', exported, '--url', `stock=${url}`])).code).toBe(0)
    const moved = await headrace(['migrate', '--url', `stock=${url}`, '--schema', 'other'])
    expect(moved).toMatchObject({ code: 0, stdout: expect.stringContaining('Moved the tables of Headrace from ops to other.') })
    expect((await headrace(['tx', 'ls', '--url', `stock=${url}`])).code).toBe(0)
  })

  it('accepts a file that exports databases but no app', async () => {
    const exported = join(stage.folder, 'exported.ts')
    writeFileSync(
      exported,
      "import { postgres, postgresLocksSql, postgresQueueSql } from 'headrace/postgres'\nexport const stock = postgres('stock', { url: process.env.STOCK_URL! })",
    )
    const ended = await headrace(['migrate', exported, '--json'], { environment: stage.environment })
    expect(onlyDocument<Migration>(ended)).toMatchObject({ ok: true, databases: [{ name: 'stock', migrated: true }] })
  })

  it('reports that there is nothing to migrate for an app that uses only SQLite files', async () => {
    const ended = await headrace(['migrate', flashSale, '--check'])
    expect(ended.code).toBe(0)
    expect(ended.stdout).toContain('stock  SQLite: skipped')
    expect(ended.stdout).toContain('No database is on a server')
  })

  it.each([
    [[], 'No databases were specified.'],
    [['--url', `postgres://${refusingAddress}/x`], 'name before the URL'],
    [['--url', `a=redis://${refusingAddress}`], 'not the URL of a database server'],
    [['--url', `a=postgres://${refusingAddress}/x`, '--only', 'b'], "no server database named 'b'"],
    [['--url', `A b=postgres://${refusingAddress}/x`], 'not valid'],
    [['--url', `a=mysql://${refusingAddress}`], 'has no database'],
    [['nowhere.ts'], 'no file'],
    [['--url', `a=postgres://${refusingAddress}/x`, '--release'], 'needs the app file'],
    [['--release', '--check', '--yes'], 'cannot be used with'],
    [['--schema', 'ops', '--check'], 'cannot be used with'],
    [['--release', '--print', '--yes'], 'cannot be used with'],
  ])('exits with code 2 for %j', async (args, words) => {
    const ended = await headrace(['migrate', ...args])
    expect(ended.code, ended.stderr).toBe(2)
    expect(ended.stderr).toContain(words)
  })
})
