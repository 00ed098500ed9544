/** Tests that a start detects problems with the SQLite files, reports them, and leaves every byte of the files unchanged. */
import { chmodSync, copyFileSync, readdirSync, readFileSync, renameSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { describe, expect, test } from 'vitest'
import { sqlite } from '../../databases/sqlite/database.ts'
import { commitOf, entryOf, outcomeOf, recordOf } from '../../../test/support/home/harness.ts'
import { bytesIn, copyAsIfKilled, newFolder, openOn, put, rowsIn, tamper } from '../../../test/support/home/sqlite/homes.ts'

const one = ['left'] as const
const two = ['left', 'right'] as const

/** Asserts that opening home fails with the given error code and message, and changes no file. */
async function refused(dataDir: string, names: readonly string[], code: string, pattern: RegExp, overrides = {}): Promise<void> {
  const before = bytesIn(dataDir)
  await expect(openOn(dataDir, names, overrides)).rejects.toMatchObject({ code, message: expect.stringMatching(pattern) })
  expect(bytesIn(dataDir)).toEqual(before)
}

function swap(one: string, other: string): void {
  renameSync(one, `${one}-aside`)
  renameSync(other, one)
  renameSync(`${one}-aside`, other)
}

function damage(path: string, at: number): void {
  const bytes = readFileSync(path)
  bytes[at] = (bytes[at] as number) ^ 1
  writeFileSync(path, bytes)
}

/** Checkpoints the file's WAL, as SQLite does when the WAL grows long. */
function checkpoint(dataDir: string, name: string): void {
  const database = new DatabaseSync(join(dataDir, `${name}.sqlite`))
  database.exec('pragma wal_checkpoint(passive)')
  database.close()
}

describe('a start after a kill', () => {
  test.for([{ names: one }, { names: two }])('finds everything that was committed, in $names', async ({ names }) => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, names)
    for (const number of [1, 2, 3]) await put(home, names, number)
    const copy = copyAsIfKilled(dataDir)
    const again = await openOn(copy, names)
    expect(again.interrupted).toBe(true)
    expect((await again.outcomes(['id-1', 'id-2', 'id-3'])).size).toBe(3)
    await again.close()
    for (const name of names) expect(rowsIn(copy, name)).toEqual(['id-1', 'id-2', 'id-3'])
    expect((await openOn(copy, names)).interrupted).toBe(false)
  })

  test.for([
    ['home', 'left', ''],
    ['a secondary file', 'right', ''],
    ["the user's own file", 'right', 'create table own (id primary key); insert into own values (1)'],
  ] as const)('rolls back a half-written transaction in %s, from before the file was in WAL mode', async ([, name, before]) => {
    const dataDir = newFolder()
    const database = new DatabaseSync(join(dataDir, `${name}.sqlite`))
    chmodSync(join(dataDir, `${name}.sqlite`), 0o600)
    // Write more than the cache holds, so that pages reach the file before the commit.
    database.exec(`${before}; pragma cache_size = 1; begin; create table half (text); insert into half values (zeroblob(500000))`)
    const copy = copyAsIfKilled(dataDir)
    database.close()
    await put(await openOn(copy, two), two, 1)
    expect(rowsIn(copy, name)).toEqual(['id-1'])
    expect(() => tamper(copy, name, 'select * from half')).toThrow('no such table')
  })

  /**
   * Returns a data directory in which the secondary file lacks its last `lacks` batches, because it lost the end of its
   * WAL or the whole WAL. A power cut can cause this, because a secondary file commits without fsync.
   */
  async function behind(lacks: 2 | 3): Promise<string> {
    const dataDir = newFolder()
    const home = await openOn(dataDir, two)
    await put(home, two, 1)
    const log = readFileSync(join(dataDir, 'right.sqlite-wal'))
    for (const number of [2, 3]) await put(home, two, number)
    const copy = copyAsIfKilled(dataDir)
    if (lacks === 2) writeFileSync(join(copy, 'right.sqlite-wal'), log)
    else rmSync(join(copy, 'right.sqlite-wal'))
    return copy
  }

  test.for([2, 3] as const)('replays the %i batches that a secondary file lacks from the redo in home', async (lacks) => {
    const dataDir = await behind(lacks)
    const again = await openOn(dataDir, two)
    expect(again.redone).toBe(lacks)
    expect(rowsIn(dataDir, 'right')).toEqual(['id-1', 'id-2', 'id-3'])
    await put(again, two, 4)
  })

  test('keeps the redo that a file lacks while the app runs without that file', async () => {
    const dataDir = await behind(2)
    const without = await openOn(dataDir, ['left', 'third'])
    await put(without, ['left', 'third'], 4)
    await without.close()
    expect(rowsIn(dataDir, 'left', 'select distinct name from headrace_redo')).toEqual(['right'])
    await openOn(dataDir, two)
    expect(rowsIn(dataDir, 'right')).toEqual(['id-1', 'id-2', 'id-3'])
    expect(rowsIn(dataDir, 'left', 'select name from headrace_redo')).toEqual([])
  })

  test('fails if the redo that a file needs is damaged, and leaves the file unchanged', async () => {
    const dataDir = await behind(2)
    tamper(dataDir, 'left', "update headrace_redo set changes = unhex(replace(hex(changes), hex('id-3'), hex('id-7')))")
    await expect(openOn(dataDir, two)).rejects.toMatchObject({
      code: 'data-corrupt',
      message: expect.stringMatching(/redo of batch \d+ for 'right'/),
    })
    expect(rowsIn(dataDir, 'right')).toEqual(['id-1'])
  })

  test('fails if another program has changed rows that the redo affects, and leaves those rows unchanged', async () => {
    const dataDir = await behind(2)
    tamper(dataDir, 'right', "insert into item values ('theirs', 0, null), ('id-3', 7, null)")
    await expect(openOn(dataDir, two)).rejects.toMatchObject({
      code: 'data-diverged',
      message: expect.stringMatching(/Batch \d+ .*'right'/),
    })
    expect(rowsIn(dataDir, 'right', "select n from item where id = 'id-3'")).toEqual([7])
    tamper(dataDir, 'right', "delete from item where id = 'id-3'")
    await openOn(dataDir, two)
    expect(rowsIn(dataDir, 'right')).toEqual(['theirs', 'id-1', 'id-2', 'id-3'])
  })
})

describe('a start fails, and changes nothing,', () => {
  test.for([
    ['home', one, 'left'],
    ['another file', two, 'right'],
  ] as const)('when an old copy of %s was restored next to its newer WAL', async ([, names, name]) => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, names)
    await put(home, names, 1)
    checkpoint(dataDir, name)
    const old = join(newFolder(), 'old')
    copyFileSync(join(dataDir, `${name}.sqlite`), old)
    // The next commits either restart the WAL, or are appended after the checkpointed frames.
    for (let number = 2; number <= 100; number++) await put(home, names, number)
    checkpoint(dataDir, name)
    for (let number = 101; number <= 200; number++) await put(home, names, number)
    const copy = copyAsIfKilled(dataDir)
    const good = join(newFolder(), 'good')
    copyFileSync(join(copy, `${name}.sqlite`), good)
    copyFileSync(old, join(copy, `${name}.sqlite`))
    await refused(copy, names, 'data-diverged', /old copy with a newer WAL/)
    // The failed start has lost nothing: once the correct file is restored, all rows are present.
    copyFileSync(good, join(copy, `${name}.sqlite`))
    await openOn(copy, names)
    expect(rowsIn(copy, name)).toHaveLength(200)
  })

  test('when the WAL of home is damaged in the middle, but not when only its end is torn', async () => {
    const dataDir = newFolder()
    const home = await openOn(dataDir, one)
    for (let number = 1; number <= 20; number++) await put(home, one, number)
    const copy = copyAsIfKilled(dataDir)
    const path = join(copy, 'left.sqlite-wal')
    const whole = readFileSync(path)
    damage(path, Math.floor(whole.length / 2))
    await refused(copy, one, 'data-corrupt', /damaged WAL/)
    writeFileSync(path, whole.subarray(0, whole.length - 100))
    expect((await (await openOn(copy, one)).outcomes(['id-19', 'id-20'])).size).toBe(1)
  })

  test('when a file is missing but its WAL exists', async () => {
    const dataDir = newFolder()
    await put(await openOn(dataDir, one), one, 1)
    const copy = copyAsIfKilled(dataDir)
    rmSync(join(copy, 'left.sqlite'))
    await refused(copy, one, 'data-diverged', /is missing, but its WAL/)
  })

  test('when files do not belong together', async () => {
    const [dataDir, other] = [newFolder(), newFolder()]
    for (const folder of [dataDir, other]) {
      const home = await openOn(folder, two)
      await put(home, two, 1)
      await home.close()
    }
    const older = join(newFolder(), 'older')
    const olderHome = join(newFolder(), 'home')
    copyFileSync(join(dataDir, 'right.sqlite'), older)
    copyFileSync(join(dataDir, 'left.sqlite'), olderHome)
    const home = await openOn(dataDir, two)
    await put(home, two, 2)
    await home.close()
    const newer = join(newFolder(), 'newer')
    copyFileSync(join(dataDir, 'right.sqlite'), newer)
    const right = join(dataDir, 'right.sqlite')

    copyFileSync(join(other, 'right.sqlite'), right)
    await refused(dataDir, two, 'data-diverged', /belongs to another home/)
    copyFileSync(older, right)
    await refused(dataDir, two, 'data-diverged', /is older than home/)
    rmSync(right)
    await refused(dataDir, two, 'data-diverged', /although home lists it/)
    copyFileSync(newer, right)
    const left = join(dataDir, 'left.sqlite')
    const good = readFileSync(left)
    copyFileSync(olderHome, left)
    await refused(dataDir, two, 'data-diverged', /home has lost commits/)
    rmSync(left)
    await refused(dataDir, two, 'data-diverged', /belongs to another home/)
    writeFileSync(left, good, { mode: 0o600 })
    await refused(dataDir, two, 'data-diverged', /is not home: another file/, { home: 'right' })
    await put(await openOn(dataDir, two), two, 3)
  })

  test("when a header is damaged, and reports SQLite's error code and message", async () => {
    const dataDir = newFolder()
    await (await openOn(dataDir, one)).close()
    const path = join(dataDir, `${one[0]}.sqlite`)
    damage(path, 3)
    await expect(openOn(dataDir, one)).rejects.toMatchObject({
      details: { path, sqliteCode: 26 },
      cause: { message: 'file is not a database' },
    })
  })

  type Path = (name: string) => string
  test.for<[what: string, code: string, says: RegExp, hurt: (path: Path) => void]>([
    ['two files are swapped', 'data-diverged', /is registered in home as/, (path) => swap(path('right'), path('third'))],
    ['a file is truncated to zero bytes', 'data-diverged', /although home lists it/, (path) => truncateSync(path('right'))],
    ['home is truncated to zero bytes', 'data-diverged', /belongs to another home/, (path) => truncateSync(path('left'))],
    ['a file is truncated to half its size', 'data-corrupt', /'right'/, (path) => truncateSync(path('right'), 8_192)],
    [
      'the header of a file is damaged',
      'data-corrupt',
      /'right' \(.*right\.sqlite\) is damaged: .*Restore/,
      (path) => damage(path('right'), 3),
    ],
    ['the header of home is damaged', 'data-corrupt', /'left' \(.*left\.sqlite\) is damaged: .*Restore/, (path) => damage(path('left'), 3)],
  ])('when %s', async ([, code, pattern, hurt]) => {
    const names = [...two, 'third']
    const dataDir = newFolder()
    const home = await openOn(dataDir, names)
    await put(home, names, 1)
    await home.close()
    const good = copyAsIfKilled(dataDir)
    hurt((name) => join(dataDir, `${name}.sqlite`))
    await refused(dataDir, names, code, pattern)
    await put(await openOn(good, names), names, 2)
  })

  test('when the folder is read-only', async ({ onTestFinished }) => {
    const dataDir = newFolder()
    await (await openOn(dataDir, one)).close()
    rmSync(join(dataDir, 'left.sqlite.lock'))
    for (const name of readdirSync(dataDir)) chmodSync(join(dataDir, name), 0o644)
    chmodSync(dataDir, 0o555)
    // File permissions do not apply to root, so switch to an unprivileged user.
    if (process.getuid?.() === 0) {
      process.seteuid?.(65_534)
      onTestFinished(() => process.seteuid?.(0))
    }
    await refused(dataDir, one, 'data-unreadable', new RegExp(dataDir))
  })

  test('when home is in use', async () => {
    const dataDir = newFolder()
    await openOn(dataDir, one)
    await refused(dataDir, one, 'data-in-use', new RegExp(`process ${process.pid}`))
  })

  test('when the app previously used a different command queue, which may still contain commands', async () => {
    const dataDir = newFolder()
    await (await openOn(dataDir, one, { queue: { name: 'redis, topic a', leave: false } })).close()
    await refused(dataDir, one, 'queue-differs', /redis, topic a/, { queue: { name: 'postgres, topic a', leave: true } })
    await refused(dataDir, one, 'queue-differs', /redis, topic a/)
    await (await openOn(dataDir, one, { queue: { name: null, leave: true } })).close()
    await openOn(dataDir, one)
  })

  test('when home was written by a newer version', async () => {
    const dataDir = newFolder()
    await (await openOn(dataDir, one)).close()
    tamper(dataDir, 'left', "update headrace_home set format = 'headrace-mark-99'")
    await refused(dataDir, one, 'data-version', /newer version .*format is 99/)
  })
})

describe('damage to the records in home', () => {
  /**
   * Creates a home with 5,000 outcomes and one waiting command, closes it, and returns its data directory. The ids of
   * the older outcomes are in fingerprint pages, but the newest ids are not.
   */
  async function filled(): Promise<string> {
    const dataDir = newFolder()
    const home = await openOn(dataDir, one)
    const outcomes = Array.from({ length: 5_000 }, (_, index) => outcomeOf(entryOf(index + 1)))
    await commitOf(home, { position: 5_000, outcomes: outcomes.slice(0, 4_500) })
    await commitOf(home, { position: 5_000, outcomes: outcomes.slice(4_500) })
    await home.append([entryOf(5_001)])
    await home.close()
    return dataDir
  }

  test.for([
    ['the id of an outcome', "update headrace_outcome set outcomes = replace(outcomes, 'id-4990', 'id-4xxx')"],
    ['the digest of an outcome', "update headrace_outcome set outcomes = replace(outcomes, 'digest-4990', 'digest-4xxx')"],
    [
      'the body of an outcome',
      "update headrace_outcome set outcomes = replace(outcomes, 'committed', 'rejected') where outcomes like '%id-4990%'",
    ],
    ['the checksum of an outcome', 'update headrace_outcome set crc = crc + 1 where n = (select max(n) from headrace_outcome)'],
    ['a page of ids', 'update headrace_id_page set ids = zeroblob(length(ids))'],
    ['the id of a waiting command', "update headrace_command set entry = replace(entry, 'id-5001', 'id-5xxx')"],
    ['the input of a waiting command', "update headrace_command set entry = replace(entry, '5001}', '5002}')"],
    ['whether a command is parked', 'update headrace_command set parked = 1'],
    ['the digest of a waiting command', "update headrace_command set entry = replace(entry, 'digest-5001', 'digest-5xxx')"],
    ['the position of home', 'update headrace_home set position = 7'],
    ['the row of an outcome, which was deleted', 'delete from headrace_outcome where n = (select max(n) - 3 from headrace_outcome)'],
  ] as const)('is detected at startup: %s', async ([, sql]) => {
    const dataDir = await filled()
    tamper(dataDir, 'left', sql)
    await refused(dataDir, one, 'data-corrupt', /./)
  })

  test.for([
    ['its id', "update headrace_outcome set outcomes = replace(outcomes, 'id-7\"', 'id-x\"')"],
    ['its row, which was deleted', 'delete from headrace_outcome where n = 1'],
  ] as const)('is detected in an old outcome when its id is resent, so the command is not applied twice: %s', async ([, sql]) => {
    const dataDir = await filled()
    tamper(dataDir, 'left', sql)
    const home = await openOn(dataDir, one)
    await expect(home.begin(one, ['id-7'])).rejects.toMatchObject({ code: 'data-corrupt' })
    await expect(home.begin(one, ['id-5001'])).rejects.toMatchObject({ code: 'data-corrupt' })
  })
})

test.for(['rollback', 'replace', 'ignore'])("redo is applied regardless of the table's ON CONFLICT clause: %s", async (clause) => {
  const schema = `create table if not exists item (id text primary key not null, n integer not null unique on conflict ${clause})`
  const databases = ['left', 'right'].map((name) => sqlite(name, { schema }))
  const dataDir = newFolder()
  const home = await openOn(dataDir, ['left', 'right'], { databases })
  const rows = (name: string) => Array.from({ length: 20 }, (_, n) => ({ id: `${name}${n}`, n }))
  const before = await home.begin(['right'], [])
  await before.database('right').insertMany('item', rows('a'))
  await before.commit(recordOf({ position: 1 }))
  const old = copyAsIfKilled(dataDir)
  const batch = await home.begin(['right'], [])
  const ids = rows('a').map(({ id }) => id)
  await batch.database('right').deleteIn('item', 'id', ids)
  await batch.database('right').insertMany('item', rows('b'))
  await batch.commit(recordOf({ position: 2 }))
  // Simulate a power cut that loses the last commit of the secondary file, which commits without fsync.
  const copy = copyAsIfKilled(dataDir)
  for (const end of ['', '-wal']) copyFileSync(join(old, `right.sqlite${end}`), join(copy, `right.sqlite${end}`))
  const again = await openOn(copy, ['left', 'right'], { databases })
  expect(again.redone).toBeGreaterThan(0)
  expect(rowsIn(copy, 'right')).toEqual(rows('b').map(({ id }) => id))
  expect(rowsIn(copy, 'right', "select sql from sqlite_master where name = 'item'")).toEqual([
    expect.stringContaining(`on conflict ${clause}`),
  ])
})
