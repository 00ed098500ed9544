import { execFileSync, execSync } from 'node:child_process'
import {
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { checkPrivacy, readContents } from '../../src/tools/cli/doctor/databases.ts'
import { lockFile } from '../../src/connections/sqlite/file-lock.ts'
import { sqlite, sqliteLocks, sqliteQueue } from '../../src/entries/sqlite.ts'
import { copyApp } from '../../src/home/sqlite/backup/backup.ts'
import { filesOfCopy, restoreApp } from '../../src/home/sqlite/backup/restore.ts'
import { accept, type App, command, defineApp } from '../../src/entries/index.ts'
import { createLocks } from '../../src/components/lock/index.ts'
import { claimFolder, publishFile } from '../../src/std/os/private-files.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { captureWarnings } from '../support/warnings.ts'
import { asRoot, asUser, isRoot, modeOf, modesIn, nobody, notPrivateIn, useUmask } from './modes.ts'

const openFiles = /^HEADRACE_OPEN_FILES$/

function shop(): App {
  const databases = { stock: sqlite('stock'), orders: sqlite('orders') }
  return defineApp({
    name: 'shop',
    commands: [command('buy', { input: z.object({}), key: () => 'k', databases, run: async () => accept() })],
  })
}

async function run(dataDir?: string): Promise<void> {
  const app = shop()
  await app.start(dataDir === undefined ? {} : { dataDir })
  await app.stop()
}

/** Creates a data directory that other users can read, with the modes that an earlier version set under umask 022. */
async function leftOpen(data = join(temporaryFolder(), 'data')): Promise<string> {
  await run(data)
  chmodSync(data, 0o755)
  for (const name of readdirSync(data)) chmodSync(join(data, name), 0o644)
  return data
}

function inNewFolder(): string {
  const before = process.cwd()
  process.chdir(temporaryFolder())
  afterTest(() => process.chdir(before))
  return process.cwd()
}

/** Creates a temporary folder that the given user owns and can access. */
function folderOf(user: number): string {
  const folder = temporaryFolder()
  chownSync(folder, user, user)
  return folder
}

/** Acquires a lock with a wait time, which makes the lock client listen on a wake-up socket in the folder `<file>-wake`. */
async function waiting(file: string): Promise<void> {
  const locks = createLocks(sqliteLocks({ file }))
  afterTest(() => locks.close())
  await locks.acquire(randomUUID(), { waitMs: 30_000 })
}

describe('a startup on files that an earlier version left readable to other users', () => {
  it('makes the default data directory and its files private, without a warning', async () => {
    const folder = inNewFolder()
    await leftOpen(join(folder, 'data'))
    const warnings = captureWarnings(openFiles)
    await run()
    expect(notPrivateIn(folder)).toEqual([])
    expect(warnings).toEqual([])
  })

  it.each([
    ['contains an unrelated file', (data: string) => writeFileSync(join(data, 'logo.png'), '')],
    ['contains a shared file', (data: string) => chmodSync(join(data, 'stock.sqlite'), 0o664)],
  ])('does not change the mode of a default data directory that %s', async (_, change) => {
    const data = await leftOpen(join(inNewFolder(), 'data'))
    change(data)
    const warnings = captureWarnings(openFiles)
    await run()
    expect([modeOf(data), modeOf(join(data, 'home.sqlite'))]).toEqual(['755', '600'])
    expect(warnings).toEqual([expect.stringContaining(`chmod go= ${data} `)])
  })

  it("makes only Headrace's own files private, and warns once about the user's paths with a working chmod command", async () => {
    const data = await leftOpen(join(temporaryFolder(), "the shop's data"))
    const warnings = captureWarnings(openFiles)
    await run(data)
    await run(data)
    expect(modeOf(data)).toBe('755')
    expect(modesIn(data)).toMatchObject({ 'home.sqlite': '600', 'home.sqlite.lock': '600', 'stock.sqlite': '644', 'orders.sqlite': '644' })
    const [warning = '', ...more] = warnings
    expect(more).toEqual([])
    expect(checkPrivacy(data, readContents(data))).toMatchObject({ level: 'warn', remedy: expect.stringContaining(`chmod go= '`) })
    execSync(warning.slice(warning.indexOf('chmod')))
    await run(data)
    expect(notPrivateIn(join(data, '..'))).toEqual([])
    expect(checkPrivacy(data, readContents(data)).level).toBe('ok')
  })

  it('does not change an explicitly configured data directory, even if it has the default name', async () => {
    const data = await leftOpen(join(inNewFolder(), 'data'))
    const warnings = captureWarnings(openFiles)
    await run('data')
    vi.stubEnv('HEADRACE_DATA_DIR', 'data')
    afterTest(() => void vi.unstubAllEnvs())
    await run()
    expect(modeOf(data)).toBe('755')
    expect(warnings).toEqual([expect.stringContaining(`chmod go= ${data} `)])
  })

  it("preserves the group's permissions on a volume that belongs to that group", async () => {
    const data = await leftOpen()
    chmodSync(data, 0o2770)
    for (const name of readdirSync(data)) chmodSync(join(data, name), name.startsWith('home') ? 0o664 : 0o660)
    const warnings = captureWarnings(openFiles)
    await run(data)
    expect(new Set(Object.values(modesIn(data)))).toEqual(new Set(['660']))
    expect(warnings).toEqual([])
  })

  it("does not change the mode of a symbolic link's target", async () => {
    const [data, folder] = [await leftOpen(), inNewFolder()]
    const other = join(folder, 'other')
    writeFileSync(other, '')
    chmodSync(other, 0o644)
    rmSync(join(data, 'home.sqlite.lock'))
    symlinkSync(other, join(data, 'home.sqlite.lock'))
    symlinkSync(data, 'data')
    const warnings = captureWarnings(openFiles)
    await run()
    expect([modeOf(data), modeOf(other)]).toEqual(['755', '644'])
    expect(warnings).toHaveLength(1)
  })

  it.runIf(isRoot)(asRoot('starts on files of another owner, whose modes it cannot change'), async () => {
    const folder = folderOf(nobody)
    const data = await leftOpen(join(folder, 'data'))
    chmodSync(data, 0o777)
    for (const name of readdirSync(data)) chmodSync(join(data, name), 0o666)
    const warnings = captureWarnings(openFiles)
    await asUser(nobody, nobody, () => run(data))
    expect(warnings).toEqual([expect.stringContaining(join(data, 'home.sqlite'))])
  })
})

describe('a SQLite file that is passed to a queue or a lock', () => {
  it('is created as private, also through a symbolic link or a URI', async () => {
    useUmask(0)
    const [folder, links] = [temporaryFolder(), temporaryFolder()]
    symlinkSync(join(folder, 'linked'), join(links, 'queue'))
    for (const file of [join(links, 'queue'), `file:${folder}/by%20uri?cache=private`]) await sqliteQueue({ file }).close()
    expect(modesIn(folder)).toMatchObject({ linked: '600', 'by uri': '600' })
    expect(notPrivateIn(folder)).toEqual([])
  })

  it('keeps its mode with one warning, and its -wal and -shm files become private once the file is private', async () => {
    const folder = temporaryFolder()
    const file = join(folder, 'queue')
    writeFileSync(file, '')
    chmodSync(file, 0o644)
    const warnings = captureWarnings(openFiles)
    const open = (): void => {
      const engine = sqliteQueue({ file })
      afterTest(() => engine.close())
    }
    open()
    open()
    expect(modesIn(folder)).toEqual({ queue: '644', 'queue-wal': '644', 'queue-shm': '644' })
    expect(warnings).toEqual([expect.stringContaining(`chmod go= ${file}`)])
    chmodSync(file, 0o600)
    open()
    expect(notPrivateIn(folder)).toEqual([])
  })

  it.each([
    ['660', '770', '660'],
    ['644', '700', '600'],
  ])('with mode %s gets a socket folder with mode %s and sockets with mode %s', async (mode, folderMode, socketMode) => {
    useUmask(0o022)
    const file = join(temporaryFolder(), 'locks')
    writeFileSync(file, '')
    chmodSync(file, mode)
    mkdirSync(`${file}-wake`)
    const warnings = captureWarnings(openFiles)
    await waiting(file)
    expect(warnings).toHaveLength(mode === '644' ? 1 : 0)
    expect([modeOf(`${file}-wake`), ...Object.values(modesIn(`${file}-wake`))]).toEqual([folderMode, socketMode])
  })

  it('stays locked against other processes when this process reopens it and changes its mode', () => {
    const path = join(temporaryFolder(), 'held.lock')
    afterTest(lockFile(path))
    chmodSync(path, 0o644)
    expect(() => lockFile(path)).toThrow('locked')
    expect(modeOf(path)).toBe('600')
    const read = `new (require('node:sqlite').DatabaseSync)(process.argv[1]).exec('begin exclusive')`
    expect(() => execFileSync(process.execPath, ['--eval', read, path], { stdio: 'pipe' })).toThrow('database is locked')
  })
})

describe.runIf(isRoot)(asRoot('with other users on the machine'), () => {
  const ownersIn = (folder: string): number[] => [...new Set(Object.keys(modesIn(folder)).map((name) => statSync(join(folder, name)).uid))]

  it("root can back up and restore a user's data, and that user can start the app on the restored data", async () => {
    const [data, empty, backup] = [folderOf(nobody), folderOf(nobody), join(temporaryFolder(), 'backup')]
    await asUser(nobody, nobody, () => run(data))
    rmSync(join(data, 'home.sqlite.lock'))
    await copyApp(join(data, 'home.sqlite'), backup)
    expect([ownersIn(data), ownersIn(backup)]).toEqual([[nobody], [0]])
    for (const folder of [data, empty, join(folderOf(nobody), 'lost', 'data')]) {
      await restoreApp(filesOfCopy(backup, folder))
      expect([ownersIn(folder), notPrivateIn(folder)]).toEqual([[nobody], []])
      await asUser(nobody, nobody, () => run(folder))
    }
  })

  it('a restore preserves the group access of a shared file, and makes other files private', async () => {
    const [data, backup] = [temporaryFolder(), join(temporaryFolder(), 'backup')]
    await run(data)
    await copyApp(join(data, 'home.sqlite'), backup)
    const [shared, open] = [join(data, 'stock.sqlite'), join(data, 'orders.sqlite')]
    chownSync(shared, 0, nobody)
    chmodSync(shared, 0o660)
    chmodSync(open, 0o644)
    await restoreApp(filesOfCopy(backup, data))
    expect([modeOf(shared), statSync(shared).gid, modeOf(open)]).toEqual(['660', nobody, '600'])
  })

  it('a user gets data-unreadable if the socket folder of a lock file is private to the user who created it', async () => {
    const file = join(folderOf(nobody), 'locks')
    await asUser(nobody, nobody, () => sqliteLocks({ file }).close())
    mkdirSync(`${file}-wake`, { mode: 0o700 })
    await expect(asUser(nobody, nobody, () => waiting(file))).rejects.toMatchObject({ code: 'data-unreadable' })
  })

  it("root can wait for a lock in a user's file, and its wake-up socket belongs to that user", async () => {
    const folder = folderOf(nobody)
    await asUser(nobody, nobody, () => sqliteLocks({ file: join(folder, 'locks') }).close())
    await waiting(join(folder, 'locks'))
    expect([ownersIn(folder), notPrivateIn(folder)]).toEqual([[nobody], []])
  })

  it('a socket folder that an unrelated user has already created is refused', async () => {
    const file = join(temporaryFolder(), 'locks')
    mkdirSync(`${file}-wake`, { mode: 0o700 })
    chownSync(`${file}-wake`, nobody, nobody)
    await expect(waiting(file)).rejects.toMatchObject({ code: 'data-unreadable' })
    expect([claimFolder(`${file}-wake`), claimFolder(`${file}-new`)]).toEqual([false, true])
  })

  it('a file that is published for another program stays readable to that program', async () => {
    useUmask(0o077)
    const file = join(folderOf(nobody), 'nodes.conf')
    publishFile(file, 'first')
    expect(modeOf(file)).toBe('644')
    chownSync(file, 0, 33)
    chmodSync(file, 0o640)
    publishFile(file, 'second')
    expect([modeOf(file), statSync(file).gid]).toEqual(['640', 33])
    // This user is not allowed to assign the new file to group 33, so the file must fall back to mode 644.
    await asUser(nobody, nobody, () => publishFile(file, 'third'))
    expect([modeOf(file), readFileSync(file, 'utf8'), existsSync(`${file}.new`)]).toEqual(['644', 'third', false])
  })
})
