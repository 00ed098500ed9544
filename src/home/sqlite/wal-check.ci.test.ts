import fs, { copyFileSync, mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import * as fc from 'fast-check'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { openDatabase } from '../../connections/sqlite/file.ts'
import { examineWal, isDamaged } from './wal-check.ts'

const headerBytes = 32
const frameBytes = 24 + 4096

let folder: string
/** The bytes of a WAL that SQLite wrote. `commits` holds the number of frames after each commit. */
let log: Buffer
/** The bytes of the database file that belongs to the WAL, before any checkpoint. */
let file: Buffer
let commits: number[]

beforeAll(() => {
  folder = mkdtempSync(join(tmpdir(), 'headrace-wal-'))
  const path = join(folder, 'written.sqlite')
  const database = openDatabase('written', path, { synchronous: 'full', cacheKiB: 1024 })
  database.exec('pragma wal_autocheckpoint = 0')
  database.exec('create table t (n integer primary key, text text not null)')
  commits = [framesOf(path)]
  // Write commits of different sizes, some with one frame and some with several.
  for (const rows of [1, 1, 4, 1, 9, 1, 3]) {
    database.exec('begin')
    for (let row = 0; row < rows; row++) database.prepare('insert into t (text) values (?)').run('x'.repeat(3_000))
    database.exec('commit')
    commits.push(framesOf(path))
  }
  copyFileSync(`${path}-wal`, join(folder, 'log'))
  log = readFileSync(join(folder, 'log'))
  file = readFileSync(path)
  database.close()
})

afterAll(() => rmSync(folder, { recursive: true, force: true }))

function framesOf(path: string): number {
  return (readFileSync(`${path}-wal`).length - headerBytes) / frameBytes
}

/** Returns the report of `examineWal` for a WAL with the given bytes. */
function examined(bytes: Buffer): ReturnType<typeof examineWal> {
  const path = join(folder, 'examined')
  writeFileSync(path, bytes)
  return examineWal(path)
}

function withByteFlipped(at: number): Buffer {
  const copy = Buffer.from(log)
  copy[at] = (copy[at] as number) ^ 0x40
  return copy
}

const frameStart = (frame: number): number => headerBytes + frame * frameBytes

describe('a write-ahead log', () => {
  it('is intact as SQLite wrote it', () => {
    expect(examined(log)).toEqual({ goodFrames: commits.at(-1), badFrame: null, commitsAfter: 0 })
  })

  it('is not reported as damaged when commits are appended while it is being read', ({ onTestFinished }) => {
    const { readSync } = fs
    const path = join(folder, 'growing')
    const end = frameStart(commits[1] as number)
    writeFileSync(path, Buffer.from(log).fill(0, end))
    const reading = vi.spyOn(fs, 'readSync').mockImplementation((...args) => {
      const bytes = readSync(...args)
      if (args.at(-1) === end) writeFileSync(path, log)
      return bytes
    })
    syncBuiltinESMExports()
    onTestFinished(() => {
      reading.mockRestore()
      syncBuiltinESMExports()
    })
    expect(examineWal(path)).toMatchObject({ goodFrames: commits.at(-1), badFrame: null })
  })

  it('yields no report when the file is missing, empty, or not a WAL', () => {
    expect(examineWal(join(folder, 'missing'))).toBeNull()
    expect(examined(Buffer.alloc(0))).toBeNull()
    expect(examined(Buffer.alloc(4096, 'not a log'))).toBeNull()
  })

  it('is torn, not damaged, wherever the last write stopped', async () => {
    await fc.assert(
      fc.property(fc.integer({ min: headerBytes, max: log.length - 1 }), (length) => {
        const report = examined(log.subarray(0, length))
        expect(report?.badFrame).toBeNull()
        expect(report?.goodFrames).toBe(Math.floor((length - headerBytes) / frameBytes))
      }),
    )
  })

  it('is torn, not damaged, when only the last commit is incomplete', async () => {
    const lastBegins = commits.at(-2) as number
    const lastEnds = commits.at(-1) as number
    await fc.assert(
      // Skip the first 8 bytes of the frame header, which include the database size. Changing that field would turn an ordinary
      // frame into a commit frame.
      fc.property(fc.integer({ min: lastBegins, max: lastEnds - 1 }), fc.integer({ min: 8, max: frameBytes - 1 }), (frame, offset) => {
        const report = examined(withByteFlipped(frameStart(frame) + offset))
        expect(report?.commitsAfter).toBeLessThanOrEqual(1)
        expect(report?.goodFrames).toBeGreaterThanOrEqual(lastBegins)
        expect(report?.goodFrames).toBeLessThan(lastEnds)
      }),
    )
  })

  it('is damaged at the frame whose page has a wrong byte, and the report counts the lost commits', async () => {
    const frames = commits.at(-1) as number
    await fc.assert(
      fc.property(fc.nat(frames - 1), fc.integer({ min: 24, max: frameBytes - 1 }), (frame, offset) => {
        const report = examined(withByteFlipped(frameStart(frame) + offset))
        expect(report).toEqual({ goodFrames: frame, badFrame: frame, commitsAfter: commits.filter((end) => end > frame).length })
      }),
    )
  })

  it('that other programs write without fsync is damaged only if a commit by Headrace follows the bad frame', () => {
    const path = join(folder, 'shared.sqlite')
    const database = openDatabase('shared', path, { synchronous: 'full', cacheKiB: 1024 })
    database.exec('pragma wal_autocheckpoint = 0')
    database.exec('create table ours (n integer primary key, sign text); create table theirs (n integer primary key, text text)')
    const start = framesOf(path)
    const write = (table: string): void => database.exec(`insert into ${table} values (null, '${table === 'ours' ? 'the sign' : 'x'}')`)
    for (const table of ['ours', 'theirs', 'theirs', 'theirs']) write(table)
    const report = (frame: number) => {
      const bytes = readFileSync(`${path}-wal`)
      bytes[frameStart(frame) + 100] = (bytes[frameStart(frame) + 100] as number) ^ 1
      writeFileSync(join(folder, 'examined'), bytes)
      return examineWal(join(folder, 'examined'), 'the sign')
    }
    expect(isDamaged(report(start + 1))).toBe(false)
    write('ours')
    expect(isDamaged(report(start + 1))).toBe(true)
    database.close()
  })

  it('is damaged when a byte of a frame header is wrong', async () => {
    const frames = commits.at(-3) as number
    await fc.assert(
      fc.property(fc.nat(frames - 1), fc.nat(23), (frame, offset) => {
        const report = examined(withByteFlipped(frameStart(frame) + offset))
        expect(report?.goodFrames).toBe(frame)
        expect(report?.badFrame).toBe(frame)
        expect(report?.commitsAfter).toBeGreaterThan(1)
      }),
    )
  })

  it('is damaged when any byte of its header is wrong, because SQLite would ignore the whole WAL', () => {
    for (let offset = 0; offset < headerBytes; offset++) {
      expect(examined(withByteFlipped(offset)), `byte ${offset}`).toEqual({ goodFrames: 0, badFrame: -1, commitsAfter: commits.length })
    }
  })

  it('is damaged when its header is zeroed, because the header reaches the disk before the first frame', () => {
    const without = Buffer.from(log)
    without.fill(0, 0, headerBytes)
    expect(examined(without)).toEqual({ goodFrames: 0, badFrame: -1, commitsAfter: commits.length })
    expect(examined(Buffer.alloc(log.length))).toBeNull()
  })

  it('may lose its last commit to a torn write, but never its header', () => {
    const first = log.subarray(0, frameStart(commits[0] as number))
    const torn = Buffer.from(first)
    torn[frameStart(0) + 100] = (torn[frameStart(0) + 100] as number) ^ 1
    expect(isDamaged(examined(torn))).toBe(false)
    const hurt = Buffer.from(first)
    hurt[17] = (hurt[17] as number) ^ 1
    expect(isDamaged(examined(hurt))).toBe(true)
    expect(isDamaged(null)).toBe(false)
  })

  it('is torn, not damaged, when a restart of the WAL was interrupted while writing the header', () => {
    const fresh = Buffer.from(log)
    fresh.fill(7, 12, headerBytes)
    expect(examined(fresh)).toBeNull()
  })

  it('is intact after a checkpoint and restart, although old frames with different salts follow the new ones', () => {
    const path = join(folder, 'restarted.sqlite')
    const database = openDatabase('restarted', path, { synchronous: 'full', cacheKiB: 1024 })
    database.exec('pragma wal_autocheckpoint = 0')
    database.exec('create table t (n integer primary key, text text not null)')
    const insert = (rows: number): void => {
      for (let row = 0; row < rows; row++) database.prepare('insert into t (text) values (?)').run('x'.repeat(3_000))
    }
    insert(12)
    const before = framesOf(path)
    database.exec('pragma wal_checkpoint(restart)')
    insert(3)
    expect(framesOf(path)).toBe(before)
    const report = examineWal(`${path}-wal`)
    expect(report?.badFrame).toBeNull()
    expect(report?.goodFrames).toBeGreaterThan(0)
    expect(report?.goodFrames).toBeLessThan(before)
    // A WAL that is torn after its restart must not count as damaged either.
    copyFileSync(`${path}-wal`, join(folder, 'torn'))
    truncateSync(join(folder, 'torn'), frameStart((report?.goodFrames ?? 1) - 1) + 100)
    expect(examineWal(join(folder, 'torn'))?.badFrame).toBeNull()
    database.close()
  })

  it('has exactly the valid frames that SQLite itself would read', async () => {
    const frames = commits.at(-1) as number
    await fc.assert(
      fc.property(fc.nat(frames - 1), fc.nat(frameBytes - 1), (frame, offset) => {
        const report = examined(withByteFlipped(frameStart(frame) + offset))
        const good = report?.goodFrames ?? 0
        expect(rowsThatSqliteReads(withByteFlipped(frameStart(frame) + offset))).toBe(rowsAfter(good))
      }),
      { numRuns: 15 },
    )
  })
})

const rowsOfCommits = [0, 1, 2, 6, 7, 16, 17, 20]

function rowsAfter(frames: number): number {
  const whole = commits.filter((end) => end <= frames).length
  return whole === 0 ? -1 : (rowsOfCommits[whole - 1] as number)
}

/** Returns the number of rows in the table after SQLite has recovered it from the given WAL, or -1 if the table does not exist. */
function rowsThatSqliteReads(bytes: Buffer): number {
  const path = join(folder, 'recovered.sqlite')
  for (const file of [path, `${path}-wal`, `${path}-shm`]) rmSync(file, { force: true })
  writeFileSync(path, file, { mode: 0o600 })
  writeFileSync(`${path}-wal`, bytes, { mode: 0o600 })
  const database = openDatabase('recovered', path, { synchronous: 'full', cacheKiB: 1024 })
  try {
    if (database.prepare("select 1 from sqlite_master where name = 't'").get() === undefined) return -1
    return (database.prepare('select count(*) as n from t').get() as { n: number }).n
  } finally {
    database.close()
  }
}
