/**
 * Tests the guarantees of `createTestApp`: test apps share no state, leave no files behind, and let a test inspect
 * rows, events and outcomes.
 */
import { existsSync, readdirSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, expect, test, vi } from 'vitest'
import { z } from 'zod'
import { errorOf, temporaryFolder } from '../../../test/support/apps.ts'
import { refusingAddress } from '../../../test/support/refusing-address.ts'
import { mysql } from '../../entries/mysql.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { type App, accept, command, type DatabaseHandle, defineApp, reject, table } from '../../entries/index.ts'
import { createTestApp, type TestApp } from './test-app.ts'

const put = (notes: DatabaseHandle) =>
  command('note.put', {
    input: z.object({ id: z.string(), does: z.enum(['keep', 'refuse', 'fail']) }),
    key: ({ id }) => id,
    databases: { notes },
    async run({ input, acceptedAt, databases: { notes } }) {
      await notes.insertMany('note', [{ id: input.id, at: acceptedAt }])
      if (input.does === 'fail') throw new Error('no')
      const emit = [{ topic: 'notes', message: { id: input.id }, headers: { kind: 'new' } }]
      return input.does === 'refuse' ? reject('not-wanted') : accept(null, { emit })
    },
  })

async function withTestApp(app: App, use: (test: TestApp) => Promise<void>): Promise<void> {
  const test = await createTestApp(app, { now: () => 42 })
  try {
    await use(test)
  } finally {
    await test.stop()
  }
}

describe('a test app', () => {
  const file = join(tmpdir(), 'headrace-never-made', 'notes.sqlite')
  const notes = sqlite('notes', { file, schema: ['create table note (id text primary key not null, at integer not null)'] })
  const command = put(notes)
  const app = defineApp({ name: 'notes', commands: [command], events: { topics: { notes: {} } } })

  test('exposes rows, events and outcomes, including those of a failed command, and uses the given clock', async () => {
    await withTestApp(app, async (test) => {
      await test.submit(command, { id: 'a', does: 'keep' })
      await test.submit(command, { id: 'b', does: 'refuse' })
      expect(await test.submit(command, { id: 'c', does: 'fail' })).toMatchObject({ status: 'failed' })
      expect(test.outcomes.map(({ status }) => status)).toEqual(['committed', 'rejected', 'failed'])
      expect(test.events).toEqual([{ topic: 'notes', key: 'a', message: { id: 'a' }, headers: { kind: 'new' } }])
      expect(await test.database(notes).sql`select * from note`).toEqual([{ id: 'a', at: 42 }])
      expect(await test.deadLetters.list()).toMatchObject([{ key: 'c' }])
    })
  })

  test('writes none of the rows of a call that fails', async () => {
    await withTestApp(app, async (test) => {
      const rows = ['a', 'b', 'a'].map((id) => ({ id, at: 1 }))
      await expect(test.database(notes).insertMany('note', rows, { returning: ['id'] })).rejects.toMatchObject({ code: 'sql-failed' })
      expect(await test.database(notes).sql`select id from note`).toEqual([])
    })
  })

  test('refuses database access after it has stopped', async () => {
    const test = await createTestApp(app)
    const before = test.database(notes)
    await test.stop()
    expect(() => test.database(notes)).toThrow(expect.objectContaining({ code: 'stopping' }))
    await expect(before.sql`select * from note`).rejects.toMatchObject({ code: 'stopping' })
  })

  test('starts empty, shares nothing with other test apps of the same definition, and leaves no files behind', async ({
    onTestFinished,
  }) => {
    const folder = temporaryFolder()
    vi.stubEnv('TMPDIR', folder)
    onTestFinished(() => void vi.unstubAllEnvs())
    await withTestApp(app, (one) =>
      withTestApp(app, async (other) => {
        await one.submit(command, { id: 'a', does: 'keep' }, { id: 'same' })
        expect(await other.submit(command, { id: 'b', does: 'keep' }, { id: 'same' })).toMatchObject({ position: 1 })
        expect(await other.database(notes).sql`select id from note`).toEqual([{ id: 'b' }])
      }),
    )
    expect(readdirSync(folder)).toEqual([])
    expect(existsSync(file)).toBe(false)
    expect(await app.status()).toMatchObject({ state: 'starting' })
  })
})

describe.each([
  ['postgres', postgres],
  ['mysql', mysql],
] as const)('an app with a %s database whose URL is unset', (engine, declare) => {
  const define = (): App => defineApp({ name: 'remote', commands: [put(declare('notes', { url: undefined }))] })

  test('can be defined, but does not start', async () => {
    const error = await errorOf(define().start({ dataDir: temporaryFolder() }))
    expect(error).toMatchObject({ code: 'option-invalid', message: expect.stringContaining("'notes' needs either a url") })
  })

  test.each([
    ['no server', undefined, 'option-invalid', `{ servers: { ${engine}: url } }`],
    ['an unset server', { [engine]: undefined }, 'option-invalid', `{ servers: { ${engine}: url } }`],
    ['a URL in place of the object', `${engine}://${refusingAddress}`, 'option-invalid', 'must be an object'],
    ['a misspelt engine', { [`${engine}l`]: '' }, 'option-unknown', `'${engine}'`],
    ['an invalid URL', { [engine]: 'nonsense' }, 'option-invalid', `servers.${engine}`],
    ['an unreachable server', { [engine]: `${engine}://${refusingAddress}` }, 'engine-unavailable', refusingAddress],
  ])('is refused by createTestApp with %s', async (_what, servers, code, cause) => {
    const error = await errorOf(createTestApp(define(), { servers: servers as never }))
    expect(error).toMatchObject({ code, message: expect.stringContaining(cause) })
  })
})

test('a test app replaces several server databases with SQLite files if onSqlite is set', async ({ onTestFinished }) => {
  const on = (name: string) =>
    postgres(name, { url: `postgres://${refusingAddress}/${name}`, schema: 'create table t (id text primary key not null)' })
  const databases = { a: on('a'), b: on('b') }
  const both = command('both.put', {
    input: z.string(),
    key: (id) => id,
    databases,
    run: async ({ input, databases: { a, b } }) =>
      accept((await a.insertMany('t', [{ id: input }])) + (await b.insertMany('t', [{ id: input }]))),
  })
  const app = await createTestApp(defineApp({ name: 'remote', commands: [both] }), { onSqlite: true })
  onTestFinished(() => app.stop())
  expect(await app.submit(both, 'x')).toMatchObject({ status: 'committed', result: 2 })
  expect(await app.database(databases.b).sql`select id from t`).toEqual([{ id: 'x' }])
})

test('a test app runs a table command for a server database on SQLite', async () => {
  const schema = 'create table post (id text primary key not null, likes integer not null)'
  const server = postgres('social', { url: `postgres://${refusingAddress}/social`, schema })
  const like = command('post.like', {
    input: z.object({ id: z.string() }),
    key: ({ id }) => id,
    tables: { posts: table<{ id: string; likes: number }>(server, 'post').key('id') },
    async run({ input: { id }, tables: { posts } }) {
      posts.upsert({ id, likes: 1 }, { add: ['likes'] })
      return accept((await posts.get(id))?.likes)
    },
  })
  const app = await createTestApp(defineApp({ name: 'social', commands: [like] }), { onSqlite: true })
  try {
    const outcomes = await Promise.all([1, 2, 3].map(() => app.submit(like, { id: 'a' })))
    expect(outcomes).toMatchObject([{ result: 1 }, { result: 2 }, { result: 3 }])
  } finally {
    await app.stop()
  }
})
