import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import {
  afterTest,
  waitForOutcome,
  codeOf,
  errorOf,
  Gates,
  collectEvents,
  nextEvent,
  rowsOf,
  startForTest,
  stateOf,
  temporaryFolder,
} from '../../../test/support/apps.ts'
import { RemoteDatabase, withCommit } from '../../../test/support/server-homes.ts'
import { sqlite } from '../../entries/sqlite.ts'
import type { DecidingHome } from '../../home/contract.ts'
import { accept, type AnyQuery, type App, type AppOptions, command, defineApp, query, type RunContext } from '../../entries/index.ts'
import { HeadraceApp } from '../../process/headrace-app.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { QueryService } from './query-service.ts'

const store = sqlite('store', { schema: 'create table if not exists t (id text primary key not null, n integer not null)' })
const databases = { store }
const put = command('thing.put', {
  input: z.object({ id: z.string(), n: z.number() }),
  key: ({ id }) => id,
  databases,
  run: async ({ input, databases }) => accept(await databases.store.upsertMany('t', 'id', [input])),
})

async function appOf(queries: readonly AnyQuery[], options: AppOptions = {}): Promise<App> {
  return startForTest(defineApp({ name: 'asking', commands: [put], queries, dataDir: temporaryFolder(), ...options }))
}

describe('a query', () => {
  it('sees committed data, and no uncommitted data', async () => {
    const gates = new Gates()
    const slow = command('thing.slow', {
      input: z.object({ id: z.string() }),
      key: ({ id }) => id,
      databases,
      run: async ({ input, databases }) => {
        await databases.store.insertMany('t', [{ ...input, n: 99 }])
        await gates.pass('slow')
        return accept()
      },
    })
    const get = query('thing.get', {
      input: z.object({ id: z.string() }),
      databases,
      load: async ({ id }, { store }) => (await store.selectIn<{ n: number }>('t', 'id', [id]))[0]?.n ?? null,
    })
    const app = await startForTest(defineApp({ name: 'asking', commands: [put, slow], queries: [get], dataDir: temporaryFolder() }))
    await app.submit(put, { id: 'a', n: 1 })
    expect(await app.query(get, { id: 'a' })).toBe(1)
    const writing = app.submit(slow, { id: 'b' })
    await gates.reached('slow')
    expect(await app.query(get, { id: 'b' })).toBeNull()
    gates.open('slow')
    await writing
    expect(await app.query(get, { id: 'b' })).toBe(99)
    expect(await app.link.ask({ query: 'thing.get', tenant: 'default', caller: '', input: '{"id":"b"}' })).toBe('99')
  })

  it.each([
    ['insert into t values (1, 1)'],
    ['update t set n = 0'],
    ['delete from t'],
    ['/* harmless */ with x as (select 1) delete from t'],
  ])('cannot write: %s', async (text) => {
    const write = query('thing.write', {
      input: z.object({}),
      databases,
      load: (_input, { store }) => store.sql(Object.assign([text], { raw: [text] })),
    })
    const app = await appOf([write])
    await app.submit(put, { id: 'a', n: 1 })
    expect(await codeOf(app.query(write, {}))).toBe('statement-refused')
  })

  it('is refused if its input does not match the schema or its name is unknown', async () => {
    const get = query('thing.get', { input: z.object({ id: z.string() }), load: ({ id }) => id })
    const app = await appOf([get])
    expect(await codeOf(app.query(get, { id: 7 } as never))).toBe('input-invalid')
    const error = await errorOf(app.link.ask({ query: 'thing.got', tenant: 'default', caller: '', input: '{}' }))
    expect(error.code).toBe('query-unknown')
    expect(error.message).toContain("did you mean 'thing.get'?")
  })

  it('whose result cannot be serialized as JSON fails with a message that suggests a fix', async () => {
    const input = z.object({})
    const load = (): { n: bigint } => ({ n: 2n ** 64n })
    const huge = query('thing.huge', { input, load })
    const cached = query('thing.kept', { input, load, key: () => 'kept' })
    const app = await appOf([huge, cached])
    for (const each of [huge, cached]) {
      const error = await errorOf(app.query(each, {}))
      expect([error.code, error.message]).toEqual(['query-failed', expect.stringMatching(/JSON.*BigInt.*String\(\)/)])
    }
  })

  it('that throws reports its error, and does not affect later queries', async () => {
    const broken = query('query.broken', {
      input: z.object({}),
      load: () => {
        throw new Error('no')
      },
    })
    const bad = query('query.bad', { input: z.object({}), databases, load: (_input, { store }) => store.sql`select * from nowhere` })
    const app = await appOf([broken, bad])
    const events = collectEvents('headrace:query')
    expect(await codeOf(app.query(broken, {}))).toBe('query-failed')
    expect(await codeOf(app.query(bad, {}))).toBe('sql-failed')
    expect(events.map(({ ok }) => ok)).toEqual([false, false])
  })

  it.each([{}, { key: () => 'k' }])('that never finishes times out: %o', async (options) => {
    const hang = query('query.hang', { ...options, input: z.object({}), timeoutMs: 20, load: () => new Promise<never>(() => undefined) })
    const app = await appOf([hang])
    expect(await codeOf(app.query(hang, {}))).toBe('query-timeout')
  })

  it("reports the timeout of the app's own cache as it is", async () => {
    const load = () => Promise.reject(new HeadraceError('cache-load-timeout'))
    const own = query('query.own', { input: z.object({}), key: () => 'k', load })
    expect(await codeOf((await appOf([own])).query(own, {}))).toBe('cache-load-timeout')
  })

  it('also times out while it waits to learn which cached results are invalid', async () => {
    const cached = query('query.kept', { input: z.object({}), key: () => 'k', timeoutMs: 20, load: () => 1 })
    const { definition } = defineApp({ name: 'asking', commands: [put], queries: [cached] })
    const queries = new QueryService(definition, { load: async () => '1' }, () => new Promise(() => undefined))
    afterTest(() => queries.close())
    expect(await codeOf(queries.run({ query: 'query.kept', tenant: 'default', caller: '', input: '{}' }, undefined))).toBe('query-timeout')
  })

  it('above queriesMax is refused immediately, even if the caller of an earlier query has aborted', async () => {
    const gates = new Gates()
    const wait = query('query.wait', { input: z.object({ gate: z.string() }), load: ({ gate }) => gates.pass(gate) })
    const app = await appOf([wait], { queriesMax: 2 })
    const gone = new AbortController()
    const first = codeOf(app.query(wait, { gate: 'a' }, { signal: gone.signal }))
    const second = app.query(wait, { gate: 'b' })
    await Promise.all([gates.reached('a'), gates.reached('b')])
    expect(await codeOf(app.query(wait, { gate: 'c' }))).toBe('overloaded')
    gone.abort()
    expect(await first).toBe('wait-aborted')
    // The aborted query is still running, so it still counts toward `queriesMax`.
    expect(await codeOf(app.query(wait, { gate: 'c' }))).toBe('overloaded')
    gates.open('a')
    gates.open('b')
    gates.open('c')
    await second
    expect(await codeOf(app.query(wait, { gate: 'c' }))).toBe('nothing')
  })
})

describe('a caller whose signal aborted before its query began', () => {
  it('gets wait-aborted immediately, and a later failure of the query causes no unhandled rejection', async () => {
    const gates = new Gates()
    const fails = query('query.fails', {
      input: z.object({}),
      load: async () => {
        await gates.pass('fail')
        throw new Error('later')
      },
    })
    const app = await appOf([fails])
    const events = collectEvents('headrace:query')
    expect(await codeOf(app.query(fails, {}, { signal: AbortSignal.abort() }))).toBe('wait-aborted')
    gates.open('fail')
    while (events.length === 0) await new Promise(setImmediate)
  })
})

describe('a query with a key', () => {
  it('is cached although key() sorts its input, and load changes it', async () => {
    let loads = 0
    const last = query('last', { input: z.array(z.string()), key: (ids) => ids.sort().join(), load: (ids) => `${ids.pop()} ${++loads}` })
    const app = await appOf([last])
    expect([await app.query(last, ['b', 'a']), await app.query(last, ['a', 'b'])]).toEqual(['b 1', 'b 1'])
  })

  it.each([
    ['reverses', (labels: string[]) => labels.reverse().join()],
    ['shortens', (labels: string[]) => String(labels.shift())],
  ])('is neither cached nor watched if key() %s its input', async (_, key) => {
    const host = query('host', { input: z.array(z.string()), key, load: (labels) => labels })
    const [app, labels] = [await appOf([host]), ['a', 'a', 'b']]
    expect(await app.query(host, labels)).toEqual(labels)
    expect((await errorOf(app.watch(host, labels).next())).message).toContain('let it change a copy')
  })

  it('is not cached if the app changes a looked-up argument while it loads', async () => {
    const ann = { team: 'red' }
    const team = query('team', {
      input: z.string().transform((name) => (name === 'ann' ? ann : { team: 'red' })),
      key: (user) => user.team,
      load(user) {
        ann.team = 'blue'
        return user.team
      },
    })
    const app = await appOf([team])
    expect([await app.query(team, 'ann'), await app.query(team, 'bob')]).toEqual(['blue', 'red'])
  })

  describe('whose caller schema looks up a team that changes', () => {
    const [ann, bob] = [{ caller: 'ann' }, { caller: 'bob' }]
    async function teamApp(teamOfAnn: () => string) {
      let version = 0
      const note = query('note', {
        input: z.object({}),
        caller: z
          .string()
          .transform(async (user) => (user === 'ann' ? teamOfAnn() : 'red'))
          .pipe(z.string().min(1)),
        key: (_, { caller }) => caller,
        load: (_, __, { caller }) => (caller === 'closed' ? Promise.reject(new Error(caller)) : `${caller} ${version}`),
      })
      const edit = command('edit', { input: z.object({}), key: () => 'red', invalidates: () => ['red'], run: () => accept(++version) })
      return { app: await appOf([note], { commands: [edit] } as AppOptions), note, edit }
    }

    it("never caches or shares the new team's result under the old team's key", async () => {
      let lookups = 0
      const { app, note } = await teamApp(() => (lookups++ === 0 ? 'red' : 'blue'))
      expect(await Promise.all([app.query(note, {}, ann), app.query(note, {}, bob)])).toEqual(['blue 0', 'red 0'])
      expect(await app.query(note, {}, bob)).toBe('red 0')
    })

    it("never shares the new team's error", async () => {
      let lookups = 0
      const { app, note } = await teamApp(() => (lookups++ === 0 ? 'red' : 'closed'))
      expect(await Promise.all([codeOf(app.query(note, {}, ann)), app.query(note, {}, bob)])).toEqual(['query-failed', 'red 0'])
    })

    it.each([
      ['caller-refused', () => ''],
      ['handler-failed', () => expect.unreachable()],
    ])('gives %s only to the caller whose lookup fails, although another caller shares the load', async (code, lookUp) => {
      let lookups = 0
      const { app, note } = await teamApp(() => (lookups++ === 0 ? 'red' : lookUp()))
      expect(await Promise.all([codeOf(app.query(note, {}, ann)), app.query(note, {}, bob)])).toEqual([code, 'red 0'])
    })

    it("never ends a stream with the error of another watcher's lookup", async () => {
      let lookups = 0
      const { app, note } = await teamApp(() => (lookups++ === 0 ? 'red' : expect.unreachable()))
      const [, ofBob] = await Promise.all([ann, bob].map((from) => errorOf(app.watch(note, {}, from).next())))
      expect(ofBob?.message).toBe("A schema or key() of query 'note' failed for one of its watchers.")
    })

    it("never sends the new team's result to the old team's watchers", async () => {
      let team = 'red'
      const { app, note, edit } = await teamApp(() => team)
      const [ofAnn, ofBob] = [app.watch(note, {}, ann), app.watch(note, {}, bob)]
      expect([(await ofAnn.next()).value, (await ofBob.next()).value]).toEqual(['red 0', 'red 0'])
      // The poll that waits for the next result is sent in Ann's name.
      await pause(50)
      team = 'blue'
      await app.submit(edit, {})
      expect([(await ofBob.next()).value, (await ofAnn.next()).value]).toEqual(['red 1', 'blue 1'])
    })
  })

  it.each([[''], ['x'.repeat(513)], [7 as never]])(
    'cannot have the key %j, so a command that invalidates it fails and writes nothing',
    async (key) => {
      const input = z.object({ id: z.string(), n: z.number() })
      const run = async ({ input: row, databases: { store } }: RunContext<z.infer<typeof input>, typeof databases>) => {
        await store.insertMany('t', [row])
        return accept(null, { invalidates: [key] })
      }
      const bad = command('thing.bad', { input, key: ({ id }) => id, databases, run })
      const dataDir = temporaryFolder()
      const app = await startForTest(defineApp({ name: 'asking', commands: [bad, put], dataDir }))
      expect(await app.submit(bad, { id: 'a', n: 1 })).toMatchObject({ status: 'failed', code: 'cache-key-invalid' })
      expect(await app.submit(put, { id: 'b', n: 2 })).toMatchObject({ status: 'committed' })
      expect(rowsOf(join(dataDir, 'store.sqlite'), 'select id from t')).toEqual([{ id: 'b' }])
    },
  )

  it('is also invalidated by keys that the decision returns', async () => {
    const unread = query('room.unread', {
      input: z.object({ member: z.string() }),
      key: ({ member }) => `unread:${member}`,
      databases,
      load: async ({ member }, { store }) => (await store.selectIn<{ n: number }>('t', 'id', [member]))[0]?.n ?? 0,
    })
    const members = ['ann', 'bob']
    const say = command('room.say', {
      input: z.object({}),
      key: () => 'room',
      databases,
      run: async ({ databases: { store } }) => {
        await store.upsertMany(
          't',
          'id',
          members.map((id) => ({ id, n: 1 })),
          { add: ['n'] },
        )
        return accept(null, { invalidates: members.map((id) => `unread:${id}`) })
      },
    })
    const announce = command('room.tell', {
      input: z.object({}),
      key: () => 'room',
      databases,
      load: () => ({ members }),
      decide: (state) => accept(null, { invalidates: state.members.map((id) => `unread:${id}`) }),
      save: async (state, _accepted, { store }) => {
        await store.addMany(
          't',
          'id',
          state.members.map((id) => ({ id, n: 1 })),
        )
      },
    })
    const app = await startForTest(defineApp({ name: 'room', commands: [say, announce], queries: [unread], dataDir: temporaryFolder() }))
    const seen = (): Promise<number[]> => Promise.all(members.map((member) => app.query(unread, { member })))
    const counts = [await seen()]
    for (const each of [say, announce, say]) {
      await app.submit(each, {})
      counts.push(await seen())
    }
    expect(counts).toEqual([
      [0, 0],
      [1, 1],
      [2, 2],
      [3, 3],
    ])
  })

  it('is loaded once, and cached until a command invalidates its key', async () => {
    let loads = 0
    const cached = query('thing.cached', {
      input: z.object({ id: z.string() }),
      key: ({ id }) => `thing:${id}`,
      databases,
      load: async ({ id }, { store }) => {
        loads += 1
        return (await store.selectIn<{ n: number }>('t', 'id', [id]))[0]?.n ?? null
      },
    })
    const change = command('thing.change', {
      input: z.object({ id: z.string(), n: z.number() }),
      key: ({ id }) => id,
      databases,
      invalidates: ({ id }) => [`thing:${id}`],
      run: async ({ input, databases }) => accept(await databases.store.upsertMany('t', 'id', [input])),
    })
    const app = await startForTest(defineApp({ name: 'asking', commands: [change], queries: [cached], dataDir: temporaryFolder() }))
    for (let n = 1; n <= 20; n++) {
      await app.submit(change, { id: 'a', n })
      // A query must never return a result that is older than the write that was just acknowledged.
      expect(await Promise.all([app.query(cached, { id: 'a' }), app.query(cached, { id: 'a' })])).toEqual([n, n])
    }
    expect(loads).toBe(20)
    expect(await app.query(cached, { id: 'a' })).toBe(20)
    expect(loads).toBe(20)
  })

  it('is not cached if it was loaded before a commit was visible in every database', async () => {
    const remote = new RemoteDatabase('stock')
    const stock = remote.handle
    const change = command('item.change', {
      input: z.object({ n: z.number() }),
      key: () => 'a',
      databases: { store, stock },
      invalidates: () => ['item'],
      run: async ({ input, databases }) => {
        const rows = [{ id: 'a', ...input }]
        await databases.store.upsertMany('t', 'id', rows)
        await databases.stock.upsertMany('item', 'id', rows)
        return accept()
      },
    })
    const get = query('item.get', {
      input: z.object({}),
      key: () => 'item',
      databases: { stock },
      load: async (_input, { stock }) => (await stock.selectIn<{ n: number }>('item', 'id', ['a']))[0]?.n,
    })
    const app = await startForTest(
      defineApp({ name: 'asking', commands: [change], queries: [get], home: store, dataDir: temporaryFolder() }),
    )
    await app.submit(change, { n: 1 })
    remote.fault = (call) => (call === 'commitPrepared' ? 'lost-before' : null)
    const decided = nextEvent('headrace:batch')
    const second = app.submit(change, { n: 2 })
    await decided
    expect(await app.query(get, {})).toBe(1)
    remote.fault = () => null
    await second
    expect(await app.query(get, {})).toBe(2)
  })

  it('is invalidated before any caller gets the outcome, including a caller that only looks up the id', async () => {
    const change = command('thing.change', {
      input: z.object({ id: z.string(), n: z.number() }),
      key: ({ id }) => id,
      databases,
      invalidates: () => ['thing'],
      run: async ({ input, databases }) => accept(await databases.store.upsertMany('t', 'id', [input])),
    })
    const get = query('thing.get', {
      input: z.object({}),
      key: () => 'thing',
      databases,
      load: async (_input, { store }) => (await store.selectIn<{ n: number }>('t', 'id', ['a']))[0]?.n,
    })
    const { definition } = defineApp({ name: 'asking', commands: [change], queries: [get], dataDir: temporaryFolder() })
    const gates = new Gates()
    // Delay the response to the commit, so that home has committed but the owner does not know it yet.
    const slowly = withCommit(async (batch, record) => {
      const committed = await batch.commit(record)
      if (record.position > 1) await gates.pass('answer')
      return committed
    })
    const app = await startForTest(
      new HeadraceApp(definition, { wrapOpenHome: (open) => async (options) => slowly((await open(options)) as DecidingHome) }),
    )
    await app.submit(change, { id: 'a', n: 1 })
    expect(await app.query(get, {})).toBe(1)
    const second = app.submit(change, { id: 'a', n: 2 }, { id: 'second' })
    await gates.reached('answer')
    expect(await stateOf(app, 'thing.change', 'second')).toEqual({ state: 'pending' })
    const pending = waitForOutcome(app, 'thing.change', 'second', new AbortController().signal)
    gates.open('answer')
    expect([(await second).status, (await pending).status]).toEqual(['committed', 'committed'])
    expect(await app.query(get, {})).toBe(2)
  })
})
