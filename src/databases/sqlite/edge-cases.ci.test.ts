/**
 * Tests behaviours of SQLite that a transaction coordinator would not expect. Each test states what the participant
 * guarantees in that case.
 */
import { spawnSync } from 'node:child_process'
import { chmodSync, copyFileSync, existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { DatabaseSync } from 'node:sqlite'
import { afterEach, beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { openToWrite } from '../../connections/sqlite/file.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Database } from '../contract.ts'
import type { Branch, BranchStart, Participant } from '../participant-contract.ts'
import { sqlite } from './database.ts'
import { sqliteTransactions } from './transactions.ts'
import { openSqliteHome } from '../../home/sqlite/start.ts'

const schema = `
  create table if not exists item (id text primary key not null, n integer not null);
  create table if not exists free (n integer);
  create table if not exists child (id text primary key not null, parent text references item (id) deferrable initially deferred);`

let folder: string
const opened: Participant[] = []
const others: DatabaseSync[] = []
beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'headrace-traps-'))
})
afterEach(async () => {
  await Promise.all(opened.splice(0).map((participant) => participant.close()))
  for (const other of others.splice(0)) other.close()
  rmSync(folder, { recursive: true, force: true })
})

let names = 0
const newGid = (): string => `trap_${names++}`
const path = (): string => join(folder, 'shop.sqlite')

async function open(name = 'shop', options: { readonly file?: string; readonly schema?: string } = {}): Promise<Participant> {
  const participant = await sqlite(name, { file: path(), schema, ...options }).connect()
  opened.push(participant)
  return participant
}

/** Opens a separate connection to the file, which simulates another program. */
function other(file = path()): DatabaseSync {
  const database = openToWrite(file)
  others.push(database)
  return database
}

const begin = (participant: Participant, overrides: Partial<BranchStart> = {}): Promise<Branch> =>
  participant.begin({ gid: newGid(), statementTimeoutMs: 20_000, ...overrides })

async function refusal(running: Promise<unknown>): Promise<HeadraceError> {
  try {
    await running
  } catch (error) {
    if (HeadraceError.is(error)) return error
    throw error
  }
  throw new Error('It was not refused.')
}
const codeOf = async (running: Promise<unknown>): Promise<string> => (await refusal(running)).code
const ids = async (participant: Participant): Promise<unknown[]> =>
  (await participant.reader.sql`select id from item order by id`).map(({ id }) => id)
const add = (branch: Branch, id: string, n = 1): Promise<number> => branch.database.insertMany('item', [{ id, n }])

describe("durability and atomicity: a coordinator's SQLite file", () => {
  it("uses WAL mode and an fsync for every commit, regardless of the file's earlier settings", async () => {
    const before = other()
    before.exec('pragma journal_mode = delete; create table old (n integer primary key)')
    before.close()
    others.pop()
    const one = await open()
    const branch = await begin(one)
    const client = branch.client as DatabaseSync
    expect(client.prepare('pragma journal_mode').get()).toEqual({ journal_mode: 'wal' })
    // The value 2 means FULL. With NORMAL, a power cut can lose acknowledged commits.
    expect(client.prepare('pragma synchronous').get()).toEqual({ synchronous: 2 })
    expect(client.prepare('pragma foreign_keys').get()).toEqual({ foreign_keys: 1 })
    await branch.abort()
  })

  it('checkpoints a leftover WAL into the database file on open, before it returns any data from that WAL', async () => {
    const first = await open()
    const branch = await begin(first)
    await add(branch, 'a')
    await branch.commit()
    // SQLite deletes the WAL when the last connection closes. This extra connection prevents that.
    const keeper = other()
    keeper.prepare('select 1 from item').get()
    await first.close()
    await open()
    // Copy the database file without its WAL.
    copyFileSync(path(), join(folder, 'alone.sqlite'))
    expect(other(join(folder, 'alone.sqlite')).prepare('select id from item').all()).toEqual([{ id: 'a' }])
  })

  it('reports a deferred constraint that fails at commit as a definite failure, not as an unknown outcome', async () => {
    const one = await open()
    const branch = await begin(one)
    await branch.database.insertMany('child', [{ id: 'c', parent: 'nobody' }])
    expect(await codeOf(branch.commit())).toBe('sql-failed')
    expect(await one.marker(branch.gid)).toBe(null)
    expect(await one.reader.sql`select * from child`).toEqual([])
    const next = await begin(one)
    await add(next, 'a')
    await next.commit()
    expect(await ids(one)).toEqual(['a'])
  })

  it('runs no statement outside the transaction after SQLite has rolled back the whole transaction', async () => {
    const one = await open('shop', {
      schema: `${schema}; create trigger if not exists guard before insert on item when new.n < 0 begin select raise(rollback, 'no'); end;`,
    })
    for (const undo of ['insert or rollback', 'a trigger'] as const) {
      const branch = await begin(one)
      await add(branch, 'kept?')
      await branch.savepoint()
      const failing =
        undo === 'a trigger' ? add(branch, 'x', -1) : branch.database.sql`insert or rollback into item (id, n) values ('kept?', 2)`
      expect(await codeOf(failing), undo).toBe('sql-failed')
      // The savepoint was lost with the transaction. If the branch continued, its next write would commit immediately, outside
      // any transaction.
      expect((await refusal(branch.rollbackToSavepoint())).message, undo).toContain('can only be rolled back')
      expect(await codeOf(add(branch, 'alone')), undo).toBe('sql-failed')
      expect(await codeOf(branch.commit()), undo).toBe('sql-failed')
      await branch.abort()
      expect(await ids(one), undo).toEqual([])
    }
  })

  it('commits no rows and no marker after the transaction was rolled back through the raw client', async () => {
    const one = await open()
    const branch = await begin(one)
    ;(branch.client as DatabaseSync).exec('rollback')
    expect(await codeOf(add(branch, 'alone'))).toBe('transaction-closed')
    expect(await codeOf(branch.commit())).toBe('transaction-closed')
    expect(await one.marker(branch.gid)).toBe(null)
    expect(await ids(one)).toEqual([])
  })

  it('runs a write statement that the app reuses in the open transaction, and refuses it if no transaction is open', async () => {
    const one = await open()
    let insert: ReturnType<DatabaseSync['prepare']> | undefined
    const ends = ['commit', 'abort', 'commit'] as const
    for (const [n, end] of ends.entries()) {
      const branch = await begin(one)
      insert ??= (branch.client as DatabaseSync).prepare('insert into item (id, n) values (?, 1)')
      insert.run(`${end} ${n}`)
      expect(branch.wrote).toBe(true)
      await branch[end]()
      expect(() => insert?.run('alone')).toThrow(expect.objectContaining({ code: 'transaction-closed' }))
    }
    expect(await ids(one)).toEqual(['commit 0', 'commit 2'])
  })

  it('runs a read statement that the app reuses, whether or not a transaction is open', async () => {
    const one = await open()
    const branch = await begin(one)
    const client = branch.client as DatabaseSync
    const reads = [
      client.prepare('select count(*) as n from item'),
      client.prepare('with all_of as (select * from item) select count(*) as n from all_of'),
    ]
    await add(branch, 'a')
    for (const read of reads) expect(read.get()).toEqual({ n: 1 })
    await branch.commit()
    for (const read of reads) expect(read.get()).toEqual({ n: 1 })
  })

  it('refuses statements from a tag store after the transaction that created the store has ended', async () => {
    const one = await open()
    const branch = await begin(one)
    const statements = (branch.client as DatabaseSync).createTagStore()
    statements.run`insert into item (id, n) values (${'a'}, 1)`
    await branch.commit()
    expect(() => statements.run`insert into item (id, n) values (${'late'}, 1)`).toThrow(
      expect.objectContaining({ code: 'transaction-closed' }),
    )
    expect(await ids(one)).toEqual(['a'])
  })

  it('refuses writes through the raw client after a statement on that client has rolled back the transaction', async () => {
    const one = await open()
    const branch = await begin(one)
    const client = branch.client as DatabaseSync
    client.exec("insert into item (id, n) values ('a', 1)")
    expect(() => client.exec("insert or rollback into item (id, n) values ('a', 1)")).toThrow('UNIQUE')
    expect(() => client.exec("insert into item (id, n) values ('alone', 1)")).toThrow(
      expect.objectContaining({ code: 'transaction-closed' }),
    )
    expect(await codeOf(branch.commit())).toBe('transaction-closed')
    expect(await ids(one)).toEqual([])
  })

  it('rolls back the whole transaction when the disk is full, and accepts writes again when there is free space', async () => {
    const one = await open()
    const branch = await begin(one)
    const client = branch.client as DatabaseSync
    const { page_count: pages } = client.prepare('pragma page_count').get() as { page_count: number }
    client.exec(`pragma max_page_count = ${pages + 2}`)
    await add(branch, 'small')
    expect(await codeOf(branch.database.sql`insert into item (id, n) values (${'x'.repeat(100_000)}, 1)`)).toBe('disk-full')
    expect(await codeOf(branch.commit())).toBe('disk-full')
    await branch.abort()
    expect(await ids(one)).toEqual([])
    const next = await begin(one)
    ;(next.client as DatabaseSync).exec('pragma max_page_count = 1000000')
    await add(next, 'a')
    await next.commit()
    expect(await ids(one)).toEqual(['a'])
  })

  it('accepts tables without a primary key, because it commits directly in the file and needs no redo', async () => {
    const one = await open()
    const branch = await begin(one)
    await branch.database.insertMany('free', [{ n: 1 }, { n: 1 }])
    await branch.commit()
    expect(await one.reader.sql`select n from free`).toHaveLength(2)
  })

  it('reports that it cannot prepare, and allows only an abort after prepare() was called', async () => {
    const one = await open()
    expect(one.canPrepare).toBe(false)
    expect(one.canDecide).toBe(true)
    const branch = await begin(one)
    await add(branch, 'a')
    expect(await codeOf(branch.prepare())).toBe('prepare-unavailable')
    expect(await codeOf(branch.commit())).toBe('prepare-unavailable')
    await branch.abort()
    expect(await ids(one)).toEqual([])
    expect(await one.prepared('')).toEqual([])
    expect(await codeOf(one.commitPrepared(branch.gid))).toBe('transaction-heuristic')
    await one.rollbackPrepared(branch.gid)
    expect(await one.marker(branch.gid)).toBe('aborted')
  })
})

describe("one writer at a time: a coordinator's SQLite file", () => {
  it('serves the writers of this process in order of arrival', async () => {
    const [one, two] = [await open(), await open('again')]
    const order: string[] = []
    const first = await begin(one)
    const waiting = ['a', 'b', 'c', 'd'].map(async (id, index) => {
      const branch = await begin(index % 2 === 0 ? one : two)
      order.push(id)
      await add(branch, id)
      await branch.commit()
    })
    await first.abort()
    await Promise.all(waiting)
    expect(order).toEqual(['a', 'b', 'c', 'd'])
  })

  it('refuses a waiting writer that times out or is aborted, and serves the next writer', async () => {
    const one = await open()
    const holder = await begin(one)
    const late = codeOf(begin(one, { statementTimeoutMs: 30 }))
    const controller = new AbortController()
    const leaving = codeOf(begin(one, { signal: controller.signal }))
    const queued = begin(one)
    // After this turn of the event loop, all three writers are queued.
    await new Promise(setImmediate)
    controller.abort()
    expect(await leaving).toBe('wait-aborted')
    expect(await late).toBe('sql-busy')
    await holder.abort()
    const branch = await queued
    await add(branch, 'a')
    await branch.commit()
    expect(await ids(one)).toEqual(['a'])
  })

  it("waits for another process's write lock with a timeout, and without blocking the event loop", async () => {
    const one = await open()
    const otherConnection = other()
    otherConnection.exec('begin immediate')
    expect(await codeOf(begin(one, { statementTimeoutMs: 100 }))).toBe('sql-busy')
    const waiting = begin(one)
    // If SQLite's `busy_timeout` blocked the event loop, the test could never commit the other connection's transaction.
    for (let turn = 0; turn < 20; turn++) await new Promise((resolve) => setTimeout(resolve, 1))
    otherConnection.exec('commit')
    await (await waiting).abort()
  })

  it('fails settle() with a retryable error while the branch is open, and reports how the branch ended afterwards', async () => {
    const [one, two] = [await open(), await open()]
    const branch = await begin(one)
    await add(branch, 'a')
    const settleError = await refusal(two.settle(branch.gid))
    expect([settleError.code, settleError.retryable]).toEqual(['sql-busy', true])
    await branch.abort()
    expect(await two.settle(branch.gid)).toBe('aborted')
    const again = await begin(one, { gid: branch.gid })
    await add(again, 'a')
    expect(await codeOf(again.commit())).toBe('gid-taken')
    expect(await ids(one)).toEqual([])
  })

  it('refuses a transaction that opens the file under two participant names, instead of deadlocking', async () => {
    const [one, two] = [await open(), await open('again')]
    const branch = await begin(one)
    expect(await codeOf(begin(two, { gid: branch.gid, statementTimeoutMs: 3_600_000 }))).toBe('protocol-unavailable')
    await branch.abort()
  })

  it('rolls back the open branch when the participant is closed, and lets other participants write', async () => {
    const [one, two] = [await open(), await open('again')]
    const branch = await begin(one)
    await add(branch, 'a')
    await one.close()
    expect(await codeOf(branch.commit())).toBe('transaction-closed')
    const next = await begin(two)
    await next.commit()
    expect(await ids(two)).toEqual([])
  })

  it('yields to the event loop during a long series of transactions', async () => {
    const one = await open()
    let turned = 0
    const turn = (): void => {
      turned += 1
      immediate = setImmediate(turn)
    }
    let immediate = setImmediate(turn)
    // A fast machine finishes 200 transactions before the event loop is due four times.
    for (let n = 0, endAt = performance.now() + 100; n < 200 || performance.now() < endAt; n++) {
      const branch = await begin(one)
      await add(branch, `i${n}`)
      await branch.commit()
    }
    clearImmediate(immediate)
    expect(turned).toBeGreaterThan(3)
  })
})

describe('exclusive use of a SQLite file by either an app or a coordinator', () => {
  const app = (file: string): Promise<{ close(): Promise<void> }> =>
    openSqliteHome({
      home: { name: 'shop', path: file, schema: null },
      others: [],
      servers: [],
      outcomeRetentionMs: 60_000,
      queue: null,
    })

  it('a coordinator cannot open a file that belongs to an app', async () => {
    const home = await app(path())
    expect(await codeOf(sqlite('shop', { file: path() }).connect())).toBe('database-claimed')
    await home.close()
    const why = await refusal(sqlite('shop', { file: path() }).connect())
    expect(why.code).toBe('database-claimed')
    expect(why.message).toContain(path())
    expect(other().prepare("select name from sqlite_master where name = 'headrace_branch'").all()).toEqual([])
  })

  it('a coordinator cannot open a file that belongs to an app with a journal of version 0.1.0', async () => {
    other().exec('create table headrace_partition (partition integer); insert into headrace_partition values (0)')
    expect(await codeOf(sqlite('shop', { file: path() }).connect())).toBe('database-claimed')
  })

  it('an app cannot open a file that a coordinator uses', async () => {
    const one = await open()
    const branch = await begin(one)
    await add(branch, 'a')
    await branch.commit()
    const why = await refusal(app(path()))
    expect(why.code).toBe('database-claimed')
    expect(why.message).toContain(path())
    expect(other().prepare("select name from sqlite_master where name = 'headrace_home'").all()).toEqual([])
    expect(await ids(one)).toEqual(['a'])
  })

  it("a coordinator can open an app's file after the table headrace_home has been dropped", async () => {
    await (await app(path())).close()
    other().exec('drop table headrace_home')
    const one = await open()
    expect((await one.check()).filter(({ level }) => level === 'error')).toEqual([])
  })
})

describe('opening a SQLite file', () => {
  it('requires a valid path to a file on disk', async () => {
    expect(await codeOf(sqlite('shop').connect())).toBe('option-invalid')
    for (const file of [':memory:', 'file:shop?mode=memory', 'a\0b'])
      expect(await codeOf(sqlite('shop', { file }).connect()), file).toBe('option-invalid')
  })

  it('creates the parent folder, and names the folder in the error if that fails', async () => {
    await open('shop', { file: join(folder, 'a', 'b', 'shop.sqlite') })
    expect(existsSync(join(folder, 'a', 'b', 'shop.sqlite'))).toBe(true)
    writeFileSync(join(folder, 'plain'), '')
    const why = await refusal(sqlite('shop', { file: join(folder, 'plain', 'shop.sqlite') }).connect())
    expect(why.code).toBe('data-unreadable')
    expect(why.message).toContain('plain')
  })

  it('fails if the path is a folder or is not a SQLite database', async () => {
    writeFileSync(path(), 'a text that is longer than the header of a database would be. '.repeat(20), { mode: 0o600 })
    expect(await codeOf(sqlite('shop', { file: path() }).connect())).toBe('data-corrupt')
    mkdirSync(join(folder, 'folder.sqlite'), { mode: 0o700 })
    expect(await codeOf(sqlite('shop', { file: join(folder, 'folder.sqlite') }).connect())).toBe('data-unreadable')
  })

  it('fails if the file is not writable', async () => {
    await (await open()).close()
    chmodSync(path(), 0o444)
    chmodSync(folder, 0o777)
    // File permissions do not apply to root, so a child process loads Headrace and then becomes an unprivileged user.
    const program = `import { sqlite } from 'headrace/sqlite'
      if (process.getuid() === 0) process.setuid(65_534)
      await sqlite('shop', { file: process.argv[1] }).connect().then((shop) => shop.close(), ({ code }) => console.log(code))`
    const { stdout, stderr } = spawnSync(process.execPath, ['--input-type=module', '-e', program, path()], { encoding: 'utf8' })
    expect(stdout).toBe('data-unreadable\n')
    expect(stderr.split('\n').filter((line) => line.includes('HEADRACE_OPEN_FILES'))).toEqual([expect.stringContaining(path())])
  })

  it('fails if the file has the tables of a newer Headrace version', async () => {
    await (await open()).close()
    other().exec("update headrace_meta set value = 99 where name = 'tables'")
    const why = await refusal(sqlite('shop', { file: path() }).connect())
    expect(why.code).toBe('tables-outdated')
    expect(why.message).toContain('99')
  })

  it('fails if the schema has invalid SQL or leaves a transaction open', async () => {
    expect(await codeOf(sqlite('shop', { file: path(), schema: 'create tabel x' }).connect())).toBe('sql-failed')
    expect(await codeOf(sqlite('shop', { file: path(), schema: 'begin; create table x (n integer primary key)' }).connect())).toBe(
      'sql-failed',
    )
    const one = await open()
    expect(await one.reader.sql`select name from sqlite_master where name = 'x'`).toEqual([])
  })

  it('sets the file up once when many participants open it concurrently', async () => {
    const many = await Promise.all(Array.from({ length: 8 }, (_, n) => open(`n${n}`)))
    for (const [n, participant] of many.entries()) {
      const branch = await begin(participant)
      await add(branch, `i${n}`)
      await branch.commit()
    }
    expect(await ids(many[0] as Participant)).toHaveLength(8)
  })

  it('succeeds while another connection holds the write lock, and allows writes once the lock is released', async () => {
    const otherConnection = other()
    otherConnection.exec('pragma journal_mode = wal; create table theirs (n integer primary key); begin immediate')
    const participant = await open()
    expect((await refusal(participant.raiseEpochs([{ deployment: 'd', partition: 0, epoch: 1 }]))).retryable).toBe(true)
    otherConnection.exec('commit')
    await participant.raiseEpochs([{ deployment: 'd', partition: 0, epoch: 1 }])
    expect((await participant.check()).filter(({ level }) => level === 'error')).toEqual([])
  })
})

describe("transactions on a user's SQLite file", () => {
  it('write nothing if SQLite rolls them back because of a full disk, a conflict clause or a trigger', async () => {
    const store = sqliteTransactions({
      file: path(),
      // SQLite reports a full disk when the file would grow beyond `max_page_count`.
      schema: `${schema}; create table if not exists big (text text); pragma max_page_count = 60;
        create trigger if not exists guard before insert on item when new.n < 0 begin select raise(rollback, 'no'); end;`,
    })
    const undo: ((database: Database) => Promise<unknown>)[] = [
      (database) => database.sql`insert or rollback into item (id, n) values ('first', 2)`,
      (database) => database.insertMany('item', [{ id: 'second', n: -1 }]),
      (database) => database.insertMany('big', [{ text: 'x'.repeat(1024 ** 2) }]),
    ]
    try {
      await store.transact((database) => database.insertMany('item', [{ id: 'first', n: 1 }]))
      for (const [place, fail] of undo.entries()) {
        const result = refusal(
          store.transact(async (database) => {
            await database.insertMany('free', [{ n: 1 }])
            await fail(database).catch(() => undefined)
            await database.insertMany('free', [{ n: 2 }]).catch(() => undefined)
          }),
        )
        expect((await result).code).toBe(place === 2 ? 'disk-full' : 'sql-failed')
        expect(await store.transact((database) => database.sql`select n from free`), String(fail)).toEqual([])
      }
    } finally {
      store.close()
    }
  })

  it('fail with a Headrace error code if the store is closed during the transaction', async () => {
    const store = sqliteTransactions({ file: path(), schema })
    const result = store.transact(async (database) => {
      store.close()
      await database.insertMany('free', [{ n: 1 }])
    })
    expect(await codeOf(result)).toBe('sql-failed')
  })

  it('refuse a nested transaction that is awaited, and run later transactions normally', async () => {
    const store = sqliteTransactions({ file: path(), schema, timeoutMs: 20 })
    onTestFinished(() => store.close())
    const outer = store.transact(async (database) => {
      await database.insertMany('free', [{ n: 1 }])
      await store.transact((inner) => inner.insertMany('free', [{ n: 2 }]))
    })
    const later = store.transact((database) => database.sql`select n from free`)
    expect(await withTimeout(codeOf(outer), 10_000)).toBe('transaction-nested')
    expect(await later).toEqual([])
    expect(await store.transact((database) => database.sql`select n from free`)).toEqual([])
  })

  it('refuse a nested transaction that is not awaited, if the outer transaction lasts longer than timeoutMs', async () => {
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
    onTestFinished(() => void vi.useRealTimers())
    const store = sqliteTransactions({ file: path(), schema })
    onTestFinished(() => store.close())
    const { nested } = await store.transact(async () => {
      const nested = codeOf(store.transact(async () => {}))
      await vi.advanceTimersByTimeAsync(6_000)
      return { nested }
    })
    expect(await nested).toBe('transaction-nested')
  })

  it('wait longer than timeoutMs behind a slow transaction, even if a finished transaction started them', async () => {
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
    onTestFinished(() => void vi.useRealTimers())
    const store = sqliteTransactions({ file: path(), schema })
    onTestFinished(() => store.close())
    const slow = Promise.withResolvers<void>()
    const first = store.transact(async () => ({ started: store.transact(async () => 'started') }))
    const others = [store.transact(() => slow.promise), store.transact(async () => 'last')]
    const { started } = await first
    await vi.advanceTimersByTimeAsync(60_000)
    slow.resolve()
    expect(await Promise.all([...others, started])).toEqual([undefined, 'last', 'started'])
  })

  it('fail after waiting for ten minutes behind a transaction that hangs', async () => {
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
    onTestFinished(() => void vi.useRealTimers())
    const store = sqliteTransactions({ file: path(), schema })
    onTestFinished(() => store.close())
    const hanging = Promise.withResolvers<void>()
    const first = store.transact(() => hanging.promise)
    const waiting = codeOf(store.transact(async () => {}))
    await vi.advanceTimersByTimeAsync(601_000)
    hanging.resolve()
    await first
    expect(await waiting).toBe('sql-busy')
    expect(await store.transact(async () => 'next')).toBe('next')
  })

  it('fail if the store is closed while they wait behind a transaction that hangs, even if close() is called twice', async () => {
    const store = sqliteTransactions({ file: path(), schema })
    const hanging = Promise.withResolvers<void>()
    const result = [store.transact(() => hanging.promise), store.transact(async () => {})].map(codeOf)
    store.close()
    store.close()
    expect(await result[1]).toBe('sql-failed')
    hanging.resolve()
    expect(await result[0]).toBe('sql-failed')
  })
})

it('a file with an up-to-date schema can be opened and read from inside a transaction on that file', async () => {
  const file = join(folder, 'inside.sqlite')
  await (await sqlite('shop', { file, schema }).connect()).close()
  const transactions = sqliteTransactions({ file })
  const read = transactions.transact(async () => {
    const participant = await sqlite('shop', { file, schema }).connect()
    opened.push(participant)
    return participant.reader.sql`select count(*) as n from item`
  })
  expect(await read.finally(() => transactions.close())).toEqual([{ n: 0 }])
})
