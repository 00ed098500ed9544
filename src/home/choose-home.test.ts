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
import { accept, command, defineApp } from '../index.ts'
import { serverMissing } from '../dev-servers/binaries.ts'
import { newFolder } from './sqlite/test-support/homes.ts'
import { homesIn } from './sqlite/inspect.ts'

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

describe('an app that names no home', () => {
  test.for([
    [['a'], ['b', 'a', 'c'], 'a.sqlite'],
    [['a', 'b'], ['c', 'a', 'b'], 'home.sqlite'],
    [['a', 'b'], ['b'], 'home.sqlite'],
    [[], ['a'], 'home.sqlite'],
    [['a', 'home'], ['a', 'home', 'b'], 'home.sqlite'],
    [['a', 'b'], ['a', 'b', 'home'], 'home.sqlite'],
    [['journal'], ['a', 'journal'], 'journal.sqlite'],
  ] as const)('begins with %j, goes on with %j, and keeps %s', async ([first, then, home]) => {
    await mustKeep(first, then, home)
  })

  test.for([
    ['its home is no database of it any more', ['a'], ['a', 'b'], ['b', 'c'], /belongs to another home/],
    ['home.sqlite is that of another app', ['a', 'b'], ['a', 'b'], ['c', 'd'], /home of another app \(its databases: a, b\)/],
  ] as const)('is refused when %s', async ([, first, second, then, message]) => {
    const dataDir = newFolder()
    for (const files of [first, second]) await send(dataDir, files, 'one')
    await expect(send(dataDir, then, 'one', 'other')).rejects.toThrow(message)
    expect(await send(dataDir, second, 'one')).toBe(1)
  })

  test.for([[['a', 'b']], [['home']], [[]]])('has its only file as home beside the home.sqlite of an app with %j', async ([files = []]) => {
    const dataDir = newFolder()
    await send(dataDir, files, 'one')
    await send(dataDir, ['c'], 'two', 'other')
    expect(homes(dataDir)).toEqual(['c.sqlite', 'home.sqlite'])
  })

  test('keeps its home under another name, without databases too', async () => {
    const dataDir = newFolder()
    for (const id of ['one', 'two']) await send(dataDir, [], id)
    expect(await send(dataDir, [], 'two', 'renamed')).toBe(2)
  })

  test('takes no other home while home.sqlite cannot be read', async () => {
    const dataDir = newFolder()
    writeFileSync(join(dataDir, 'home.sqlite'), 'x'.repeat(4096))
    await expect(send(dataDir, ['a'], 'one')).rejects.toMatchObject({ code: 'data-corrupt' })
    expect(existsSync(join(dataDir, 'a.sqlite'))).toBe(false)
  })

  test('finishes the restore of its home', async () => {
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
  describe.skipIf(missing !== null)(`on servers${missing === null ? '' : ` (${missing})`}`, () => {
    async function server(name: string): Promise<ParticipantHandle> {
      const handle = postgres(name, { url: await newDatabase('postgres'), schema })
      const participant = await handle.connect()
      await participant.migrate()
      await participant.close()
      return handle
    }

    test('keeps home.sqlite when a file is added, also beside a database that is named home', async () => {
      const servers = [await server('home'), await server('other')]
      await mustKeep(servers, [...servers, 'a'], 'home.sqlite')
    })

    test('takes no home.sqlite of another app for a database of the same name, nor for want of a file', async () => {
      const dataDir = newFolder()
      await send(dataDir, [await server('main'), 'a', 'b'], 'one')
      expect(await send(dataDir, ['main'], 'two', 'second')).toBe(1)
      await expect(send(dataDir, [await server('left'), await server('right')], 'one', 'third')).rejects.toThrow('home of another app')
    })

    test('keeps home.sqlite when one PostgreSQL database is left, also under another name, and when that database is a new one', async () => {
      const left = await server('left')
      const dataDir = await mustKeep([left, await server('right')], [left], 'home.sqlite')
      expect(await send(dataDir, [left], 'two', 'renamed')).toBe(2)
      const warnings = captureWarnings(/^HEADRACE_LOST_BATCHES$/)
      expect(await send(dataDir, [await server('left')], 'two')).toBe(2)
      expect(warnings).toEqual([expect.stringContaining("Database 'left' has lost")])
    })

    test('keeps a home in PostgreSQL, which can have no other database', async () => {
      const [dataDir, left] = [newFolder(), await server('left')]
      for (const id of ['one', 'two']) await send(dataDir, [left], id)
      await expect(send(dataDir, [left, await server('right')], 'two')).rejects.toThrow("the app's home is inside it")
      expect(await send(dataDir, [left], 'two')).toBe(2)
    })
  })
})
