/**
 * Loads the shop app's data, as an earlier release stored it, into a temporary folder and new databases. Also provides
 * the assertion that this data is intact.
 */
import { cpSync, existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Outcome } from 'headrace'
import { createQueue } from 'headrace/queue'
import { sqliteQueue } from 'headrace/sqlite'
import pg from 'pg'
import { expect, onTestFinished } from 'vitest'
import { newFolder } from '../../support/home/sqlite/homes.ts'
import { newDatabase } from '../../support/shared-servers.ts'
import { runSql } from '../dumps.ts'
import { makePrivate } from '../permissions.ts'
import type { Release } from '../releases.ts'
import { environmentOf, type Layout } from './layouts.ts'
import { inputs, waiting } from './orders.ts'
import { shop } from './shop.ts'

export interface StoredApp {
  readonly dataDir: string
  readonly environment: Record<string, string>
  /** The outcomes that the earlier release returned, by command id. */
  readonly answers: Record<'sold' | 'refused' | 'acme' | 'dead' | 'skipped', Outcome>
}

/** Takes a lock that all test files of the run share, and holds it until the test finishes. */
async function lockForTest(postgresUrl: string, name: string): Promise<void> {
  // An advisory lock belongs to one database.
  const client = new pg.Client(new URL('/postgres', postgresUrl).href)
  onTestFinished(() => client.end())
  await client.connect()
  await client.query('select pg_advisory_lock(hashtext($1))', [name])
}

/**
 * Copies a release's stored data into a new folder and new databases. Tests that load the same data into servers take
 * turns, because the name of a prepared transaction must be unique on the whole server.
 */
export async function loadStoredApp(release: Release, layout: Layout): Promise<StoredApp> {
  const folder = join(import.meta.dirname, '..', release, 'apps', layout)
  const dataDir = newFolder()
  cpSync(folder, dataDir, { recursive: true, filter: (path) => !/\.(?:sql|json)$/.test(path) })
  makePrivate(dataDir)
  const environment = await environmentOf(layout, dataDir, async (server) => {
    const url = await newDatabase(server)
    if (server === 'postgres') await lockForTest(url, folder)
    for (const path of [`${server}.sql`, `${server}.prepared.sql`].map((name) => join(folder, name)))
      if (existsSync(path)) await runSql(url, readFileSync(path, 'utf8'))
    return url
  })
  return { dataDir, environment, answers: JSON.parse(readFileSync(join(folder, 'answers.json'), 'utf8')) }
}

/** Starts the shop app on the stored data. The app is stopped when the test finishes. */
export async function startStoredApp(
  { environment }: Pick<StoredApp, 'environment'>,
  more: Record<string, string> = {},
  options: object = {},
) {
  const opened = shop({ ...environment, ...more }, options)
  onTestFinished(() => opened.app.stop())
  await opened.app.start()
  return opened
}

/**
 * Asserts that every id, outcome, waiting command, dead letter and event exists exactly once, and that the app still
 * applies new commands. `since` lists the ids of the orders that were placed after the data was stored.
 */
export async function expectDataIntact(data: StoredApp, more: Record<string, string> = {}, since: readonly string[] = []): Promise<void> {
  const { answers, dataDir } = data
  const { app, buy, gift, book, all } = await startStoredApp(data, more)
  const counts = async () => (await app.status()).counts
  await expect.poll(counts).toMatchObject({ waiting: 2, parked: 2, dead: 2, blockedKeys: 1, events: 0, outcomes: 11 + since.length })
  for (const [id, outcome] of Object.entries(answers) as [keyof typeof answers, Outcome][]) {
    const [command, submitOptions] = [id === 'skipped' ? gift : buy, { id, tenant: id === 'acme' ? id : 'default' }]
    expect(JSON.stringify(await app.submit(command, inputs[id], submitOptions))).toBe(JSON.stringify(outcome))
    await expect(app.submit(command, { sku: 'other', units: 1 }, submitOptions)).rejects.toMatchObject({ code: 'id-reused' })
  }
  expect(await app.submit(book, inputs.retried, { id: 'retried' })).toMatchObject({ position: 8, result: { left: 9 } })
  expect(await app.submit(buy, inputs.decided, { id: 'decided' })).toMatchObject({ position: 11, result: { left: 9 } })
  expect(await app.submit(buy, inputs['waiting-3'], { id: 'waiting-3' })).toMatchObject({ position: 14, result: { left: 0 } })
  await expect(app.enqueue(buy, inputs.sold, { id: 'behind-1' })).rejects.toMatchObject({ code: 'id-reused' })
  const behind = app.submit(buy, inputs['behind-2'], { id: 'behind-2' })
  expect(await app.deadLetters.list()).toMatchObject([
    { position: 4, id: 'order.buy/default/dead', input: JSON.stringify(inputs.dead), code: 'handler-failed', attempts: 1, blocks: true },
    { position: 5, id: 'order.gift/default/skipped', message: expect.stringContaining('skipped fails'), blocks: false },
  ])
  await app.deadLetters.redrive(4)
  expect(await behind).toMatchObject({ position: 7, result: { left: 4 } })
  expect((await app.submit(buy, { sku: 'new', units: 1 }, { id: 'new' })).position).toBeGreaterThan(14)
  const later = ['dead', 'behind-1', 'behind-2', 'retried', 'after-retry', 'decided', ...waiting, ...since, 'new']
  expect(await app.query(all, {})).toEqual({ orders: ['sold', 'acme', ...later], moves: later.length + 2 })
  await expect.poll(counts).toMatchObject({ waiting: 0, dead: 1, blockedKeys: 0, events: 0 })
  await app.stop()

  const queue = createQueue({ engine: sqliteQueue({ file: join(dataDir, 'events.queue') }) })
  onTestFinished(() => queue.close())
  const received: string[] = []
  await queue.consumer.run<{ id: string }>('placed', ({ value }) => void received.push(value.id))
  await expect.poll(() => received.toSorted()).toEqual(later.toSorted())
}
