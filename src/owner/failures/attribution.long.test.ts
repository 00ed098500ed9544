/** Tests whether a failure is attributed to the command or to the database server, for errors that either of them can cause. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import mysql2 from 'mysql2/promise'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, codeOf, collectEvents, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { mysql } from '../../entries/mysql.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { type AppOptions, accept, command, defineApp } from '../../entries/index.ts'
import { sqlTemplate } from '../../components/queue/outbox/inbox.ts'
import { interceptedUrl } from '../../../test/support/queue/protocol-proxy.ts'
import { pause } from '../../std/async/backoff.ts'
import { mysqld, onlyOn, type Server, serverMissing, startMariadb, startPostgres } from '../../../test/support/dev-servers/servers.ts'

type Handle = ReturnType<typeof postgres> | ReturnType<typeof mysql>

const item = 'create table if not exists item (id varchar(100) primary key)'
const because = (missing: string | null): string => (missing === null ? '' : ` (${missing})`)

async function migrate(handle: Handle): Promise<void> {
  const participant = await handle.connect()
  await participant.migrate()
  await participant.close()
}

/** Starts an app whose `write` command executes the SQL statement in its input, and then inserts a row. */
async function shop(stock: Handle, withFile: boolean, limits: AppOptions = {}) {
  const common = { input: z.object({ key: z.string(), text: z.string().optional() }), key: ({ key }: { key: string }) => key, retries: 0 }
  const write = command('write', {
    ...common,
    databases: { stock },
    timeoutMs: 20_000,
    async run({ id, input: { text }, databases }) {
      if (text !== undefined) await databases.stock.sql(sqlTemplate(text))
      await databases.stock.insertMany('item', [{ id }])
      return accept()
    },
  })
  const local = command('local', { ...common, databases: { file: sqlite('file') }, run: () => accept() })
  const hasty = command('hasty', {
    ...common,
    databases: { stock },
    timeoutMs: 1_500,
    run: async ({ id, databases }) => accept(await databases.stock.insertMany('item', [{ id }])),
  })
  const commands = withFile ? [write, hasty, local] : [write, hasty]
  const app = await startForTest(
    defineApp({ name: 'shop', commands, dataDir: temporaryFolder(), retryBaseMs: 2, retryMaxMs: 50, ...limits }),
  )
  return {
    app,
    write,
    hasty,
    async expectToFailAlone(text: string): Promise<void> {
      const outcomes = await Promise.all([{ key: 'a' }, { key: 'bad', text }, { key: 'b' }].map((input) => app.submit(write, input)))
      expect(outcomes.map(({ status }) => status)).toEqual(['committed', 'failed', 'committed'])
    },
    async expectToWait(begin: () => unknown, end: () => unknown): Promise<void> {
      await app.submit(write, { key: 'a' })
      const retries = collectEvents('headrace:retry')
      await begin()
      const receipt = await app.enqueue(write, { key: 'a' })
      try {
        // Wait for more retries than the owner would need to attribute the failure to the command.
        await expect.poll(async () => retries.length > 8 || (await app.deadLetters.list()).length > 0, { timeout: 20_000 }).toBe(true)
      } finally {
        await end()
      }
      expect(await receipt.outcome()).toMatchObject({ status: 'committed' })
    },
  }
}

const noPostgres = serverMissing('postgres')
const roles = ['is home', 'is not home']

describe.skipIf(noPostgres !== null).each(roles)(`PostgreSQL %s${because(noPostgres)}`, { timeout: 60_000 }, (role) => {
  const schema = `${item};
    create table at_commit (statement text);
    create function fail(state text) returns void language plpgsql as $$ begin raise exception 'over quota' using errcode = state; end $$;
    create function run() returns trigger language plpgsql as $$ begin execute new.statement; return null; end $$;
    create constraint trigger run after insert on at_commit initially deferred for each row execute function run()`
  const takeLocks = 'select count(pg_advisory_xact_lock(n)) from (select generate_series(1, 1000000) as n) as numbers'
  let server: Server
  let url: string
  beforeAll(async () => {
    server = await startPostgres({ args: ['-c', 'temp_file_limit=1MB'] })
    url = new URL('stock', server.url).href
  })
  beforeEach(async () => {
    const admin = new pg.Client(server.url)
    await admin.connect()
    await admin.query('drop database if exists stock with (force)')
    await admin.query('create database stock')
    await admin.end()
    await migrate(postgres('stock', { url, schema }))
  })
  afterAll(() => server?.stop())
  const open = (at = url) => shop(postgres('stock', { url: at }), role !== 'is home')

  it.each([
    ['makes its transaction read-only', "select set_config('transaction_read_only', 'on', true)"],
    ['acquires more locks than the server allows', takeLocks],
    ['acquires more locks than the server allows, in a deferred trigger', `insert into at_commit values ('${takeLocks}')`],
    ['exceeds temp_file_limit', 'select count(*) from generate_series(1, 3000000)'],
  ])('a command that %s fails alone', async (_, text) => {
    await (await open()).expectToFailAlone(text)
  })

  it('a command fails alone and immediately if its function or deferred trigger raises any server error code', async () => {
    const { app, expectToFailAlone } = await open()
    for (const state of ['53100', '53300', '57014', '57P01', '08006', '26000', 'EMPTY']) {
      await expectToFailAlone(`select fail('${state}')`)
      await expectToFailAlone(`insert into at_commit values ('select fail(''${state}'')')`)
    }
    await expectToFailAlone("select 'a zero character: \0'")
    expect((await app.deadLetters.list()).map(({ code }) => code)).toEqual(Array(15).fill('sql-failed'))
  })

  it('commands wait while their password is wrong', async () => {
    const admin = new pg.Client(url)
    await admin.connect()
    afterTest(() => admin.end())
    await admin.query("drop role if exists app; create role app superuser login password 'old'")
    const hba = join(server.directory, 'pg_hba.conf')
    writeFileSync(hba, `host all app 127.0.0.1/32 scram-sha-256\n${readFileSync(hba, 'utf8')}`)
    await admin.query('select pg_reload_conf()')
    const { app, write } = await open(url.replace('postgres@', 'app:old@'))
    await admin.query("alter role app password 'new'")
    const code = (): Promise<string> =>
      admin
        .query("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'")
        .then(() => codeOf(app.submit(write, { key: 'a' })))
    await expect.poll(code, { timeout: 20_000 }).toMatch(/^engine-(refused|unavailable)$/)
    await admin.query("alter role app password 'old'")
    expect(await app.submit(write, { key: 'a' })).toMatchObject({ status: 'committed' })
    expect(await app.deadLetters.list()).toEqual([])
  })

  it("the time needed to begin a transaction, as after a slow login, does not count toward a command's timeout", async () => {
    let slowUntil = 0
    const through = await interceptedUrl(url, (piece) =>
      piece.includes('begin isolation level') ? pause(Math.max(0, slowUntil - performance.now())).then(() => piece) : piece,
    )
    const { app, hasty } = await open(through)
    slowUntil = performance.now() + 2_500
    expect(await app.submit(hasty, { key: 'a' })).toMatchObject({ status: 'committed' })
  })

  it('a command is applied once if a connection pooler responds to its commit with FATAL', async () => {
    const fields = Buffer.from('SFATAL\0CXX000\0Mconnection to database closed\0\0')
    const fatal = Buffer.concat([Buffer.from([0x45, 0, 0, 0, fields.length + 4]), fields])
    const lost: string[] = []
    const through = await interceptedUrl(url, (piece, direction) => {
      if (direction === 'up' || lost.length === 0 || !piece.includes(`${lost[0]}\0`)) return piece
      lost.shift()
      return fatal
    })
    const { app, write } = await open(through)
    lost.push(...(role === 'is home' ? ['COMMIT'] : ['PREPARE TRANSACTION', 'COMMIT PREPARED']))
    // If the command were applied twice, the second insert of its row would fail.
    expect(await app.submit(write, { key: 'a' })).toMatchObject({ status: 'committed' })
    await expect.poll(() => lost).toEqual([])
  })
})

const noMariadb = serverMissing('mariadb')

describe.skipIf(noMariadb !== null)(`MariaDB as a database other than home${because(noMariadb)}`, { timeout: 60_000 }, () => {
  let server: Server
  let admin: mysql2.Connection
  let url: string
  beforeAll(async () => {
    server = await startMariadb()
    admin = await mysql2.createConnection({ uri: server.url, multipleStatements: true })
    await admin.query("create user app@'127.0.0.1'; grant select, insert, update, delete on test.* to app@'127.0.0.1'")
    if (mysqld() !== null) await admin.query("grant xa_recover_admin on *.* to app@'127.0.0.1'")
    url = server.url.replace('root', 'app')
  })
  beforeEach(async () => {
    await admin.query('drop database test; create database test character set utf8mb4')
    await migrate(mysql('stock', { url: server.url, schema: item }))
  })
  afterAll(async () => {
    admin?.destroy()
    await server?.stop()
  })
  const open = (at = url, limits: AppOptions = {}) => shop(mysql('stock', { url: at }), true, limits)
  const send = (text: string) => () => admin.query(text)

  it('commands wait while the server is read-only', async () => {
    await (await open()).expectToWait(send('set global read_only = 1'), send('set global read_only = 0'))
  })

  it('commands wait while their password is wrong', async () => {
    const change = (password: string) => async () => {
      await admin.query(`alter user app@'127.0.0.1' identified by '${password}'`)
      const [sessions] = await admin.query<mysql2.RowDataPacket[]>("select id from information_schema.processlist where user = 'app'")
      // Ignore errors, because a session may have ended since it was listed.
      if (password !== '') await Promise.allSettled(sessions.map(({ id }) => admin.query(`kill ${id}`)))
    }
    await (await open()).expectToWait(change('new'), change(''))
  })

  it('a command fails alone and immediately if its trigger signals any server error number', async () => {
    await admin.query(`use test; create table failing (number int primary key);
      create trigger failing before insert on failing for each row
      begin declare chosen int default new.number; signal sqlstate '45000' set mysql_errno = chosen, message_text = 'read-only'; end`)
    const { app, expectToFailAlone } = await open()
    const numbers = [1021, 1040, 1205, 1213, 1290, 1402, 1792, 2006, 9001]
    for (const number of numbers) await expectToFailAlone(`insert into failing values (${number})`)
    expect((await app.deadLetters.list()).map(({ code }) => code)).toEqual(numbers.map(() => 'sql-failed'))
  })

  it('commands wait while a switchover holds the global read lock', async () => {
    await (await open(url, { statementTimeoutMs: 1_500 })).expectToWait(send('flush tables with read lock'), send('unlock tables'))
  })

  it.skipIf(mysqld() === null)(`commands wait while their database is read-only${onlyOn('MySQL')}`, async () => {
    await (await open()).expectToWait(send('alter database test read only = 1'), send('alter database test read only = 0'))
  })

  it.skipIf(mysqld() === null)(
    `callers get the retryable engine-unavailable while the server is in offline mode${onlyOn('MySQL')}`,
    async () => {
      const { app, write } = await open()
      afterTest(send('set global offline_mode = 0'))
      await admin.query('set global offline_mode = 1')
      await expect(app.submit(write, { key: 'a' })).rejects.toMatchObject({ code: 'engine-unavailable' })
    },
  )

  it('commands wait while ProxySQL cannot reach any server', async () => {
    const error = Buffer.from('\xff\x29\x23#HY000Max connect timeout reached while reaching hostgroup 0', 'latin1')
    const response = Buffer.concat([Buffer.from([error.length, 0, 0, 1]), error])
    let isUnavailable = false
    // The response to a statement has the packet sequence number 1. The server never uses that number during a login, so logins
    // pass unchanged.
    const through = await interceptedUrl(url, (piece, direction) =>
      isUnavailable && direction === 'down' && piece[3] === 1 ? response : piece,
    )
    await (await open(through)).expectToWait(
      () => (isUnavailable = true),
      () => (isUnavailable = false),
    )
  })

  it.skipIf(mysqld() !== null)(`a command that exceeds tmp_disk_table_size fails alone${onlyOn('MariaDB')}`, async () => {
    afterTest(send('set global tmp_disk_table_size = default'))
    await admin.query('set global tmp_disk_table_size = 1048576')
    await (await open()).expectToFailAlone(
      "select count(*) from (select distinct concat(seq, repeat('x', 70000)) from seq_1_to_100) as texts",
    )
  })
})
