/** Tests PostgreSQL sessions that the server terminates or refuses, and sessions that a connection pooler shares among its clients. */
import { execFileSync } from 'node:child_process'
import { chownSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { Participant } from '../participant-contract.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { postgresLocks } from '../../components/lock/postgres/engine.ts'
import { createLocks } from '../../components/lock/locks.ts'
import { pause } from '../../std/async/backoff.ts'
import { type Server, serverMissing, startPgbouncer, startPostgres } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { postgres } from './database.ts'
import type { PostgresOptions } from './options.ts'

const missing = serverMissing('postgres') ?? serverMissing('pgbouncer')
const schema = 'create table if not exists account (name text primary key, balance bigint not null, note text)'

let names = 0
const start = () => ({ gid: `s_${process.pid}_${names++}`, statementTimeoutMs: 20_000 })

describe.skipIf(missing !== null)(`a PostgreSQL session${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let admin: pg.Pool
  const using = async (options: PostgresOptions, use: (participant: Participant) => Promise<void>): Promise<void> => {
    const participant = await postgres('wallet', { connectTimeoutMs: 20_000, ...options }).connect()
    try {
      await use(participant)
    } finally {
      await participant.close()
    }
  }

  beforeAll(async () => {
    server = await startPostgres()
    admin = new pg.Pool({ connectionString: server.url })
    await using({ url: server.url, schema }, (participant) => participant.migrate())
  })
  afterAll(async () => {
    await admin?.end()
    await server?.stop()
  })

  it('does not crash the process if the server terminates the session right after it was opened', async () => {
    const proxy = await TcpProxy.to(server.port)
    // Hold back the responses, so that the server's startup messages and its termination error arrive together.
    proxy.hold('down')
    const url = `postgres://postgres@127.0.0.1:${proxy.port}/postgres?options=-c%20idle_session_timeout%3D1`
    try {
      await using({ url }, async (participant) => {
        const code = codeOf(participant.marker('none'))
        await expect.poll(() => server.log()).toContain('terminating connection due to idle-session timeout')
        proxy.heal()
        expect(await code).toBe('engine-unavailable')
      })
    } finally {
      await proxy.close()
    }
  })

  it('fails with an error that names the certificate file if that file is missing', async () => {
    const handle = postgres('stock', { url: `${server.url}?sslmode=verify-full&sslrootcert=/nowhere/ca.pem` })
    await expect(handle.connect()).rejects.toMatchObject({ code: 'engine-refused', message: expect.stringContaining('/nowhere/ca.pem') })
  })

  it('reports missing encryption, and not a wrong password, if the server refuses an unencrypted connection', async () => {
    const refused = 'host all plain_user 127.0.0.1/32 reject\n'
    const file = join(server.directory, 'pg_hba.conf')
    writeFileSync(file, refused + readFileSync(file, 'utf8'))
    await admin.query('create role plain_user login; select pg_reload_conf()')
    await using({ url: server.url.replace('postgres@', 'plain_user@') }, async (participant) => {
      const [finding] = await participant.check()
      expect(finding).toMatchObject({ level: 'error' })
      expect(finding?.message).toContain('no encryption')
      expect(finding?.message).toContain('sslmode=verify-full')
      expect(finding?.message).not.toContain('password')
    })
  })

  it('uses TLS if the URL requires it and the certificate is trusted, and otherwise reports how to fix the setup', async () => {
    const refusal = async (query: string): Promise<string> => {
      let message = ''
      await using({ url: `${server.url}?${query}` }, async (participant) => {
        expect(await codeOf(participant.marker('none'))).toBe('engine-unavailable')
        message = (await participant.check())[0]?.message ?? ''
      })
      return message
    }
    expect(await refusal('sslmode=verify-full')).toContain('ssl = on')

    const [certificate, key] = [join(server.directory, 'server.crt'), join(server.directory, 'server.key')]
    const made = ['-x509', '-newkey', 'rsa:2048', '-nodes', '-subj', '/CN=test', '-addext', 'subjectAltName=IP:127.0.0.1']
    execFileSync('openssl', ['req', ...made, '-out', certificate, '-keyout', key], { stdio: 'ignore' })
    const { uid, gid } = statSync(server.directory)
    chownSync(key, uid, gid)
    chownSync(certificate, uid, gid)
    await admin.query('alter system set ssl = on')
    await admin.query('select pg_reload_conf()')
    await expect.poll(async () => (await admin.query('show ssl')).rows).toEqual([{ ssl: 'on' }])

    expect(await refusal('sslmode=verify-full')).toContain('sslrootcert=')
    await using({ url: `${server.url}?sslmode=verify-full&sslrootcert=${certificate}` }, async ({ reader }) => {
      expect(await reader.sql`select ssl from pg_stat_ssl where pid = pg_backend_pid()`).toEqual([{ ssl: true }])
    })
  })

  it('gets the current password from a user-supplied pool on every connect, so that passwords can be rotated', async () => {
    const file = join(server.directory, 'pg_hba.conf')
    writeFileSync(file, `host all changing 127.0.0.1/32 scram-sha-256\n${readFileSync(file, 'utf8')}`)
    await admin.query(
      `create role changing login password 'first'; grant usage on schema headrace to changing; grant select on headrace.headrace_branch to changing; select pg_reload_conf()`,
    )
    const url = server.url.replace('postgres@', 'changing@')
    await using({ url }, async (participant) => {
      expect(await codeOf(participant.marker('none'))).toBe('engine-refused')
      expect((await participant.check())[0]?.message).toContain('requires a password')
    })
    let password = 'first'
    const pool = new pg.Pool({
      host: '127.0.0.1',
      port: server.port,
      database: 'postgres',
      user: 'changing',
      password: async () => password,
    })
    pool.on('error', () => {})
    await using({ pool }, async (participant) => {
      expect(await participant.marker('none')).toBe(null)
      await admin.query(`alter role changing password 'second'`)
      password = 'second'
      await admin.query(`select pg_terminate_backend(pid) from pg_stat_activity where usename = 'changing'`)
      await expect.poll(() => codeOf(participant.marker('none'))).toBe('nothing')
    })
    await pool.end()
  })
})

describe.skipIf(missing !== null)(`behind PgBouncer${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let pooler: Server

  beforeAll(async () => {
    server = await startPostgres()
    pooler = await startPgbouncer({ postgresUrl: server.url })
    const participant = await postgres('wallet', { url: server.url, schema }).connect()
    await participant.migrate()
    await participant.close()
  })
  afterAll(async () => {
    await pooler?.stop()
    await server?.stop()
  })

  it.each([0, 1_500])(
    'cancelling a statement works and does not crash the pooler when the cancel request is delayed by %i ms',
    async (ms) => {
      const own = await startPgbouncer({ postgresUrl: server.url, sessionsMax: 3 })
      onTestFinished(() => own.stop())
      const participant = await postgres('wallet', { url: own.url }).connect()
      onTestFinished(() => participant.close())
      const sleeping = () => participant.reader.sql`select 1 from pg_stat_activity where wait_event = 'PgSleep'`
      const branch = await participant.begin(start())
      const ended = codeOf(branch.database.sql`select pg_sleep(19)`)
      await expect.poll(sleeping).toHaveLength(1)
      // The postmaster is the server process that accepts new connections, including cancel requests.
      const postmaster = Number.parseInt(readFileSync(join(server.directory, 'postmaster.pid'), 'utf8'), 10)
      process.kill(postmaster, 'SIGSTOP')
      const aborted = branch.abort()
      await pause(ms)
      process.kill(postmaster, 'SIGCONT')
      await Promise.all([aborted, ended])
      await expect.poll(sleeping, { timeout: 10_000 }).toEqual([])
      expect(own.log()).not.toMatch(/FATAL|\(nouser\).*unexpected eof/)
    },
  )

  it("nodes that share one server session never run each other's statements", async () => {
    const nodes = await Promise.all([1, 2, 3].map(() => postgres('wallet', { url: pooler.url, schema }).connect()))
    try {
      const [first, second, third] = nodes as [Participant, Participant, Participant]
      const run = async (node: Participant, act: (database: Awaited<ReturnType<Participant['begin']>>['database']) => Promise<unknown>) => {
        const branch = await node.begin(start())
        await act(branch.database)
        await branch.commit()
      }
      await run(first, (database) => database.insertMany('account', [{ name: 'ann', balance: 1_000 }]))
      for (let round = 1; round <= 5; round++) {
        await run(first, (database) => database.sql`update account set balance = balance + ${100} where name = ${'ann'}`)
        await run(second, (database) => database.sql`update account set balance = balance - ${100} where name = ${'ann'}`)
        await run(third, (database) => database.addMany('account', 'name', [{ name: 'ann', balance: -1 }]))
        expect(await second.reader.selectIn('account', 'name', ['ann'], { columns: ['balance'] })).toEqual([{ balance: 1_000 - round }])
      }
      const prepared = await first.begin(start())
      await prepared.database.addMany('account', 'name', [{ name: 'ann', balance: 5 }])
      await prepared.prepare()
      await second.commitPrepared(prepared.gid)
      expect(await third.reader.selectIn('account', 'name', ['ann'], { columns: ['balance'] })).toEqual([{ balance: 1_000 }])
      expect((await first.check()).filter(({ level }) => level === 'error')).toEqual([])
    } finally {
      await Promise.all(nodes.map((node) => node.close()))
    }
  })

  it('locks that share one server session leave no prepared statement in that session', async () => {
    for (const key of ['first', 'a "second", {with} \\ and NULL']) {
      const locks = createLocks(postgresLocks({ url: pooler.url, timeoutMs: 20_000 }))
      try {
        const lease = await locks.tryAcquire(key)
        expect(await locks.list()).toMatchObject([{ key }])
        expect(await lease?.release()).toBe(true)
      } finally {
        await locks.close()
      }
    }
  })

  it('a node leaves the settings of a server session unchanged for the other programs that share the session', async () => {
    const settings = ['statement_timeout', 'idle_in_transaction_session_timeout', 'default_transaction_read_only', 'lock_timeout']
    const theirs = new pg.Client({ connectionString: pooler.url })
    await theirs.connect()
    const seen = async () => (await theirs.query(`select name, setting from pg_settings where name = any($1) order by 1`, [settings])).rows
    const before = await seen()
    const node = await postgres('wallet', { url: pooler.url, schema }).connect()
    try {
      const branch = await node.begin(start())
      await branch.database.sql`select 1`
      await branch.commit()
      await node.reader.sql`select 1`
      await node.migrate()
      expect(await seen()).toEqual(before)
    } finally {
      await node.close()
      await theirs.end()
    }
  })
})
