/** Tests surprising behaviours of PostgreSQL. Each test states what the participant guarantees in that case. */
import { inspect } from 'node:util'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Branch, Participant } from '../participant-contract.ts'
import { type Server, serverMissing, startPostgres } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { isConnectionRejected } from '../failure-contract.ts'
import { readOnlyCheckIntervalMs } from '../../connections/read-only-server.ts'
import { postgres } from './database.ts'
import type { PostgresOptions } from './options.ts'
import type { PostgresParticipant } from './participant.ts'
import { useSteppedClock } from '../../../test/support/stepped-clock.ts'

const missing = serverMissing('postgres')
const start = { statementTimeoutMs: 20_000 }
const schema = 'create table if not exists item (id text primary key not null, n bigint not null, note text)'

let names = 0
const newGid = (): string => `trap_${process.pid}_${Date.now().toString(36)}_${names++}`

async function refusal(running: Promise<unknown>): Promise<HeadraceError> {
  try {
    await running
  } catch (error) {
    if (HeadraceError.is(error)) return error
    throw error
  }
  throw new Error('It was not refused.')
}

describe.skipIf(missing !== null)(`PostgreSQL edge cases${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let admin: pg.Pool
  const opened: Participant[] = []
  const urlOf = (at: Server, database: string, account = 'postgres'): string => `postgres://${account}@127.0.0.1:${at.port}/${database}`
  const open = async (name: string, options: PostgresOptions): Promise<Participant> => {
    const participant = await postgres(name, { connectTimeoutMs: 20_000, ...options }).connect()
    opened.push(participant)
    return participant
  }
  const ready = async (options: Partial<PostgresOptions> = {}): Promise<Participant> => {
    const participant = await open('left', { url: urlOf(server, 'shop'), schema, ...options })
    await participant.migrate()
    return participant
  }

  /** Changes a server setting until the end of the current test. The change also applies to open sessions. */
  const reload = async (setting: string, value: string): Promise<void> => {
    const alter = async (change: string, becomes: string): Promise<void> => {
      await admin.query(`alter system ${change}`)
      await admin.query('select pg_reload_conf()')
      await expect.poll(async () => (await admin.query(`show ${setting}`)).rows[0][setting], { interval: 5 }).toBe(becomes)
    }
    const before = (await admin.query('select boot_val from pg_settings where name = $1', [setting])).rows[0].boot_val
    onTestFinished(() => alter(`reset ${setting}`, before))
    await alter(`set ${setting} = ${value}`, value)
  }
  const selectValue = async (one: Participant, what: string): Promise<unknown> =>
    (await (one as PostgresParticipant).query([{ text: `select ${what} as it`, values: [], cacheable: false, rows: true }]))[0]?.rows[0]?.[
      'it'
    ]

  beforeAll(async () => {
    server = await startPostgres({ maxPreparedTransactions: 2 })
    const first = new pg.Client({ connectionString: urlOf(server, 'postgres') })
    await first.connect()
    await first.query('create database shop')
    await first.query('create database other')
    await first.end()
    admin = new pg.Pool({ connectionString: urlOf(server, 'shop') })
    admin.on('error', () => {})
  })
  afterEach(async () => {
    await Promise.all(opened.splice(0).map((participant) => participant.close()))
  })
  afterAll(async () => {
    await admin.end()
    await server.stop()
  })

  it('a branch is not prepared if PREPARE TRANSACTION returns ROLLBACK because the transaction had failed', async () => {
    const one = await ready()
    const gid = newGid()
    const branch = await one.begin({ gid, ...start })
    const client = branch.client as pg.PoolClient
    await client.query("insert into item (id, n) values ('failed', 1)")
    // This statement fails on the raw client, so Headrace does not see the failure.
    await expect(client.query('select nothing')).rejects.toThrow()
    expect((await refusal(branch.prepare())).code).toBe('sql-failed')
    expect(await one.prepared(gid)).toEqual([])
    expect(await one.marker(gid)).toBe(null)
    expect(await one.reader.selectIn('item', 'id', ['failed'])).toEqual([])
  })

  it('a transaction that was rolled back through the raw client cannot prepare or commit, and leaves no marker', async () => {
    const one = await ready()
    for (const end of ['prepare', 'commit'] as const) {
      const gid = newGid()
      const branch = await one.begin({ gid, ...start })
      await (branch.client as pg.PoolClient).query('rollback')
      expect((await refusal(branch[end]())).code).toBe('transaction-closed')
      expect(await one.marker(gid)).toBe(null)
    }
  })

  it('a failure to insert the commit marker prevents the following statements from running', async () => {
    const one = await ready()
    const gid = newGid()
    const branch = await one.begin({ gid, ...start })
    await branch.database.insertMany('item', [{ id: gid, n: 1 }])
    await admin.query(`insert into headrace.headrace_branch (gid, participant, committed) values ('${gid}', 'left', false)`)
    expect((await refusal(branch.prepare())).code).toBe('gid-taken')
    expect((await admin.query('select from pg_prepared_xacts')).rowCount).toBe(0)
    expect(await one.reader.selectIn('item', 'id', [gid])).toEqual([])
  })

  it('reaching max_prepared_transactions causes a retryable error until a prepared transaction finishes', async () => {
    const one = await ready()
    const gids = [newGid(), newGid(), newGid()]
    const branches: Branch[] = []
    for (const gid of gids) branches.push(await one.begin({ gid, ...start }))
    await branches[0]?.prepare()
    await branches[1]?.prepare()
    const error = await refusal(branches[2]?.prepare() ?? Promise.resolve())
    expect([error.code, error.retryable]).toEqual(['prepare-full', true])
    expect(error.message).toContain('max_prepared_transactions')
    await one.rollbackPrepared(gids[0] as string)
    const again = await one.begin({ gid: newGid(), ...start })
    await again.prepare()
    await one.commitPrepared(again.gid)
    await one.commitPrepared(gids[1] as string)
  })

  it('check() reports max_prepared_transactions = 0 in advance, and one-phase commits still work', async () => {
    await using zero = await startPostgres({ maxPreparedTransactions: 0 })
    const one = await open('left', { url: zero.url, schema })
    await one.migrate()
    expect(one.canPrepare).toBe(false)
    const finding = (await one.check()).find(({ name }) => name === 'prepare')
    expect(finding).toMatchObject({ level: 'error', remedy: expect.stringContaining('max_prepared_transactions') })
    const branch = await one.begin({ gid: newGid(), ...start })
    expect((await refusal(branch.prepare())).code).toBe('prepare-unavailable')
    const alone = await one.begin({ gid: newGid(), ...start })
    await alone.database.insertMany('item', [{ id: 'alone', n: 1 }])
    await alone.commit()
    expect(await one.reader.selectIn('item', 'id', ['alone'], { columns: ['n'] })).toEqual([{ n: 1 }])
    await one.close()
  })

  it('branches with the same gid in two databases of one cluster do not affect each other', async () => {
    const left = await ready()
    const right = await open('right', { url: urlOf(server, 'other'), schema })
    await right.migrate()
    const gid = newGid()
    for (const one of [left, right]) {
      const branch = await one.begin({ gid, ...start })
      await branch.database.insertMany('item', [{ id: gid, n: 1 }])
      await branch.prepare()
    }
    // A participant with the same name in another database does not see the prepared branch of `left`.
    const namesake = await open('left', { url: urlOf(server, 'other') })
    expect(await namesake.prepared(gid)).toEqual([])
    await expect(namesake.commitPrepared(gid)).rejects.toMatchObject({ code: 'transaction-heuristic' })
    await namesake.rollbackPrepared(gid)
    expect((await left.prepared(gid)).length).toBe(1)
    await right.rollbackPrepared(gid)
    await left.commitPrepared(gid)
    expect(await right.reader.selectIn('item', 'id', [gid])).toEqual([])
    expect((await left.reader.selectIn('item', 'id', [gid])).length).toBe(1)
  })

  it.each([
    { where: 'another schema of the database', database: 'shop', account: 'postgres', headraceSchema: 'copy_of_left' },
    { where: 'another database, under a role of its own', database: 'staging', account: 'staging', headraceSchema: 'headrace' },
  ])('a copy in $where cannot list, commit or roll back a branch of the original', async ({ database, account, headraceSchema }) => {
    const original = await ready()
    if (database === 'shop') {
      await admin.query('create schema staging')
      onTestFinished(async () => void (await admin.query(`drop schema staging, ${headraceSchema} cascade`)))
    } else for (const text of ['create role staging login', 'create database staging owner staging']) await admin.query(text)
    const path = database === 'shop' ? '?options=-csearch_path%3Dstaging' : ''
    const copy = await open('left', { url: urlOf(server, database, account) + path, headraceSchema })
    await copy.migrate()
    const gid = newGid()
    const branch = await original.begin({ gid, ...start })
    await branch.database.insertMany('item', [{ id: gid, n: 1 }])
    await branch.prepare()
    const seen = [await copy.prepared(gid), await copy.commitPrepared(gid).catch(({ code }: HeadraceError) => code)]
    const undone = await copy.rollbackPrepared(gid).catch(({ code }: HeadraceError) => code)
    const next = await ready()
    expect(await next.prepared(gid)).toMatchObject([{ gid }])
    await next.commitPrepared(gid)
    expect([...seen, undone]).toEqual([[], 'transaction-heuristic', undefined])
    expect(await original.reader.selectIn('item', 'id', [gid])).toHaveLength(1)
  })

  it('a commit is durable even if synchronous_commit is turned off while the session is open', async () => {
    const one = await ready({ poolMax: 1 })
    await admin.query(`create table durable (setting text);
      create function note_durability() returns trigger language plpgsql as $$
        begin update durable set setting = current_setting('synchronous_commit'); return null; end $$;
      create constraint trigger at_commit after insert on durable deferrable initially deferred for each row execute function note_durability()`)
    for (const [set, used] of Object.entries({ off: 'on', remote_apply: 'remote_apply' })) {
      const branch = await one.begin({ gid: newGid(), ...start })
      await branch.database.sql`insert into durable values (null)`
      await reload('synchronous_commit', set)
      await branch.commit()
      expect((await admin.query('delete from durable returning setting')).rows).toEqual([{ setting: used }])
    }
  })

  it('a deferred constraint fails the prepare or the commit, and leaves no row or marker', async () => {
    const one = await ready()
    await admin.query(
      'create table if not exists child (id text primary key, item text references item (id) deferrable initially deferred)',
    )
    for (const end of ['prepare', 'commit'] as const) {
      const gid = newGid()
      const branch = await one.begin({ gid, ...start })
      await branch.database.insertMany('child', [{ id: gid, item: 'nowhere' }])
      expect((await refusal(branch[end]())).code).toBe('sql-failed')
      expect(await one.marker(gid)).toBe(null)
      expect(await one.reader.selectIn('child', 'id', [gid])).toEqual([])
    }
  })

  it('a session that the server terminates between statements aborts its branch, and does not crash the process', async () => {
    const one = await ready()
    const gid = newGid()
    const branch = await one.begin({ gid, ...start })
    await branch.database.insertMany('item', [{ id: gid, n: 1 }])
    const [row] = await branch.database.sql`select pg_backend_pid() as pid`
    await admin.query('select pg_terminate_backend($1)', [row?.['pid']])
    expect((await refusal(branch.database.selectIn('item', 'id', [gid]))).code).toBe('engine-unavailable')
    expect(['engine-unavailable', 'transaction-unknown']).toContain((await refusal(branch.commit())).code)
    await branch.abort()
    expect(await one.settle(gid)).toBe('aborted')
    const next = await one.begin({ gid: newGid(), ...start })
    await next.commit()
  })

  it('a deadlock is reported as a retryable conflict', async () => {
    const one = await ready()
    const [a, b] = [newGid(), newGid()]
    const fill = await one.begin({ gid: newGid(), ...start })
    await fill.database.insertMany('item', [
      { id: a, n: 0 },
      { id: b, n: 0 },
    ])
    await fill.commit()
    const branches = [await one.begin({ gid: newGid(), ...start }), await one.begin({ gid: newGid(), ...start })] as const
    await branches[0].database.addMany('item', 'id', [{ id: a, n: 1 }])
    await branches[1].database.addMany('item', 'id', [{ id: b, n: 1 }])
    const results = await Promise.allSettled([
      branches[0].database.addMany('item', 'id', [{ id: b, n: 1 }]),
      branches[1].database.addMany('item', 'id', [{ id: a, n: 1 }]),
    ])
    const failed = results.filter((result) => result.status === 'rejected').map(({ reason }) => reason as HeadraceError)
    expect(failed.map(({ code, retryable }) => [code, retryable])).toEqual([['sql-conflict', true]])
    await Promise.all(branches.map((branch) => branch.abort()))
  })

  it('a COMMIT is refused even if it follows a nested SQL comment', async () => {
    const one = await ready()
    for (const attempt of [
      (branch: Branch) => branch.database.sql`/* /* */ */ commit`,
      (branch: Branch) => branch.database.sql`-- harmless
        ; rollback`,
      (branch: Branch) => branch.database.sql`prepare transaction 'x'`,
    ]) {
      const branch = await one.begin({ gid: newGid(), ...start })
      expect((await refusal(attempt(branch))).code).toBe('statement-refused')
      await branch.abort()
    }
    const branch = await one.begin({ gid: newGid(), ...start })
    expect((await refusal(branch.database.sql`select 1; commit`)).code).toBe('sql-failed')
    await branch.abort()
  })

  it('a call that is refused before it is sent fails the branch like any other failed statement', async () => {
    const one = await ready()
    const gid = newGid()
    const branch = await one.begin({ gid, ...start })
    await refusal(branch.database.insertMany('item', [{ id: gid, n: 1 }, { id: `${gid}b` }]))
    expect((await refusal(branch.database.insertMany('item', [{ id: gid, n: 1 }]))).code).toBe('sql-failed')
    expect((await refusal(branch.commit())).code).toBe('sql-failed')
    expect(await one.marker(gid)).toBe(null)
  })

  it("an abort signal cancels the statement on the server, and not only the client's wait", async () => {
    const one = await ready()
    const id = newGid()
    const holder = await one.begin({ gid: newGid(), ...start })
    await holder.database.insertMany('item', [{ id, n: 1 }])
    const controller = new AbortController()
    const waiter = await one.begin({ gid: newGid(), statementTimeoutMs: 15_000, signal: controller.signal })
    const waiting = refusal(waiter.database.insertMany('item', [{ id, n: 1 }]))
    const blocked = async (): Promise<number | null> =>
      (await admin.query("select from pg_stat_activity where wait_event_type = 'Lock' and datname = 'shop'")).rowCount
    await expect.poll(blocked, { interval: 5 }).toBe(1)
    controller.abort()
    expect((await waiting).code).toBe('wait-aborted')
    expect(await blocked()).toBe(0)
    await waiter.abort()
    await holder.abort()
  })

  it.each([
    ['smallint', 1, 'text', 'many'],
    ['smallint', 1, 'integer', 70_000],
    ['date', '2026-01-01', 'text', 'soon'],
  ])('column types are reloaded after a table is altered: %s %s, then %s %s', async (old, before, type, after) => {
    const one = await ready()
    await admin.query(`drop table if exists shape; create table shape (id text primary key, v ${old})`)
    const first = await one.begin({ gid: newGid(), ...start })
    await first.database.insertMany('shape', [{ id: 'a', v: before }])
    await first.commit()
    await admin.query(`alter table shape alter column v type ${type}`)
    const rows = [{ id: 'b', v: after }]
    const second = await one.begin({ gid: newGid(), ...start })
    await refusal(second.database.insertMany('shape', rows))
    await second.abort()
    const third = await one.begin({ gid: newGid(), ...start })
    expect(await third.database.insertMany('shape', rows)).toBe(1)
    expect(await third.database.selectIn('shape', 'id', ['b'])).toEqual(rows)
    await third.commit()
  })

  it("a value is never cast to a column's old type: a date column changed to timestamptz stores the time", async () => {
    const one = await ready()
    await admin.query('drop table if exists shape; create table shape (id text primary key, at date)')
    const first = await one.begin({ gid: newGid(), ...start })
    await first.database.insertMany('shape', [{ id: 'a', at: '2026-01-01' }])
    await first.commit()
    await admin.query('alter table shape alter column at type timestamptz')
    const at = new Date('2026-01-02T03:04:05Z')
    const second = await one.begin({ gid: newGid(), ...start })
    const error = await refusal(second.database.insertMany('shape', [{ id: 'b', at }]))
    expect([error.code, error.retryable]).toEqual(['sql-conflict', true])
    expect(error.message).toMatch(/ in "insert into [^\n]*::date *"\.$/)
    await second.abort()
    const third = await one.begin({ gid: newGid(), ...start })
    await third.database.insertMany('shape', [{ id: 'b', at }])
    await third.commit()
    await admin.query('alter table shape alter column at type timestamp')
    // The reader reloads the column types and retries automatically.
    expect(await one.reader.selectIn('shape', 'at', [at], { columns: ['id'] })).toEqual([{ id: 'b' }])
  })

  it('a migration that replaces a type fails at most one transaction, with a retryable conflict', async () => {
    const replaced = `alter table bill alter column s type state using s::text::state; drop type state_old`
    for (const preparedStatementsMax of [100, 0]) {
      const one = await ready({ preparedStatementsMax })
      const write = async (id: number): Promise<void> => {
        const branch = await one.begin({ gid: newGid(), ...start })
        try {
          await branch.database.insertMany('bill', [{ id, s: 'new' }])
          await branch.commit()
        } finally {
          await branch.abort()
        }
      }
      await admin.query(`drop table if exists bill; drop type if exists state;
        create type state as enum ('new', 'paid', 'lost'); create table bill (id integer primary key, s state)`)
      await write(0)
      const migrations = [
        // This is the usual way to remove a value from an enum.
        `alter type state rename to state_old; create type state as enum ('new', 'paid'); ${replaced}`,
        `alter type state rename to state_old; create domain state as text; ${replaced}`,
        'alter table bill alter column s type text; drop domain state',
      ]
      for (const [nth, migration] of migrations.entries()) {
        await admin.query(migration)
        const first = await write(2 * nth + 1).catch((error: unknown) => error)
        // The first write may succeed. Without cached prepared statements, a new type with the same name works like the old type.
        if (first !== undefined) expect(first).toMatchObject({ code: 'sql-conflict', retryable: true })
        await write(2 * nth + 2)
      }
      await one.close()
    }
  })

  it('an operator added by an extension such as intarray does not break the database methods', async () => {
    const one = await ready()
    await admin.query(`drop table if exists small; create table small (id smallint primary key, n integer);
      create function overlap(integer[], integer[]) returns boolean language sql as 'select true';
      create operator && (leftarg = integer[], rightarg = integer[], function = overlap)`)
    try {
      const branch = await one.begin({ gid: newGid(), ...start })
      expect(await branch.database.insertMany('small', [{ id: 1, n: 1 }])).toBe(1)
      expect(await branch.database.addMany('small', 'id', [{ id: 1, n: 1 }])).toBe(1)
      await branch.commit()
      // The added operator accepts a smallint as an integer. The change of the column type must still be detected.
      await admin.query('alter table small alter column id type integer')
      const next = await one.begin({ gid: newGid(), ...start })
      expect((await refusal(next.database.insertMany('small', [{ id: 2, n: 1 }]))).code).toBe('sql-conflict')
      await next.abort()
    } finally {
      await admin.query('drop function overlap cascade')
    }
  })

  it('the database methods work on a table whose changes are logged by a rule, as plain SQL does', async () => {
    const one = await ready()
    const noted = ['insert', 'update', 'delete'].map((change) => {
      const row = change === 'delete' ? 'old' : 'new'
      return `create rule note_${change} as on ${change} to ruled do also insert into notes values ('${change}', ${row}.id, ${row}.n);`
    })
    await admin.query(`create table ruled (id int primary key, n int); create table notes (change text, id int, n int); ${noted.join(' ')}`)
    const branch = await one.begin({ gid: newGid(), ...start })
    const { database } = branch
    expect(await database.insertMany('ruled', [{ id: 1, n: 1 }])).toBe(1)
    expect(
      await database.insertMany(
        'ruled',
        [2, 3].map((id) => ({ id, n: 1 })),
      ),
    ).toBe(2)
    expect(await database.updateMany('ruled', 'id', [{ id: 1, n: 5 }])).toBe(1)
    expect(
      await database.addMany(
        'ruled',
        'id',
        [2, 3].map((id) => ({ id, n: 1 })),
      ),
    ).toBe(2)
    expect(await database.deleteIn('ruled', 'id', [1, 2])).toBe(2)
    await branch.commit()
    expect(await one.reader.sql`select change, count(*)::int as n from notes group by change order by change`).toEqual([
      { change: 'delete', n: 2 },
      { change: 'insert', n: 3 },
      { change: 'update', n: 3 },
    ])
  })

  it('values of every type are read back as they were written', async () => {
    const one = await ready()
    await admin.query(
      'create table if not exists kinds (id integer primary key, t timestamp, z timestamptz, d date, b bytea, x boolean, f double precision, m numeric(30, 2), j jsonb, c char(3), v varchar(3))',
    )
    const at = new Date('2026-01-31T12:00:00.123Z')
    const row = {
      id: 1,
      t: at,
      z: at,
      d: '2026-01-31',
      b: Uint8Array.of(0, 34, 92, 255),
      x: true,
      f: 0.1,
      m: '12345678901234567890.10',
      j: '{"a": [1, "\\"x\\\\"]}',
      c: 'abc',
      v: 'é"\\',
    }
    const branch = await one.begin({ gid: newGid(), ...start })
    await branch.database.upsertMany('kinds', 'id', [row])
    expect(await branch.database.selectIn('kinds', 'id', [1])).toEqual([row])
    await branch.database.updateMany('kinds', 'id', [{ ...row, x: null, b: null }])
    expect(await branch.database.selectIn('kinds', 'id', [1])).toEqual([{ ...row, x: null, b: null }])
    expect((await refusal(branch.database.updateMany('kinds', 'id', [{ id: 1, v: 'too long' }]))).code).toBe('sql-failed')
    await branch.abort()
  })

  it('several rows with the same key are applied in their order, in one statement', async () => {
    const one = await ready()
    const branch = await one.begin({ gid: newGid(), ...start })
    const { database } = branch
    const id = newGid()
    expect(
      await database.upsertMany(
        'item',
        'id',
        [
          { id, n: 1, note: 'first' },
          { id, n: 2, note: 'last' },
        ],
        { add: ['n'] },
      ),
    ).toBe(2)
    expect(await database.selectIn('item', 'id', [id])).toEqual([{ id, n: 3, note: 'last' }])
    expect(
      await database.updateMany('item', 'id', [
        { id, n: 8, note: 'a' },
        { id, n: 9, note: null },
      ]),
    ).toBe(2)
    expect(await database.selectIn('item', 'id', [id])).toEqual([{ id, n: 9, note: null }])
    await branch.abort()
  })

  it('the orphan check ignores a new prepared transaction, and finds one that exceeds the age limit', async () => {
    const one = await ready()
    const gid = newGid()
    const branch = await one.begin({ gid, ...start })
    await branch.prepare()
    expect((await one.check()).filter(({ name }) => name === 'orphans')).toEqual([])
    const { orphansQuery } = await import('./configuration-checks.ts')
    expect((await admin.query(orphansQuery, [0])).rows[0]).toMatchObject({ number: 1, gid: `${gid}.left` })
    await one.rollbackPrepared(gid)
  })

  /**
   * Begins a branch, and retries after retryable errors. A slow machine can exceed the short timeouts of these tests
   * any number of times.
   */
  const begun = async (participant: Participant): Promise<Branch> => {
    for (;;) {
      try {
        return await participant.begin({ gid: newGid(), ...start })
      } catch (error) {
        if (!HeadraceError.is(error) || !error.retryable) throw error
      }
    }
  }

  it('a read-only session is not reused, because the address may lead to a new primary', async () => {
    await ready()
    const one = await open('left', { url: urlOf(server, 'shop'), poolMax: 1 })
    const write = async (): Promise<void> => {
      const branch = await one.begin({ gid: newGid(), ...start })
      try {
        await branch.database.insertMany('item', [{ id: branch.gid, n: 1 }])
      } finally {
        await branch.abort()
      }
    }
    const client = await admin.connect()
    await client.query('alter database shop set default_transaction_read_only = on')
    const { code } = await refusal(write())
    await client.query('alter database shop reset default_transaction_read_only')
    client.release()
    expect(code).toBe('engine-unavailable')
    await write()
  })

  it('reads from a read-only server succeed, but on new connections, because the address may lead to a new primary', async () => {
    const one = await ready()
    const sessions = async (): Promise<unknown[]> => {
      await pause(readOnlyCheckIntervalMs + 5)
      return [(await one.reader.sql`select pg_backend_pid() as it`)[0]?.['it'], await selectValue(one, 'pg_backend_pid()')]
    }
    const before = await sessions()
    expect(await sessions()).toEqual(before)
    await reload('default_transaction_read_only', 'on')
    expect(new Set([...before, ...(await sessions()), ...(await sessions())]).size).toBe(6)
    expect((await refusal(one.reader.sql`select * from item for update`)).code).toBe('statement-refused')
  })

  it('recovery disconnects from a server that has become read-only, so that it does not keep polling the old primary', async () => {
    const calls = [
      (one: Participant) => one.prepared('none'),
      (one: Participant) => one.marker('none'),
      (one: Participant) => one.decision('none'),
      (one: Participant) => one.decisions('none', 1),
    ]
    await ready()
    const all = await Promise.all(calls.map(() => open('watcher', { url: urlOf(server, 'shop') })))
    const callAll = () => Promise.all(calls.map((call, place) => call(all[place] as Participant)))
    const sessions = async () => (await admin.query(`select pid from pg_stat_activity where application_name ~ ':watcher:'`)).rows
    await callAll()
    const before = await sessions()
    await reload('default_transaction_read_only', 'on')
    await pause(readOnlyCheckIntervalMs + 5)
    await callAll()
    await expect.poll(async () => (await sessions()).filter(({ pid }) => before.some((old) => old.pid === pid))).toEqual([])
  })

  it("a call to a user-defined function counts as a write, whatever the function's name", async () => {
    const one = await ready()
    const names = ['списать', 'public.round', 'éround']
    for (const name of names) {
      await admin.query(`create function ${name}(boolean) returns int language sql as 'select 1'`)
      const branch = await one.begin({ gid: newGid(), ...start })
      await branch.database.sql`select count(*), round(1.5) from item where n in (${1})`
      expect(branch.wrote).toBe(false)
      await branch.database.run({ sql: `select ${name}(true)`, parameters: [] })
      expect([name, branch.wrote]).toEqual([name, true])
      await branch.abort()
    }
  })

  it('new branches leave one connection free for finishing a prepared branch, whose locks they may be waiting for', async () => {
    const one = await ready({ poolMax: 2 })
    const begin = () => one.begin({ gid: newGid(), ...start })
    const first = await begin()
    const waiting = [begin(), begin()]
    await first.prepare()
    await one.commitPrepared(first.gid)
    for (const next of waiting) await (await next).abort()
  })

  it('new branches leave one connection free for recovery after recovery has found a prepared branch', async () => {
    const crashed = await begun(await ready())
    await crashed.prepare()
    const one = await ready({ poolMax: 2 })
    await one.prepared(crashed.gid)
    const waiting = [one.begin({ gid: newGid(), ...start }), one.begin({ gid: newGid(), ...start })]
    await one.commitPrepared(crashed.gid)
    for (const next of waiting) await (await next).abort()
  })

  it('branches can use the whole pool if the pool has a connection for every possible branch', async () => {
    await ready()
    const theirs = new pg.Pool({ connectionString: urlOf(server, 'shop'), max: 2 })
    const one = await postgres('left', { pool: theirs }).connect({ branchesMax: 2 })
    try {
      const first = await begun(one)
      await first.prepare()
      await one.commitPrepared(first.gid)
      for (const branch of [await begun(one), await begun(one)]) await branch.abort()
    } finally {
      await one.close()
      await theirs.end()
    }
  })

  it('the lock timeout of a branch does not apply to later statements in the same session', async () => {
    const one = await ready({ poolMax: 1 })
    for (const usesClient of [false, true]) {
      const branch = await one.begin({ gid: newGid(), ...start, lockTimeoutMs: 50 })
      if (usesClient) await (branch.client as pg.PoolClient).query('select 1')
      await branch.commit()
      expect(await selectValue(one, "current_setting('lock_timeout')")).toBe('0')
    }
  })

  it("a migration does not lock home's tables if they are already up to date", async () => {
    await ready()
    const locks = `create table seen as select relation::regclass::text from pg_locks where pid = pg_backend_pid() and mode ~ '^(Share|Exclusive|AccessEx)'`
    await ready({ schema: locks })
    expect((await admin.query(`select * from seen where relation like 'headrace%'`)).rows).toEqual([])
    expect((await admin.query(`select from pg_indexes where indexname = 'headrace_command_parked'`)).rowCount).toBe(1)
  })

  it('waiting for a connection from a full pool times out', async () => {
    const theirs = new pg.Pool({ connectionString: urlOf(server, 'shop'), max: 1 })
    const one = await open('left', { pool: theirs, connectTimeoutMs: 200 })
    const branch = await begun(one)
    const error = await refusal(one.begin({ gid: newGid(), ...start }))
    expect([error.code, error.retryable]).toEqual(['engine-timeout', true])
    await branch.abort()
    // The call that timed out must release the connection that the pool hands to it later.
    await (await begun(one)).abort()
    await one.close()
    expect((await theirs.query('select 1 as one')).rows).toEqual([{ one: 1 }])
    await theirs.end()
  })

  it('one timeout covers both the wait for other branches and the wait for other users of the pool', async () => {
    await ready()
    useSteppedClock()
    const theirs = new pg.Pool({ connectionString: urlOf(server, 'shop'), max: 1 })
    const one = await open('left', { pool: theirs, connectTimeoutMs: 1_000 })
    const branch = await begun(one)
    const refused = refusal(one.begin({ gid: newGid(), ...start }))
    const beforeTwoLimits = pause(1_700)
    const foreign = theirs.connect()
    await pause(800)
    await branch.abort()
    expect(await Promise.race([refused, beforeTwoLimits])).toMatchObject({ code: 'engine-timeout' })
    ;(await foreign).release()
    await (await begun(one)).abort()
    await one.close()
    await theirs.end()
  })

  it('a new owner terminates the session left by an owner that lost power, and no other session', async () => {
    const [dead, next] = [await ready(), await ready({ lockTimeoutMs: 100 })]
    const owned = (epoch: number, deployment = 'power') => [{ deployment, partition: 0, epoch }]
    for (const deployment of ['power', 'neighbour']) await dead.raiseEpochs(owned(1, deployment))
    const branch = await dead.begin({ gid: newGid(), epochs: owned(1), ...start })
    const otherDeployment = await dead.begin({ gid: newGid(), epochs: owned(1, 'neighbour'), ...start })
    expect((await refusal(next.raiseEpochs(owned(2)))).code).toBe('sql-busy')
    await next.raiseEpochs(owned(2), true)
    expect((await refusal(branch.commit())).retryable).toBe(true)
    await otherDeployment.commit()
    // A lock key cannot hold an epoch of 2^31 or more, so the number in the key wraps around at that value.
    const last = await dead.begin({ gid: newGid(), epochs: owned(2 ** 31 - 1, 'long'), ...start })
    await next.raiseEpochs(owned(2 ** 31, 'long'), true)
    expect((await refusal(last.commit())).retryable).toBe(true)

    const person = await admin.connect()
    await person.query('begin; select from headrace.headrace_epoch for update')
    expect((await refusal(next.raiseEpochs(owned(3), true))).code).toBe('sql-busy')

    // An owner can also lose its connection while it raises its epoch. The owner then retries with the same epoch.
    const proxy = await TcpProxy.to(server.port)
    const starting = await ready({ url: `postgres://postgres@127.0.0.1:${proxy.port}/shop`, lockTimeoutMs: 60_000 })
    const raising = refusal(starting.raiseEpochs(owned(4)))
    const waiting =
      "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock' and query like 'insert into headrace.headrace_epoch%'"
    await expect.poll(async () => (await admin.query(waiting)).rowCount).toBe(1)
    proxy.hold()
    await person.query('rollback')
    person.release()
    await expect.poll(async () => (await admin.query(waiting)).rowCount).toBe(0)
    await next.raiseEpochs(owned(4))
    await proxy.close()
    await raising
  })

  it('tables of another version are refused with tables-outdated', async () => {
    const one = await ready()
    await admin.query("update headrace.headrace_meta set value = 99 where name = 'tables'")
    const other = await open('left', { url: urlOf(server, 'shop') })
    expect((await refusal(other.begin({ gid: newGid(), ...start }))).code).toBe('tables-outdated')
    expect((await other.check())[0]).toMatchObject({ level: 'error', name: 'tables' })
    await admin.query("update headrace.headrace_meta set value = 0 where name = 'tables'")
    expect((await refusal(other.begin({ gid: newGid(), ...start }))).code).toBe('tables-outdated')
    await admin.query("update headrace.headrace_meta set value = 1 where name = 'tables'")
    await one.migrate()
    await (await other.begin({ gid: newGid(), ...start })).abort()
  })

  describe('privileges and refused access', () => {
    const grants = (account: string): string => `
      grant select, insert, delete on headrace.headrace_branch, headrace.headrace_decision to ${account};
      grant select, insert, update on headrace.headrace_epoch to ${account};
      grant usage on schema headrace to ${account};
      grant select on headrace.headrace_meta to ${account};
      grant select, insert, update, delete on item to ${account}`

    it('the documented privileges are enough for transactions, but not for migrate()', async () => {
      await ready()
      await admin.query(`create role clerk login; ${grants('clerk')}`)
      const clerk = await open('left', { url: urlOf(server, 'shop', 'clerk'), schema })
      expect((await clerk.check()).filter(({ level }) => level === 'error')).toEqual([])
      const epochs = [{ deployment: 'clerk', partition: 1, epoch: 2 }]
      const gid = newGid()
      await clerk.raiseEpochs(epochs)
      const branch = await clerk.begin({ gid, epochs, ...start })
      await branch.database.upsertMany('item', 'id', [{ id: gid, n: 1 }])
      await branch.database.selectIn('item', 'id', [gid])
      await branch.prepare()
      await clerk.commitPrepared(gid)
      await clerk.rollbackPrepared(newGid())
      const home = newGid()
      const commit = await clerk.begin({ gid: home, ...start })
      await commit.commit({ gid: home, verdict: 'commit', participants: ['left'], decidedAt: 1 })
      await clerk.decideAbort(newGid(), [])
      await clerk.settle(newGid())
      await clerk.forget([gid, home])
      expect((await refusal(clerk.migrate())).code).toBe('engine-refused')
    })

    it('a missing privilege is reported together with the GRANT statement that fixes it', async () => {
      await ready()
      await admin.query(
        'create role guest login; grant usage on schema headrace to guest; grant select on headrace.headrace_meta, headrace.headrace_branch to guest',
      )
      const guest = await open('left', { url: urlOf(server, 'shop', 'guest') })
      const finding = (await guest.check()).find(({ name }) => name === 'rights')
      expect(finding?.level).toBe('error')
      expect(finding?.remedy).toContain('GRANT INSERT, DELETE ON headrace.headrace_branch TO "guest";')
      const branch = await guest.begin({ gid: newGid(), ...start })
      const error = await refusal(branch.commit())
      expect(error.code).toBe('engine-refused')
      expect(error.message).toContain('headrace_branch')
    })

    it('committing the prepared branch of another account fails with engine-refused', async () => {
      const one = await ready()
      const gid = newGid()
      const branch = await one.begin({ gid, ...start })
      await branch.prepare()
      await admin.query(
        'create role stranger login; grant usage on schema headrace to stranger; grant select on headrace.headrace_branch to stranger',
      )
      const unprivileged = await open('left', { url: urlOf(server, 'shop', 'stranger') })
      expect((await refusal(unprivileged.commitPrepared(gid))).code).toBe('engine-refused')
      await one.commitPrepared(gid)
    })

    it('a wrong password is refused, and never appears in errors or findings', async () => {
      await using strict = await startPostgres()
      const client = new pg.Client({ connectionString: strict.url })
      await client.connect()
      await client.query("create role locked login password 'right-one'")
      const [{ hba_file: file }] = (await client.query('show hba_file')).rows as [{ hba_file: string }]
      await client.end()
      const { writeFile } = await import('node:fs/promises')
      await writeFile(file, 'host all all 127.0.0.1/32 scram-sha-256\n')
      await strict.restart()
      const url = `postgres://locked:wrong-secret@127.0.0.1:${strict.port}/postgres`
      const handle = postgres('left', { url })
      const one = await handle.connect()
      const error = await refusal(one.begin({ gid: newGid(), ...start }))
      expect(error.code).toBe('engine-refused')
      const findings = await one.check()
      expect(findings[0]?.level).toBe('error')
      for (const output of [inspect(error, { depth: 9 }), inspect(handle, { depth: 9 }), JSON.stringify([findings, handle])])
        expect(output).not.toContain('wrong-secret')
      expect((await refusal((async () => postgres('left', { url: 'postgres://u:wrong-secret@[bad' }))())).message).not.toContain(
        'wrong-secret',
      )
      await one.close()
    })

    it.each([
      ['alter database other allow_connections false', 'alter database other allow_connections true'],
      ['revoke connect on database other from public', 'grant connect on database other to public'],
    ])("the error counts as a rejected connection, and not as a command's fault, after %s", async (shut, undo) => {
      await admin.query(`drop role if exists visitor; create role visitor login; ${shut}`)
      onTestFinished(async () => void (await admin.query(undo)))
      const one = await open('left', { url: urlOf(server, 'other', 'visitor') })
      const error = await refusal(one.begin({ gid: newGid(), ...start }))
      expect([error.code, isConnectionRejected(error)]).toEqual(['engine-refused', true])
    })

    it('an unknown database fails with engine-refused, and an unreachable server with engine-unavailable', async () => {
      const lost = await open('left', { url: urlOf(server, 'nowhere') })
      const error = await refusal(lost.begin({ gid: newGid(), ...start }))
      expect(error.code).toBe('engine-refused')
      expect(error.message).toContain('nowhere')
      const unreachable = await open('left', { url: 'postgres://postgres@127.0.0.1:1/shop' })
      const gone = await refusal(unreachable.begin({ gid: newGid(), ...start }))
      expect([gone.code, gone.retryable]).toEqual(['engine-unavailable', true])
    })

    it('check() reports a read-only server, and writes to that server fail with engine-unavailable', async () => {
      await ready()
      const one = await open('left', { url: `${urlOf(server, 'shop')}?options=-c%20default_transaction_read_only%3Don` })
      expect((await one.check())[0]).toMatchObject({ level: 'error', name: 'writable' })
      const branch = await one.begin({ gid: newGid(), ...start })
      expect((await refusal(branch.database.insertMany('item', [{ id: newGid(), n: 1 }]))).code).toBe('engine-unavailable')
      await branch.abort()
    })
  })
})

describe('postgres(name, options)', () => {
  const codeOf = async (make: () => unknown): Promise<string> => (await refusal((async () => make())())).code

  it('refuses invalid options, and suggests the nearest name for an unknown option', async () => {
    const error = await refusal((async () => postgres('left', { url: 'postgres://a/b', poolmax: 3 } as never))())
    expect([error.code, error.message]).toEqual(['option-unknown', expect.stringContaining("'poolMax'")])
    for (const make of [
      () => postgres('Left', { url: 'postgres://a/b' }),
      () => postgres('left', {}).connect(),
      () => postgres('left', { url: 'http://a/b' }),
      () => postgres('left', { url: 'postgres://a/b', pool: {} as never }),
      () => postgres('left', { url: 'postgres://a/b', poolMax: 0 }),
      () => postgres('left', { url: 'postgres://a/b', isolation: 'dirty' as never }),
      () => postgres('left', { url: 'postgres://a/b', schema: ' ' }),
    ])
      expect(await codeOf(make)).toBe('option-invalid')
  })

  it('returns a frozen handle that holds no connection and hides the password', () => {
    const handle = postgres('left', { url: 'postgres://user:secret@db.example:5432/shop' })
    expect(Object.isFrozen(handle)).toBe(true)
    expect(handle).toMatchObject({ kind: 'database', name: 'left', engine: 'postgres' })
    expect(handle.options['url']).toBe('postgres://user:***@db.example:5432/shop')
  })
})
