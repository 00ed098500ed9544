import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import {
  afterTest,
  codeOf,
  errorOf,
  collectEvents,
  nextEvent,
  createNotesApp,
  startForTest,
  stateOf,
  temporaryFolder,
} from '../../test/support/apps.ts'
import { memory } from '../entries/memory.ts'
import { sqlite } from '../entries/sqlite.ts'
import { accept, command, defineApp, HeadraceError, query } from '../entries/index.ts'

const put = command('thing.put', { input: z.object({ id: z.string() }), key: ({ id }) => id, run: () => accept() })

function refusal(action: () => unknown): { readonly code: string; readonly message: string } {
  try {
    action()
  } catch (error) {
    if (HeadraceError.is(error)) return error
    throw error
  }
  throw new Error('It was not refused.')
}

describe('an invalid app definition', () => {
  it('is refused for an unknown option, and the error suggests the nearest known name', () => {
    const { code, message } = refusal(() => defineApp({ name: 'a', commands: [put], batchComandsMax: 5 } as never))
    expect(code).toBe('option-unknown')
    expect(message).toContain("did you mean 'batchCommandsMax'?")
    expect(refusal(() => defineApp({ name: 'a', comands: [put] } as never)).message).toContain("did you mean 'commands'?")
  })

  it('is refused if its name or commands are missing or have the wrong type', () => {
    const wrong = [{ commands: [put] }, { name: 'a' }, { name: 'a', commands: put }, { name: 'a', commands: [undefined] }]
    for (const options of wrong) expect(refusal(() => defineApp(options as never)).code).toBe('app-invalid')
  })

  it('is refused for two commands or two queries with the same name', () => {
    expect(refusal(() => defineApp({ name: 'a', commands: [put, { ...put }] })).code).toBe('app-invalid')
    const getThing = query('thing.get', { input: z.object({}), load: () => 1 })
    expect(refusal(() => defineApp({ name: 'a', commands: [], queries: [getThing, { ...getThing }] })).message).toContain(
      "Two queries are named 'thing.get'",
    )
  })

  it('is refused for two databases with the same name, but not for one database that is used twice', () => {
    const one = sqlite('store')
    const other = sqlite('store')
    const using = (name: string, store: typeof one) =>
      command(name, { input: z.object({}), key: () => 'k', databases: { store }, run: () => accept() })
    expect(refusal(() => defineApp({ name: 'a', commands: [using('a.a', one), using('a.b', other)] })).code).toBe('app-invalid')
    expect(defineApp({ name: 'a', commands: [using('a.a', one), using('a.b', one)] }).kind).toBe('headrace-app')
  })

  it('is refused for an invalid app name', () => {
    for (const name of ['', 'Upper', 'with space', '-x', 'x'.repeat(65)])
      expect(refusal(() => defineApp({ name, commands: [] })).code).toBe('app-invalid')
  })

  it('is refused at startup for two databases in the same file', async () => {
    const dataDir = temporaryFolder()
    const databases = {
      a: sqlite('a', { file: join(dataDir, 'shared.sqlite') }),
      b: sqlite('b', { file: join(dataDir, '.', 'shared.sqlite') }),
    }
    const both = command('both.put', { input: z.object({}), key: () => 'k', databases, run: () => accept() })
    expect(await codeOf(defineApp({ name: 'a', commands: [both], home: databases.a, dataDir }).start())).toBe('app-invalid')
  })

  it('is refused for a home that is not one of its databases', () => {
    const [a, b, other] = [sqlite('a'), sqlite('b'), sqlite('other')]
    const both = command('both.put', { input: z.object({}), key: () => 'k', databases: { a, b }, run: () => accept() })
    expect(refusal(() => defineApp({ name: 'a', commands: [both], home: other })).code).toBe('app-invalid')
  })
})

describe('a data directory', () => {
  it("is locked by one app at a time, and a second app's error names the process that holds the lock", async () => {
    const n = createNotesApp()
    await startForTest(n.app)
    const other = createNotesApp({ dataDir: n.dataDir })
    const refused = await errorOf(other.app.start())
    expect(refused.code).toBe('data-in-use')
    expect(refused.message).toContain(`process ${process.pid}`)
    expect(await other.app.status()).toMatchObject({ state: 'failed', reason: refused.message })
    await n.app.stop()
    const third = createNotesApp({ dataDir: n.dataDir })
    await startForTest(third.app)
  })

  it('is refused with data-unreadable if it is a file or cannot be created', async () => {
    const folder = temporaryFolder()
    writeFileSync(join(folder, 'file'), '', { mode: 0o600 })
    expect(await codeOf(createNotesApp({ dataDir: join(folder, 'file') }).app.start())).toBe('data-unreadable')
    expect(await codeOf(createNotesApp({ dataDir: join(folder, 'file', 'below') }).app.start())).toBe('data-unreadable')
  })

  it('is created if it does not exist', async () => {
    const dataDir = join(temporaryFolder(), 'deep', 'below')
    const n = createNotesApp({ dataDir })
    await startForTest(n.app)
    await n.app.submit(n.run, { key: 'a', value: 1 })
    expect(n.effects()).toHaveLength(1)
  })
})

describe('a database', () => {
  const home = sqlite('main')
  const using = (store: ReturnType<typeof sqlite>) =>
    command('store.put', { input: z.object({}), key: () => 'k', databases: { home, store }, run: () => accept() })

  it.each([
    ['a table without a primary key', 'create table if not exists t (a text)', 'table-without-key'],
    [
      'a foreign key that is checked only at the end',
      'create table if not exists p (id integer primary key); create table if not exists c (id integer primary key, p integer references p (id) deferrable initially deferred)',
      'constraint-deferred',
    ],
    ['a schema that is not valid SQL', 'create tabel t (a)', 'sql-failed'],
  ])('with %s is refused at startup, and the error names the database', async (_what, schema, code) => {
    const dataDir = temporaryFolder()
    const refused = await errorOf(defineApp({ name: 'a', commands: [using(sqlite('store', { schema }))], home, dataDir }).start())
    expect(refused.code).toBe(code)
    expect(refused.message).toContain("'store'")
    // A second app can start in the same data directory, which proves that the failed start released the directory's lock.
    await startForTest(defineApp({ name: 'a', commands: [put], dataDir }))
  })

  it('may have a custom file path in a directory that does not exist yet', async () => {
    const dataDir = temporaryFolder()
    const file = join(dataDir, 'elsewhere', 'own.sqlite')
    const app = await startForTest(
      defineApp({
        name: 'a',
        commands: [using(sqlite('store', { file, schema: 'create table if not exists t (id integer primary key)' }))],
        home,
        dataDir,
      }),
    )
    expect(await app.submit(using(sqlite('store')), {})).toMatchObject({ status: 'committed' })
  })

  it('whose file is not a SQLite database is refused, and the error names the database', async () => {
    const dataDir = temporaryFolder()
    mkdirSync(dataDir, { recursive: true })
    writeFileSync(join(dataDir, 'store.sqlite'), 'this is a text, and a long one, that no database would begin with'.repeat(100), {
      mode: 0o600,
    })
    const refused = await errorOf(defineApp({ name: 'a', commands: [using(sqlite('store'))], home, dataDir }).start())
    expect(refused.code).toBe('data-corrupt')
    expect(refused.message).toContain("'store'")
  })
})

describe('an app, during its lifecycle,', () => {
  it('accepts no commands before it has started, and can be started only once', async () => {
    const n = createNotesApp()
    expect(await codeOf(n.app.submit(n.run, { key: 'a', value: 1 }))).toBe('app-not-started')
    expect(await n.app.status()).toMatchObject({ state: 'starting', counts: { waiting: 0 } })
    await startForTest(n.app)
    expect(await n.app.status()).toMatchObject({ state: 'ready', reason: null })
    expect(await codeOf(n.app.start())).toBe('app-invalid')
  })

  it('cannot be started after it was stopped', async () => {
    const { app } = createNotesApp()
    await app.stop()
    expect((await errorOf(app.start())).message).toContain('was already stopped')
    expect((await app.status()).state).not.toBe('ready')
  })

  it('reports that it is stopped, even if it was never started', async () => {
    const { app } = createNotesApp()
    await app.stop()
    expect((await app.status()).state).toBe('stopped')
  })

  it("refuses all requests with 'stopping' after it was stopped", async () => {
    const getThing = query('thing.get', { input: z.object({}), load: () => 1 })
    const app = await startForTest(defineApp({ name: 'a', commands: [put], queries: [getThing], dataDir: temporaryFolder() }))
    await app.stop()
    expect(await codeOf(app.submit(put, { id: 'x' }))).toBe('stopping')
    expect(await codeOf(app.query(getThing, {}))).toBe('stopping')
    expect(await codeOf(app.deadLetters.list())).toBe('stopping')
    expect(await codeOf(stateOf(app, 'thing.put', 'x'))).toBe('stopping')
    expect(await app.status()).toMatchObject({ state: 'stopped' })
  })

  it('stops even if home cannot be closed cleanly, and reports the reason', async () => {
    vi.useFakeTimers({ toFake: ['performance'] })
    afterTest(() => vi.useRealTimers())
    const n = createNotesApp()
    await startForTest(n.app)
    await n.app.submit(n.run, { key: 'a', value: 1 })
    vi.advanceTimersByTime(1_000)
    rmSync(join(n.dataDir, 'book.sqlite'))
    const notices = collectEvents('headrace:notice')
    await n.app.stop()
    expect(await n.app.status()).toMatchObject({ state: 'stopped' })
    expect(notices).toMatchObject([{ message: expect.stringContaining('deleted or replaced') }])
  })

  it('refuses a command that is still being validated when it stops, and does not apply it afterwards', async () => {
    const checked = Promise.withResolvers<boolean>()
    const requested = Promise.withResolvers<void>()
    const isKnown = (): Promise<boolean> => {
      requested.resolve()
      return checked.promise
    }
    const slow = command('thing.check', { input: z.object({ id: z.string().refine(isKnown) }), key: ({ id }) => id, run: () => accept() })
    const app = await startForTest(defineApp({ name: 'a', commands: [slow], dataDir: temporaryFolder() }))
    const result = codeOf(app.submit(slow, { id: 'x' }))
    await requested.promise
    await app.stop()
    expect(await result).toBe('stopping')
    const taken = collectEvents('headrace:admission')
    checked.resolve(true)
    for (let turn = 0; turn < 20; turn++) await new Promise(setImmediate)
    expect(taken).toEqual([])
  })

  it("returns a decided command's outcome while stopping, once the change is visible in every database", async () => {
    let isUnavailable = true
    const main = sqlite('main')
    const stock = memory('stock', {
      tables: { item: { key: 'id' } },
      fault: (call) => (isUnavailable && call === 'commitPrepared' ? 'lost-before' : null),
    })
    const buy = command('item.buy', {
      input: z.object({}),
      key: () => 'k',
      databases: { main, stock },
      async run({ id, databases }) {
        await databases.stock.insertMany('item', [{ id }])
        return accept()
      },
    })
    const app = await startForTest(defineApp({ name: 'a', home: main, commands: [buy], dataDir: temporaryFolder() }))
    const decided = nextEvent('headrace:batch')
    const result = app.submit(buy, {}).then(({ status }) => [status, stock.store.rows('item').length])
    await decided
    const stopped = app.stop()
    for (let turn = 0; turn < 20; turn++) await new Promise(setImmediate)
    isUnavailable = false
    expect(await result).toEqual(['committed', 1])
    await stopped
  })

  it('stays stopped when a handler finishes after the stop', async () => {
    const n = createNotesApp({ stopTimeoutMs: 20 })
    await startForTest(n.app)
    const held = codeOf(n.app.submit(n.pass, { gate: 'late' }))
    await n.gates.reached('late')
    await n.app.stop()
    expect(await held).toBe('stopping')
    const notices = collectEvents('headrace:notice')
    n.gates.open('late')
    for (let turn = 0; turn < 20; turn++) await new Promise(setImmediate)
    expect((await n.app.status()).state).toBe('stopped')
    expect(notices).toEqual([])
  })

  it("publishes diagnostic events for its recovery, its batches and each command's outcome", async () => {
    const recoveries = collectEvents('headrace:recovery')
    const batches = collectEvents('headrace:batch')
    const outcomes = collectEvents('headrace:outcome')
    const n = createNotesApp({ does: ({ value }) => (value < 0 ? 'reject' : 'accept') })
    await startForTest(n.app)
    await n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'x' })
    await n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'x' })
    await n.app.submit(n.run, { key: 'a', value: -1 })
    expect(recoveries).toEqual([{ app: 'notes', queued: 0, redone: 0, ms: expect.any(Number) }])
    expect(batches).toHaveLength(3)
    for (const batch of batches) expect(batch).toMatchObject({ app: 'notes', commands: 1, waitMs: expect.any(Number) })
    expect(outcomes).toMatchObject([
      { command: 'note.run', status: 'committed', code: null, repeated: false },
      { command: 'note.run', status: 'committed', code: null, repeated: true },
      { command: 'note.run', status: 'rejected', code: 'not-wanted', repeated: false },
    ])
  })
})
