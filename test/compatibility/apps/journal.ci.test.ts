/**
 * Tests the import of a journal into home. The journal (`journal.sqlite`) is the file in which release 0.1.0 stored its
 * state. Covers the cases in which the import is refused, and data that other versions or other apps have also used.
 */
import { copyFileSync, cpSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { sqliteQueue } from 'headrace/sqlite'
import { describe, expect, onTestFinished, test } from 'vitest'
import { findHomeFiles, localDeadLetters, localOutcome } from '../../../src/tools/cli/shell/home-reader.ts'
import { homeOptionsOf } from '../../../src/tools/cli/shell/app-home.ts'
import { openAppHome } from '../../../src/tools/cli/tx/open-home.ts'
import { lockFile } from '../../../src/connections/sqlite/file-lock.ts'
import { Journal } from '../../../src/home/journal/journal.ts'
import { newFolder, rowsIn, tamper } from '../../support/home/sqlite/homes.ts'
import { homesIn } from '../../../src/home/sqlite/read-only-home.ts'
import { logEvents } from '../../../src/operate/observe/log.ts'
import { listen } from '../../../src/std/diagnostics.ts'
import type { Layout } from './layouts.ts'
import { inputs } from './orders.ts'
import { shop } from './shop.ts'
import { isMachineNotice } from '../../support/apps.ts'
import { expectDataIntact, type StoredApp, startStoredApp, loadStoredApp } from './stored.ts'

const files = (): Promise<StoredApp> => loadStoredApp('0.1.0', 'files')
/** Returns the format number of the journal. Release 0.1.0 opens only format 2. */
const formatOf = ({ dataDir }: StoredApp): unknown => rowsIn(dataDir, 'journal', "select value from meta where name = 'format'")[0]

const notImported = { code: 'data-missing', hint: expect.stringContaining('Start the app once') as string }

function notices(): string[] {
  const messages: string[] = []
  onTestFinished(listen('headrace:notice', (notice) => isMachineNotice(notice) || messages.push(notice.message)))
  return messages
}

test.for([
  ['file', {}, 'shop.sqlite'],
  ['files', {}, 'home.sqlite'],
  ['files', { HOME_DATABASE: 'orders' }, 'orders.sqlite'],
] as const)('a journal in the layout %s, with %o, is imported into %s, and 0.1.0 can no longer open it', async ([layout, named, home]) => {
  const data = await loadStoredApp('0.1.0', layout)
  await expectDataIntact(data, named)
  expect(homesIn(data.dataDir)).toEqual([join(data.dataDir, home)])
  expect(formatOf(data)).not.toBe(2)
})

test('an order that is resent through a queue gets its imported outcome', async () => {
  const data = await files()
  const { app, buy } = await startStoredApp(data, {}, { queue: sqliteQueue({ file: join(data.dataDir, 'commands.queue') }) })
  expect(await app.submit(buy, inputs.sold, { id: 'sold' })).toEqual(data.answers.sold)
  await expect(app.submit(buy, inputs.refused, { id: 'sold' })).rejects.toMatchObject({ code: 'id-reused' })
})

/** Loads the stored data of 0.1.0, and adds 9,000 copies of the first outcome with different ids. */
async function withManyOutcomes(): Promise<StoredApp> {
  const data = await files()
  const columns = 'status, digest, body, position, partition, at, crc'
  tamper(
    data.dataDir,
    'journal',
    `with recursive more (i) as (select 1 union all select i + 1 from more where i < 9000)
     insert into outcome (hash, id, ${columns}) select 0, id || i, ${columns} from more, outcome where n = 1`,
  )
  return data
}

test('a journal is not imported if its outcomes would come too close to outcomesMax', async () => {
  const data = await withManyOutcomes()
  await expect(startStoredApp(data, {}, { outcomesMax: 9_000 })).rejects.toThrow('raise it to at least 18012')
  expect([formatOf(data), homesIn(data.dataDir)]).toEqual([2, []])
  const { app, buy } = await startStoredApp(data, {}, { outcomesMax: 18_012 })
  expect(await app.submit(buy, inputs.sold, { id: 'new' })).toMatchObject({ status: 'committed' })
})

test('the debug log reports a resent order as repeated', async () => {
  const lines: string[] = []
  const write = (_: object, message: string): void => void lines.push(message)
  onTestFinished(logEvents('shop', { level: 'debug', debug: write, info: write, warn: write, error: write }))
  const { app, buy } = await startStoredApp(await files())
  await expect.poll(async () => (await app.status()).counts.waiting).toBe(2)
  // Poll until a batch handles the order. While the owner is still loading the waiting commands from home, a new order goes to
  // home, and gets its outcome outside of a batch.
  await expect.poll(() => app.submit(buy, inputs.sold, { id: 'sold' }).then(() => lines)).toContain('repeated')
})

test('many pages of outcomes are all imported, and are still present after a restart', async () => {
  const data = await withManyOutcomes()
  await (await startStoredApp(data)).app.stop()
  const { app, buy } = await startStoredApp(data)
  const outcomes = await Promise.all(Array.from({ length: 9_000 }, (_, at) => app.submit(buy, inputs.sold, { id: `sold${at + 1}` })))
  expect(new Set(outcomes.map(({ position }) => position))).toEqual(new Set([1]))
})

test('the commands of a key that was being unblocked keep their order', async () => {
  const data = await files()
  tamper(data.dataDir, 'journal', "update entry set parked = 0 where position = 8; delete from blocked where key = 'd'")
  const journal = Journal.openAt(data.dataDir) as Journal
  expect([...journal.commands(true)].flat().map(({ position }) => position)).toEqual([6, 7, 8, 9])
  journal.close()
  await expectDataIntact(data)
})

test('a stop during the import leaves the journal usable by 0.1.0', async () => {
  const data = await files()
  const { app } = shop(data.environment)
  const refused = expect(app.start()).rejects.toMatchObject({ code: 'stopping' })
  await app.stop()
  await refused
  expect([formatOf(data), homesIn(data.dataDir)]).toEqual([2, []])
  await expectDataIntact(data)
})

test('the command line says to start the app before it reads a journal', async () => {
  const { dataDir } = await files()
  await expect(localDeadLetters(dataDir).list({ after: 4, limit: 9 })).rejects.toMatchObject(notImported)
  await expect(localOutcome(dataDir, { command: 'order.buy', tenant: 'acme', id: 'acme' })).rejects.toMatchObject(notImported)
  await expect(findHomeFiles(dataDir)).rejects.toMatchObject(notImported)
})

describe('startup fails, and creates no home, when', () => {
  const inJournal = (sql: string) => (dataDir: string) => tamper(dataDir, 'journal', sql)
  const remove = (name: string) => (dataDir: string) => ['', '-wal'].map((end) => rmSync(join(dataDir, `${name}.sqlite${end}`)))
  const cases: Record<string, [change: (dataDir: string) => unknown, code: string, message: string]> = {
    'a node of the old release is running': [
      (dataDir) => onTestFinished(lockFile(join(dataDir, 'owner.lock'))),
      'data-in-use',
      'earlier version',
    ],
    'the journal is missing': [remove('journal'), 'data-diverged', 'under a journal.sqlite that is missing'],
    "only the journal's WAL is left": [(dataDir) => rmSync(join(dataDir, 'journal.sqlite')), 'data-corrupt', 'its WAL'],
    "the journal's WAL is damaged": [
      (dataDir) => {
        const log = join(dataDir, 'journal.sqlite-wal')
        writeFileSync(log, readFileSync(log).fill(7, 60, 70))
      },
      'data-corrupt',
      'commits after the damage',
    ],
    'the journal has an unknown format': [inJournal("update meta set value = 9 where name = 'format'"), 'data-version', 'format 9'],
    'an outcome is damaged': [inJournal("update outcome set body = '{}' where n = 2"), 'data-corrupt', 'outcome of order.buy'],
    'a command is damaged': [inJournal("update entry set input = '{}' where position = 13"), 'data-corrupt', 'position 13'],
    'a redo record is damaged': [inJournal('update redo set crc = 1'), 'data-corrupt', 'redo of batch 3'],
    'the journal has redo records for a file that the app does not have': [
      inJournal("update redo set file = 'gone'"),
      'data-diverged',
      "SQLite 'gone'",
    ],
    'commands may be waiting in another queue': [inJournal("replace into meta values ('queue', 'rabbitmq')"), 'queue-differs', 'rabbitmq'],
    'a file is missing': [remove('orders'), 'data-diverged', 'replaced or deleted'],
    'a file is an old copy': [
      (dataDir) => tamper(dataDir, 'orders', 'update headrace_partition set batch = 1'),
      'data-diverged',
      'old copy',
    ],
    'a file is ahead of the journal': [
      (dataDir) => tamper(dataDir, 'orders', 'update headrace_partition set batch = 9'),
      'data-diverged',
      'lost commits',
    ],
  }
  test.for(Object.entries(cases))('%s', async ([, [change, code, message]]) => {
    const data = await files()
    change(data.dataDir)
    await expect(startStoredApp(data)).rejects.toMatchObject({ code, message: expect.stringContaining(message) })
    expect(homesIn(data.dataDir)).toEqual([])
  })
})

describe('after the import', () => {
  const copy = (from: string, to: string, name: string): void => {
    for (const end of ['', '-wal']) copyFileSync(join(from, name + end), join(to, name + end))
  }

  async function takenOver(layout: Layout): Promise<[data: StoredApp, backup: string]> {
    const [data, backup] = [await loadStoredApp('0.1.0', layout), newFolder()]
    cpSync(data.dataDir, backup, { recursive: true })
    await (await startStoredApp(data)).app.stop()
    return [data, backup]
  }

  test('journal.sqlite locks out 0.1.0 even without its WAL file, and can be deleted', async () => {
    const [data] = await takenOver('files')
    const alone = { ...data, dataDir: newFolder() }
    copyFileSync(join(data.dataDir, 'journal.sqlite'), join(alone.dataDir, 'journal.sqlite'))
    expect(formatOf(alone)).not.toBe(2)
    rmSync(join(data.dataDir, 'journal.sqlite'))
    await expectDataIntact(data)
  })

  test('an unreadable journal.sqlite does not prevent startup', async () => {
    const [data] = await takenOver('files')
    writeFileSync(join(data.dataDir, 'journal.sqlite'), 'x'.repeat(4096))
    await expectDataIntact(data)
  })

  test('a restored copy of the journal is refused, and is not modified', async () => {
    const [data, backup] = await takenOver('files')
    copy(backup, data.dataDir, 'journal.sqlite')
    await expect(startStoredApp(data)).rejects.toThrow('a copy that was put back')
    expect(formatOf(data)).toBe(2)
  })

  test('the journal is not imported again if the SQLite files have lost their home', async () => {
    const [data] = await takenOver('files')
    for (const end of ['', '-wal', '-shm']) rmSync(join(data.dataDir, `home.sqlite${end}`), { force: true })
    for (const name of ['stock', 'orders']) tamper(data.dataDir, name, 'drop table headrace_home')
    await expect(startStoredApp(data)).rejects.toThrow('drop its table headrace_partition')
  })
})

test('two apps that took turns using one journal both get their command ids', async () => {
  const data = await loadStoredApp('0.1.0', 'file')
  tamper(data.dataDir, 'journal', "insert into file values ('other', 'other.sqlite', 0)")
  const [identity] = rowsIn(data.dataDir, 'journal', "select value from meta where name = 'deployment'")
  tamper(
    data.dataDir,
    'other',
    `create table headrace_partition (scope primary key, epoch, batch); insert into headrace_partition values ('${identity}/other', 1, 0)`,
  )
  await expectDataIntact(data)
  tamper(data.dataDir, 'journal', 'delete from redo')
  const { app, buy } = await startStoredApp(data, { STOCK: 'other' }, { name: 'other' })
  expect(await app.submit(buy, inputs.sold, { id: 'sold' })).toEqual(data.answers.sold)
})

test('another app in the same directory does not import the journal, even if it has a command of the same name', async () => {
  const data = await files()
  const messages = notices()
  const other = await startStoredApp(data, { STOCK: 'outlet', ORDERS: 'outlet' }, { name: 'outlet', events: undefined })
  await other.app.stop()
  expect(messages).toEqual([expect.stringContaining('is left alone')])
  await expectDataIntact(data)
})

describe('after a version that ignored the journal has run', () => {
  /**
   * Loads the stored data, and shifts the positions in the app's rows. A version that ignores the journal numbers its
   * commands from 1 again, and the positions would otherwise collide.
   */
  async function storedWithFreePositions(): Promise<StoredApp> {
    const data = await files()
    for (const [name, table] of Object.entries({ stock: 'moves', orders: 'orders' }))
      tamper(data.dataDir, name, `update ${table} set position = position + 100`)
    return data
  }

  /** Returns the stored data in the state after a clean stop, in which the SQLite files contain every batch. */
  async function stopped(): Promise<StoredApp> {
    const data = await storedWithFreePositions()
    tamper(data.dataDir, 'journal', 'delete from redo')
    return data
  }

  /**
   * Simulates running a version that ignored the journal. That version left the tables of 0.1.0 in the SQLite files, so
   * this function only hides those tables while the app runs.
   */
  async function ignoring(
    data: StoredApp,
    use: (opened: Awaited<ReturnType<typeof startStoredApp>>) => Promise<unknown>,
    before?: () => unknown,
  ): Promise<void> {
    const each = (sql: string): void => ['stock', 'orders'].forEach((name) => void tamper(data.dataDir, name, sql))
    each('alter table headrace_partition rename to hidden')
    tamper(data.dataDir, 'journal', 'alter table meta rename to hidden')
    const opened = shop({ ...data.environment, HOME_DATABASE: 'stock' }, {}, before)
    await opened.app.start()
    await use(opened)
    await opened.app.stop()
    each('alter table hidden rename to headrace_partition')
    tamper(data.dataDir, 'journal', 'alter table hidden rename to meta')
  }

  test("a home that has accepted no command is replaced by the journal's data", async () => {
    const data = await files()
    await ignoring(data, async () => null)
    await expect(localDeadLetters(data.dataDir).list({ after: 0, limit: 9 })).rejects.toMatchObject(notImported)
    const { app } = shop(data.environment)
    await expect(openAppHome(app, homeOptionsOf(app, { participants: [] }, data.dataDir), undefined)).rejects.toMatchObject(notImported)
    await expectDataIntact(data)
  })

  test('a home that has accepted commands imports the missing ids once, and waiting commands as dead letters', async () => {
    const data = await stopped()
    await ignoring(data, async ({ app, buy }) => {
      await app.submit(buy, inputs['waiting-1'], { id: 'waiting-1' })
      await app.submit(buy, { sku: 'a', units: 1 }, { id: 'refused' })
    })
    const messages = notices()
    await (await startStoredApp(data)).app.stop()
    expect(messages[0]).toMatch(/applied twice.*still waiting: 8\./)
    // Simulate a kill before the journal was marked as imported.
    tamper(data.dataDir, 'journal', "update meta set value = 3 where name = 'format'")
    const { app, buy, all } = await startStoredApp(data)
    expect(await app.submit(buy, inputs.sold, { id: 'sold' })).toEqual(data.answers.sold)
    expect(await app.submit(buy, { sku: 'a', units: 1 }, { id: 'refused' })).toMatchObject({ status: 'committed', position: 2 })
    const deadLetterPositions = new Map((await app.deadLetters.list()).map(({ id, position }) => [id.split('/')[2], position]))
    expect([...deadLetterPositions.keys()]).toEqual([
      'dead',
      'skipped',
      'behind-1',
      'behind-2',
      'retried',
      'after-retry',
      'waiting-2',
      'waiting-3',
    ])
    for (const id of ['dead', 'waiting-2'] as const) {
      await app.deadLetters.redrive(deadLetterPositions.get(id) as number)
      expect(await app.submit(buy, inputs[id], { id })).toMatchObject({ status: 'committed' })
    }
    expect((await app.query(all, {})).orders).toEqual(['waiting-1', 'refused', 'dead', 'waiting-2', 'sold', 'acme'])
  })

  test('an order that the journal has committed is not applied again if it was resent, and then failed or is waiting', async () => {
    const data = await stopped()
    const fail = () => Promise.reject(new Error('not now'))
    await ignoring(
      data,
      async ({ app, buy }) => {
        await app.submit(buy, inputs.sold, { id: 'sold' })
        await app.enqueue(buy, inputs.acme, { id: 'acme', tenant: 'acme' })
      },
      fail,
    )
    const { app, buy, all } = await startStoredApp(data)
    expect(await app.deadLetters.redrive(1)).toBe('decided')
    expect(await app.submit(buy, inputs.sold, { id: 'sold' })).toEqual(data.answers.sold)
    expect(await app.submit(buy, inputs.acme, { id: 'acme', tenant: 'acme' })).toEqual(data.answers.acme)
    await expect.poll(async () => (await app.status()).counts.waiting).toBe(0)
    expect((await app.query(all, {})).orders).toEqual(['sold', 'acme'])
  })

  test("a journal is not imported if its last batch never reached the files, so no caller gets that batch's outcomes", async () => {
    const data = await storedWithFreePositions()
    await ignoring(data, ({ app, buy }) => app.submit(buy, inputs.sold, { id: 'other' }))
    const messages = notices()
    const { app, buy, all } = await startStoredApp(data)
    expect(messages).toEqual([expect.stringMatching(/left alone.*stock, orders.*Keep the file/)])
    await app.submit(buy, inputs.decided, { id: 'decided' })
    expect((await app.query(all, {})).orders).toContain('decided')
  })
})
