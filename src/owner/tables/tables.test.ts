/** Tests commands that declare `tables` on SQLite, and the behaviour that does not depend on the database engine. */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { afterTest, collectEvents, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { DatabaseMethods } from '../../databases/sqlite/methods/database-methods.ts'
import { accept, command, defineApp, table } from '../../entries/index.ts'
import { BatchHeartbeat } from '../batch/heartbeat.ts'
import { count, type Item, items, startItems, tablesOn } from '../../../test/support/owner/tables/conformance.ts'
import { viewsOn } from '../../../test/support/owner/tables/view-conformance.ts'

describe('on SQLite', () => {
  tablesOn('sqlite')
  viewsOn('sqlite')
})

/** Returns a function that lists the statements that were run on the app's tables since that function was last called. */
function statements(): () => string[] {
  const run = vi.spyOn(DatabaseMethods.prototype, 'run')
  afterTest(() => run.mockRestore())
  return () => run.mock.calls.splice(0).flatMap(([call]) => (call.method === 'sql' ? [] : [`${call.method} ${call.table}`]))
}

describe('a segment', () => {
  it('needs one read and one write per table, regardless of the names and keys of its commands', async () => {
    const { handle } = await openDatabase('sqlite', `${items}; create table line (id integer primary key, item integer references item)`)
    const named = (name: string) =>
      command(name, {
        input: z.int(),
        key: () => 'same',
        // Each command declares the tables separately.
        tables: { item: table<Item>(handle, 'item').key('id'), line: table<{ item: number }>(handle, 'line') },
        async run({ input, tables: { item, line } }) {
          const row = await item.get(input)
          item.add(input, { n: 1 })
          line.insert({ item: input })
          return accept(row?.n)
        },
      })
    const commands = [named('a'), named('b')] as const
    const app = await startForTest(defineApp({ name: 'two', dataDir: temporaryFolder(), commands }))
    const sent = statements()
    const outcomes = await Promise.all([1, 1, 2, 1, 2, 3].map((id, place) => app.submit(commands[place % 2 === 0 ? 0 : 1], id)))
    expect(outcomes).toMatchObject([0, 1, 0, 2, 1, 0].map((result) => ({ result })))
    expect(sent()).toEqual(['selectIn item', 'updateMany item', 'insertMany line'])
  })

  it('batches its reads again after the speculative runs have stopped early', async () => {
    const shop = await startItems('sqlite')
    const sent = statements()
    const open: Step = ({ item }) => item.insert({ id: 100 })
    const enter =
      (id: number): Step =>
      async ({ item }) =>
        accept((await item.get(100)) && (await item.get(id)))
    await shop.batch(open, ...[4, 5, 6, 7, 8, 9].map(enter))
    expect(sent().filter((each) => each.startsWith('select'))).toHaveLength(3)
  })

  it('sees the writes of a command with its own SQL that runs between two table commands', async () => {
    const { handle } = await openDatabase('sqlite', items)
    const common = { input: z.null(), key: () => 'same' }
    const tables = { item: table<Item>(handle, 'item').key('id') }
    const add = command('add', { ...common, tables, run: (context) => count(context.tables, context) as never })
    const triple = command('triple', {
      ...common,
      tables,
      databases: { shop: handle },
      async run({ tables: { item }, databases: { shop } }) {
        item.add(1, { n: 1 })
        await shop.sql`update item set n = n * 3`
        return accept((await item.get(1))?.n)
      },
    })
    const app = await startForTest(defineApp({ name: 'mixed', dataDir: temporaryFolder(), commands: [add, triple] }))
    const outcomes = await Promise.all([app.submit(add, null), app.submit(triple, null), app.submit(add, null)])
    expect(outcomes).toMatchObject([{ result: 0 }, { result: 6 }, { result: 6 }])
  })

  it('keeps the later commands of a key behind a command that is retried', async () => {
    const { handle } = await openDatabase('sqlite', items)
    let isFailing = true
    const add = command('add', {
      input: z.object({ key: z.string(), fails: z.boolean() }),
      key: ({ key }) => key,
      tables: { item: table<Item>(handle, 'item').key('id') },
      async run(context) {
        const decision = await count(context.tables, context)
        if (context.input.fails && isFailing) throw new Error('not yet')
        return decision as never
      },
    })
    const app = await startForTest(defineApp({ name: 'retry', dataDir: temporaryFolder(), commands: [add] }))
    const [first, second, other] = [
      ['a', true],
      ['a', false],
      ['b', false],
    ].map(([key, fails]) => app.submit(add, { key, fails } as never))
    expect(await other).toMatchObject({ result: 0 })
    isFailing = false
    expect(await Promise.all([first, second])).toMatchObject([{ result: 1 }, { result: 2 }])
  })
})

describe('a run of a handler', () => {
  it('gets the original input, even if an outdated run has modified it', async () => {
    const shop = await startItems('sqlite')
    const pop: Step = async (tables, { input }) => (await count(tables, null)) && accept(input.list.pop())
    expect(await shop.batch(count, pop)).toEqual([0, 1])
  })

  it('cannot affect other runs by modifying a row or an argument', async () => {
    const shop = await startItems('sqlite')
    const assign: Step = async ({ item }) => Object.assign(await item.get(1), { n: 5 })
    const reuse: Step = ({ item }) => {
      const changes = { n: 1 }
      item.update(2, changes)
      changes.n = 2
    }
    expect(await shop.batch(assign, count, reuse)).toEqual([expect.stringContaining('read only'), 0, null])
    expect(await shop.values()).toEqual([1, 1, 0])
  })

  it('that hangs fails only its own command, and its signal aborts', async () => {
    const { handle } = await openDatabase('sqlite', items)
    const common = { input: z.int(), key: (key: number) => key, retries: 0, tables: { item: table<Item>(handle, 'item').key('id') } }
    const signals: AbortSignal[] = []
    const hang = command('hang', { ...common, timeoutMs: 20, run: ({ signal }) => new Promise<never>(() => signals.push(signal)) })
    const slow = command('slow', {
      ...common,
      timeoutMs: 10_000,
      run: (context) => sleep(60).then(() => count(context.tables, context) as never),
    })
    const app = await startForTest(defineApp({ name: 'hang', dataDir: temporaryFolder(), commands: [hang, slow] }))
    const retries = collectEvents('headrace:retry')
    const outcomes = await Promise.all([app.submit(slow, 1), app.submit(hang, 2), app.submit(slow, 3)])
    expect(outcomes).toMatchObject([{ result: 0 }, { status: 'failed', code: 'handler-timeout' }, { result: 1 }])
    expect(signals.map(({ aborted }) => aborted)).toEqual([true, true])
    expect(retries).toEqual([])
  })

  it('yields to the event loop while a whole batch of handlers loops, even inside a try block', async () => {
    const shop = await startItems('sqlite')
    let [calls, callsAtTurn] = [0, 0]
    const startedAt = performance.now()
    // Fake the clock, so that each call takes 10 microseconds on any machine.
    afterTest(() => Reflect.deleteProperty(performance, 'now'))
    performance.now = () => startedAt + calls / 100
    const loop: Step = async ({ item }) => {
      if (calls === 0) setImmediate(() => (callsAtTurn = calls))
      for (;;) {
        try {
          calls += 1
          await item.get(1)
        } catch {}
      }
    }
    const [last, ...loops] = (await shop.batch(...Array.from({ length: 4 }, () => loop), count)).reverse()
    expect([last, new Set(loops)]).toEqual([0, new Set([expect.stringMatching(/^table-limit/)])])
    expect(callsAtTurn).toBeGreaterThan(0)
    expect(callsAtTurn).toBeLessThan(10_000)
  })

  it('writes its own heartbeat each time that it resumes', async () => {
    const shop = await startItems('sqlite')
    const alive = vi.spyOn(BatchHeartbeat.prototype, 'alive')
    afterTest(() => alive.mockRestore())
    const read: Step = async ({ item }) => (await item.get(1)) && accept(alive.mock.calls.length)
    expect(new Set(await shop.batch(read, read, read)).size).toBe(3)
  })

  it('that loops on a large find() fails only its own command', async () => {
    const many =
      "with recursive n (id) as (select 10 union all select id + 1 from n where id < 5000) insert into item (id, tag) select id, 'a' from n"
    const shop = await startItems('sqlite', many)
    const loop: Step = async ({ item }) => {
      for (;;) await item.find({ tag: 'a' })
    }
    expect(await shop.batch(loop, count)).toEqual([expect.stringMatching(/^table-limit: .*found more than 100000 rows/), 0])
  })

  it('never gets an id from nextId() that an earlier command has used', async () => {
    const shop = await startItems('sqlite')
    const next: Step = async ({ item }) => accept(await item.nextId())
    expect(await shop.batch(({ item }) => item.upsert({ id: 4 }), next)).toEqual([null, 5])
  })

  it('runs once if it takes ids from two tables', async () => {
    const { handle } = await openDatabase('sqlite', `${items}; create table line (id integer primary key)`)
    const shop = await startSteps({ item: table<Item>(handle, 'item').key('id'), line: table<{ id: number }>(handle, 'line').key('id') })
    const insertBoth: Step = async ({ item, line }) => {
      const ids = await Promise.all([item.nextId(), line.nextId()])
      item.insert({ id: ids[0] })
      line.insert({ id: ids[1] })
      return accept(ids[1])
    }
    expect(await shop.batch(insertBoth, insertBoth, insertBoth)).toEqual([1, 2, 3])
  })

  it('keeps its signal in a copy of its context', async () => {
    const shop = await startItems('sqlite')
    expect(await shop.batch((_, context) => accept({ ...context }.signal.aborted))).toEqual([false])
  })

  it('emits a warning if it writes after it has returned', async () => {
    const shop = await startItems('sqlite')
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => undefined)
    afterTest(() => warn.mockRestore())
    let late = () => {}
    await shop.batch(({ item }) => {
      late = () => item.delete(1)
    })
    late()
    expect(warn).toHaveBeenCalledWith(expect.stringMatching(/^delete\(\) on the table 'item' was ignored/), { code: 'HEADRACE_LATE_WRITE' })
  })

  it('never counts with a row of the previous batch, even if the handlers together exceed their timeout', async () => {
    const shop = await startItems('sqlite', '', { handlerTimeoutMs: 200 })
    await shop.batch(count, count)
    await shop.runExternal('update item set n = 10 where id = 1')
    let isFirst = true
    const slowAtFirst: Step = async (tables) => {
      if (isFirst) await new Promise(() => (isFirst = false))
      return count(tables, null)
    }
    const hangsAtFirst = (): Step => {
      let runs = 0
      return () => (runs++ === 0 ? new Promise(() => {}) : accept())
    }
    expect(await shop.batch(slowAtFirst, hangsAtFirst())).toEqual([10, null])
  })

  it.each([
    ['a number', 'twice', (value: number) => value.toFixed(), ['0', '2']],
    ['a text', 'doc', (value: string) => JSON.parse(value).n.toFixed(), ['0', '1']],
  ])('is not thrown into when it reads %s that only the database knows', async (_, column, use, expected) => {
    const shop = await startItems(
      'sqlite',
      "alter table item add twice integer as (n * 2); alter table item add doc text as (json_object('n', n))",
    )
    const thrown: unknown[] = []
    const read: Step = async ({ item }) => {
      const early = item.get(1).then((row: Record<string, never>) => use(row[column] as never))
      early.catch((error: unknown) => thrown.push(error))
      await item.get((await item.get(2)).id + 1)
      item.add(1, { n: 1 })
      return accept(await early)
    }
    expect([await shop.batch(read, read), thrown]).toEqual([expected, []])
  })

  it('emits a warning if it reads a value that only the database knows after it has returned', async () => {
    const shop = await startItems('sqlite', 'alter table item add twice integer as (n * 2)')
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => undefined)
    afterTest(() => warn.mockRestore())
    let kept = { twice: 0 }
    await shop.batch(count, async ({ item }) => {
      kept = await item.get(1)
    })
    expect(kept.twice).toBeUndefined()
    expect(warn).toHaveBeenCalledWith(expect.stringMatching(/^Reading 'twice' of the table 'item'/), { code: 'HEADRACE_LATE_WRITE' })
  })

  it('gets advice that fits its fault', async () => {
    const { handle } = await openDatabase(
      'sqlite',
      `${items}; create table token (id text primary key, n integer); create table note (item integer primary key references item, n integer);
        create table pair (a integer, b integer, primary key (a, b))`,
    )
    const shop = await startSteps({
      item: table(handle, 'item').key('id'),
      token: table(handle, 'token').key('id'),
      note: table(handle, 'note').key('item'),
      pair: table(handle, 'pair').key('a', 'b'),
    })
    const faults: [Step, RegExp][] = [
      [({ item }) => item.insert({ n: 1 }), /'id'\. nextId\(\) returns/],
      [({ token }) => token.insert({ n: 1 }), /'id'\. Set it in the handler, for example to crypto.randomUUID.* without a key\.$/],
      [({ note }) => note.upsert({ n: 1 }), /'item'\. Set it in the handler\.$/],
      [({ token }) => token.nextId(), /needs an integer column.*randomUUID/],
      [({ pair }) => pair.nextId(), /cannot choose among the key columns \(a, b\)/],
      [({ item }) => item.get({ id: 1 }), /one plain value/],
      [({ item }) => item.insert({ id: undefined }), /one plain value/],
      [({ item }) => item.add(1, { n: undefined }), /Pass a number/],
      [({ item }) => item.update(1, { n: { increment: 1 } }), /add\(\) to increment/],
      [({ item }) => item.update(1, { n: (n: number) => n + 1 }), /not a function/],
      [({ item }) => item.update(1, { n: Number.NaN }), /how the value is computed/],
    ]
    expect(await shop.batch(...faults.map(([step]) => step))).toEqual(faults.map(([, advice]) => expect.stringMatching(advice)))
  })

  it('cannot write to a read-only table, or read a table that has no key', async () => {
    const { handle } = await openDatabase('sqlite', items)
    const shop = await startSteps({ item: table<Item>(handle, 'item', { readOnly: true }).key('id'), log: table<Item>(handle, 'item') })
    expect(await shop.batch(count, ({ log }) => log.get(1))).toEqual([
      expect.stringContaining('declared readOnly'),
      expect.stringContaining('needs a key'),
    ])
  })
})

describe('a table declaration', () => {
  const shop = { kind: 'database', name: 'shop', engine: 'other', options: {} } as const
  const common = { input: z.null(), key: () => 1 }

  it.each<[() => unknown, RegExp]>([
    [() => table('stock' as never, 'stock'), /first argument of table\(\) must be a database/],
    [() => table(shop, 'stock\0'), /table name .* is not valid/],
    [() => table(shop, 'headrace_home'), /reserved/],
    [() => table(shop, 'stock', { readonly: true } as never), /readOnly/],
    [() => table<Item>(shop, 'stock').key(['id'] as never), /must name each column once/],
    [
      () => command('a', { ...common, tables: { shop } as never, run: () => accept() }),
      /'shop' in the tables of command 'a' is not a table/,
    ],
    [() => command('a', { ...common, tables: {}, load() {}, decide: () => accept(), save() {} }), /declares tables, so it needs run/],
  ])('is refused immediately if it is malformed (%#)', (declare, message) => {
    expect(declare).toThrow(message)
  })
})
