/**
 * Tests a SQLite home while it is open: other programs use its files, its files are deleted, the disk fills up, and
 * outcomes reach the end of their retention time.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { skipSuffix, fill, smallDisk, whyNoSmallDisk } from '../../../test/crash/disk.ts'
import { sqlite } from '../../databases/sqlite/database.ts'
import { commitOf, entryOf, outcomeOf, recordOf } from '../../../test/support/home/harness.ts'
import { SqliteBatch } from './batch.ts'
import { AppFile } from './app-file.ts'
import { createLastWriteTable } from './last-write.ts'
import { bytesIn, copyAsIfKilled, newFolder, openOn, put, rowsIn } from '../../../test/support/home/sqlite/homes.ts'

const one = ['left'] as const
const two = ['left', 'right'] as const

afterEach(() => void vi.useRealTimers())

function other(dataDir: string, name = 'left'): DatabaseSync {
  return new DatabaseSync(join(dataDir, `${name}.sqlite`), { timeout: 10_000 })
}

/**
 * Starts a process that holds SQLite's checkpoint lock on the file. The lock is byte 121 of the WAL index
 * (https://www.sqlite.org/walformat.html).
 */
async function movingLogOf(path: string): Promise<ChildProcess> {
  const take = `use Fcntl; open(my $file, '+<', $ARGV[0]) or die; my $lock = pack('ssx4qqi', F_WRLCK, 0, 121, 1, 0);
    fcntl($file, F_SETLK, $lock) or die; $| = 1; print "locked"; sleep`
  const child = spawn('perl', ['-e', take, `${path}-shm`], { stdio: ['ignore', 'pipe', 'inherit'] })
  onTestFinished(() => void child.kill())
  await once(child.stdout, 'data')
  return child
}

describe('another program', () => {
  test('may write between batches, and home waits for it without blocking the event loop', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, two)
    for (const [number, name] of two.entries()) {
      const program = other(dataDir, name)
      program.exec("begin immediate; insert into item values ('theirs', 0, null)")
      const batch = put(home, two, number)
      for (let turn = 0; turn < 5; turn++) await new Promise(setImmediate)
      program.exec('commit')
      await batch
      program.close()
      expect(rowsIn(dataDir, name, 'select id from item')).toEqual(expect.arrayContaining(['theirs', `id-${number}`]))
    }
  })

  test('that keeps a file locked makes a batch fail in bounded time, and the next batch succeeds', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, one)
    const program = other(dataDir)
    program.exec('begin immediate')
    await expect(put(home, one, 1)).rejects.toMatchObject({ code: 'sql-busy', retryable: true })
    program.exec('rollback')
    program.close()
    await put(home, one, 2)
  })

  test('that keeps a secondary file locked is waited for once, and then only that file counts as unavailable', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, two)
    const program = other(dataDir, 'right')
    program.exec('begin immediate')
    const unavailable = { code: 'sql-busy', details: { away: 'right' } }
    vi.useFakeTimers({ toFake: ['setTimeout', 'performance'] })
    await Promise.all([expect(put(home, two, 1)).rejects.toMatchObject(unavailable), vi.advanceTimersByTimeAsync(1_500)])
    // The fake clock does not advance for the next two batches, so they must finish without waiting.
    await expect(put(home, two, 2)).rejects.toMatchObject(unavailable)
    await put(home, one, 3)
    // After a while a batch waits again, because the file may by then have a different, short-lived lock.
    await vi.advanceTimersByTimeAsync(3_000)
    const later = put(home, two, 4)
    await vi.advanceTimersByTimeAsync(30)
    program.exec('rollback')
    program.close()
    await vi.advanceTimersByTimeAsync(1_000)
    vi.useRealTimers()
    await later
  })

  test('that holds the checkpoint lock of a file does not cause home to delete the redo of that file', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, two)
    const program = await movingLogOf(join(dataDir, 'right.sqlite'))
    const batch = await home.begin(two, [])
    // Write so much redo that the next batch tries to checkpoint the file and delete the redo.
    await batch.database('right').insertMany('item', [{ id: 'big', n: 0, note: 'x'.repeat(17 * 1024 ** 2) }])
    await batch.commit(recordOf({ position: 1 }))
    await put(home, two, 2)
    program.kill()
    const copy = copyAsIfKilled(dataDir)
    // Simulate a power cut. The secondary file commits without fsync, so its WAL can be lost.
    rmSync(join(copy, 'right.sqlite-wal'))
    await openOn(copy, two)
    expect(rowsIn(copy, 'right')).toEqual(['big', 'id-2'])
  })

  test('that reads for a long time delays no commit, and keeps seeing its snapshot', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, one)
    await put(home, one, 1)
    const program = other(dataDir)
    program.exec('begin')
    const count = program.prepare('select count(*) as n from item')
    expect(count.get()).toMatchObject({ n: 1 })
    const outcomes = Array.from({ length: 2_000 }, (_, index) => ({ ...outcomeOf(entryOf(index + 2)), body: 'x'.repeat(10_000) }))
    // Write more data than the size limit of the WAL.
    for (let start = 0; start < outcomes.length; start += 100) await commitOf(home, { outcomes: outcomes.slice(start, start + 100) })
    expect(count.get()).toMatchObject({ n: 1 })
    program.exec('commit')
    program.close()
    expect((await home.outcomes(['id-2001'])).size).toBe(1)
  })

  test('that blocked a checkpoint does not cause a retry at every commit, and the long WAL is later truncated in steps', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, one)
    const mibOf = (name: string): number => Math.round(statSync(join(dataDir, name)).size / 1024 ** 2)
    const write = async (mib: number): Promise<void> => {
      const batch = await home.begin(one, [])
      await batch.database('left').sql`replace into item values (${mib}, 0, randomblob(${mib * 1024 ** 2}))`
      await batch.commit(recordOf({}))
    }
    vi.useFakeTimers({ toFake: ['performance'] })
    const program = other(dataDir)
    program.exec('begin; select * from item')
    await write(90)
    await write(0)
    program.exec('commit')
    program.close()
    await write(0)
    expect(mibOf('left.sqlite')).toBe(0)
    const long = mibOf('left.sqlite-wal')
    vi.advanceTimersByTime(1_000)
    await write(13)
    expect(mibOf('left.sqlite')).toBeGreaterThanOrEqual(90)
    expect(mibOf('left.sqlite-wal')).toBe(long - 16)
    await write(0)
    expect(mibOf('left.sqlite-wal')).toBe(64)
  })
})

test('a statement that makes SQLite roll back the transaction leaves no changes, and all later calls fail', async () => {
  const home = await openOn(newFolder(), one)
  const batch = await home.begin(one, [])
  const left = batch.database('left')
  await left.insertMany('item', [{ id: 'a', n: 1, note: null }])
  await batch.savepoint()
  await expect(left.sql`insert or rollback into item values ('a', 2, null)`).rejects.toMatchObject({ code: 'sql-failed' })
  await expect(left.insertMany('item', [{ id: 'b', n: 1, note: null }])).rejects.toMatchObject({ code: 'sql-failed' })
  await expect(batch.rollbackToSavepoint()).rejects.toMatchObject({ code: 'sql-failed' })
  await expect(batch.commit(recordOf({ outcomes: [outcomeOf(entryOf(1))] }))).rejects.toMatchObject({ code: 'sql-failed' })
  expect((await home.outcomes(['id-1'])).size).toBe(0)
  await home.close()
})

test('a batch refuses further calls after SQLite rolled back its transaction, as a read does when out of memory', async () => {
  const dataDir = newFolder()
  const file = new AppFile({ name: 'left', path: join(dataDir, 'left.sqlite'), schema: null }, { marker: null, reader: null })
  await file.open()
  onTestFinished(() => file.close())
  await file.applySchema('create table item (id text primary key not null)')
  createLastWriteTable(file)
  await file.begin()
  const ends = { commit: () => ({ version: 1, visible: null }), abort: () => file.rollback(), ended: () => {} }
  const batch = new SqliteBatch(new Map([['left', file]]), { outcomes: new Map(), waiting: new Map() }, ends)
  const left = batch.database('left')
  await left.insertMany('item', [{ id: 'a' }])
  file.database.exec('rollback')
  await expect(left.insertMany('item', [{ id: 'b' }])).rejects.toMatchObject({ code: 'transaction-aborted', retryable: true })
  await expect(batch.savepoint()).rejects.toMatchObject({ code: 'transaction-aborted' })
  await expect(batch.commit(recordOf({}))).rejects.toMatchObject({ code: 'transaction-aborted' })
  expect(rowsIn(dataDir, 'left', 'select id from item')).toEqual([])
})

test('a deferred constraint violation at the commit rolls back the batch, and home stays usable', async () => {
  const schema = `create table if not exists item (id text primary key not null, n integer not null, note text references item (id) deferrable initially deferred)`
  const home = await openOn(newFolder(), one, { databases: [sqlite('left', { schema })] })
  const batch = await home.begin(one, [])
  await batch.database('left').insertMany('item', [{ id: 'a', n: 1, note: 'nobody' }])
  await expect(batch.commit(recordOf({ outcomes: [outcomeOf(entryOf(1))] }))).rejects.toMatchObject({ code: 'sql-failed' })
  expect((await home.outcomes(['id-1'])).size).toBe(0)
  await put(home, one, 2)
})

describe('deleting a file while home is open', () => {
  test.for(['left.sqlite', 'left.sqlite-wal', 'right.sqlite'])('stops all writes within a second: %s', async (name) => {
    vi.useFakeTimers({ toFake: ['performance'] })
    const dataDir = newFolder()
    const home = await openOn(dataDir, two)
    await put(home, two, 1)
    vi.advanceTimersByTime(1_000)
    expect(await home.prune()).toBe(0)
    rmSync(join(dataDir, name))
    vi.advanceTimersByTime(1_000)
    await expect(home.prune()).rejects.toMatchObject({ code: 'storage-failed', message: expect.stringContaining(name) })
    await expect(put(home, two, 2)).rejects.toMatchObject({ code: 'storage-failed' })
    await expect(home.outcomes([])).rejects.toMatchObject({ code: 'storage-failed' })
  })
})

describe('outcomes expire', () => {
  test('by the time for which home was open, across restarts and kills, regardless of the wall clock', async () => {
    const retention = { outcomeRetentionMs: 60_000 }
    vi.useFakeTimers({ toFake: ['performance', 'Date'] })
    let dataDir = newFolder()
    let home = await openOn(dataDir, one, retention)
    await put(home, one, 1)
    vi.setSystemTime(Date.now() + 366 * 86_400_000)
    expect(await home.prune()).toBe(0)
    for (const end of ['closed', 'killed']) {
      vi.advanceTimersByTime(25_000)
      // The first `prune` stores the current time with the outcomes. The second `prune` compares the time with that stored value.
      expect(await home.prune(), end).toBe(0)
      vi.setSystemTime(Date.now() + 366 * 86_400_000)
      expect(await home.prune(), end).toBe(0)
      await home.probe()
      if (end === 'killed') dataDir = copyAsIfKilled(dataDir)
      else await home.close()
      home = await openOn(dataDir, one, retention)
      expect((await home.outcomes(['id-1'])).size).toBe(1)
    }
    await put(home, one, 2)
    vi.advanceTimersByTime(40_000)
    await home.prune()
    expect([...(await home.outcomes(['id-1', 'id-2'])).keys()]).toEqual(['id-2'])
    vi.advanceTimersByTime(60_000)
    while ((await home.prune()) > 0);
    expect((await home.outcomes(['id-1', 'id-2'])).size).toBe(0)
    expect((await home.counts()).outcomes).toBe(0)
    await put(home, one, 3)
    await home.close()
    expect((await (await openOn(dataDir, one, retention)).outcomes(['id-1', 'id-2', 'id-3'])).size).toBe(1)
  })
})

const why = whyNoSmallDisk()

describe.skipIf(why !== null)(`a full disk${skipSuffix(why)}`, () => {
  test.for(['new', 'closed', 'killed'])(
    'fails the start of a %s home with disk-full, and changes nothing',
    async (how, { onTestFinished }) => {
      const dataDir = smallDisk(16 * 1024 ** 2, onTestFinished)
      if (how !== 'new') {
        const before = newFolder()
        const home = await openOn(before, one)
        await put(home, one, 1)
        if (how === 'closed') await home.close()
        cpSync(how === 'closed' ? before : copyAsIfKilled(before), dataDir, { recursive: true })
      }
      const free = fill(dataDir, 0)
      const bytes = bytesIn(dataDir)
      await expect(openOn(dataDir, one)).rejects.toMatchObject({ code: 'disk-full' })
      expect(bytesIn(dataDir)).toEqual(bytes)
      free()
      const home = await openOn(dataDir, one)
      onTestFinished(() => home.close())
      expect((await home.outcomes(['id-1'])).size).toBe(how === 'new' ? 0 : 1)
    },
  )

  test('withholds the outcomes of a batch that does not fit into a secondary file, even if home then fails', async ({ onTestFinished }) => {
    vi.useFakeTimers({ toFake: ['performance', 'setTimeout'] })
    const dataDir = smallDisk(16 * 1024 ** 2, onTestFinished)
    const home = await openOn(dataDir, two)
    await put(home, two, 1)
    // Leave enough free space for the redo in home, but not for the change in the secondary file as well.
    const free = fill(dataDir, 1536 * 1024)
    const batch = await home.begin(two, [])
    await batch.database('right').insertMany('item', [{ id: 'big', n: 2, note: 'x'.repeat(1024 ** 2) }])
    const { visible } = await batch.commit(recordOf({ position: 2 }))
    expect(visible).toBeInstanceOf(Promise)
    const onVisible = vi.fn()
    void visible?.then(onVisible)
    rmSync(join(dataDir, 'left.sqlite'))
    await vi.advanceTimersByTimeAsync(1_000)
    await expect(home.prune()).rejects.toMatchObject({ code: 'storage-failed' })
    free()
    await vi.advanceTimersByTimeAsync(5_000)
    expect(onVisible).not.toHaveBeenCalled()
  })

  test.for([{ names: one }, { names: two }])(
    'refuses batches immediately, stores no partial batch, and recovers when space is freed: $names',
    async ({ names }, { onTestFinished }) => {
      const dataDir = smallDisk(16 * 1024 ** 2, onTestFinished)
      const home = await openOn(dataDir, names)
      onTestFinished(() => home.close())
      const done: number[] = []
      let number = 0
      for (const leave of [0, 8, 16, 24, 32, 64, 128]) {
        const free = fill(dataDir, leave * 1024)
        for (let refused = 0; refused < 3;) {
          number += 1
          try {
            const batch = await home.begin(names, [])
            for (const name of names)
              await batch.database(name).insertMany('item', [{ id: `id-${number}`, n: number, note: 'x'.repeat(3_000) }])
            await batch.commit(recordOf({ position: number, outcomes: [outcomeOf(entryOf(number))] }))
            done.push(number)
          } catch (error) {
            expect(error).toMatchObject({ code: 'disk-full' })
            refused += 1
          }
        }
        free()
        await home.probe()
      }
      // A batch may have committed in home while another file had no space for it. After one more batch, every file must contain it.
      number += 1
      await put(home, names, number)
      done.push(number)
      const ids = done.map((each) => `id-${each}`)
      for (const name of names) expect(rowsIn(dataDir, name)).toEqual(ids)
      const all = Array.from({ length: number }, (_, index) => `id-${index + 1}`)
      expect([...(await home.outcomes(all)).keys()]).toEqual(ids)
    },
  )
})
