/**
 * Tests the prepared statements that each connection caches, and the sending of several statements in one message. The
 * tests run on a real PostgreSQL server.
 */
import type { EventEmitter } from 'node:events'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import type { Branch, Participant } from '../participant-contract.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import type { SqlValue } from '../contract.ts'
import { postgres } from './database.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { PostgresOptions } from './options.ts'
import type { PostgresParticipant } from './participant.ts'

const missing = serverMissing('postgres')
const schema = 'create table if not exists item (id text primary key not null, n bigint not null, note text)'

let names = 0
const newGid = (): string => `kept_${process.pid}_${Date.now().toString(36)}_${names++}`

describe.skipIf(missing !== null)(`prepared statements on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  let proxy: TcpProxy
  let admin: pg.Pool
  const opened: Participant[] = []
  const urlAt = (port: number): string => url.replace(/:\d+/, `:${port}`)
  const open = async (options: PostgresOptions = { url }): Promise<Participant> => {
    const participant = await postgres('left', { connectTimeoutMs: 20_000, schema, ...options }).connect()
    opened.push(participant)
    return participant
  }
  const begin = (participant: Participant, gid = newGid()): Promise<Branch> => participant.begin({ gid, statementTimeoutMs: 5_000 })
  const numberOf = async (id: string): Promise<unknown> => (await admin.query('select n from item where id = $1', [id])).rows[0]?.n
  const preparedCount = async (branch: Branch): Promise<number> => {
    const { rows } = await (branch.client as pg.PoolClient).query(
      "select count(*)::int as n from pg_prepared_statements where name like 'headrace_%'",
    )
    return rows[0].n
  }

  beforeAll(async () => {
    url = await newDatabase('postgres')
    proxy = await TcpProxy.to(Number(new URL(url).port))
    admin = new pg.Pool({ connectionString: url })
    admin.on('error', () => {})
    await (await open()).migrate()
  })
  beforeEach(() => proxy.heal())
  afterEach(async () => {
    await Promise.all(opened.splice(0).map((participant) => participant.close()))
  })
  afterAll(async () => {
    await admin.end()
    await proxy.close()
  })

  it('an altered table fails at most one transaction per connection, with a retryable conflict', async () => {
    const one = await open({ url, poolMax: 3 })
    await admin.query('drop table if exists shape; create table shape (id text primary key, v integer)')
    const read = async (branch: Branch): Promise<unknown> => branch.database.sql`select * from shape where id = ${'a'}`
    const branches = [await begin(one), await begin(one), await begin(one)]
    for (const branch of branches) await read(branch)
    await Promise.all(branches.map((branch) => branch.commit()))

    await admin.query("alter table shape add column more integer; insert into shape values ('a', 1, 2)")
    const first = await begin(one)
    expect(await codeOf(read(first))).toBe('sql-conflict')
    await first.abort()
    // The conflict has also invalidated the prepared statements of the other connections.
    const again = [await begin(one), await begin(one), await begin(one)]
    for (const branch of again) expect(await read(branch)).toEqual([{ id: 'a', v: 1, more: 2 }])
    await Promise.all(again.map((branch) => branch.commit()))
  })

  it('an altered table also causes a retryable conflict on a connection that another participant opened', async () => {
    const pool = new pg.Pool({ connectionString: url, max: 1 })
    await admin.query('create table shared (id text primary key)')
    const [first, second] = [await open({ pool }), await open({ pool })]
    const read = async (participant: Participant): Promise<string> => {
      const branch = await participant.begin({ gid: 'shared', statementTimeoutMs: 20_000 })
      const code = await codeOf(branch.database.sql`select * from shared`)
      await branch.abort()
      return code
    }
    await read(first)
    await admin.query('alter table shared add column note text')
    expect([await read(second), await read(second)]).toEqual(['sql-conflict', 'nothing'])
    await pool.end()
  })

  it.each([
    ['date', '2026-01-01', 'timestamptz', new Date('2026-06-01T15:45:00Z')],
    ['real', 1.5, 'double precision', 1234567.89],
    ['double precision', 1.5, 'numeric', '12345678901234567.01'],
    ['integer', 1, 'bigint', 3_000_000_000],
    ['integer', 1, 'text', '007'],
    ['real', 1.5, 'numeric(12, 2)', '12345.75'],
    ['numeric', 1, 'text', '007'],
    ['real[]', '{1}', 'float8[]', '{0.123456789012}'],
    ['text', null, 'uuid using null', '00000000-0000-0000-0000-000000000001'],
  ])(
    "a parameter of the app's own statement is not converted through the column's old type: %s, %s, %s",
    async (old, first, type, value) => {
      const one = await open({ url, poolMax: 1 })
      await admin.query(`drop table if exists shape; create table shape (id int, v ${old})`)
      const write = async (id: number, v: SqlValue): Promise<void> => {
        const branch = await begin(one)
        try {
          await branch.database.sql`insert into shape values (${id}, ${v})`
          await branch.commit()
        } finally {
          await branch.abort()
        }
      }
      await write(0, first)
      await admin.query('alter table shape add column more int')
      await write(1, first)
      await admin.query(`alter table shape alter v type ${type}`)
      expect(await codeOf(write(2, value))).toBe('sql-conflict')
      await write(2, value)
      expect(await one.reader.sql`select v from shape where id = 2`).toEqual([{ v: value }])
    },
  )

  it('a type change after a rollback to a savepoint has unlocked the table causes a conflict, and prevents the commit', async () => {
    const one = await open({ url, poolMax: 1 })
    await admin.query('drop table if exists shape; create table shape (v numeric); insert into shape values (7)')
    const branch = await begin(one)
    const write = (): Promise<unknown> => branch.database.sql`update shape set v = ${'007'}`
    await branch.savepoint()
    await write()
    await branch.rollbackToSavepoint()
    await admin.query('alter table shape alter v type text')
    expect([await codeOf(write()), await codeOf(branch.commit())]).toEqual(['sql-conflict', 'sql-conflict'])
    expect((await admin.query('select v from shape')).rows).toEqual([{ v: '7' }])
  })

  it('a connection caches at most preparedStatementsMax statements, and evicts the least recently used first', async () => {
    const one = await open({ url, poolMax: 1, preparedStatementsMax: 4 })
    const branch = await begin(one)
    for (let nth = 0; nth < 20; nth++) {
      await branch.database.sql([`select ${nth} as n`] as unknown as TemplateStringsArray)
      await branch.database.sql`select 'often' as n`
    }
    expect(await preparedCount(branch)).toBeLessThanOrEqual(4)
    const { rows } = await (branch.client as pg.PoolClient).query(
      "select 1 from pg_prepared_statements where statement like 'select ''often''%'",
    )
    expect(rows.length).toBe(1)
    await branch.abort()
    // The limit may also be lower than the number of statements in one message.
    const few = (await open({ url, poolMax: 1, preparedStatementsMax: 1 })) as PostgresParticipant
    const part = (text: string): PipelineStatement => ({ text, values: [], cacheable: true, rows: true })
    for (let nth = 0; nth < 4; nth++)
      expect((await few.query([part('select 1 as n'), part('select 2 as n')])).map(({ rows }) => rows)).toEqual([[{ n: 1 }], [{ n: 2 }]])
  })

  it('preparedStatementsMax: 0 disables prepared statements', async () => {
    const one = await open({ url, preparedStatementsMax: 0 })
    const branch = await begin(one)
    await branch.database.insertMany('item', [{ id: newGid(), n: 1 }])
    expect(await preparedCount(branch)).toBe(0)
    await branch.commit()
  })

  it('a statement that fails on its first use is prepared again, whether parsing or execution failed', async () => {
    const one = await open({ url, poolMax: 1 })
    await admin.query('drop table if exists later')
    const id = newGid()
    const parsed = (branch: Branch, by: number): Promise<unknown> => branch.database.sql`select 1 / ${by}::int as n, ${id} as id`
    const unparsed = (branch: Branch): Promise<unknown> => branch.database.sql`select * from later where id = ${id}`
    for (const fails of [(branch: Branch) => parsed(branch, 0), unparsed]) {
      const branch = await begin(one)
      expect(await codeOf(fails(branch))).toBe('sql-failed')
      await branch.abort()
    }
    await admin.query('create table later (id text primary key)')
    const branch = await begin(one)
    expect(await parsed(branch, 1)).toEqual([{ n: 1, id }])
    expect(await unparsed(branch)).toEqual([])
    await branch.abort()
  })

  it('statements deallocated through the raw client cause a retryable conflict, and nothing runs without its BEGIN', async () => {
    const one = await open({ url, poolMax: 1 })
    const id = newGid()
    const warm = await begin(one)
    await warm.database.insertMany('item', [{ id: `${id}w`, n: 1 }])
    await (warm.client as pg.PoolClient).query('deallocate all')
    await warm.abort()
    const next = await begin(one)
    const known = codeOf(next.database.insertMany('item', [{ id, n: 1 }]))
    // This statement is sent before the first statement's response arrives, and uses none of the deallocated statement names.
    const behind = codeOf(next.database.sql`insert into item (id, n, note) values (${`${id}b`}, 1, 'sent behind it')`)
    expect(await known).toBe('sql-conflict')
    expect(await behind).not.toBe('nothing')
    await next.abort()
    expect([await numberOf(id), await numberOf(`${id}b`)]).toEqual([undefined, undefined])
    const last = await begin(one)
    await last.database.insertMany('item', [{ id, n: 2 }])
    await last.commit()
    expect(await numberOf(id)).toBe('2')
  })

  it("a statement sent through the raw client is part of the branch, even if it is the branch's first statement", async () => {
    const one = await open()
    const id = newGid()
    const branch = await begin(one)
    await (branch.client as pg.PoolClient).query('insert into item (id, n) values ($1, 1)', [id])
    await branch.abort()
    expect(await numberOf(id)).toBeUndefined()
  })

  it('a branch that sent no statement returns its connection to the pool for reuse', async () => {
    const one = await open({ url, poolMax: 1 })
    const used = await begin(one)
    const [row] = await used.database.sql`select pg_backend_pid() as pid`
    await used.abort()
    await (await begin(one)).abort()
    const next = await begin(one)
    expect(await next.database.sql`select pg_backend_pid() as pid`).toEqual([row])
    await next.abort()
  })

  it('each transaction on a connection gets its own statement timeout', async () => {
    const one = await open({ url, poolMax: 1 })
    for (const [statementTimeoutMs, expectedSetting] of [
      [5_000, '5s'],
      [300, '300ms'],
      [7_000, '7s'],
      [5_000, '5s'],
    ] as const) {
      const branch = await one.begin({ gid: newGid(), statementTimeoutMs })
      expect(await branch.database.sql`show statement_timeout`).toEqual([{ statement_timeout: expectedSetting }])
      await branch.abort()
    }
  })

  it('a user-supplied pool retains its own statement timeout after a branch', async () => {
    const theirs = new pg.Pool({ connectionString: url, max: 1 })
    theirs.on('error', () => {})
    const one = await open({ pool: theirs })
    const branch = await begin(one)
    expect(await branch.database.sql`show statement_timeout`).toEqual([{ statement_timeout: '5s' }])
    await branch.commit()
    await one.close()
    expect((await theirs.query('show statement_timeout')).rows).toEqual([{ statement_timeout: '0' }])
    await theirs.end()
  })

  it('a client that sends only one statement at a time behaves the same', async () => {
    class Single extends pg.Client {}
    Object.defineProperty(Single, 'Query', { value: undefined })
    const theirs = new pg.Pool({ connectionString: url, max: 2, Client: Single })
    theirs.on('error', () => {})
    const one = await open({ pool: theirs })
    const id = newGid()
    const branch = await begin(one)
    await branch.database.insertMany('item', [{ id, n: 1 }])
    await branch.savepoint()
    expect(await codeOf(branch.database.insertMany('item', [{ id, n: 1 }]))).toBe('sql-failed')
    await branch.rollbackToSavepoint()
    expect(await branch.database.selectIn('item', 'id', [id], { columns: ['n'] })).toEqual([{ n: 1 }])
    await branch.prepare()
    await one.commitPrepared(branch.gid)
    expect(await numberOf(id)).toBe('1')
    await one.close()
    await theirs.end()
  })

  it('losing the connection while sending BEGIN and the first statement writes nothing, and fails with engine-unavailable', async () => {
    const one = await open({ url: urlAt(proxy.port), poolMax: 1 })
    await (await begin(one)).commit()
    const id = newGid()
    const branch = await begin(one)
    proxy.cut()
    expect(await codeOf(branch.database.insertMany('item', [{ id, n: 1 }]))).toBe('engine-unavailable')
    await branch.abort()
    proxy.heal()
    expect(await numberOf(id)).toBeUndefined()
    expect(await one.settle(branch.gid)).toBe('aborted')
  })

  it('losing the connection after sending COMMIT fails with transaction-unknown, and the marker shows the commit', async () => {
    const one = await open({ url: urlAt(proxy.port), poolMax: 2 })
    const id = newGid()
    const branch = await begin(one)
    await branch.database.insertMany('item', [{ id, n: 1 }])
    // Block only the responses. The commit still reaches the server.
    proxy.hold('down')
    const errorCode = codeOf(branch.commit())
    await expect.poll(() => numberOf(id), { interval: 5 }).toBe('1')
    proxy.drop()
    expect(await errorCode).toBe('transaction-unknown')
    proxy.heal()
    expect(await one.settle(branch.gid)).toBe('committed')
  })

  it('a fatal error in response to COMMIT fails with transaction-unknown, and the marker shows the commit', async () => {
    const one = await open({ url: urlAt(proxy.port), poolMax: 2 })
    const id = newGid()
    const branch = await begin(one)
    await branch.database.insertMany('item', [{ id, n: 1 }])
    const { connection } = branch.client as unknown as { readonly connection: EventEmitter }
    proxy.hold('down')
    const errorCode = codeOf(branch.commit())
    await expect.poll(() => numberOf(id), { interval: 5 }).toBe('1')
    // Simulate the error that a connection pooler sends when it has lost its connection to the server.
    const errorFields = { severity: 'FATAL', code: 'XX000' }
    connection.emit('errorMessage', Object.assign(new Error('connection to database closed'), errorFields))
    proxy.drop()
    expect(await errorCode).toBe('transaction-unknown')
    proxy.heal()
    expect(await one.settle(branch.gid)).toBe('committed')
  })
})
