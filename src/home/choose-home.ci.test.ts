import { existsSync, renameSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { captureWarnings } from '../../test/support/warnings.ts'
import type { DatabaseHandle } from '../databases/contract.ts'
import type { ParticipantHandle } from '../databases/participant-contract.ts'
import { postgres } from '../databases/postgres/database.ts'
import { sqlite } from '../databases/sqlite/database.ts'
import { accept, command, defineApp } from '../entries/index.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { newFolder } from '../../test/support/home/sqlite/homes.ts'
import { homesIn } from './sqlite/read-only-home.ts'

const schema = 'create table if not exists item (position bigint primary key not null)'

/** Starts an app without the `home` option, submits one command, and returns the position of the command's outcome. */
async function send(dataDir: string, handles: readonly (string | DatabaseHandle)[], id: string, name = 'unit'): Promise<number> {
  const databases = Object.fromEntries(handles.map((each, at) => [at, typeof each === 'string' ? sqlite(each, { schema }) : each]))
  const put = command('item.put', {
    input: z.null(),
    key: () => 'k',
    databases,
    async run({ position, databases }) {
      for (const database of Object.values(databases)) await database.insertMany('item', [{ position }])
      return accept()
    },
  })
  const app = defineApp({ name, commands: [put], dataDir, handlerTimeoutMs: 30_000 })
  try {
    await app.start()
    const outcome = await app.submit(put, null, { id })
    expect(outcome.status).toBe('committed')
    return outcome.position
  } finally {
    await app.stop()
  }
}

const homes = (dataDir: string): string[] => homesIn(dataDir).map((path) => basename(path))

async function mustKeep(first: Parameters<typeof send>[1], then: Parameters<typeof send>[1], home: string): Promise<string> {
  const dataDir = newFolder()
  expect([await send(dataDir, first, 'one'), await send(dataDir, first, 'two')]).toEqual([1, 2])
  expect(await send(dataDir, then, 'two')).toBe(2)
  expect(await send(dataDir, then, 'three')).toBeGreaterThan(2)
  expect(homes(dataDir)).toEqual([home])
  return dataDir
}

describe('an app without the home option', () => {
  test.for([
    [['a'], ['b', 'a', 'c'], 'a.sqlite'],
    [['a', 'b'], ['c', 'a', 'b'], 'home.sqlite'],
    [['a', 'b'], ['b'], 'home.sqlite'],
    [[], ['a'], 'home.sqlite'],
    [['a', 'home'], ['a', 'home', 'b'], 'home.sqlite'],
    [['a', 'b'], ['a', 'b', 'home'], 'home.sqlite'],
    [['journal'], ['a', 'journal'], 'journal.sqlite'],
  ] as const)('starts with the databases %j, changes them to %j, and keeps %s as home', async ([first, then, home]) => {
    await mustKeep(first, then, home)
  })

  test.for([
    ['its home is no longer one of its databases', ['a'], ['a', 'b'], ['b', 'c'], /belongs to another home/],
    ['home.sqlite belongs to another app', ['a', 'b'], ['a', 'b'], ['c', 'd'], /home of another app \(its databases: a, b\)/],
  ] as const)('fails to start when %s', async ([, first, second, then, message]) => {
    const dataDir = newFolder()
    for (const files of [first, second]) await send(dataDir, files, 'one')
    await expect(send(dataDir, then, 'one', 'other')).rejects.toThrow(message)
    expect(await send(dataDir, second, 'one')).toBe(1)
  })

  test.for([[['a', 'b']], [['home']], [[]]])(
    'uses its only file as home when the folder has the home.sqlite of another app with the databases %j',
    async ([files = []]) => {
      const dataDir = newFolder()
      await send(dataDir, files, 'one')
      await send(dataDir, ['c'], 'two', 'other')
      expect(homes(dataDir)).toEqual(['c.sqlite', 'home.sqlite'])
    },
  )

  test('keeps its home after the app is renamed, even if it has no databases', async () => {
    const dataDir = newFolder()
    for (const id of ['one', 'two']) await send(dataDir, [], id)
    expect(await send(dataDir, [], 'two', 'renamed')).toBe(2)
  })

  test('does not choose another home while home.sqlite is unreadable', async () => {
    const dataDir = newFolder()
    writeFileSync(join(dataDir, 'home.sqlite'), 'x'.repeat(4096))
    await expect(send(dataDir, ['a'], 'one')).rejects.toMatchObject({ code: 'data-corrupt' })
    expect(existsSync(join(dataDir, 'a.sqlite'))).toBe(false)
  })

  test('completes an interrupted restore of its home', async () => {
    const dataDir = newFolder()
    for (const [files, id] of [
      [['a'], 'one'],
      [['a', 'b'], 'two'],
    ] as const)
      await send(dataDir, files, id)
    const replaced = ['b', 'a'].map((name) => ({ fresh: `${name}.sqlite.restored`, path: `${name}.sqlite` }))
    for (const { fresh, path } of replaced) renameSync(join(dataDir, path), join(dataDir, fresh))
    writeFileSync(join(dataDir, 'a.sqlite.restore'), JSON.stringify(replaced))
    expect(await send(dataDir, ['a', 'b'], 'two')).toBe(2)
  })

  const missing = serverMissing('postgres')
  describe.skipIf(missing !== null)(`with database servers${missing === null ? '' : ` (${missing})`}`, () => {
    async function server(name: string): Promise<ParticipantHandle> {
      const handle = postgres(name, { url: await newDatabase('postgres'), schema })
      const participant = await handle.connect()
      await participant.migrate()
      await participant.close()
      return handle
    }

    test('keeps home.sqlite when a SQLite file is added, even if a server database is named home', async () => {
      const servers = [await server('home'), await server('other')]
      await mustKeep(servers, [...servers, 'a'], 'home.sqlite')
    })

    test("does not use another app's home.sqlite because a database name matches, or because it has no SQLite file", async () => {
      const dataDir = newFolder()
      await send(dataDir, [await server('main'), 'a', 'b'], 'one')
      expect(await send(dataDir, ['main'], 'two', 'second')).toBe(1)
      await expect(send(dataDir, [await server('left'), await server('right')], 'one', 'third')).rejects.toThrow('home of another app')
    })

    test('keeps home.sqlite when only one PostgreSQL database remains, even if the app is renamed or the database is new', async () => {
      const left = await server('left')
      const dataDir = await mustKeep([left, await server('right')], [left], 'home.sqlite')
      expect(await send(dataDir, [left], 'two', 'renamed')).toBe(2)
      const warnings = captureWarnings(/^HEADRACE_LOST_BATCHES$/)
      expect(await send(dataDir, [await server('left')], 'two')).toBe(2)
      expect(warnings).toEqual([expect.stringContaining("Database 'left' has lost")])
    })

    test('keeps a home in PostgreSQL when a server is added, and refuses to start with a SQLite file', async () => {
      const [dataDir, left] = [newFolder(), await server('left')]
      for (const id of ['one', 'two']) await send(dataDir, [left], id)
      const both = [await server('right'), left]
      const refused = postgres('left', { url: String(left.options['url']).replace(/\/\/[^@]*@/, '//nobody@') })
      await expect(send(dataDir, [both[0] as DatabaseHandle, refused], 'two')).rejects.toMatchObject({ code: 'engine-refused' })
      expect([await send(dataDir, both, 'two'), homes(dataDir)]).toEqual([2, []])
      expect(await send(dataDir, both, 'three')).toBeGreaterThan(2)
      await expect(send(dataDir, [left, 'a'], 'two')).rejects.toMatchObject({ code: 'database-claimed' })
    })
  })
})
