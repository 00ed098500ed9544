/**
 * Tests the options of a MySQL handle, and the cases in which the server refuses a request: a wrong password, missing
 * privileges, read-only mode, and too many connections.
 */
import { inspect } from 'node:util'
import mysql2 from 'mysql2/promise'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Branch, Participant } from '../participant-contract.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { freePort, mysqld, onlyOn, type Server, serverMissing, startMariadb } from '../../../test/support/dev-servers/servers.ts'
import { loadDriver } from '../../connections/mysql/driver.ts'
import { type MysqlOptions, mysql } from './database.ts'
import { layoutsIn } from './system-tables/table-name-layouts.ts'
import { epochStatements } from './system-tables/statements.ts'

const missing = serverMissing('mariadb')
const secret = 'hunter2-secret'
let gids = 0
const newGid = (): string => `h_${gids++}`

async function refusal(running: Promise<unknown>): Promise<HeadraceError> {
  try {
    await running
  } catch (error) {
    if (HeadraceError.is(error)) return error
    throw error
  }
  throw new Error('It was not refused.')
}

describe('a MySQL handle', () => {
  const url = `mysql://shop:${secret}@127.0.0.1:3306/shop`

  it("is frozen, has the database's address, and does not expose the password", () => {
    const handle = mysql('wallet', { url })
    expect(handle).toMatchObject({
      kind: 'database',
      name: 'wallet',
      engine: 'mysql',
      options: { address: '127.0.0.1:3306/shop', poolMax: 10 },
    })
    expect(Object.isFrozen(handle) && Object.isFrozen(handle.options)).toBe(true)
    expect(JSON.stringify(handle) + inspect(handle, { depth: 9, showHidden: true })).not.toContain(secret)
  })

  it.each<[string, string, unknown, string]>([
    ['a name with capitals', 'Wallet', { url }, 'option-invalid'],
    ['an unknown option', 'wallet', { url, poolmax: 1 }, 'option-unknown'],
    ['a URL with another scheme', 'wallet', { url: `postgres://u:${secret}@h/d` }, 'option-invalid'],
    ['an invalid URL', 'wallet', { url: secret }, 'option-invalid'],
    ['a URL without a database', 'wallet', { url: `mysql://u:${secret}@h:1` }, 'option-invalid'],
    ['a pool size of zero', 'wallet', { url, poolMax: 0 }, 'option-invalid'],
    ['a timeout that is a string', 'wallet', { url, statementTimeoutMs: '5s' }, 'option-invalid'],
    ['an empty schema', 'wallet', { url, schema: '' }, 'option-invalid'],
    ['an invalid pool', 'wallet', { pool: {} }, 'option-invalid'],
  ])('rejects %s, and the error does not contain the password', (_what, name, options, code) => {
    try {
      mysql(name, options as MysqlOptions)
      throw new Error('It was taken.')
    } catch (error) {
      expect(HeadraceError.is(error) && error.code).toBe(code)
      expect(inspect(error)).not.toContain(secret)
    }
  })

  it('rejects a pool that resets its connections, or that has only one connection', async () => {
    for (const options of [{ resetOnRelease: true }, { connectionLimit: 1 }]) {
      const pool = mysql2.createPool({ uri: url, ...options } as mysql2.PoolOptions)
      expect(() => mysql('wallet', { pool })).toThrow(/reset|connectionLimit/)
      await pool.end()
    }
  })

  it('names the command that installs the driver when the driver is missing', async () => {
    const absent = 'mysql2-that-is-not-there/promise'
    const error = await refusal(loadDriver(() => import(/* @vite-ignore */ absent)))
    expect(error.message).toContain('npm install mysql2')
  })

  it('connects lazily: connect resolves while the server is unavailable, and calls fail in bounded time', async () => {
    const port = await freePort()
    const participant = await mysql('wallet', {
      url: `mysql://u:${secret}@127.0.0.1:${port}/d`,
      poolMax: 1,
      connectTimeoutMs: 20_000,
    }).connect()
    await refusal(participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 }))
    const error = await refusal(participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 }))
    expect([error.code, error.retryable]).toEqual(['engine-unavailable', true])
    expect(error.message).toContain(`127.0.0.1:${port}/d`)
    expect(inspect(error)).not.toContain(secret)
    expect((await participant.check())[0]).toMatchObject({ name: 'reachable', level: 'error' })
    await participant.close()
  })
})

describe('epochs', () => {
  it('are raised in a fixed order regardless of the input order, so that two branches cannot deadlock', () => {
    const epochs = ['b', 'a'].flatMap((deployment) => [2, 1].map((partition) => ({ deployment, partition, epoch: 1 })))
    const quote = (text: string): string => `'${text}'`
    const [raise] = epochStatements(layoutsIn(null).current, epochs, 'wallet', quote)
    expect(raise).toMatch(/'a\/wallet', 1, .*'a\/wallet', 2, .*'b\/wallet', 1, .*'b\/wallet', 2, /)
  })
})

describe.skipIf(missing !== null)(
  `a participant on a MariaDB server that refuses requests${missing === null ? '' : ` (${missing})`}`,
  () => {
    let server: Server
    let admin: mysql2.Connection
    const opened: Participant[] = []
    const open = async (
      user: string,
      { database = 'test', ...overrides }: Partial<MysqlOptions> & { database?: string } = {},
    ): Promise<Participant> => {
      const url = `mysql://${user}@127.0.0.1:${server.port}/${database}`
      const participant = await mysql('wallet', {
        url,
        schema: 'create table if not exists item (id varchar(50) primary key, n bigint)',
        connectTimeoutMs: 20_000,
        ...overrides,
      }).connect()
      opened.push(participant)
      return participant
    }
    const begin = (participant: Participant, gid = newGid()) => participant.begin({ gid, statementTimeoutMs: 20_000 })
    /** Begins a branch, and retries after every retryable error. A slow machine may cause any number of timeouts. */
    const begun = async (participant: Participant): Promise<Branch> => {
      for (;;) {
        try {
          return await begin(participant)
        } catch (error) {
          if (!HeadraceError.is(error) || !error.retryable) throw error
        }
      }
    }

    beforeAll(async () => {
      server = await startMariadb({ settings: { max_connections: 12, log_bin: 'binlog', binlog_format: 'ROW', sync_binlog: 0 } })
      admin = await mysql2.createConnection({ uri: server.url, multipleStatements: true })
      await (await open('root')).migrate()
      await admin.query(`
      create user shop@'127.0.0.1' identified by '${secret}';
      grant select, insert, update, delete on test.* to shop@'127.0.0.1';
      create user writer@'127.0.0.1' identified by '${secret}';
      grant insert on test.headrace_branch to writer@'127.0.0.1'; grant insert (id, n) on test.item to writer@'127.0.0.1';
      create user reader@'127.0.0.1' identified by '${secret}';
      grant select on test.* to reader@'127.0.0.1'`)
      if (mysqld() !== null) await admin.query("grant xa_recover_admin on *.* to shop@'127.0.0.1'")
    })
    afterEach(async () => {
      await Promise.all(opened.splice(0).map((participant) => participant.close()))
    })
    afterAll(async () => {
      admin?.destroy()
      await server?.stop()
    })

    it('works with the minimal privileges that the documentation lists', async () => {
      const [one, other] = [await open(`shop:${secret}`, { poolMax: 2 }), await open(`shop:${secret}`, { poolMax: 2 })]
      expect((await one.check()).filter(({ level }) => level === 'error')).toEqual([])
      await one.raiseEpochs([{ deployment: 'd', partition: 1, epoch: 1 }])
      const [committed, rolledBack] = [newGid(), newGid()]
      for (const gid of [committed, rolledBack]) {
        const branch = await one.begin({ gid, statementTimeoutMs: 20_000, epochs: [{ deployment: 'd', partition: 1, epoch: 1 }] })
        await branch.database.upsertMany('item', 'id', [{ id: gid, n: 1 }])
        await branch.prepare()
        if (gid === committed) await one.commitPrepared(gid)
      }
      await one.close()
      expect((await other.prepared('h_')).map(({ gid }) => gid)).toEqual([rolledBack])
      await other.rollbackPrepared(rolledBack)
      const home = await begin(other)
      await home.commit({ gid: home.gid, verdict: 'commit', participants: ['wallet'], decidedAt: 1 })
      expect((await other.decision(home.gid))?.verdict).toBe('commit')
      await other.forget([home.gid, committed, rolledBack])
      expect((await refusal(other.migrate())).code).toBe('engine-refused')
    })

    it('inserts rows with only column privileges, without access to the table definition', async () => {
      const branch = await begin(await open(`writer:${secret}`))
      expect(await branch.database.insertMany('item', [{ id: newGid(), n: 1 }])).toBe(1)
      await branch.commit()
    })

    it.skipIf(onlyOn('MySQL'))(`names the missing privilege when it may not list prepared branches${onlyOn('MySQL')}`, async () => {
      const one = await open(`reader:${secret}`)
      const error = await refusal(one.prepared('h_'))
      expect([error.code, error.message]).toEqual(['engine-refused', expect.stringContaining('grant xa_recover_admin')])
      expect(await one.check()).toContainEqual(expect.objectContaining({ name: 'prepared branches', level: 'error' }))
    })

    it("logs in from the local machine after the server's authentication cache was cleared, as after a restart", async () => {
      await admin.query('flush privileges')
      await (await begin(await open(`shop:${secret}`))).commit()
    })

    it('reports a wrong password without printing it', async () => {
      const one = await open(`shop:wrong-${secret}`)
      const error = await refusal(begin(one))
      expect(error.code).toBe('engine-refused')
      expect(error.message).toContain("'shop'@")
      const [finding] = await one.check()
      expect(finding).toMatchObject({ level: 'error' })
      expect(inspect(error, { depth: 9, showHidden: true }) + JSON.stringify(finding) + inspect(one, { depth: 4 })).not.toContain(secret)
    })

    it('fails when the URL asks for TLS and the server does not support it', async () => {
      for (const query of ['ssl-mode=REQUIRED', 'sslmode=prefer']) {
        const error = await refusal(begin(await open('root', { database: `test?${query}` })))
        expect(error).toMatchObject({
          code: 'engine-unavailable',
          message: expect.stringContaining('does not accept encrypted connections'),
        })
      }
    })

    it('reports a database that does not exist, for root and for a restricted account', async () => {
      for (const user of ['root', `shop:${secret}`]) {
        const error = await refusal((await open(user, { database: 'nosuch' })).marker(newGid()))
        expect(error.code).toBe('engine-refused')
        expect(error.message).toContain('nosuch')
      }
    })

    it('names the missing privilege when a write is refused', async () => {
      const one = await open(`reader:${secret}`)
      const branch = await begin(one)
      const error = await refusal(branch.database.insertMany('item', [{ id: 'a', n: 1 }]))
      expect([error.code, error.message]).toEqual(['engine-refused', expect.stringContaining('INSERT')])
      await branch.abort()
      const empty = await begin(one)
      expect(await codeOf(empty.commit())).toBe('engine-refused')
      await empty.abort()
      const errors = (await one.check()).filter(({ name, level }) => name === 'rights' && level === 'error')
      expect(errors.map(({ message }) => message).join()).toMatch(/INSERT.*headrace_branch/s)
    })

    it('fails writes while the server is read-only, and writes again afterwards', async () => {
      const one = await open(`shop:${secret}`)
      await admin.query('set global read_only = 1')
      try {
        const branch = await begin(one)
        expect(await codeOf(branch.database.insertMany('item', [{ id: newGid(), n: 1 }]))).toBe('engine-unavailable')
        expect(await codeOf(branch.prepare())).toBe('engine-unavailable')
        await branch.abort()
        expect((await one.check()).filter(({ level }) => level === 'error').map(({ name }) => name)).toEqual(['read-only'])
      } finally {
        await admin.query('set global read_only = 0')
      }
      const branch = await begin(one)
      await branch.database.insertMany('item', [{ id: newGid(), n: 1 }])
      await branch.commit()
    })

    it('fails writes when binlog_format is STATEMENT, and check reports the reason', async () => {
      await admin.query("set global binlog_format = 'STATEMENT'")
      try {
        const one = await open('root')
        const branch = await begin(one)
        expect(await codeOf(branch.database.insertMany('item', [{ id: newGid(), n: 1 }]))).toBe('sql-failed')
        await branch.abort()
        const findings = await one.check()
        expect(findings[0]).toMatchObject({ name: 'binlog', level: 'error', remedy: 'Set binlog_format = ROW.' })
        expect(findings.find(({ name }) => name === 'durability')).toMatchObject({ message: expect.stringContaining('sync_binlog = 0') })
      } finally {
        await admin.query("set global binlog_format = 'ROW'")
      }
    })

    it('fails with a retryable error while the server has too many connections, and recovers afterwards', async () => {
      const one = await open(`shop:${secret}`)
      const extraConnections: mysql2.Connection[] = []
      try {
        for (;;) {
          try {
            extraConnections.push(await mysql2.createConnection(`mysql://shop:${secret}@127.0.0.1:${server.port}/test`))
          } catch (error) {
            expect((error as { errno: number }).errno).toBe(1040)
            break
          }
        }
        const error = await refusal(begin(one))
        expect([error.code, error.retryable]).toEqual(['engine-unavailable', true])
        expect(error.message).toMatch(/too many connections/i)
      } finally {
        for (const connection of extraConnections) connection.destroy()
      }
      await (await begun(one)).commit()
    })

    it('times out while waiting for a free connection in its own pool', async () => {
      const one = await open('root', { poolMax: 1, connectTimeoutMs: 200 })
      const holder = await begun(one)
      const error = await refusal(one.begin({ gid: newGid(), statementTimeoutMs: 100 }))
      expect([error.code, error.message]).toEqual(['engine-timeout', expect.stringContaining('poolMax')])
      const waiting = begun(one)
      await holder.commit()
      await (await waiting).commit()
    })
  },
)
