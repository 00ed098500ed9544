/** Apps run without a type check. These tests make the calls that the types forbid, and expect a message with the cause. */
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { errorOf, startForTest, temporaryFolder } from '../../test/support/apps.ts'
import { type Step, startSteps } from '../../test/support/tables.ts'
import { sqlite } from '../entries/sqlite.ts'
import * as headrace from '../entries/index.ts'
import { sqliteQueue } from '../components/queue/sqlite/engine.ts'
import { identifyCaller } from './identify-caller.ts'

// biome-ignore lint/suspicious/noExplicitAny: the calls are wrong on purpose
const { accept, command, defineApp, followUp, query, reject, table } = headrace as any

const shop = sqlite('shop', { schema: 'create table if not exists item (id integer primary key not null, n integer not null)' })
const items = table(shop, 'item').key('id')
const row = { id: 1, n: 1 }
const failing = (): Promise<never> => Promise.reject(new Error('nothing awaits this'))

type Cases = readonly (readonly [Step, string])[]

async function expectMessages(run: (...steps: Step[]) => Promise<unknown[]>, cases: Cases): Promise<void> {
  const results = await run(...cases.map(([step]) => step))
  for (const [index, [step, message]] of cases.entries()) expect.soft(String(results[index]), String(step)).toContain(message)
}

describe('a wrong argument fails its command', () => {
  it('on a table', async () => {
    const { batch } = await startSteps({ items })
    await expectMessages(batch, [
      [({ items }) => items.get(1, 2), "table-misused: get() on the table 'item' got too many arguments"],
      [({ items }) => items.find({ n: 1 }, {}, 1), 'It takes the conditions and { orderBy, limit, after }'],
      [({ items }) => items.nextId(5), 'Call it once for each id'],
      [({ items }) => items.insert(row, { onConflict: 'ignore' }), 'use upsert() if the row may exist'],
      [({ items }) => items.upsert(row, true), 'needs its options as an object'],
      [({ items }) => items.upsert(row, {}, { add: ['n'] }), 'too many arguments'],
      [({ items }) => items.update(1, { n: 2 }, { n: 1 }), 'For a condition, read the row first'],
      [({ items }) => items.update(1, new Map([['n', 2]])), 'not a Map'],
      [({ items }) => items.add(1, { n: -1 }, { min: 0 }), 'too many arguments'],
      [({ items }) => items.delete(1, { n: 1 }), 'too many arguments'],
    ])
  })

  it('in accept, reject and followUp', async () => {
    const events = { topics: { sold: {} }, queue: sqliteQueue({ file: join(temporaryFolder(), 'events.sqlite') }) }
    const { batch } = await startSteps({ items }, { events } as never)
    const other = command('other', { input: z.null(), key: () => 1, run: accept })
    await expectMessages(batch, [
      [() => accept(null, { invalidates: 'item:1' }), "cache-key-invalid: The value of invalidates of command 'batched' is a string"],
      [() => accept(null, { invalidates: [['item:1']] }), 'contains a list'],
      [() => accept(null, { emit: () => [] }), 'must emit a list'],
      [() => accept(null, { emit: [{ topic: 'sold', message: { ids: new Set([1]) } }] }), 'contains a Set'],
      [() => accept(null, 5), 'option-invalid: The options of accept() must be an object'],
      [() => accept(null, {}, { invalidates: [] }), 'takes no further argument'],
      [() => accept({ invalidates: ['item:1'] }), 'in the place of the result'],
      [() => accept({ send: [followUp(other, null)] }), 'in the place of the result'],
      [() => accept({ total: Promise.resolve(1) }), 'Await the promise'],
      [() => reject('no', { left: 0 }), 'The detail of reject() must be a string, not an object'],
      [() => reject('no', 'why', { emit: [] }), 'takes no further argument'],
      [() => followUp(other, null, 5_000), 'such as { afterMs: … }, not a number'],
      [() => followUp(other, null, new Date()), 'not a Date'],
      [() => followUp(other, null, {}, { name: 'a' }), 'takes no further argument'],
    ])
  })

  it('on a database', async () => {
    const { alone } = await startSteps({ items })
    const cases: Cases = [
      [(database) => database.sql('select 1'), 'sql is a template tag'],
      [(database) => database.run('select 1'), 'needs { sql, params }'],
      [(database) => database.run({ sql: 'select 1', params: [] }, [1]), 'takes no further argument'],
      [(database) => database.selectIn('item', 'id', '12'), 'needs a list, not a string'],
      [(database) => database.selectIn(items, 'id', [1]), 'needs the name of a table'],
      [(database) => database.selectIn('item', ['id', 'n'], [[1, 1, 1]]), 'one value for each column'],
      [(database) => database.selectIn('item', 'id', [1], { lock: 'share' }), 'must be true or false'],
      [(database) => database.insertMany('item', row), 'needs a list, not an object'],
      [(database) => database.insertMany('item', [row], { onConflict: 'update' }), 'use upsertMany()'],
      [(database) => database.updateMany('item', [row]), 'needs a column or a list of columns'],
      [(database) => database.addMany('item', 'id', [row], { returning: ['n'] }), 'takes no further argument'],
      [(database) => database.upsertMany('item', 'id', [row], { add: 'n' }), 'must be a list of columns'],
      [(database) => database.upsertMany('item', 'id', [row], { add: ['m'] }), "names 'm', which the rows do not have"],
      [(database) => database.deleteIn('item', 'id', [1], { n: 1 }), 'takes no further argument'],
    ]
    await expectMessages(
      (...steps) =>
        alone(
          ...steps.map(
            (step): Step =>
              (_, context) =>
                step(context.databases.database, context),
          ),
        ),
      cases,
    )
  })
})

it('accepts ordinary JavaScript', async () => {
  const { batch } = await startSteps({ items })
  const results = await batch(
    async ({ items }) => {
      const ids = await Promise.all([0, 0].map(items.nextId, items))
      const rows = ids.map((id) => ({ id, n: 1 }))
      rows.forEach(items.insert, items)
      rows.forEach(items.upsert, items)
      new Set(ids.slice(1)).forEach(items.delete, items)
      const found = await Promise.all([...ids.map(items.get, items), items.get(ids[0], undefined)])
      return accept(found.map(Boolean), { invalidates: new Set(['a']) })
    },
    () => accept({ send: true, emit: [1] }),
    () => accept({ empty: {}, at: new Date(0) }),
    () => reject('no', 5),
  )
  expect(results).toEqual([[true, false, true], { send: true, emit: [1] }, { empty: {}, at: '1970-01-01T00:00:00.000Z' }, 'no'])
})

describe('a wrong return value is refused', () => {
  const input = z.null()

  it('from the functions of a command', async () => {
    const common = { input, key: () => 1, databases: { shop } }
    const cases = [
      [{ invalidates: () => 'item:1', run: () => accept() }, 'is a string. It must be a list of keys'],
      [{ invalidates: () => {}, run: () => accept() }, 'is undefined'],
      [{ invalidates: failing, run: () => accept() }, 'is a promise'],
      [{ load: () => null, decide: () => accept(), save: () => reject('no') }, 'Return it from decide'],
    ] as const
    const commands = cases.map(([definition], index) => command(`wrong${index}`, { ...common, ...definition }))
    const late = command('late', { input, key: failing, run: () => accept() })
    const app: headrace.App = await startForTest(defineApp({ name: 'wrong', commands: [...commands, late], dataDir: temporaryFolder() }))
    for (const [index, [, message]] of cases.entries()) {
      const { position } = await app.submit(commands[index], null)
      expect.soft((await app.deadLetters.get(position))?.message).toContain(message)
    }
    expect((await errorOf(app.submit(late, null))).message).toContain("key() of command 'late' returned a promise")
  })

  it('from the functions of a query', async () => {
    const cases = [
      [{ key: () => ['item:1'], load: () => 1 }, "key() of query 'wrong0' returned a list"],
      [{ key: failing, load: () => 1 }, 'returned a promise'],
      [{ load: (_: null, { items }: Parameters<Step>[0]) => ({ item: items.get(1) }) }, 'Await the promise'],
      [{ load: (_: null, { items }: Parameters<Step>[0]) => items.find({ n: 1 }, {}, 1) }, 'too many arguments'],
    ] as const
    const queries = cases.map(([definition], index) => query(`wrong${index}`, { input, tables: { items }, ...definition }))
    const commands = [command('touch', { input, key: () => 1, tables: { items }, run: () => accept() })]
    const app: headrace.App = await startForTest(defineApp({ name: 'wrong', commands, queries, dataDir: temporaryFolder() }))
    for (const [index, [, message]] of cases.entries())
      expect.soft((await errorOf(app.query(queries[index], null))).message).toContain(message)
  })

  it.each([
    [undefined, 'must return { tenant, caller }, null, or reject(…)'],
    [{ tenant: 'ann', caller: Promise.resolve({}) }, 'the caller is a promise'],
  ])('from the check of identify: %j', async (result, message) => {
    expect((await errorOf(identifyCaller({ check: () => result as never }, 1_000, {}))).message).toContain(message)
  })
})
