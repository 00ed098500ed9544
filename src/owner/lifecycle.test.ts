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
import { accept, command, defineApp, HeadraceError, query } from '../index.ts'
import { deferred } from '../std/async/deferred.ts'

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

describe('an app that is defined wrongly', () => {
  it('is refused for an option that does not exist, with the one that was meant', () => {
    const { code, message } = refusal(() => defineApp({ name: 'a', commands: [put], batchComandsMax: 5 } as never))
    expect(code).toBe('option-unknown')
    expect(message).toContain("did you mean 'batchCommandsMax'?")
    expect(refusal(() => defineApp({ name: 'a', comands: [put] } as never)).message).toContain("did you mean 'commands'?")
  })

  it('is refused for what is missing, or is something else', () => {
    const wrong = [{ commands: [put] }, { name: 'a' }, { name: 'a', commands: put }, { name: 'a', commands: [undefined] }]
    for (const options of wrong) expect(refusal(() => defineApp(options as never)).code).toBe('app-invalid')
  })

  it('is refused for two commands or two queries of one name', () => {
    expect(refusal(() => defineApp({ name: 'a', commands: [put, { ...put }] })).code).toBe('app-invalid')
    const getThing = query('thing.get', { input: z.object({}), load: () => 1 })
    expect(refusal(() => defineApp({ name: 'a', commands: [], queries: [getThing, { ...getThing }] })).message).toContain(
      "Two queries are named 'thing.get'",
    )
  })

  it('is refused for two databases of one name, and not for one that is used twice', () => {
    const one = sqlite('store')
    const other = sqlite('store')
    const using = (name: string, store: typeof one) =>
      command(name, { input: z.object({}), key: () => 'k', databases: { store }, run: () => accept() })
    expect(refusal(() => defineApp({ name: 'a', commands: [using('a.a', one), using('a.b', other)] })).code).toBe('app-invalid')
    expect(defineApp({ name: 'a', commands: [using('a.a', one), using('a.b', one)] }).kind).toBe('headrace-app')
  })

  it('is refused for a name that is none', () => {
    for (const name of ['', 'Upper', 'with space', '-x', 'x'.repeat(65)])
      expect(refusal(() => defineApp({ name, commands: [] })).code).toBe('app-invalid')
  })

  it('is refused for two databases in one file', async () => {
    const dataDir = temporaryFolder()
    const databases = {
      a: sqlite('a', { file: join(dataDir, 'shared.sqlite') }),
      b: sqlite('b', { file: join(dataDir, '.', 'shared.sqlite') }),
    }
    const both = command('both.put', { input: z.object({}), key: () => 'k', databases, run: () => accept() })
    expect(await codeOf(defineApp({ name: 'a', commands: [both], home: databases.a, dataDir }).start())).toBe('app-invalid')
  })

  it('is refused for a home that is none of its databases', () => {
    const [a, b, other] = [sqlite('a'), sqlite('b'), sqlite('other')]
    const both = command('both.put', { input: z.object({}), key: () => 'k', databases: { a, b }, run: () => accept() })
    expect(refusal(() => defineApp({ name: 'a', commands: [both], home: other })).code).toBe('app-invalid')
  })
})

describe('a data directory', () => {
  it('is owned by one app at a time; the other is told who has it, and can have it afterwards', async () => {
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

  it('that is a file, or cannot be made, is refused by name', async () => {
    const folder = temporaryFolder()
    writeFileSync(join(folder, 'file'), '', { mode: 0o600 })
    expect(await codeOf(createNotesApp({ dataDir: join(folder, 'file') }).app.start())).toBe('data-unreadable')
    expect(await codeOf(createNotesApp({ dataDir: join(folder, 'file', 'below') }).app.start())).toBe('data-unreadable')
  })

  it('is made when it is not there', async () => {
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
    ['a schema that is no SQL', 'create tabel t (a)', 'sql-failed'],
  ])('with %s is refused at start, by name', async (_what, schema, code) => {
    const dataDir = temporaryFolder()
    const refused = await errorOf(defineApp({ name: 'a', commands: [using(sqlite('store', { schema }))], home, dataDir }).start())
    expect(refused.code).toBe(code)
    expect(refused.message).toContain("'store'")
    // A second app can start in the same data directory, which proves that the failed start released the directory's lock.
    await startForTest(defineApp({ name: 'a', commands: [put], dataDir }))
  })

  it('may have a file of its own, and a folder that is not there yet', async () => {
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

  it('that is no database is refused by name', async () => {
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

describe('the life of an app', () => {
  it('takes nothing before its start, and starts once', async () => {
    const n = createNotesApp()
    expect(await codeOf(n.app.submit(n.run, { key: 'a', value: 1 }))).toBe('app-not-started')
    expect(await n.app.status()).toMatchObject({ state: 'starting', counts: { waiting: 0 } })
    await startForTest(n.app)
    expect(await n.app.status()).toMatchObject({ state: 'ready', reason: null })
    expect(await codeOf(n.app.start())).toBe('app-invalid')
  })

  it('cannot begin after its stop', async () => {
    const { app } = createNotesApp()
    await app.stop()
    expect((await errorOf(app.start())).message).toContain('was already stopped')
    expect((await app.status()).state).not.toBe('ready')
  })

  it('says that it is stopped, also when it never ran', async () => {
    const { app } = createNotesApp()
    await app.stop()
    expect((await app.status()).state).toBe('stopped')
  })

  it('answers nothing after its stop, and says why', async () => {
    const getThing = query('thing.get', { input: z.object({}), load: () => 1 })
    const app = await startForTest(defineApp({ name: 'a', commands: [put], queries: [getThing], dataDir: temporaryFolder() }))
    await app.stop()
    expect(await codeOf(app.submit(put, { id: 'x' }))).toBe('stopping')
    expect(await codeOf(app.query(getThing, {}))).toBe('stopping')
    expect(await codeOf(app.deadLetters.list())).toBe('stopping')
    expect(await codeOf(stateOf(app, 'thing.put', 'x'))).toBe('stopping')
    expect(await app.status()).toMatchObject({ state: 'stopped' })
  })

  it('stops even when home cannot be closed cleanly, and says why', async () => {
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

  it('refuses what a schema is still checking when it stops, and does not apply it afterwards', async () => {
    const checked = deferred<boolean>()
    const requested = deferred<void>()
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

  it('tells at its stop what is decided, once every database shows it', async () => {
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

  it('stays stopped when a handler that outlived the stop comes to its end', async () => {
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

  it('tells what recovery found, what was applied and what came of each command', async () => {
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
