import { mkdtempSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { pause } from '../../std/async/backoff.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { SetUp } from './file.ts'
import { GroupCommit } from './group-commit.ts'
import { SqliteWriter, type WriterOptions } from './writer.ts'

const folder = mkdtempSync(join(tmpdir(), 'headrace-test-writer-'))
afterAll(() => rmSync(folder, { recursive: true }))

const setUp: SetUp = {
  isDue: (database) => database.prepare("select 1 from sqlite_master where name = 'item'").get() === undefined,
  run: (database) => database.exec('create table item (n integer primary key, body blob)'),
}

function open(file: string, options: Partial<WriterOptions> = {}): SqliteWriter {
  const writer = new SqliteWriter(file, join(folder, file), { synchronous: 'normal', setUp, ...options })
  onTestFinished(() => writer.close())
  return writer
}

const add = ({ database }: SqliteWriter, n: number, bytes = 0): void => database.exec(`insert into item values (${n}, zeroblob(${bytes}))`)
const items = ({ database }: SqliteWriter): unknown => database.prepare('select group_concat(n) as ns from item').get()?.ns

describe('the setup of a SQLite file', () => {
  it('does not wait for another writer if the file is up to date', () => {
    open('ready').begin()
    expect(items(open('ready'))).toBeNull()
  })

  it('is rolled back if it fails halfway', () => {
    const run: SetUp['run'] = (database) => database.exec('create table item (half); nonsense')
    expect(() => open('half', { setUp: { ...setUp, run } })).toThrow(expect.objectContaining({ code: 'sql-failed' }))
    expect(items(open('half'))).toBeNull()
  })
})

describe('a SQLite writer', () => {
  it.each(['main', 'attached'])('keeps the WAL of the %s file small', async (which) => {
    const writer = open(`${which}-main`)
    if (which === 'attached')
      writer.database.exec(`drop table item; attach '${join(folder, 'attached-attached')}' as other;
        pragma other.journal_mode = wal; pragma other.synchronous = normal; create table other.item (n, body)`)
    for (let n = 0; n < 16; n++) {
      writer.transaction(() => add(writer, n, 1024 ** 2))
      await pause(10)
    }
    expect(statSync(join(folder, `${which}-${which}-wal`)).size).toBeLessThan(8 * 1024 ** 2)
  })

  it('lets the next writer proceed when its commit fails or it is closed', async () => {
    const [one, two, three] = [open('turn'), open('turn'), open('turn')]
    const wait = { gid: null, waitMs: 10_000 }
    await one.beginInTurn(wait)
    const [second, third] = [two.beginInTurn(wait), three.beginInTurn(wait)]
    one.database.exec('create table child (n references item deferrable initially deferred); insert into child values (1)')
    expect(() => one.commit()).toThrow(/FOREIGN KEY/)
    await second
    add(two, 2)
    two.close()
    await third
    add(three, 3)
    three.commit()
    expect(items(one)).toBe('3')
  })
})

describe('calls in a group commit', () => {
  const options = { groupCallsMax: 3, timeoutMs: 10_000 }

  it('share one commit up to groupCallsMax, and a failing call is rolled back without affecting the other calls', async () => {
    const writer = open('groups')
    const commits: number[][] = []
    const groups = new GroupCommit<number>(writer, { ...options, committed: (group) => commits.push(group.map(({ note }) => note)) })
    const write = (n: number): void => {
      add(writer, n)
      if (n === 2) add(writer, n)
    }
    const ends = await Promise.allSettled([1, 2, 3, 4].map((n) => groups.call(() => write(n), true, n)))
    expect(ends.map(({ status }) => status)).toEqual(['fulfilled', 'rejected', 'fulfilled', 'fulfilled'])
    expect(commits).toEqual([[1, 2, 3], [4]])
    expect(items(writer)).toBe('1,3,4')
  })

  it("are rejected when the lifetime ends, whether they wait for the file's lock or in the queue", async () => {
    const lifetime = new Lifetime(() => new Error('over'))
    const writer = open('over', { lifetime })
    open('over').begin()
    const groups = new GroupCommit(writer, options)
    const ends = Promise.allSettled([1, 2, 3, 4].map((n) => groups.call(() => add(writer, n), true)))
    await expect.poll(() => groups.waiting).toBe(1)
    lifetime.end()
    expect(await ends).toMatchObject(Array(4).fill({ reason: { message: expect.stringContaining('over') } }))
  })
})
