import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { z } from 'zod'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase } from '../../../test/support/tables.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp, query, reject, table } from '../../entries/index.ts'
import { startHall, testLiveQueries } from '../../../test/support/owner/live/conformance.ts'

testLiveQueries('sqlite')

/** The first load of 'held' stops after its read, until the test releases it. */
async function startHeldLoad(read = ({ seat }: { seat: { count(where: object): unknown } }): unknown => seat.count({ event: 3 })) {
  const hall = await startHall('sqlite')
  const [hasRead, release] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  hall.reads.set('held', async (tables) => {
    const result = await read(tables)
    hasRead.resolve()
    await release.promise
    return result
  })
  const sell = (event: number) => hall.write(({ seat }) => seat.insert({ id: 100 + event, event }))
  return { ...hall, sell, hasRead: hasRead.promise, release: () => setImmediate(release.resolve) }
}

describe('a write during a load', () => {
  test('is seen by all callers after its acknowledgement, who share one more load', async () => {
    const { app, cached, loads, hasRead, release, sell } = await startHeldLoad()
    const early = app.query(cached, 'held')
    await hasRead
    await sell(3)
    const late = [app.query(cached, 'held'), app.query(cached, 'held')]
    release()
    expect(await Promise.all([early, ...late])).toEqual([0, 1, 1])
    expect(await app.query(cached, 'held')).toBe(1)
    expect(loads).toHaveLength(2)
  })

  test('costs nothing if it concerns other rows', async () => {
    const { app, cached, loads, hasRead, release, sell } = await startHeldLoad()
    const early = app.query(cached, 'held')
    await hasRead
    await sell(2)
    release()
    expect(await Promise.all([early, app.query(cached, 'held')])).toEqual([0, 0])
    expect(loads).toHaveLength(1)
  })

  test('reaches the watchers, and a later watcher never gets the earlier result', async () => {
    const { app, cached, hasRead, release, sell } = await startHeldLoad()
    const early = app.watch(cached, 'held')
    const first = early.next()
    await hasRead
    await sell(3)
    const late = app.watch(cached, 'held').next()
    release()
    expect([(await first).value, (await early.next()).value, (await late).value]).toEqual([0, 1, 1])
  })

  test('spares later callers the rejection of that load', async () => {
    const { app, cached, hasRead, release, sell } = await startHeldLoad(
      async ({ seat }) => (await seat.count({ event: 3 })) || reject('none'),
    )
    const early = app.query(cached, 'held').catch(({ code }) => code)
    await hasRead
    await sell(3)
    release()
    expect(await Promise.all([early, app.query(cached, 'held')])).toEqual(['query-rejected', 1])
  })
})

test('a call that has joined a hanging load gets a load of its own', async () => {
  const { handle } = await openDatabase('sqlite', 'create table note (id integer primary key)')
  const tables = { note: table<{ id: number }>(handle, 'note').key('id') }
  let loads = 0
  const load = () => (++loads > 1 ? 'second' : new Promise(() => {}))
  const slow = query('slow', { input: z.int(), live: true, tables, timeoutMs: 1_000, load })
  const app = await startForTest(defineApp({ name: 'notes', dataDir: temporaryFolder(), commands: [], queries: [slow] }))
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] })
  onTestFinished(() => void vi.useRealTimers())
  const first = app.query(slow, 1).catch(({ code }) => code)
  await vi.advanceTimersByTimeAsync(600)
  const second = app.query(slow, 1)
  await vi.advanceTimersByTimeAsync(600)
  expect(await Promise.all([first, second])).toEqual(['query-timeout', 'second'])
})

test('a write to one of 200 watched values causes one load', async () => {
  const { app, cached, reads, loads, write } = await startHall('sqlite')
  const watches = Array.from({ length: 200 }, (_, row) => {
    reads.set(String(row), ({ seat }) => seat.count({ event: 3, row_no: row }))
    return app.watch(cached, String(row))
  })
  await Promise.all(watches.map((watch) => watch.next()))
  loads.length = 0
  for (const row of [7, 8]) {
    await write(({ seat }) => seat.insert({ id: 100 + row, event: 3, row_no: row }))
    expect((await watches[row]?.next())?.value).toBe(1)
  }
  expect(loads).toEqual(['7', '8'])
})

test('more values than a batch or a load tracks still invalidate', async () => {
  const ids = (count: number) => Array.from({ length: count }, (_, index) => 1_000 + index)
  const reloadedBy = await (await startHall('sqlite')).watch({
    last: ({ seat }) => seat.get(9_999),
    many: async ({ seat }) =>
      Promise.all([0, 1, 2].map((part) => seat.count({ id: { in: ids(3_000).slice(part * 1_000, part * 1_000 + 1_000) } }))),
  })
  expect(await reloadedBy(({ seat }) => seat.insert({ id: 3_999 }))).toEqual(['many'])
  expect(await reloadedBy(({ seat }) => void ids(9_000).map((id) => seat.upsert({ id })))).toEqual(['last', 'many'])
})

describe('who shares a result', () => {
  async function start() {
    const { handle } = await openDatabase('sqlite', 'create table note (id integer primary key)')
    const state = { loads: 0, role: 'admin' }
    const common = { input: z.int(), tables: { note: table<{ id: number }>(handle, 'note').key('id') } }
    const caller = z.object({ id: z.string() }).transform(({ id }) => ({ id, role: state.role }))
    const own = query('own', {
      ...common,
      caller,
      live: true,
      load: (n, _, { tenant, caller }) => [++state.loads, n, tenant, caller.id, caller.role].join(),
    })
    const shared = query('shared', { ...common, caller, live: 'public', load: () => ++state.loads })
    const lookedUp = query('looked-up', {
      ...common,
      input: z.int().transform(async () => state.role),
      live: 'public',
      load: (role) => role,
    })
    const printed = query('printed', { ...common, input: z.int().transform(() => state.role), live: true, load: (role) => String(role) })
    // @ts-expect-error: a public query has no caller
    const prying = query('prying', { ...common, live: 'public', load: (_, __, { caller }) => caller })
    const nesting = query('nesting', { ...common, live: true, load: (): Promise<unknown> => app.query(shared, 1, { caller: { id: 'a' } }) })
    const app = await startForTest(
      defineApp({ name: 'notes', dataDir: temporaryFolder(), commands: [], queries: [own, shared, lookedUp, printed, prying, nesting] }),
    )
    return { app, state, own, shared, lookedUp, printed, prying, nesting }
  }

  test('live: true keeps one for each input, tenant and caller', async () => {
    const { app, own, state } = await start()
    const ask = (n: number, tenant: string, id: string) => app.query(own, n, { tenant, caller: { id } })
    const results = [await ask(1, 't', 'a'), await ask(1, 't', 'a'), await ask(2, 't', 'a'), await ask(1, 'u', 'a'), await ask(1, 't', 'b')]
    expect(results).toEqual(['1,1,t,a,admin', '1,1,t,a,admin', '2,2,t,a,admin', '3,1,u,a,admin', '4,1,t,b,admin'])
    state.role = 'guest'
    expect(await ask(1, 't', 'a')).toBe('5,1,t,a,guest')
  })

  test("live: 'public' keeps one for each input, still checks the caller, and hides the identity", async () => {
    const { app, shared, prying } = await start()
    const ask = (n: number, tenant: string, caller: unknown) => app.query(shared, n, { tenant, caller })
    expect([await ask(1, 't', { id: 'a' }), await ask(1, 'u', { id: 'b' }), await ask(2, 't', { id: 'a' })]).toEqual([1, 1, 2])
    await expect(ask(1, 't', {})).rejects.toMatchObject({ code: 'caller-refused' })
    await expect(app.query(prying, 1)).rejects.toThrow("Replace live: 'public' with live: true.")
  })

  test('a result is not kept for an input whose lookup has changed', async () => {
    const { app, lookedUp, printed, state } = await start()
    expect(await app.query(lookedUp, 1)).toBe('admin')
    state.role = 'guest'
    expect(await app.query(lookedUp, 1)).toBe('guest')
    for (const last of [0, 1]) {
      state.role = Buffer.alloc(64).fill(last, 63) as never
      expect(await app.query(lookedUp, 1)).toEqual(JSON.parse(JSON.stringify(state.role)))
    }
    for (const text of ['a=1', 'a=2']) {
      state.role = new URLSearchParams(text) as never
      expect(await app.query(printed, 1)).toBe(text)
    }
    state.role = new (class Document {})() as never
    await expect(app.query(lookedUp, 1)).rejects.toThrow('its asynchronous input schema must return plain data')
  })

  const withGetter = Object.defineProperty({}, 'role', { get: () => 'admin' })

  test.each([new (class Roles {})(), { list: [() => true] }, new Map([[1, withGetter]])])(
    'a caller that may hide state is refused: %#',
    async (role) => {
      const { app, state, own } = await start()
      state.role = role as never
      await expect(app.query(own, 1, { caller: { id: 'a' } })).rejects.toThrow('its caller schema must return plain data')
    },
  )

  test('a live query cannot call another query', async () => {
    const { app, nesting } = await start()
    await expect(app.query(nesting, 1)).rejects.toThrow("Query 'nesting' is live, so it cannot call query 'shared'.")
  })
})

describe('what cannot be live is refused', () => {
  const db = sqlite('db', { schema: 'create table note (id integer primary key); create view notes as select * from note' })
  const tables = { note: table<{ id: number }>(db, 'note').key('id') }

  test.each([
    [{ live: true }, 'needs the tables that it reads'],
    [{ live: true, tables, databases: { db } }, 'cannot see what its SQL reads'],
    [{ live: 'public', tables, key: () => 'k' }, 'Remove the key'],
    [{ live: 'private', tables }, `must be true, false or 'public', not "private"`],
  ])('a query: %#', (options, message) => {
    expect(() => query('q', { input: z.int(), load: () => 1, ...(options as object) })).toThrow(message)
  })

  test.each([
    [{ databases: { db }, writes: tables }, 'must be a list of tables'],
    [{ databases: { db }, writes: ['note'] }, 'must be a list of tables'],
    [{ writes: [tables.note] }, "does not use its database 'db'"],
  ])('a command: %#', (options, message) => {
    expect(() => command('c', { input: z.int(), key: () => 1, run: () => accept(), ...(options as object) })).toThrow(message)
  })

  test('a view, and a misspelled table in writes, at startup', async () => {
    const notes = table<{ id: number }>(db, 'notes', { readOnly: true }).key('id')
    const queries = [query('q', { input: z.int(), live: true, tables: { notes }, load: () => 1 })]
    const commands = [command('c', { input: z.int(), key: () => 1, databases: { db }, writes: [table(db, 'ntoe')], run: () => accept() })]
    await expect(startForTest(defineApp({ name: 'notes', dataDir: temporaryFolder(), commands, queries }))).rejects.toThrow(
      /'notes' .* is a view.*a key in place of live.*'ntoe' .* does not exist/,
    )
  })
})
