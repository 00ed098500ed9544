/** Tests that a backup of a running app is consistent: all of its files show the state at the same moment. */
import { appendFileSync, copyFileSync, existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { describe, expect, onTestFinished, test } from 'vitest'
import { repeatCount } from '../../../../test/support/tiers.ts'
import { useSteppedClock } from '../../../../test/support/stepped-clock.ts'
import { skipSuffix, fill, smallDisk, whyNoSmallDisk } from '../../../../test/crash/disk.ts'
import { sqlite } from '../../../databases/sqlite/database.ts'
import type { Home } from '../../contract.ts'
import { commitOf, entryOf } from '../../../../test/support/home/harness.ts'
import { codeOf } from '../../../../test/support/assertions.ts'
import { copyApp } from './backup.ts'
import { bytesIn, copyAsIfKilled, newFolder, openOn, put, rowsIn, tamper } from '../../../../test/support/home/sqlite/homes.ts'
import { lockHome, acquireSharedLock } from '../lock.ts'
import type { CopyProgress } from './progress.ts'
import { filesOfCopy, restoreApp } from './restore.ts'

const three = ['left', 'middle', 'right'] as const

const backUp = async (dataDir: string): Promise<string> => {
  const folder = join(newFolder(), 'backup')
  await copyApp(join(dataDir, 'left.sqlite'), folder)
  return folder
}

/** Restores the backup into a new folder, and opens home there. */
async function restored(copy: string, names: readonly string[] = three): Promise<{ readonly dataDir: string; readonly home: Home }> {
  const dataDir = newFolder()
  await restoreApp(filesOfCopy(copy, dataDir))
  return { dataDir, home: await openOn(dataDir, names) }
}

describe('a backup', () => {
  test('of a home under load has the same commands in every file, and their outcomes', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, three)
    let last = 0
    let goesOn = true
    const load = (async () => {
      for (let number = 1; goesOn; number++) {
        // Only every third batch changes all of the files.
        await put(home, number % 3 === 0 ? three : ['left', 'right'], number)
        last = number
        await new Promise(setImmediate)
      }
    })()
    for (let round = 0; round < repeatCount({ some: 3, all: 5 }); round++) {
      const before = last
      const copy = await backUp(dataDir)
      const found = await restored(copy)
      const numbers = Array.from({ length: found.home.firstPosition - 1 }, (_, index) => index + 1)
      expect(numbers.length).toBeGreaterThanOrEqual(before)
      expect((await found.home.outcomes(numbers.map((number) => `id-${number}`))).size).toBe(numbers.length)
      const ids = numbers.map((number) => `id-${number}`)
      expect(rowsIn(found.dataDir, 'left')).toEqual(ids)
      expect(rowsIn(found.dataDir, 'right')).toEqual(ids)
      expect(rowsIn(found.dataDir, 'middle')).toEqual(ids.filter((_, index) => index % 3 === 2))
      await found.home.close()
    }
    goesOn = false
    await load
  })

  test('and a restore report their phases, and the byte count of each phase reaches its total', async () => {
    const [dataDir, copy] = [newFolder(), join(newFolder(), 'backup')]
    await put(await openOn(dataDir, three), three, 1)
    const phasesOf = async (work: (onProgress: (progress: CopyProgress) => void) => Promise<unknown>): Promise<unknown[]> => {
      const last = new Map<string, number | null>()
      await work(({ phase, bytes }) => last.set(phase, bytes && bytes.done / bytes.total))
      return [...last].flat()
    }
    const made = await phasesOf((onProgress) => copyApp(join(dataDir, 'left.sqlite'), copy, onProgress))
    expect(made).toEqual(['copying', 1, 'completing', null, 'summing', 1, 'checking', null])
    const putBack = await phasesOf((onProgress) => restoreApp(filesOfCopy(copy, newFolder()), onProgress))
    expect(putBack).toEqual(['copying', 1, 'completing', null])
  })

  test('applies the batches that a secondary file lacked when home was copied', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, three)
    await put(home, three, 1)
    const log = readFileSync(join(dataDir, 'right.sqlite-wal'))
    await put(home, three, 2)
    const crashed = copyAsIfKilled(dataDir)
    writeFileSync(join(crashed, 'right.sqlite-wal'), log)
    const copy = await backUp(crashed)
    expect(readdirSync(copy).toSorted()).toEqual(['SHA256SUMS', 'left.sqlite', 'middle.sqlite', 'right.sqlite'])
    const { dataDir: again } = await restored(copy)
    expect(rowsIn(again, 'right')).toEqual(['id-1', 'id-2'])
  })

  test('is not rolled back, once restored, by the leftover journal of the file that it replaces', async () => {
    const [dataDir, half] = [newFolder(), newFolder()]
    await put(await openOn(dataDir, three), three, 1)
    const database = new DatabaseSync(join(half, 'left.sqlite'))
    database.exec('pragma cache_size = 1; begin; create table half (text); insert into half values (zeroblob(500000))')
    const place = copyAsIfKilled(half)
    database.close()
    await restoreApp(filesOfCopy(await backUp(dataDir), place))
    await openOn(place, three)
    expect(rowsIn(place, 'left')).toEqual(['id-1'])
  })

  test('that begins during a start waits until the start has updated every file', async () => {
    const dataDir = newFolder()
    const databases = (...steps: string[]) => ['left', 'right'].map((name) => sqlite(name, { schema: steps }))
    const first = 'create table item (id text primary key not null, n integer not null, note text)'
    await (await openOn(dataDir, ['left', 'right'], { databases: databases(first) })).close()
    const other = new DatabaseSync(join(dataDir, 'right.sqlite'))
    onTestFinished(() => other.close())
    other.exec('begin immediate')
    const starting = openOn(dataDir, ['left', 'right'], { databases: databases(first, 'alter table item add column price integer') })
    await expect.poll(() => rowsIn(dataDir, 'left', 'select epoch > 1 from headrace_home')).toEqual([1])
    const copying = backUp(dataDir)
    other.exec('rollback')
    await starting
    expect(rowsIn(await copying, 'right', "select name from pragma_table_info('item') where name = 'price'")).toEqual(['price'])
  })

  test('that is inspecting a stopped app makes a start wait instead of fail', async () => {
    const dataDir = newFolder()
    await (await openOn(dataDir, ['left'])).close()
    const release = acquireSharedLock(join(dataDir, 'left.sqlite'))
    const starting = codeOf(openOn(dataDir, ['left']))
    await new Promise(setImmediate)
    release?.()
    expect(await starting).toBe('nothing')
    expect(acquireSharedLock(join(dataDir, 'left.sqlite'))).toBeNull()
  })

  test('continues when the start that it is waiting for is killed', async () => {
    useSteppedClock(10)
    const dataDir = newFolder()
    const home = await openOn(dataDir, three)
    await put(home, three, 1)
    await home.close()
    // Simulate a start that has taken over home, but not yet the other files.
    const other = new DatabaseSync(join(dataDir, 'right.sqlite'))
    other.exec('begin immediate')
    expect(await codeOf(openOn(dataDir, three))).toBe('sql-busy')
    other.close()
    const kill = lockHome(join(dataDir, 'left.sqlite'))
    const copying = backUp(dataDir)
    await new Promise(setImmediate)
    kill()
    expect(rowsIn(await copying, 'right')).toEqual(['id-1'])
  })

  test('contains the waiting commands, and does not count an attempt that was in flight as a crash', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, ['left'])
    await home.append([entryOf(1), entryOf(2)])
    await home.suspect([1])
    await home.recordAttempt(1)
    const { home: again } = await restored(await backUp(dataDir), ['left'])
    expect(again.interrupted).toBe(false)
    expect(await again.parked({ keyLimit: 10, keys: [entryOf(1).key], limit: 9, bytesMax: 1e6 })).toMatchObject([
      { position: 1, attempts: 0, kills: 1 },
    ])
    expect(await again.read({ after: 0, limit: 9, bytesMax: 1e6 })).toMatchObject([{ position: 2 }])
  })

  test('leaves no files behind when a file of the app is damaged, and names the damaged file', async () => {
    const dataDir = newFolder()
    const names = ['left', 'right']
    const home = await openOn(dataDir, names)
    for (let number = 1; number <= 200; number++) await put(home, names, number)
    await home.close()
    const parent = newFolder()
    // Damage two kinds of page in turn: a page of outcomes, which a start reads, and a page of the app's rows, which only the
    // backup's verification reads.
    for (const [name, text] of [
      ['left', '"id-200"'],
      ['right', 'id-200'],
    ] as const) {
      const path = join(dataDir, `${name}.sqlite`)
      const good = readFileSync(path)
      const page = Math.floor(good.indexOf(text) / 4096) * 4096
      writeFileSync(path, Buffer.from(good).fill(0xff, page, page + 2048))
      await expect(copyApp(join(dataDir, 'left.sqlite'), join(parent, 'backup'))).rejects.toMatchObject({
        code: 'data-corrupt',
        message: expect.stringContaining(`'${name}'`),
      })
      expect(readdirSync(parent)).toEqual([])
      writeFileSync(path, good)
    }
  })
})

const why = whyNoSmallDisk()

describe.skipIf(why !== null)(`on a disk that fills up${skipSuffix(why)}`, () => {
  test('a backup and a restore either complete, or fail and leave no files behind', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, three)
    for (let number = 1; number <= 50; number++) await put(home, three, number)
    await home.close()
    const good = await backUp(dataDir)
    const disk = smallDisk(2 * 1024 ** 2, onTestFinished)
    const ends = new Set<string>()
    const steps = repeatCount({ some: 5, all: 20 })
    for (let leave = 0; leave <= 640; leave += 640 / steps) {
      const free = fill(disk, leave * 1024)
      const [copy, restoredTo] = [join(disk, 'backup'), join(disk, 'data')]
      const made = await codeOf(copyApp(join(dataDir, 'left.sqlite'), copy))
      expect(readdirSync(disk)).toEqual(made === 'nothing' ? ['ballast', 'backup'].toSorted() : ['ballast'])
      if (made === 'nothing') expect(rowsIn((await restored(copy)).dataDir, 'right')).toHaveLength(50)
      rmSync(copy, { recursive: true, force: true })
      const put = await codeOf((async () => restoreApp(filesOfCopy(good, restoredTo)))())
      expect(existsSync(join(restoredTo, 'left.sqlite'))).toBe(put === 'nothing')
      if (put === 'nothing') expect(rowsIn(restoredTo, 'right')).toHaveLength(50)
      rmSync(restoredTo, { recursive: true, force: true })
      ends.add(made).add(put)
      free()
    }
    expect([...ends].toSorted()).toEqual(['disk-full', 'nothing'])
  })

  test('an app whose disk is full can be backed up to another disk', async () => {
    const disk = smallDisk(8 * 1024 ** 2, onTestFinished)
    const home = await openOn(disk, ['left'])
    for (let number = 1; number <= 20; number++) await put(home, ['left'], number)
    fill(disk, 0)
    expect(rowsIn(await backUp(disk), 'left')).toHaveLength(20)
  })
})

describe('a restore', () => {
  async function backedUp(): Promise<{ readonly dataDir: string; readonly copy: string; readonly home: Home }> {
    const dataDir = newFolder()
    const home = await openOn(dataDir, three)
    await put(home, three, 1)
    return { dataDir, home, copy: await backUp(dataDir) }
  }

  test('into another folder does not replace a file that the running app uses', async () => {
    const [dataDir, trial, elsewhere] = [newFolder(), newFolder(), newFolder()]
    const schema = 'create table if not exists item (id text primary key not null, n bigint not null, note text)'
    const databases = [sqlite('left', { schema }), sqlite('right', { schema, file: join(elsewhere, 'right.sqlite') })]
    const home = await openOn(dataDir, ['left'], { databases })
    const copy = await backUp(dataDir)
    expect(await codeOf(restoreApp(filesOfCopy(copy, trial)))).toBe('data-in-use')
    await put(home, ['right'], 1)
    expect(rowsIn(elsewhere, 'right')).toEqual(['id-1'])
    await home.close()
    await restoreApp(filesOfCopy(copy, dataDir))
    expect(rowsIn(elsewhere, 'right')).toEqual([])
  })

  test('replaces the current state with the state of the backup', async () => {
    const { dataDir, home, copy } = await backedUp()
    await put(home, three, 2)
    await home.close()
    await restoreApp(filesOfCopy(copy, dataDir))
    const again = await openOn(dataDir, three)
    for (const name of three) expect(rowsIn(dataDir, name)).toEqual(['id-1'])
    await put(again, three, 2)
  })

  test('works for a file whose tables a start would refuse, because only the app can repair them', async () => {
    const { dataDir, home } = await backedUp()
    await home.close()
    tamper(dataDir, 'right', "create virtual table search using fts4(body); insert into search (search) values ('automerge=2')")
    const target = newFolder()
    await restoreApp(filesOfCopy(await backUp(dataDir), target))
    expect(rowsIn(target, 'right')).toEqual(['id-1'])
  })

  test('is refused while a node is running on the files', async () => {
    const { dataDir, copy } = await backedUp()
    const before = bytesIn(dataDir)
    await expect(restoreApp(filesOfCopy(copy, dataDir))).rejects.toMatchObject({ code: 'data-in-use' })
    expect(bytesIn(dataDir)).toEqual(before)
  })

  test.for([
    ['a changed file', (copy: string) => appendFileSync(join(copy, 'right.sqlite'), 'x')],
    ['a missing file', (copy: string) => rmSync(join(copy, 'right.sqlite'))],
    ['no checksums', (copy: string) => rmSync(join(copy, 'SHA256SUMS'))],
  ] as const)('is refused for a backup with %s, and changes nothing', async ([, damage]) => {
    const { dataDir, home, copy } = await backedUp()
    await home.close()
    damage(copy)
    const before = bytesIn(dataDir)
    await expect((async () => restoreApp(filesOfCopy(copy, dataDir)))()).rejects.toMatchObject({ code: 'data-corrupt' })
    expect(bytesIn(dataDir)).toEqual(before)
  })

  test('starts a separate history, so a file that the original app wrote after the backup is refused', async () => {
    const { dataDir, home, copy } = await backedUp()
    await put(home, three, 2)
    await home.close()
    const { dataDir: other, home: again } = await restored(copy)
    for (let number = 2; number <= 9; number++) await commitOf(again, { position: number })
    await again.close()
    copyFileSync(join(dataDir, 'right.sqlite'), join(other, 'right.sqlite'))
    await expect(openOn(other, three)).rejects.toMatchObject({ code: 'data-diverged' })
  })
})
