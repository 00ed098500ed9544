/** Tests the pitfalls of MySQL and MariaDB that a participant must handle. Every test runs on a real MariaDB server. */
import mysql2 from 'mysql2/promise'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Row } from '../contract.ts'
import type { Branch, BranchStart, Participant } from '../participant-contract.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { mysqld, onlyOn, type Server, serverMissing, startMariadb } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { endBranchManually } from '../../../test/support/mysql-client.ts'
import { isConnectionRejected, readOnlyDatabase } from '../failure-contract.ts'
import { retry } from '../../../test/support/databases/participant-conformance.ts'
import { readOnlyCheckIntervalMs } from '../../connections/read-only-server.ts'
import { mysqlFenced, mysqlFenceSql } from '../../components/lock/mysql/fence.ts'
import { type MysqlOptions, mysql } from './database.ts'

const missing = serverMissing('mariadb')
const schema = `
  create table if not exists item (id varchar(100) collate utf8mb4_bin primary key, n bigint not null);
  create table if not exists scratch (id varchar(100) primary key, n bigint) engine=MyISAM;`

let names = 0
const newGid = (): string => `t_${process.pid}_${names++}`
const newId = (): string => `i-${names++}`

async function thenAbort<T>(branch: { abort(): Promise<void> }, work: Promise<T>): Promise<T> {
  try {
    return await work
  } finally {
    await branch.abort()
  }
}

describe.skipIf(missing !== null)(`the pitfalls of MariaDB${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let proxy: TcpProxy
  let admin: mysql2.Connection
  const opened: Participant[] = []

  const open = async (overrides: Partial<MysqlOptions> & { proxied?: boolean; name?: string } = {}): Promise<Participant> => {
    const { proxied = false, name = 'wallet', ...options } = overrides
    const url = `mysql://root@127.0.0.1:${proxied ? proxy.port : server.port}/test`
    const participant = await mysql(name, { url, schema, connectTimeoutMs: 20_000, statementTimeoutMs: 20_000, ...options }).connect()
    opened.push(participant)
    return participant
  }
  const begin = (participant: Participant, gid = newGid(), overrides: Partial<BranchStart> = {}): Promise<Branch> =>
    participant.begin({ gid, statementTimeoutMs: 20_000, ...overrides })
  const add = async (participant: Participant, ...ids: string[]): Promise<void> => {
    const branch = await begin(participant)
    await branch.database.insertMany(
      'item',
      ids.map((id) => ({ id, n: 0 })),
    )
    await branch.commit()
  }
  const rows = async (text: string): Promise<Record<string, unknown>[]> => (await admin.query<mysql2.RowDataPacket[]>(text))[0]
  const numberOf = async (id: string): Promise<unknown> => (await rows(`select n from item where id = '${id}'`))[0]?.['n']
  const sessionOf = async (branch: Branch): Promise<number> => {
    const [row] = await branch.database.sql<{ id: number }>`select connection_id() as id`
    return row?.id ?? 0
  }

  const sleeping = (session: number) =>
    rows(`select info from information_schema.processlist where id = ${session} and info like '%sleep%'`)

  beforeAll(async () => {
    server = await startMariadb()
    proxy = await TcpProxy.to(server.port)
    admin = await mysql2.createConnection({ uri: server.url, multipleStatements: true })
    await (await open()).migrate()
  })
  afterEach(async () => {
    proxy.heal()
    await Promise.all(opened.splice(0).map((participant) => participant.close()))
    for (const row of await rows('xa recover')) {
      const data = String(row['data'])
      const gid = data.slice(0, Number(row['gtrid_length']))
      await endBranchManually(admin, `xa rollback '${gid}','${data.slice(gid.length)}'`)
    }
  })
  afterAll(async () => {
    admin?.destroy()
    await proxy?.close()
    await server?.stop()
  })

  it('a branch cannot prepare or commit after a lock wait timeout, although the server undid only one statement', async () => {
    const one = await open()
    const [first, locked] = [newId(), newId()]
    await add(one, first, locked)
    const holder = await begin(one)
    await holder.database.addMany('item', 'id', [{ id: locked, n: 1 }])
    for (const end of ['prepare', 'commit'] as const) {
      const gid = newGid()
      const waiter = await begin(one, gid, { lockTimeoutMs: 1_000 })
      await waiter.database.addMany('item', 'id', [{ id: first, n: 1 }])
      expect(await codeOf(waiter.database.addMany('item', 'id', [{ id: locked, n: 1 }]))).toBe('row-locked')
      expect(await codeOf(waiter[end]())).toBe('row-locked')
      await waiter.abort()
      expect(await numberOf(first)).toBe(0)
      expect(await one.marker(gid)).toBe(null)
    }
    await holder.commit()
    expect(await one.prepared('t_')).toEqual([])
  })

  it('the next owner terminates the session that an owner left behind in a power cut, and no other session', async () => {
    const [dead, next] = [await open(), await open()]
    const owned = (epoch: number, deployment = 'power') => [{ deployment, partition: 0, epoch }]
    const branch = await begin(dead, newGid(), { epochs: owned(1) })
    const otherDeployment = await begin(dead, newGid(), { epochs: owned(1, 'neighbour') })
    expect(await codeOf(next.raiseEpochs(owned(2)))).toBe('sql-busy')
    await next.raiseEpochs(owned(2), true)
    expect(await codeOf(branch.commit())).toBe('transaction-unknown')
    expect(await next.settle(branch.gid)).toBe('aborted')
    await otherDeployment.commit()

    await admin.query('begin; select * from headrace_epoch for update')
    expect(await codeOf(next.raiseEpochs(owned(3), true))).toBe('sql-busy')
    await admin.query('rollback')

    // The takeover must also work when the wait for the locked epoch row exceeds the statement timeout.
    const hasty = await open({ statementTimeoutMs: 500 })
    await begin(dead, newGid(), { epochs: owned(3) })
    await hasty.raiseEpochs(owned(4), true)
  })

  it('a copy of the database ends no branch or session of the original, although XA ids and named locks are global', async () => {
    await admin.query('create database staging')
    const url = `mysql://root@127.0.0.1:${server.port}/staging`
    const [original, dead, copy] = [await open(), await open({ url }), await open({ url })]
    await copy.migrate()
    const [gid, id] = [newGid(), newId()]
    const prepared = await begin(original, gid)
    await prepared.database.insertMany('item', [{ id, n: 1 }])
    await prepared.prepare()
    await original.close()
    expect([await copy.prepared('t_'), await copy.prepared(gid)]).toEqual([[], []])
    expect(await codeOf(copy.commitPrepared(gid))).toBe('transaction-heuristic')
    await copy.rollbackPrepared(gid)
    const next = await open()
    expect(await next.prepared('t_')).toMatchObject([{ gid }])
    await retry(() => next.commitPrepared(gid))
    expect(await numberOf(id)).toBe(1)

    const owned = (epoch: number) => [{ deployment: 'copied', partition: 0, epoch }]
    const living = await begin(next, newGid(), { epochs: owned(1) })
    await begin(dead, newGid(), { epochs: owned(1) })
    await copy.raiseEpochs(owned(2), true)
    await living.commit()
  })

  it('a deadlock rolls back the whole branch despite a savepoint, and its connection stays usable', async () => {
    const one = await open({ poolMax: 2 })
    const [a, b] = [newId(), newId()]
    await add(one, a, b)
    const [left, right] = [await begin(one), await begin(one)]
    await left.savepoint()
    await right.savepoint()
    await left.database.addMany('item', 'id', [{ id: a, n: 1 }])
    await right.database.addMany('item', 'id', [{ id: b, n: 1 }])
    const ends = await Promise.all([
      codeOf(left.database.addMany('item', 'id', [{ id: b, n: 1 }])),
      codeOf(right.database.addMany('item', 'id', [{ id: a, n: 1 }])),
    ])
    expect([...ends].sort()).toEqual(['nothing', 'sql-conflict'])
    const [loser, winner] = ends[0] === 'nothing' ? [right, left] : [left, right]
    expect(await codeOf(loser.rollbackToSavepoint())).toBe('sql-conflict')
    expect(await codeOf(loser.database.insertMany('item', [{ id: newId(), n: 1 }]))).toBe('sql-conflict')
    expect(await codeOf(loser.prepare())).toBe('sql-conflict')
    await loser.abort()
    await winner.commit()
    expect([await numberOf(a), await numberOf(b)]).toEqual([1, 1])
    for (let n = 0; n < 4; n++) await add(one, newId())
  })

  it.skipIf(onlyOn('MariaDB'))(
    `another session gets sql-busy until the session that prepared the branch ends, and then commits it${onlyOn('MariaDB')}`,
    async () => {
      const [one, other] = [await open(), await open()]
      const [gid, id] = [newGid(), newId()]
      const branch = await begin(one, gid)
      await branch.database.insertMany('item', [{ id, n: 1 }])
      await branch.prepare()
      expect(await codeOf(other.commitPrepared(gid))).toBe('sql-busy')
      expect(await codeOf(other.rollbackPrepared(gid))).toBe('sql-busy')
      expect(await other.marker(gid)).toBe(null)
      await one.close()
      await retry(() => other.commitPrepared(gid))
      expect(await numberOf(id)).toBe(1)
    },
  )

  it('a paused process with a prepared branch is disconnected, and the branch is resolved within 5 seconds', async () => {
    const [one, other] = [await open({ proxied: true }), await open()]
    for (const end of ['commitPrepared', 'rollbackPrepared'] as const) {
      const [gid, id] = [newGid(), newId()]
      const branch = await begin(one, gid)
      await branch.database.insertMany('item', [{ id, n: 1 }])
      await branch.prepare()
      proxy.hold()
      await retry(() => other[end](gid), 5_000)
      expect(await numberOf(id)).toBe(end === 'commitPrepared' ? 1 : undefined)
      proxy.heal()
      // The paused participant resumes and makes the same call, which must succeed too.
      await retry(() => one[end](gid))
    }
  })

  it('settle disconnects a session that hangs before its commit, and rolls back its branch', async () => {
    const [one, other] = [await open({ proxied: true }), await open()]
    const [gid, id] = [newGid(), newId()]
    const branch = await begin(one, gid)
    await branch.database.insertMany('item', [{ id, n: 1 }])
    // Simulate a session that writes its commit marker and then stops sending.
    await (branch.client as mysql2.PoolConnection).query(
      `insert into headrace_branch (gid, participant, committed, session) values ('${gid}', 'wallet', true, connection_id())`,
    )
    proxy.hold()
    expect(await codeOf(other.settle(gid))).toBe('sql-busy')
    expect(await retry(() => other.settle(gid))).toBe('aborted')
    proxy.heal()
    expect(await codeOf(branch.commit())).not.toBe('nothing')
    await branch.abort()
    expect(await numberOf(id)).toBe(undefined)
  })

  it('a branch that only read stays prepared after its connection closes, because it wrote its marker', async () => {
    const [one, other] = [await open(), await open()]
    const gid = newGid()
    const branch = await begin(one, gid)
    await branch.database.selectIn('item', 'id', ['x'])
    expect(branch.wrote).toBe(false)
    await branch.prepare()
    await one.close()
    expect((await retry(() => other.prepared(gid))).length).toBe(1)
    await retry(() => other.commitPrepared(gid))
    expect(await other.marker(gid)).toBe('committed')
  })

  it('the connection of a prepared branch is not reset, and is reused for the next branch', async () => {
    const one = await open({ poolMax: 1 })
    const sessions = new Set<number>()
    for (let n = 0; n < 5; n++) {
      const [gid, id] = [newGid(), newId()]
      const branch = await begin(one, gid)
      sessions.add(await sessionOf(branch))
      await branch.database.insertMany('item', [{ id, n: 1 }])
      await branch.prepare()
      await one.commitPrepared(gid)
      expect(await numberOf(id)).toBe(1)
    }
    expect(sessions.size).toBe(1)
  })

  it('prepared branches release their connections when other branches need them, and can still be committed', async () => {
    const one = await open({ poolMax: 2 })
    const gids = Array.from({ length: 5 }, newGid)
    for (const gid of gids) {
      const branch = await begin(one, gid)
      await branch.database.insertMany('item', [{ id: gid, n: 1 }])
      await branch.prepare()
    }
    expect((await one.prepared('t_')).length).toBe(5)
    for (const gid of gids) await retry(() => one.commitPrepared(gid))
    for (const gid of gids) expect(await numberOf(gid)).toBe(1)
  })

  it('a branch also releases its connection if it is prepared while another branch is already waiting', async () => {
    const one = await open({ poolMax: 1 })
    const first = await begin(one)
    const waiting = begin(one)
    await first.prepare()
    await (await waiting).abort()
    await retry(() => one.rollbackPrepared(first.gid))
  })

  it.each<[string, (branch: Branch) => Promise<unknown>, unknown]>([
    ['a database method', ({ database }) => database.insertMany('item', [{ id: newId(), n: 1 }]), { code: 'engine-unavailable' }],
    ['the raw client', ({ client }) => (client as mysql2.PoolConnection).query("insert into item values ('raw', 1)"), { errno: 1290 }],
  ])('a connection is discarded after %s found the server read-only, because there may be a new primary', async (_, write, error) => {
    await admin.query(`create user if not exists plain@'%', plain@localhost; grant select, insert on test.* to plain@'%', plain@localhost`)
    const one = await open({ url: `mysql://plain@127.0.0.1:${server.port}/test`, poolMax: 1 })
    const refused = await begin(one)
    const session = await sessionOf(refused)
    await withDefaults({ read_only: 1 })
    await expect(write(refused)).rejects.toMatchObject(error as object)
    await refused.abort()
    expect(await sessionOf(await begin(one))).not.toBe(session)
  })

  it('a connection is not returned to its pool after a fence found the server read-only', async () => {
    await admin.query(
      `create user if not exists plain@'%', plain@localhost; grant select, insert, update on test.* to plain@'%', plain@localhost`,
    )
    await admin.query(mysqlFenceSql)
    const pool = mysql2.createPool({ uri: `mysql://plain@127.0.0.1:${server.port}/test`, connectionLimit: 1 })
    onTestFinished(() => pool.end())
    const session = () => mysqlFenced(pool, { tokens: new Map([['key', 1]]) }, async ({ threadId }) => threadId)
    const before = await session()
    await withDefaults({ read_only: 1 })
    await expect(session()).rejects.toMatchObject({ errno: 1290 })
    await admin.query('set global read_only = 0')
    expect(await session()).not.toBe(before)
  })

  it('reads continue while the server is read-only, but on new connections', async () => {
    const one = await open()
    const session = async (): Promise<unknown> => {
      await pause(readOnlyCheckIntervalMs + 5)
      return (await one.reader.sql`select connection_id() as id`)[0]?.['id']
    }
    const before = await session()
    expect(await session()).toBe(before)
    onTestFinished(async () => void (await admin.query('set global read_only = off')))
    await admin.query('set global read_only = on')
    expect(await session()).not.toBe(before)
  })

  it('recovery reconnects when the server has become read-only', async () => {
    const one = await open()
    const connections = async (): Promise<unknown> => {
      await one.prepared('none')
      return (await rows("show global status like 'Connections'"))[0]?.['Value']
    }
    const before = await connections()
    await pause(readOnlyCheckIntervalMs + 5)
    onTestFinished(async () => void (await admin.query('set global read_only = off')))
    await admin.query('set global read_only = on')
    expect(await connections()).not.toBe(before)
  })

  it.each([
    ['account lock', 'account unlock'],
    ['password expire', "identified by ''"],
  ])('a write fails as a rejected connection after %s, and succeeds once the account is restored', async (shut, undo) => {
    const alter = (how: string) => admin.query(`alter user guest@'127.0.0.1' ${how}`)
    await admin.query(`drop user if exists guest@'127.0.0.1'; create user guest@'127.0.0.1'; grant all on test.* to guest@'127.0.0.1'`)
    await alter(shut)
    const one = await open({ url: `mysql://guest@127.0.0.1:${server.port}/test` })
    await expect(add(one, newId())).rejects.toSatisfy((error) => HeadraceError.is(error) && isConnectionRejected(error))
    await alter(undo)
    await add(one, newId())
  })

  it('a call of a stored function counts as a write, even if its name is not ASCII', async () => {
    await admin.query('create function списать() returns int return 1')
    const branch = await begin(await open())
    await branch.database.sql`select списать()`
    expect(branch.wrote).toBe(true)
  })

  it('a statement is killed on the server even while slow reads occupy all reader connections', async () => {
    const one = await open({ statementTimeoutMs: 600_000 })
    const reads = Array.from({ length: 8 }, () => codeOf(one.reader.sql`select sleep(60) as slow_read`))
    const slow = () => rows("select id from information_schema.processlist where info like 'select sleep(60) as slow_read'")
    await expect.poll(slow).toHaveLength(4)
    const branch = await begin(one, newGid(), { statementTimeoutMs: 600_000 })
    const session = await sessionOf(branch)
    const errorCode = codeOf(branch.database.sql`select sleep(60)`)
    await expect.poll(() => sleeping(session)).toHaveLength(1)
    // Count the server's KILL commands. The end of the statement would prove nothing, because SLEEP also ends when it notices
    // that its connection is closed.
    const kills = async (): Promise<number> => Number((await rows("show global status like 'Com_kill'"))[0]?.['Value'])
    const before = await kills()
    await Promise.all([branch.abort(), errorCode])
    await expect.poll(kills).toBe(before + 1)
    await one.close()
    await Promise.all(reads)
    for (const { id } of await slow()) await admin.query(`kill ${Number(id)}`).catch(() => undefined)
  })

  it('a table that was refused for its storage engine accepts writes once it is converted to InnoDB', async () => {
    await admin.query('create table converted (id int primary key) engine=MyISAM')
    const one = await open()
    const write = async (): Promise<string> => {
      const branch = await begin(one)
      const code = await codeOf(branch.database.insertMany('converted', [{ id: 1 }]))
      await branch.abort()
      return code
    }
    expect(await write()).toBe('statement-refused')
    await admin.query('alter table converted engine=InnoDB')
    expect(await write()).toBe('nothing')
  })

  it('a branch survives KILL CONNECTION after XA PREPARE, and is committed on another connection', async () => {
    const one = await open()
    const [gid, id] = [newGid(), newId()]
    const branch = await begin(one, gid)
    await branch.database.insertMany('item', [{ id, n: 1 }])
    const session = await sessionOf(branch)
    await branch.prepare()
    await admin.query(`kill connection ${session}`)
    await retry(() => one.commitPrepared(gid))
    expect(await numberOf(id)).toBe(1)
  })

  it('KILL CONNECTION before XA PREPARE rolls back the branch, and its later calls fail', async () => {
    const one = await open()
    const [gid, id] = [newGid(), newId()]
    const branch = await begin(one, gid)
    await branch.database.insertMany('item', [{ id, n: 1 }])
    await admin.query(`kill connection ${await sessionOf(branch)}`)
    expect(await codeOf(branch.database.selectIn('item', 'id', [id]))).toBe('engine-unavailable')
    expect(await codeOf(branch.prepare())).toBe('engine-unavailable')
    await branch.abort()
    expect(await retry(() => one.settle(gid))).toBe('aborted')
    expect(await numberOf(id)).toBe(undefined)
  })

  it('a prepare whose response is lost fails without waiting for the server, and leaves nothing prepared', async () => {
    const [one, other] = [await open({ proxied: true }), await open()]
    const [gid, id] = [newGid(), newId()]
    const branch = await begin(one, gid)
    await branch.database.insertMany('item', [{ id, n: 1 }])
    proxy.hold('down')
    const preparing = codeOf(branch.prepare())
    while ((await other.prepared(gid)).length === 0) await new Promise((resolve) => setImmediate(resolve))
    proxy.drop()
    expect(await preparing).toBe('engine-unavailable')
    proxy.heal()
    await branch.abort()
    await expect.poll(() => other.marker(gid)).toBe('aborted')
    expect(await other.prepared(gid)).toEqual([])
    expect(await numberOf(id)).toBe(undefined)
  })

  it('a gid that is already open on the server fails with gid-taken', async () => {
    const [one, other] = [await open(), await open()]
    const gid = newGid()
    const id = newId()
    const branch = await begin(one, gid)
    await branch.database.insertMany('item', [{ id, n: 1 }])
    const second = await begin(other, gid)
    const outside = newId()
    expect(await codeOf(second.database.insertMany('item', [{ id: outside, n: 1 }]))).toBe('gid-taken')
    expect(await codeOf(second.commit())).toBe('gid-taken')
    await second.abort()
    await branch.commit()
    expect(await numberOf(id)).toBe(1)
    // The insert was sent in the same call as XA START. It must not have run after XA START failed.
    expect(await numberOf(outside)).toBeUndefined()
  })

  it('nothing is written outside a transaction when the server refuses XA START', async () => {
    const pool = mysql2.createPool({ uri: server.url, multipleStatements: true })
    // Make every XA START fail, as it does on a Galera node.
    pool.on('connection', (connection) => {
      const client = connection as unknown as { query(request: { sql: string }, done: unknown): unknown }
      const query = client.query.bind(client)
      client.query = (request, done) => query({ ...request, sql: request.sql.replace(/^xa start/, 'xa refused') }, done)
    })
    const write = ({ database }: Branch, id: string) => database.insertMany('item', [{ id, n: 1 }])
    const raw = (branch: Branch, id: string) =>
      (branch.client as mysql2.PoolConnection).query({ sql: `insert into item (id, n) values ('${id}', 1)` })
    const attempts: ((branch: Branch, id: string) => Promise<unknown>)[] = [
      write,
      ({ database }, id) => database.sql`insert into item (id, n) values (${id}, 1)`,
      raw,
      // The next two cases write after an earlier statement whose error is caught.
      async (branch, id) => {
        await branch.database.sql`select 1`.catch(() => undefined)
        await write(branch, id)
      },
      async (branch, id) => {
        void branch.database.sql`select 1`.catch(() => undefined)
        await raw(branch, id)
      },
    ]
    try {
      for (const attempt of attempts) {
        const id = newId()
        // Use a new participant, which has not cached any table definition yet.
        const one = await mysql('wallet', { pool }).connect()
        opened.push(one)
        const branch = await begin(one)
        const errorCode = await codeOf(attempt(branch, id))
        await branch.abort()
        expect.soft([errorCode, await numberOf(id)], String(attempt)).toEqual(['sql-failed', undefined])
      }
      expect(await opened.at(-1)?.check()).toContainEqual(expect.objectContaining({ name: 'branches', level: 'warning' }))
    } finally {
      await pool.end()
    }
  })

  it('a branch that fails with gid-taken does not roll back the prepared branch that has that gid', async () => {
    const pool = mysql2.createPool({ uri: server.url })
    const attempts: Record<string, (other: Participant, gid: string) => Promise<unknown>> = {
      'at its first statement': async (other, gid) => {
        const branch = await begin(other, gid)
        const errorCode = await codeOf(branch.database.insertMany('item', [{ id: newId(), n: 1 }]))
        await branch.abort()
        return errorCode
      },
      'after one of its statements has failed': async (other, gid) => {
        const branch = await begin(other, gid)
        await codeOf(branch.database.insertMany('no table', [{ id: newId(), n: 1 }]))
        const errorCode = await codeOf(branch.database.insertMany('item', [{ id: newId(), n: 1 }]))
        await branch.abort()
        return errorCode
      },
      'at its prepare': async (other, gid) => codeOf((await begin(other, gid)).prepare()),
      'as it begins, with epochs': (other, gid) =>
        codeOf(begin(other, gid, { epochs: [{ deployment: newGid(), partition: 0, epoch: 1 }] })),
      'as it begins, on a pool that takes one statement at a time': async (_, gid) => {
        const another = await mysql('wallet', { pool }).connect()
        opened.push(another)
        return codeOf(begin(another, gid))
      },
    }
    try {
      for (const [when, attempt] of Object.entries(attempts)) {
        const [one, other] = [await open(), await open()]
        const [gid, id] = [newGid(), newId()]
        const branch = await begin(one, gid)
        await branch.database.insertMany('item', [{ id, n: 1 }])
        await branch.prepare()
        // Close the session that prepared the branch, so that any other session could roll the branch back.
        await one.close()
        expect.soft(await attempt(other, gid), when).toBe('gid-taken')
        expect.soft(await codeOf(retry(() => other.commitPrepared(gid))), when).toBe('nothing')
        expect.soft(await numberOf(id), when).toBe(1)
      }
    } finally {
      await pool.end()
    }
  })

  it('a branch that is aborted during its prepare does not stay prepared', async () => {
    const [one, other] = [await open({ proxied: true }), await open()]
    const [gid, id] = [newGid(), newId()]
    const branch = await begin(one, gid)
    await branch.database.insertMany('item', [{ id, n: 1 }])
    proxy.hold('down')
    const preparing = codeOf(branch.prepare())
    await expect.poll(() => other.prepared(gid)).toHaveLength(1)
    const aborting = branch.abort()
    proxy.heal()
    await aborting
    expect(await preparing).not.toBe('nothing')
    await expect.poll(() => other.prepared(gid)).toEqual([])
    await add(other, id)
  })

  it('a table whose comments mention AUTO_INCREMENT is not considered altered after each insert', async () => {
    const one = await open()
    await admin.query(`create table counted (id int auto_increment primary key comment 'begins with AUTO_INCREMENT=1000', n int)
      comment = 'it''s AUTO_INCREMENT=1' auto_increment = 1000`)
    for (let n = 0; n < 3; n++) {
      const branch = await begin(one)
      await branch.database.insertMany('counted', [{ n }])
      await branch.commit()
    }
    expect(await rows('select id from counted')).toEqual([{ id: 1000 }, { id: 1001 }, { id: 1002 }])
  })

  it('a statement that fails because of an outdated table definition is a conflict, and its retry succeeds', async () => {
    const one = await open()
    await admin.query("create table town (id varchar(9) primary key, w float) character set latin1; insert into town values ('Köln', 1)")
    const find = async () => {
      const branch = await begin(one)
      return thenAbort(branch, branch.database.selectIn('town', 'id', ['Köln']))
    }
    await find()
    for (const change of ['drop column w', 'convert to character set utf8mb4']) {
      await admin.query(`alter table town ${change}`)
      expect.soft(await codeOf(find()), change).toBe('sql-conflict')
      expect(await find()).toEqual([{ id: 'Köln' }])
    }
    await admin.query('drop table town')
    expect(await codeOf(find())).toBe('sql-failed')
  })

  describe.each(['addMany', 'updateMany'] as const)('%s with keys that the server must group, while it waits for a row lock', (method) => {
    /**
     * Runs the update until it blocks on the locked row `Zoë`, calls `meanwhile`, and then releases the lock. Returns
     * the update's row count.
     */
    const waiting = async (ids: string[], meanwhile: () => Promise<unknown>): Promise<number> => {
      const one = await open()
      const [holder, branch] = [await begin(one), await begin(one)]
      await holder.database.selectIn('person', 'id', ['Zoë'])
      const inputRows = ids.map((id) => ({ id, n: 1 }))
      const changing = thenAbort(branch, branch.database[method]('person', 'id', inputRows))
      const isLocked = () => rows("select n from person where id = 'Bob' for update skip locked").then(({ length }) => length === 0)
      await expect.poll(isLocked, { timeout: 15_000, interval: 10 }).toBe(true)
      await thenAbort(holder, meanwhile())
      return changing
    }
    const insert = (id: string) => () => admin.query(`insert into person values ('${id}', 0)`)

    beforeAll(async () => {
      const ids = ['Bob', 'Zoë', 'ann', ...Array.from({ length: 300 }, (_, index) => `k${index}`)]
      await admin.query(`create table person (id varchar(9) collate utf8mb4_unicode_ci primary key, n int);
        insert into person values ${ids.map((id) => `('${id}', 0)`).join()}; analyze table person`)
      return () => admin.query('drop table person')
    })

    it('does not count a row that was inserted after the update had passed its key', async () => {
      expect.soft(await waiting(['Abe', 'Bob', 'Zoë'], insert('Abe'))).toBe(2)
      expect(await codeOf(waiting(['Ada', 'ADA', 'Bob', 'Zoë'], insert('Ada')))).toBe('sql-conflict')
    })

    it('locks rows in the order of the input, not in the order of the collation', async () => {
      expect(await waiting(['Bob', 'Zoë', 'ann'], () => rows("select n from person where id = 'ann' for update nowait"))).toBe(3)
    })
  })

  it("a FLOAT keeps all its digits in the app's raw SQL, even with FOR UPDATE", async () => {
    await admin.query(`create table reading (id int primary key, f float, cents float(10,2), note varchar(9));
      insert into reading values (1, 16777215, 0.1, 'why?'), (2, 1234567.5, null, null), (3, 0.1, null, null), (4, null, null, null)`)
    const branch = await begin(await open())
    const { sql } = branch.database
    const reads = async () => [
      await sql`select f from reading order by id`,
      await sql`select f as g, cents, note from reading where note = ${'why?'} for update`,
      await sql`select f, note as f from reading where id = 1`,
    ]
    expect(await thenAbort(branch, reads())).toEqual([
      [{ f: 16777215 }, { f: 1234567.5 }, { f: 0.1 }, { f: null }],
      [{ g: 16777215, cents: 0.1, note: 'why?' }],
      [{ 'f:1': 16777215, 'f': 'why?' }],
    ])
  })

  it("a byte array may follow a character set introducer in the app's raw SQL", async () => {
    const branch = await begin(await open())
    const bytes = new Uint8Array(9).fill(65)
    const read = branch.database.sql`select length(_binary ${bytes}) n, _utf8mb4${bytes} t`
    expect(await thenAbort(branch, read)).toEqual([{ n: 9, t: 'AAAAAAAAA' }])
  })

  it('every method stores long bytes, text and JSON completely, in a single row and among other rows', async () => {
    await admin.query('create table document (id varchar(9) collate utf8mb4_unicode_ci primary key, b longblob, t longtext, j json)')
    const branch = await begin(await open())
    const { database } = branch
    let length = 65_535
    const rowOf = (id: string, size: number) => ({
      id,
      b: new Uint8Array(size).fill(255),
      t: size % 2 === 0 ? 'ä'.repeat(size) : new Uint8Array(size).fill(65),
      j: JSON.stringify('a'.repeat(size)),
    })
    for (const ids of [['a'], ['a', 'b'], ['ö', 'ü']]) {
      for (const write of [
        (inputRows: Row[]) => database.insertMany('document', inputRows),
        (inputRows: Row[]) => database.upsertMany('document', 'id', inputRows),
        (inputRows: Row[]) => database.updateMany('document', 'id', inputRows),
        (inputRows: Row[]) => database.updateMany('document', 'id', inputRows.toReversed()),
      ]) {
        length += 1
        await write(ids.map((id, place) => rowOf(id, place === 0 ? length : 1)))
        expect
          .soft(await database.sql`select length(b) b, char_length(t) t, char_length(j) - 2 j from document where id = ${ids[0] as string}`)
          .toEqual([{ b: length, t: length, j: length }])
      }
      const { b } = rowOf('', length)
      expect
        .soft(
          await database.updateMany(
            'document',
            'b',
            [b, Uint8Array.of(7)].map((b) => ({ b, t: '' })),
          ),
        )
        .toBe(1)
      expect.soft(await database.sql`select max(length(b)) n from (select ${b} b union all select ${null}) given`).toEqual([{ n: length }])
      expect(await database.deleteIn('document', 'b', [b, Uint8Array.of(255)])).toBe(ids.length)
    }
    await branch.abort()
  })

  it('a table definition is checked again if the table was altered after a rollback to a savepoint', async () => {
    const one = await open()
    await admin.query('create table moved (id int primary key, code int)')
    const branch = await begin(one)
    await branch.savepoint()
    await branch.database.selectIn('moved', 'id', [1])
    await branch.rollbackToSavepoint()
    await admin.query('alter table moved modify code varchar(20)')
    expect(await codeOf(branch.database.insertMany('moved', [{ id: 1, code: '00123' }]))).toBe('sql-conflict')
    await branch.abort()
  })

  it("a connection that arrives after its timeout returns to the user's pool, and branches leave one for recovery", async () => {
    const pool = mysql2.createPool({ uri: `mysql://root@127.0.0.1:${proxy.port}/test`, connectionLimit: 2 })
    try {
      const one = await open({ url: undefined, pool, connectTimeoutMs: 300 })
      const refused = () => codeOf(begin(one, newGid(), { statementTimeoutMs: 300 }))
      proxy.hold()
      expect([await refused(), await refused()]).toEqual(['engine-timeout', 'engine-timeout'])
      proxy.heal()
      const branch = await retry(() => begin(one))
      expect(await refused()).toBe('engine-timeout')
      expect(await one.marker(branch.gid)).toBe(null)
      await branch.abort()
    } finally {
      await pool.end()
    }
  })

  it("closing a participant returns all connections to the user's pool", async () => {
    const pool = mysql2.createPool({ uri: server.url, connectionLimit: 2 })
    try {
      for (const state of ['beginning', 'open', 'prepared']) {
        const one = await open({ url: undefined, pool })
        const beginning = begin(one)
        const errorCode = codeOf(beginning)
        if (state !== 'beginning') await (await beginning).database.insertMany('item', [{ id: newId(), n: 1 }])
        if (state === 'prepared') await (await beginning).prepare()
        await one.close()
        expect(await errorCode).toBe(state === 'beginning' ? 'engine-unavailable' : 'nothing')
        const next = await open({ url: undefined, pool })
        const other = await begin(next)
        expect(await next.marker(other.gid)).toBe(null)
        await other.abort()
      }
    } finally {
      await pool.end()
    }
  })

  it('a statement that times out is killed on the server, and its branch fails despite a savepoint', async () => {
    const one = await open({ poolMax: 1 })
    const branch = await begin(one, newGid(), { statementTimeoutMs: 1_000 })
    const session = await sessionOf(branch)
    await branch.savepoint()
    expect(await codeOf(branch.database.sql`select sleep(20)`)).toBe('engine-timeout')
    expect(await sleeping(session)).toEqual([])
    expect(await codeOf(branch.rollbackToSavepoint())).toBe('engine-timeout')
    await branch.abort()
    const next = await begin(one)
    // The connection must not be reused, because a delayed KILL would hit the next statement on it.
    expect(await sessionOf(next)).not.toBe(session)
    await next.abort()
  })

  it('an in-flight call fails immediately when its participant is closed', async () => {
    const one = await open()
    const branch = await begin(one)
    const session = await sessionOf(branch)
    const errorCode = codeOf(branch.database.sql`select sleep(20)`)
    await expect.poll(() => sleeping(session)).toHaveLength(1)
    await one.close()
    expect(await errorCode).toBe('engine-unavailable')
  })

  it('the lock wait timeout is a second less than the statement timeout, and a sub-second lockTimeoutMs means no wait', async () => {
    const one = await open({ poolMax: 1 })
    for (const [overrides, seconds] of [
      [{ statementTimeoutMs: 5_000 }, 4],
      // MySQL's minimum lock wait timeout is one second, while MariaDB allows zero.
      [{ lockTimeoutMs: 50 }, mysqld() === null ? 0 : 1],
      [{ statementTimeoutMs: 1_500 }, 1],
    ] as const) {
      const branch = await begin(one, newGid(), overrides)
      expect(await branch.database.sql`select @@innodb_lock_wait_timeout as seconds`).toEqual([{ seconds }])
      await branch.abort()
    }
  })

  /** Changes global server settings until the current test finishes. They apply to sessions that begin during the test. */
  const withDefaults = async (settings: Readonly<Record<string, string | number>>): Promise<void> => {
    for (const [name, value] of Object.entries(settings)) {
      onTestFinished(async () => void (await admin.query(`set global ${name} = default`)))
      await admin.query(`set global ${name} = ?`, [value])
    }
  }
  /** The prefix of the transaction settings. MariaDB uses the old names, such as `tx_isolation`. */
  const transaction = mysqld() === null ? 'tx' : 'transaction'
  const template = (text: string): TemplateStringsArray => Object.assign([text], { raw: [text] })

  it("the server's default settings do not affect how a branch works", async () => {
    await admin.query("drop user if exists usual@'127.0.0.1'; create user usual@'127.0.0.1'; grant all on test.* to usual@'127.0.0.1'")
    await withDefaults({
      ...{ sql_mode: '', time_zone: '+05:00', [`${transaction}_isolation`]: 'SERIALIZABLE', autocommit: 0 },
      ...{ completion_type: 'CHAIN', sql_select_limit: 1, init_connect: 'set names latin1' },
    })
    const one = await open({
      url: `mysql://usual@127.0.0.1:${server.port}/test`,
      schema: "insert into item values ('日本', 1)",
    })
    await one.migrate()
    const branch = await begin(one)
    const [found] = await branch.database.sql(
      template(`select @@sql_mode as mode, @@time_zone as zone, @@${transaction}_isolation as isolation,
        @@autocommit as autocommit, @@wait_timeout as idle, @@lock_wait_timeout as tables`),
    )
    expect(found).toEqual({
      mode: expect.stringContaining('STRICT_TRANS_TABLES'),
      ...{ zone: '+00:00', isolation: 'READ-COMMITTED', autocommit: 1, idle: 300, tables: 10 },
    })
    const both = ['日本', '🦜'].map((id) => ({ id, n: 1 }))
    await branch.database.insertMany('item', both.slice(1))
    expect(await branch.database.selectIn('item', 'id', ['日本', '🦜'])).toEqual(both)
    await branch.commit()
    expect(await numberOf('🦜')).toBe(1)
    // Statements that run on a connection after its COMMIT must still autocommit.
    await one.raiseEpochs([{ deployment: 'defaults', partition: 0, epoch: 1 }])
    const { gid } = await one.decideAbort(newGid(), ['wallet'])
    expect(await rows(`select gid from headrace_decision where gid = '${gid}'`)).toHaveLength(1)
  })

  it.each(['0000-00-00', '2026-00-10'])("refuses the date %s if the server's SQL mode does", async (day) => {
    await admin.query('create table if not exists test.dated (day date)')
    await withDefaults({ sql_mode: 'TRADITIONAL' })
    const one = await open()
    await one.migrate()
    const branch = await begin(one)
    await expect(branch.database.insertMany('dated', [{ day }])).rejects.toThrow(day)
    await branch.abort()
  })

  it("the app's raw SQL follows the server's SQL mode, and values are still escaped correctly", async () => {
    await withDefaults({ sql_mode: 'ANSI,NO_BACKSLASH_ESCAPES' })
    const one = await open()
    await one.migrate()
    const branch = await begin(one)
    const { sql } = branch.database
    const id = `${newId()}\\'"`
    await branch.database.insertMany('item', [{ id, n: 1 }])
    expect(await sql`select "id" || '!' as "a\\", 'C:\\new\\' as path from "item" where "id" = ${id}`).toEqual([
      { 'a\\': `${id}!`, 'path': 'C:\\new\\' },
    ])
    expect(await codeOf(sql`select 1 as "a\\"; select 2 -- "`)).toBe('statement-refused')
    expect(await codeOf(sql`delete from "scratch"`)).toBe('statement-refused')
    await branch.abort()
  })

  it('a server whose transactions are read-only by default counts as unavailable, and the connection is discarded', async () => {
    const one = await open({ poolMax: 1 })
    await withDefaults({ [`${transaction}_read_only`]: 1 })
    const refused = await begin(one)
    expect(await refused.database.insertMany('item', [{ id: newId(), n: 1 }]).catch(readOnlyDatabase)).toBe('wallet')
    await refused.abort()
    await admin.query(`set global ${transaction}_read_only = 0`)
    await add(one, newId())
  })

  it('a session that is read-only by default stays read-only after a query, and is then discarded', async () => {
    const pool = mysql2.createPool({ uri: `mysql://root@127.0.0.1:${server.port}/test`, connectionLimit: 3 })
    onTestFinished(() => pool.end())
    await withDefaults({ [`${transaction}_read_only`]: 1 })
    const one = await open({ url: undefined, pool })
    await one.reader.sql`select 1`
    // The session returns to the pool after its check.
    await new Promise((resolve) => pool.pool.once('release', resolve))
    const refused = await begin(one)
    const insert = refused.database.insertMany('item', [{ id: newId(), n: 1 }])
    expect(await thenAbort(refused, insert).catch(readOnlyDatabase)).toBe('wallet')
    await admin.query(`set global ${transaction}_read_only = 0`)
    await add(one, newId())
  })

  it('a branch is not committed if its signal aborts between its last call and its commit', async () => {
    const one = await open()
    const [id, controller] = [newId(), new AbortController()]
    const branch = await begin(one, newGid(), { signal: controller.signal })
    await branch.database.insertMany('item', [{ id, n: 1 }])
    controller.abort()
    expect(await codeOf(branch.commit())).toBe('wait-aborted')
    await branch.abort()
    expect(await numberOf(id)).toBeUndefined()
  })

  it('the raw client and its prepared statements reject with transaction-closed after the branch has ended', async () => {
    const one = await open()
    const [id, late] = [newId(), newId()]
    const branch = await begin(one, newGid())
    const client = branch.client as mysql2.PoolConnection
    const insert = await client.prepare('insert into item (id, n) values (?, 1)')
    await insert.execute([id])
    await branch.commit()
    // These calls must reject instead of throwing synchronously. A synchronous error in a timer callback would crash the process.
    const calls = [client.query('select 1'), insert.execute([late])]
    expect(await Promise.all(calls.map(codeOf))).toEqual(['transaction-closed', 'transaction-closed'])
    expect([await numberOf(id), await numberOf(late)]).toEqual([1, undefined])
  })

  it("a statement on the raw client is part of the branch, even if it is the branch's first statement", async () => {
    const one = await open()
    const [gid, id] = [newGid(), newId()]
    const branch = await begin(one, gid)
    await (branch.client as { query(text: string, values: unknown[]): Promise<unknown> }).query('insert into item (id, n) values (?, 1)', [
      id,
    ])
    await branch.abort()
    expect(await numberOf(id)).toBeUndefined()
  })

  it('a branch that fails with gid-taken releases its locks immediately, before it is aborted', async () => {
    const [one, other] = [await open(), await open()]
    for (const end of ['commit', 'prepare'] as const) {
      const [gid, id] = [newGid(), newId()]
      await add(one, id)
      expect(await one.settle(gid)).toBe('aborted')
      const late = await begin(one, gid)
      await late.database.addMany('item', 'id', [{ id, n: 1 }])
      expect(await codeOf(late[end]())).toBe('gid-taken')
      await other.forget([gid])
      const next = await begin(other)
      await next.database.addMany('item', 'id', [{ id, n: 10 }])
      await next.commit()
      expect(await numberOf(id)).toBe(10)
      await late.abort()
    }
  })

  it('selecting a missing row for update does not block inserts of neighbouring keys', async () => {
    const one = await open()
    const [a, b] = [newId(), newId()]
    const [left, right] = [await begin(one), await begin(one)]
    await left.database.selectIn('item', 'id', [a])
    await right.database.selectIn('item', 'id', [b])
    await left.database.insertMany('item', [{ id: a, n: 1 }])
    await right.database.insertMany('item', [{ id: b, n: 1 }])
    await left.commit()
    await right.commit()
  })

  it('a write to a non-transactional table is refused before anything is written', async () => {
    const one = await open()
    const writes: ((branch: Branch) => Promise<unknown>)[] = [
      ({ database }) => database.insertMany('scratch', [{ id: 'a', n: 1 }]),
      ({ database }) => database.updateMany('scratch', 'id', [{ id: 'a', n: 1 }]),
      ({ database }) => database.upsertMany('scratch', 'id', [{ id: 'a', n: 1 }]),
      ({ database }) => database.deleteIn('scratch', 'id', ['a']),
      ({ database }) => database.sql`insert into scratch (id) values ('a')`,
      ({ database }) => database.sql`/* so */ insert ignore into \`scratch\` (id) values ('a')`,
      ({ database }) => database.sql`update scratch set n = 1`,
      ({ database }) => database.sql`delete from scratch`,
      ({ database }) => database.sql`replace into scratch (id) values ('a')`,
    ]
    for (const write of writes) {
      const branch = await begin(one)
      expect(await codeOf(write(branch))).toBe('statement-refused')
      expect(await codeOf(branch.commit())).toBe('statement-refused')
      await branch.abort()
    }
    expect(await rows('select * from scratch')).toEqual([])
    const found = (await one.check()).find(({ name }) => name === 'engines')
    expect(found).toMatchObject({ level: 'error', message: expect.stringContaining('scratch (MyISAM)') })
  })

  it("concurrent migrations commit the version and the schema's rows when the server has autocommit off", async () => {
    await admin.query('set global autocommit = 0; create database other')
    try {
      const schema = 'create table if not exists t (id int primary key); insert ignore into t values (1)'
      const other = await open({ url: `mysql://root@127.0.0.1:${server.port}/other`, schema })
      await Promise.all([other.migrate(), other.migrate()])
      expect(await rows('select value, id from other.headrace_meta, other.t')).toEqual([{ value: 1, id: 1 }])
    } finally {
      await admin.query('set global autocommit = default; drop database other')
    }
  })

  it('a migration needs no prepared statement', async () => {
    await admin.query('set global max_prepared_stmt_count = 0; create database other')
    try {
      await (await open({ url: `mysql://root@127.0.0.1:${server.port}/other` })).migrate()
      expect(await rows('select value from other.headrace_meta')).toEqual([{ value: 1 }])
    } finally {
      await admin.query('set global max_prepared_stmt_count = default; drop database other')
    }
  })

  it("Headrace's tables use InnoDB regardless of the server's default, and a newer version of them is not changed", async () => {
    await admin.query("set global default_storage_engine = 'MyISAM'; create database other")
    try {
      const other = await open({
        url: `mysql://root@127.0.0.1:${server.port}/other`,
        schema: 'create table if not exists t (id int primary key)',
      })
      await other.migrate()
      const engines = await rows(
        "select distinct engine as engine from information_schema.tables where table_schema = 'other' and table_name like 'headrace%'",
      )
      expect(engines).toEqual([{ engine: 'InnoDB' }])
      await admin.query('alter table other.headrace_branch engine=MyISAM')
      expect((await other.check())[0]).toMatchObject({ name: 'tables', message: expect.stringContaining('headrace_branch (MyISAM)') })
      await admin.query('alter table other.headrace_branch engine=InnoDB')
      await admin.query('update other.headrace_meta set value = 99')
      expect(await codeOf(other.migrate())).toBe('tables-outdated')
      expect(await rows('select value from other.headrace_meta')).toEqual([{ value: 99 }])
      expect((await other.check())[0]).toMatchObject({ name: 'tables', level: 'error' })
    } finally {
      await admin.query("set global default_storage_engine = 'InnoDB'; drop database other")
    }
  })

  it('check reports branches that remain prepared, and settings that can lose commits', async () => {
    const one = await open()
    // Simulate a concurrent check, which has started a branch with the XA id that `check` uses.
    const checking = await mysql2.createConnection(server.url)
    await checking.query("xa start 'headrace_check','wallet'")
    await admin.query(
      "xa start 'someone','else'; insert into item values ('orphan', 1); xa end 'someone','else'; xa prepare 'someone','else'; set global innodb_flush_log_at_trx_commit = 2",
    )
    try {
      const findings = await one.check()
      expect(findings.find(({ name }) => name === 'prepared branches')).toMatchObject({
        level: 'warning',
        message: expect.stringContaining('someone (else)'),
      })
      expect(findings.find(({ name }) => name === 'durability')).toMatchObject({
        level: 'warning',
        message: expect.stringContaining('innodb_flush_log_at_trx_commit = 2'),
      })
      expect(findings.find(({ name }) => name === 'branches')).toMatchObject({ level: 'ok' })
      // A participant never lists the prepared branches of other programs, so recovery does not touch them.
      expect(await one.prepared('')).toEqual([])
    } finally {
      checking.destroy()
      await admin.query("set global innodb_flush_log_at_trx_commit = 1; xa rollback 'someone','else'")
    }
  })
})
