import {
  closeSync,
  ftruncateSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
  writeSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { commitOf, entryOf, outcomeOf } from '../../../../test/support/home/harness.ts'
import { lockHome } from '../../../home/sqlite/lock.ts'
import { openSqliteHome } from '../../../home/sqlite/start.ts'
import { checkFileSystem, checkFolder, checkSpace, checkSync, measureSync } from './disk.ts'
import { checkDatabases, checkOwner, readContents } from './databases.ts'
import { readOpenFilesLimit } from '../../../std/os/socket-limits.ts'
import { checkBacklog, checkClock, checkMemory, checkNode, checkOpenFiles, checkSqlite } from './machine.ts'

let folder: string

beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'headrace-doctor-'))
})
afterEach(() => rmSync(folder, { recursive: true, force: true }))

describe("the doctor's checks of the machine", () => {
  it('refuse a Node.js version that is too old, and accept newer versions', () => {
    expect(checkNode('26.9.0').level).toBe('error')
    expect(checkNode('25.9.0').level).toBe('error')
    expect(checkNode('18.20.0').level).toBe('error')
    expect(['26.10.0', '26.15.1', '28.1.2'].map((version) => checkNode(version).level)).toEqual(['ok', 'ok', 'ok'])
  })

  it('report the version of SQLite', () => {
    expect(checkSqlite()).toMatchObject({ level: 'ok', found: expect.stringMatching(/^SQLite 3\.\d+\.\d+$/) as string })
  })

  it('report a limit on open files that is too low', () => {
    const limits = (soft: string): string =>
      `Limit                     Soft Limit           Hard Limit           Units\nMax open files            ${soft}                 1048576              files\n`
    const check = (soft: string, connectionsMax = 25_000) =>
      checkOpenFiles(readOpenFilesLimit(limits(soft)), { connectionsMax, watchersMax: 20_000 })
    expect(check('256').level).toBe('error')
    expect(check('20000')).toMatchObject({ level: 'warn', remedy: expect.stringContaining('ulimit -n 65536') as string })
    expect(check('65536').level).toBe('ok')
    expect(check('65536', 60_000)).toMatchObject({ level: 'warn', remedy: expect.stringContaining('ulimit -n 131072') as string })
    expect(check('unlimited').level).toBe('ok')
    expect(check('?').level).toBe('info')
  })

  it('report a listen backlog that is shorter than connectionsMax', () => {
    const check = (backlog: number | null, connectionsMax = 25_000) => checkBacklog(backlog, { connectionsMax, watchersMax: 1 })
    const remedy = expect.stringContaining('net.core.somaxconn=65535') as string
    expect([check(128), check(4_096)]).toMatchObject([
      { level: 'warn', remedy },
      { level: 'info', remedy },
    ])
    expect([check(128, 100), check(65_535, 100_000), check(null)].map(({ level }) => level)).toEqual(['ok', 'ok', 'info'])
  })

  it('warn if there is too little memory', () => {
    expect(checkMemory(256 * 1024 ** 2, 1).level).toBe('warn')
    expect(checkMemory(2 * 1024 ** 3, 2)).toMatchObject({ level: 'ok', found: '2.0 GiB of memory, 2 cores' })
  })

  it('detect a clock that is wrong, that jumps, or that was set back', () => {
    const now = Date.UTC(2030, 5, 1)
    const at = (wall: number, monotonic: number) => ({ wall, monotonic })
    expect(checkClock(at(now, 0), at(now + 500, 500), null).level).toBe('ok')
    expect(checkClock(at(0, 0), at(500, 500), null).level).toBe('error')
    expect(checkClock(at(now, 0), at(now - 5_000, 500), null)).toMatchObject({
      level: 'warn',
      found: expect.stringContaining('jumped') as string,
    })
    expect(checkClock(at(now, 0), at(now + 500, 500), now + 3_600_000)).toMatchObject({ level: 'warn' })
  })
})

describe("the doctor's checks of the disk", () => {
  it('accept a folder that is writable or can be created', () => {
    expect(checkFolder(folder)).toMatchObject({ level: 'ok', found: folder })
    expect(checkFolder(join(folder, 'a/b'))).toMatchObject({ level: 'ok', found: expect.stringContaining('will be created') as string })
    expect(readContents(folder).files).toEqual([])
  })

  it('refuse a regular file, and a folder that is not writable', () => {
    writeFileSync(join(folder, 'file'), '')
    expect(checkFolder(join(folder, 'file')).level).toBe('error')
    // No user can create files in `/proc/self`, not even root.
    if (process.platform === 'linux') expect(checkFolder('/proc/self').level).toBe('error')
  })

  it('report too little free space', () => {
    expect([1024, 500 * 1024 ** 2, 5 * 1024 ** 3].map((free) => checkSpace(folder, free).level)).toEqual(['error', 'warn', 'ok'])
    expect(checkSpace(folder).found).toMatch(/free$/)
  })

  const isLinux = process.platform === 'linux'
  it.runIf(isLinux)(
    `detect file systems that are not persistent, or whose locks and syncs are unreliable${isLinux ? '' : ' (skipped: only Linux has these types of file system)'}`,
    () => {
      expect([0xef53, 0x01021994, 0x6969, 0x794c7630].map((type) => checkFileSystem(folder, type).level)).toEqual([
        'ok',
        'warn',
        'error',
        'warn',
      ])
    },
  )

  it('measure real syncs and leave no file behind', () => {
    const times = measureSync(folder)
    expect(times.count).toBeGreaterThan(0)
    expect(times.p50Ms).toBeGreaterThan(0)
    expect(times.maxMs).toBeGreaterThanOrEqual(times.p99Ms)
    expect(readContents(folder).newest).toBe(null)
  })

  it('warn of syncs that are too fast for a real disk, and of slow syncs', () => {
    const times = (p50Ms: number) => ({ count: 200, p50Ms, p99Ms: p50Ms, maxMs: p50Ms })
    expect([0.002, 0.05, 2, 50].map((ms) => checkSync(times(ms)).level)).toEqual(['warn', 'ok', 'ok', 'warn'])
    expect(checkSync(times(0.002)).remedy).toContain('power cut')
    expect(checkSync(null).level).toBe('info')
  })
})

describe("the doctor's checks of a data directory", () => {
  async function makeHome(): Promise<string> {
    const path = join(folder, 'shop.sqlite')
    const file = { name: 'shop', path, schema: null }
    const home = await openSqliteHome({ home: file, others: [], servers: [], outcomeRetentionMs: 60_000, queue: null })
    const outcomes = Array.from({ length: 200 }, (_, n) => ({ ...outcomeOf(entryOf(n + 1)), body: 'x'.repeat(500) }))
    await commitOf(home, { position: 200, outcomes })
    await home.close()
    return path
  }

  it('report the contents of home', async () => {
    await makeHome()
    const [found] = await checkDatabases(folder, readContents(folder), false)
    expect(found).toMatchObject({
      check: 'database shop.sqlite',
      level: 'ok',
      found: expect.stringContaining('home of the app: 0 waiting commands, 200 outcomes, 0 dead') as string,
    })
  })

  it('detect a damaged page and a truncated file', async () => {
    const path = await makeHome()
    const file = openSync(path, 'r+')
    const { size } = statSync(path)
    writeSync(file, Buffer.alloc(4096, 0x5a), 0, 4096, Math.floor(size / 4096 / 2) * 4096)
    expect(await checkDatabases(folder, readContents(folder), false)).toMatchObject([
      { check: 'database shop.sqlite', level: 'error', remedy: expect.stringContaining('backup') as string },
    ])
    ftruncateSync(file, size - 8192)
    closeSync(file)
    expect(await checkDatabases(folder, readContents(folder), false)).toMatchObject([{ level: 'error' }])
  })

  it('detect an index that does not match its table, even though every page is readable', async () => {
    const path = join(folder, 'stock.sqlite')
    const database = new DatabaseSync(path)
    database.exec("create table t (a); create index ia on t (a); insert into t values ('needle')")
    database.close()
    const content = readFileSync(path)
    content.write('noodle', content.lastIndexOf('needle'))
    writeFileSync(path, content)
    expect(await checkDatabases(folder, readContents(folder), false)).toMatchObject([
      { check: 'database stock.sqlite', level: 'error', found: expect.stringContaining('index') as string },
    ])
  })

  it("also examine the app's databases other than home", async () => {
    await makeHome()
    writeFileSync(join(folder, 'stock.sqlite'), 'this is no database, though it is long enough to be taken for one')
    expect((await checkDatabases(folder, readContents(folder), false)).map(({ check, level }) => [check, level])).toEqual([
      ['database shop.sqlite', 'ok'],
      ['database stock.sqlite', 'error'],
    ])
  })

  it('detect that a node owns the directory, and skip the examination of its databases', async () => {
    await makeHome()
    expect(checkOwner(folder)).toMatchObject({ level: 'ok' })
    const release = lockHome(join(folder, 'shop.sqlite'))
    expect(checkOwner(folder)).toMatchObject({ level: 'info', found: expect.stringContaining('shop.sqlite.lock') as string })
    release()
    expect(checkOwner(folder)).toMatchObject({ level: 'ok' })
    expect(await checkDatabases(folder, readContents(folder), true)).toMatchObject([{ level: 'info' }])
  })

  it('report no problem for an empty directory', async () => {
    mkdirSync(join(folder, 'data'))
    expect(await checkDatabases(join(folder, 'data'), readContents(join(folder, 'data')), false)).toMatchObject([{ level: 'ok' }])
  })
})
