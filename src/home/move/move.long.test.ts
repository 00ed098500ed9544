/** Tests the move of a home from its file to PostgreSQL, through the contract of home. test/cli/move-home.long.test.ts tests the command. */
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import { onPostgres } from '../../../test/cli/databases.ts'
import { collectEvents } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { chooseHome } from '../choose-home.ts'
import type { Home } from '../contract.ts'
import { openHome } from '../open.ts'
import { parseRotation, tablesInUse } from '../postgres/table-rotation.ts'
import { AppFile } from '../sqlite/app-file.ts'
import { checkIntegrity } from '../sqlite/integrity-check.ts'
import { updateMarker } from '../sqlite/last-batch-marker.ts'
import { newFolder, tamper } from '../../../test/support/home/sqlite/homes.ts'
import * as harness from '../../../test/support/home/harness.ts'
import { moveHome } from './move.ts'
import { type MoveOptions, planMove } from './plan.ts'

const { allOf, changesOf, commitOf, deadLetterOf, entryOf, everything, fill, followUpOf, outcomeOf, recordOf } = harness
const missing = serverMissing('postgres')
const schema = 'create table if not exists item (id text primary key not null)'
const hourMs = 3_600_000

async function database(name: string) {
  const url = await newDatabase('postgres')
  const handle = postgres(name, { url, schema })
  const participant = await handle.connect()
  await participant.migrate()
  await participant.close()
  return { url, handle }
}

/** An app with two databases and a home in a file. `after` names 'left', or a new third database, as home. */
async function newApp(home: 'left' | 'home' = 'left') {
  const all = await Promise.all(['left', 'right', ...(home === 'home' ? [home] : [])].map(database))
  const handles = all.map(({ handle }) => handle)
  const before: MoveOptions = {
    ...{ app: 'unit', dataDir: newFolder(), databases: handles.slice(0, 2), home: null, file: null, queue: null },
    ...{ databaseWaitMs: 10_000, statementTimeoutMs: 30_000, outcomeRetentionMs: 24 * hourMs },
  }
  const after = { ...before, databases: handles, home }
  const path = join(before.dataDir, 'home.sqlite')
  const urlOf = (name: string): string => all.find(({ handle }) => handle.name === name)?.url ?? ''
  return { before, after, path, urlOf, move: () => moveHome(path, after) }
}

async function using<T>(options: MoveOptions, use: (home: Home) => Promise<T>): Promise<T> {
  const home = await openHome(options)
  try {
    return await use(home)
  } finally {
    await home.close()
  }
}

/** Commits a batch that writes to both databases. */
async function write(home: Home, position: number): Promise<void> {
  const batch = await home.begin(['left', 'right'], [])
  for (const name of ['left', 'right']) await batch.database(name).insertMany('item', [{ id: String(position) }])
  await (await batch.commit(recordOf({ position, outcomes: [outcomeOf(entryOf(position))] }))).visible
}

function copyOf(options: MoveOptions): MoveOptions {
  const dataDir = newFolder()
  cpSync(options.dataDir, dataDir, { recursive: true, filter: (path) => !/\.lock$|-shm$/.test(path) })
  return { ...options, dataDir }
}

describe.skipIf(missing !== null)(`the move of a home to PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  test.for(['left', 'home'] as const)("keeps everything that home stores, and reports no loss, if '%s' becomes home", async (name) => {
    const { before, after, move, urlOf } = await newApp(name)
    const many = (first: number, more = {}) => Array.from({ length: 2_100 }, (_, at) => entryOf(first + at, more))
    const event = (id: number) => ({ topic: 't', key: 'k', id: `e${id}`, headers: '{}', body: '"é\\u0000"', at: id })
    const [dead, redriven] = [entryOf(9_001, { key: 'dead\u0000' }), entryOf(9_002, { key: 'again' })]
    const ids = ['id-1', 'id-5000', dead.id, redriven.id, 'id-30001', 'unknown']
    const contentsOf = async (home: Home) => ({
      counts: { ...(await home.counts()), outcomes: 0 },
      outcomes: await home.outcomes(ids),
      waiting: await home.read(everything),
      parked: await home.parked(allOf('late', 'again')),
      blocked: await home.blockedKeys(),
      dead: await home.deadLetters(everything),
      events: await home.events(1_000),
      deadEvents: await home.deadEvents(everything),
      followUps: [await home.followUps.summary(), await home.followUps.list({ after: 0, limit: 10 })],
      positions: await home.positions(),
    })
    const stored = await using({ ...before, queue: { name: 'orders', leave: false } }, async (home) => {
      await fill(home, 1, 5_000)
      await home.append(many(10_000))
      await commitOf(home, {
        ...{ position: 30_000, parked: many(20_000, { key: 'late' }), positions: '{"log":7}' },
        outcomes: [outcomeOf(dead, 'failed'), outcomeOf(redriven, 'failed')],
        dead: [deadLetterOf(dead, true), deadLetterOf(redriven, false)],
        blocked: [dead.key, 'late'].map((key) => ({ key, retryAt: key === 'late' ? 17 : null })),
        events: Array.from({ length: 300 }, (_, id) => event(id)),
        setAside: [{ ...event(300), refusal: { code: 'input-invalid', message: 'no', diedAt: 1 } }],
        followUps: changesOf({
          insert: [followUpOf(9_003, { name: 'timer', due: 5 }), followUpOf(9_004, { due: null })],
          schedules: '{"a":1}',
          allowsPerform: true,
        }),
      })
      await home.deleteEvents([1, 2])
      await home.redrive([redriven.position])
      await write(home, 30_001)
      return contentsOf(home)
    })
    const notices = collectEvents('headrace:notice')
    expect((await move()).counts).toMatchObject({ waiting: 4_201, dead: 1, followUps: 2 })
    expect(await planMove(after)).toBeNull()
    await expect(openHome({ ...after, queue: { name: 'other', leave: false } })).rejects.toMatchObject({ code: 'queue-differs' })
    await using(after, async (home) => {
      expect(home).toMatchObject({ firstPosition: 30_002, interrupted: false })
      expect(await contentsOf(home)).toEqual(stored)
      expect(await home.counts()).toMatchObject({ outcomes: 5_002 })
      expect(await home.redrive([dead.position])).toMatchObject([{ known: undefined, blocked: true }])
      await write(home, 30_002)
    })
    await using(after, async () => {})
    expect(notices.filter(({ level }) => level === 'error')).toEqual([])
    const notes = await onPostgres(
      urlOf(name),
      "select distinct split_part(gid, '_', 3) from headrace.headrace_decision where gid like 'note%'",
    )
    expect(notes, 'only the other databases have notes').toHaveLength(name === 'left' ? 1 : 2)
  })

  test('keeps the age of each outcome', async () => {
    const { before, path, move, urlOf } = await newApp()
    for (const step of [0, 1, 2]) {
      await using(before, (home) => fill(home, 1 + step * 5_000, 4_500))
      const options = { name: 'home', path, schema: null }
      const file = new AppFile(options, checkIntegrity(options, true))
      await file.open()
      await file.write(() => updateMarker(file, { openMs: (step + 1) * 7 * hourMs }))
      file.close()
    }
    await move()
    const [{ turns, open_ms: openMs } = {}] = await onPostgres(urlOf('left'), 'select turns, open_ms from headrace.headrace_home')
    const hours = tablesInUse(parseRotation(String(turns))).map(({ count, until }) => [count, Math.floor(until / hourMs)])
    expect([Number(openMs) / hourMs, hours]).toEqual([21, [0, 7, 14].map((hour) => [4_500, hour])])
  })

  test('keeps that the owner was interrupted, and keeps perform paused in a copy', async () => {
    const { before, after } = await newApp()
    const copy = await using(before, async (home) => {
      await home.append([entryOf(1, { suspect: true })], changesOf({ allowsPerform: true }))
      await home.recordAttempt(1)
      return copyOf(after)
    })
    expect(await moveHome(join(copy.dataDir, 'home.sqlite'), copy)).toMatchObject({ isCopy: true })
    await using(copy, async (home) => {
      expect(home).toMatchObject({ interrupted: true, lastAttempted: { position: 1, attempts: 1 } })
      expect(await home.followUps.summary()).toMatchObject({ location: 'copy' })
    })
  })

  test('reports a batch that the database which becomes home has lost', async () => {
    const { before, move, urlOf } = await newApp()
    await using(before, (home) => write(home, 1))
    await onPostgres(
      urlOf('left'),
      'delete from headrace.headrace_branch',
      "delete from headrace.headrace_decision where gid like 'watermark%'",
    )
    const notices = collectEvents('headrace:notice')
    await move()
    expect(notices).toContainEqual(expect.objectContaining({ message: expect.stringContaining("'left' has lost its part") }))
  })

  test.for(['left', 'home'] as const)("lets no node run on the file or on a copy, after '%s' has become home", async (name) => {
    const { before, after, move } = await newApp(name)
    await using(before, (home) => write(home, 1))
    const copy = copyOf(before)
    await move()
    await expect(openHome(before)).rejects.toMatchObject({ code: 'home-moved', message: expect.stringContaining('Name that database') })
    expect(await chooseHome(before)).toBe(name === 'left' ? name : null)
    for (let start = 0; start < 3; start++) await expect(openHome(copy)).rejects.toMatchObject({ code: 'epoch-outdated' })
    await expect(planMove({ ...after, dataDir: copy.dataDir })).rejects.toThrow('is a copy from before the move')
  })

  test('replaces the unused home of a node that was started too early', async () => {
    const { before, after, move } = await newApp('home')
    await using(before, (home) => write(home, 1))
    await expect(openHome(after)).rejects.toMatchObject({
      code: 'database-claimed',
      message: expect.stringContaining('with headrace migrate.'),
    })
    await move()
    expect((await using(after, (home) => home.outcomes(['id-1']))).size).toBe(1)
  })

  test('is refused, and leaves the file as home, while a node runs or if an outcome is missing', async () => {
    const { before, after, move } = await newApp()
    const home = await openHome(before)
    onTestFinished(() => home.close())
    await fill(home, 1, 4_500)
    await expect(move()).rejects.toMatchObject({ code: 'data-in-use', message: expect.stringContaining('a running node') })
    await home.close()
    tamper(before.dataDir, 'home', 'delete from headrace_outcome where n = 2')
    await expect(move()).rejects.toMatchObject({ code: 'data-corrupt', message: expect.stringContaining('32 of its outcomes') })
    await expect(openHome(after)).rejects.toMatchObject({
      code: 'database-claimed',
      message: expect.stringContaining('run headrace migrate'),
    })
    await using(before, (again) => write(again, 5_000))
  })

  test("never moves another app's file, and never overwrites a home that has accepted a command", async () => {
    const { before, after, path, urlOf } = await newApp('home')
    await using(before, (home) => write(home, 1))
    expect(await planMove({ ...after, app: 'other' })).toEqual({ state: 'unproven', path })
    await expect(planMove({ ...after, app: 'other', file: path })).rejects.toThrow("is not the home of the app 'other'")
    const alone = { ...after, databases: after.databases.slice(2) }
    expect(await planMove(alone), 'the file belongs to other databases').toEqual({ state: 'unproven', path })
    await using(alone, (home) => fill(home, 1, 1))
    await expect(moveHome(path, after)).rejects.toThrow('already has another home')
    expect(await onPostgres(urlOf('home'), 'select position::int from headrace.headrace_home')).toEqual([{ position: 2 }])
  })
})
