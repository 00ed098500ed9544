/** Drops Headrace's tables from SQLite files, as `drizzle-kit push` does. */
import { copyFileSync, cpSync, renameSync, rmSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { collectEvents, createNotesApp, errorOf, rowsOf, temporaryFolder } from '../../../test/support/apps.ts'
import type { App } from '../../process/app-contract.ts'
import { startOverInFiles } from '../../tools/cli/migrate/start-over.ts'
import { homeOptionsOf } from '../../tools/cli/shell/app-home.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { accountIn, bank, start } from '../../../test/support/partitions/bank.ts'
import { makeDatabaseFile } from '../../std/os/private-files.ts'
import { openHome } from '../open.ts'
import { tamper } from '../../../test/support/home/sqlite/homes.ts'

const payment = { account: accountIn(1, 2), amount: 100 }
const bankIn = (dataDir: string, partitions?: number) => bank(null, { dataDir, partitions })
const startOver = (app: App): Promise<void> => startOverInFiles(app, homeOptionsOf(app, { participants: [] }, undefined))

function dropTables(dataDir: string, name = 'bank', pattern = 'headrace_*'): void {
  const select = `select name from sqlite_master where type = 'table' and name glob '${pattern}'`
  const tables = rowsOf<{ name: string }>(join(dataDir, `${name}.sqlite`), select)
  tamper(dataDir, name, tables.map((table) => `drop table ${table.name};`).join(''))
}

/** Starts the app, sends the same payment as every time, stops the app, and returns the balance. */
async function pay(dataDir: string, partitions?: number): Promise<number> {
  const { app, deposit, balance } = await start(bankIn(dataDir, partitions))
  await app.submit(deposit, payment, { id: 'payment' })
  return app.query(balance, { account: payment.account }).finally(() => app.stop())
}

async function usedFolder(partitions?: number): Promise<string> {
  const dataDir = temporaryFolder()
  await pay(dataDir, partitions)
  return dataDir
}

describe('a home in a file', () => {
  it.each(['headrace_*', 'headrace_home', 'headrace_id_page', 'headrace_dead_letter'])(
    'is refused without %s, until the user starts over',
    async (pattern) => {
      const dataDir = await usedFolder()
      dropTables(dataDir, 'bank', pattern)
      tamper(dataDir, 'bank', 'vacuum')
      await expect(pay(dataDir)).rejects.toMatchObject({
        code: 'tables-vanished',
        message: expect.stringMatching(/bank\.sqlite.*Restore a backup.*tablesFilter.*--start-over/),
      })
      await startOver(bankIn(dataDir).app)
      expect([await pay(dataDir), await pay(dataDir)]).toEqual([200, 200])
    },
  )

  it("counts the rows of a table whose name resembles a migration tool's", async () => {
    const dataDir = await usedFolder()
    dropTables(dataDir)
    tamper(dataDir, 'bank', 'alter table account rename to immigration_fee')
    await expect(pay(dataDir)).rejects.toMatchObject({ code: 'tables-vanished' })
  })

  it('starts over beside a running app that has its home in the same directory', async () => {
    const dataDir = await usedFolder()
    const ping = command('ping', { input: z.object({}), key: () => 'a', run: () => accept() })
    await start({ app: defineApp({ name: 'other', commands: [ping], dataDir }) })
    dropTables(dataDir)
    for (let run = 0; run < 2; run++) await startOver(bankIn(dataDir).app)
    expect(await pay(dataDir)).toBe(200)
  })

  it('does not start over under a running node', async () => {
    const dataDir = await usedFolder()
    await start(bankIn(dataDir))
    dropTables(dataDir, 'bank', 'headrace_dead_letter')
    await expect(startOver(bankIn(dataDir).app)).rejects.toMatchObject({ code: 'data-in-use' })
  })

  it('acknowledges nothing once its tables are dropped while the app runs', async () => {
    const dataDir = await usedFolder()
    const { app, deposit } = await start(bankIn(dataDir))
    dropTables(dataDir)
    for (const id of ['payment', 'another']) await errorOf(app.submit(deposit, payment, { id }))
    await app.stop().catch(() => {})
    await expect(pay(dataDir)).rejects.toMatchObject({ code: 'tables-vanished' })
    expect(rowsOf(join(dataDir, 'bank.sqlite'), 'select balance from account')).toEqual([{ balance: 100 }])
  })

  it('gets its stamp at the first start after an upgrade', async () => {
    const dataDir = await usedFolder()
    tamper(dataDir, 'bank', 'pragma application_id = 0')
    expect(await pay(dataDir)).toBe(100)
    dropTables(dataDir)
    await expect(pay(dataDir)).rejects.toMatchObject({ code: 'tables-vanished' })
  })

  /** Leaves a folder as version 0.4.0 did: with a lock file, and without stamps. */
  async function oldFolder(): Promise<string> {
    const dataDir = await usedFolder()
    tamper(dataDir, 'bank', 'pragma application_id = 0')
    rmSync(join(dataDir, 'bank.sqlite.stamp'))
    return dataDir
  }

  it('is refused if its tables were dropped before the first start after an upgrade, until the user starts over', async () => {
    const dataDir = await oldFolder()
    dropTables(dataDir)
    for (let run = 0; run < 2; run++) await expect(pay(dataDir)).rejects.toMatchObject({ code: 'tables-vanished' })
    await startOver(bankIn(dataDir).app)
    expect(await pay(dataDir)).toBe(200)
  })

  it('is refused if the app used a separate home, and both files have lost their tables', async () => {
    const dataDir = temporaryFolder()
    const ping = command('ping', { input: z.object({}), key: () => 'a', run: () => accept() })
    await (await start({ app: defineApp({ name: 'bank', commands: [ping], dataDir }) })).app.stop()
    await pay(dataDir)
    for (const name of ['bank', 'home']) dropTables(dataDir, name)
    await expect(pay(dataDir)).rejects.toMatchObject({
      code: 'tables-vanished',
      message: expect.stringMatching(/home\.sqlite.*specify 'bank' as home/),
    })
  })

  it('is refused after an upgrade if its file is a symbolic link', async () => {
    const dataDir = await oldFolder()
    dropTables(dataDir)
    const [file, target] = [join(dataDir, 'bank.sqlite'), join(dataDir, 'elsewhere.sqlite')]
    renameSync(file, target)
    symlinkSync(target, file)
    await expect(pay(dataDir)).rejects.toMatchObject({ code: 'tables-vanished' })
  })

  it('can be replaced by a new database with rows, once an upgraded home has started', async () => {
    const dataDir = await oldFolder()
    expect(await pay(dataDir)).toBe(100)
    dropTables(dataDir)
    tamper(dataDir, 'bank', 'pragma application_id = 0')
    expect(await pay(dataDir)).toBe(200)
  })

  it('is accepted again as a restored copy, and starting over leaves it alone', async () => {
    const dataDir = await usedFolder()
    const [file, copy] = [join(dataDir, 'bank.sqlite'), join(temporaryFolder(), 'copy')]
    copyFileSync(file, copy)
    dropTables(dataDir)
    copyFileSync(copy, file)
    await startOver(bankIn(dataDir).app)
    expect(await pay(dataDir)).toBe(100)
  })

  it('counts as new after the file was deleted, and with a warning after all tables were dropped', async () => {
    const [dataDir, notices] = [await usedFolder(), collectEvents('headrace:notice')]
    rmSync(join(dataDir, 'bank.sqlite'))
    expect([await pay(dataDir), notices]).toEqual([100, []])
    dropTables(dataDir, 'bank', '*')
    tamper(dataDir, 'bank', 'create table other (id); create table __drizzle_migrations as select 1')
    expect([await pay(dataDir), notices]).toMatchObject([100, [{ message: expect.stringContaining('counts as reset') }]])
  })

  it('can be created after a first start that failed in the transaction of its tables', async () => {
    const dataDir = temporaryFolder()
    makeDatabaseFile(join(dataDir, 'bank.sqlite'))
    tamper(
      dataDir,
      'bank',
      'create table other as select 1; create view headrace_next_id as select 1; create view headrace_follow_up as select 1',
    )
    await expect(pay(dataDir)).rejects.toThrow('already exists')
    tamper(dataDir, 'bank', 'drop view headrace_next_id; drop view headrace_follow_up')
    expect(await pay(dataDir)).toBe(100)
  })

  it("keeps the user's application_id and user_version, and is refused without its tables all the same", async () => {
    const dataDir = temporaryFolder()
    makeDatabaseFile(join(dataDir, 'bank.sqlite'))
    tamper(dataDir, 'bank', 'pragma application_id = 7; pragma user_version = 8')
    await pay(dataDir)
    const header = rowsOf(join(dataDir, 'bank.sqlite'), 'select * from pragma_application_id, pragma_user_version')
    expect(header).toEqual([{ application_id: 7, user_version: 8 }])
    dropTables(dataDir)
    tamper(dataDir, 'bank', 'vacuum')
    await expect(pay(dataDir)).rejects.toMatchObject({ code: 'tables-vanished' })
    await startOver(bankIn(dataDir).app)
    expect(await pay(dataDir)).toBe(200)
  })

  it('is refused without its tables after the user has replaced its application_id, also in a copy of its folder', async () => {
    const [original, dataDir] = [await usedFolder(), temporaryFolder()]
    tamper(original, 'bank', 'pragma application_id = 7')
    cpSync(original, dataDir, { recursive: true })
    dropTables(dataDir)
    await expect(pay(dataDir)).rejects.toMatchObject({
      code: 'tables-vanished',
      message: expect.stringMatching(/bank\.sqlite\.stamp and .*bank\.sqlite\.lock/),
    })
    for (const name of ['bank.sqlite.stamp', 'bank.sqlite.lock']) rmSync(join(dataDir, name))
    expect(await pay(dataDir)).toBe(200)
  })
})

describe('an app with two files', () => {
  const send = async (dataDir: string): Promise<unknown> => {
    const { app, batch } = await start(createNotesApp({ dataDir }))
    await app.submit(batch, { key: 'a', value: 1 }, { id: 'note' }).finally(() => app.stop())
    return rowsOf(join(dataDir, 'sums.sqlite'), 'select total from total')
  }

  it.each([
    ['the other file has lost its marker', ['sums'], 1],
    ['home has lost its tables, and only the other file has rows', ['book'], 2],
    ['both have lost their tables, and only the other file has rows', ['book', 'sums'], 2],
  ])('is refused if %s, until the user starts over', async (_, names, total) => {
    const dataDir = temporaryFolder()
    await send(dataDir)
    tamper(dataDir, 'book', 'delete from effect')
    for (const name of names) dropTables(dataDir, name)
    await expect(send(dataDir)).rejects.toThrow(/tablesFilter.*--start-over/)
    await startOver(createNotesApp({ dataDir }).app)
    expect(await send(dataDir)).toEqual([{ total }])
  })
})

describe('a partition in a file', () => {
  it.each([
    ['folder', (folder: string) => rmSync(folder, { recursive: true }), 100],
    ['file', (folder: string) => rmSync(join(folder, 'bank.sqlite')), 100],
    ['tables', (folder: string) => dropTables(folder), 200],
  ])('is refused without its %s, until the user starts over', async (_, remove, balance) => {
    const dataDir = await usedFolder(2)
    remove(join(dataDir, 'partition-1'))
    await expect(pay(dataDir, 2)).rejects.toThrow(/partition-1.*--start-over/)
    await startOver(bankIn(dataDir, 2).app)
    expect(await pay(dataDir, 2)).toBe(balance)
  })

  it('counts as new only if all partitions and their layout were deleted', async () => {
    const dataDir = await usedFolder(2)
    for (const index of [0, 1]) rmSync(join(dataDir, `partition-${index}`), { recursive: true })
    await expect(pay(dataDir, 2)).rejects.toThrow(/partition-0 is missing/)
    rmSync(join(dataDir, 'bank.partitions.json'))
    expect(await pay(dataDir, 2)).toBe(100)
  })

  it('is not created again by an owner that restarts after its folder was deleted', async () => {
    const { app } = bankIn(await usedFolder(2), 2)
    const options = homeOptionsOf(app, { participants: [] }, undefined)
    const dataDir = join(options.dataDir, 'partition-1')
    rmSync(dataDir, { recursive: true })
    await expect(openHome({ ...options, dataDir, partition: { index: 1, count: 2, generation: 1 } })).rejects.toThrow('is missing')
  })
})
