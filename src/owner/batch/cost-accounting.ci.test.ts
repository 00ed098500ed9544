import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { collectEvents, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { accept, command, defineApp, table } from '../../entries/index.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'

interface Stock {
  id: number
  units: number
}

const schema = 'create table stock (id integer primary key, units integer not null); insert into stock values (1, 10), (2, 10)'
const common = { input: z.object({ id: z.int() }), key: ({ id }: { id: number }) => id, retries: 0 }

/**
 * Starts to collect cost events. `of` lists the costs of a command name, with one entry for each batch attempt, and
 * `sum` adds up one field of these costs.
 */
function listenToCosts() {
  const events = collectEvents('headrace:costs')
  const of = (name: string) => events.flatMap(({ costs }) => costs.filter(({ command }) => command === name))
  const sum = (name: string, field: 'attempts' | 'ms' | 'outsideMs' | 'roundTrips'): number =>
    of(name).reduce((total, cost) => total + cost[field], 0)
  return { of, sum }
}

const noPostgres = serverMissing('postgres')

test.skipIf(noPostgres !== null)(
  `attributes round trips to the right command name, for each handler form${skipSuffix(noPostgres)}`,
  async () => {
    const { handle: shop } = await openDatabase('postgres', schema)
    const tables = { stock: table<Stock>(shop, 'stock').key('id') }
    const commands = [
      command('run', {
        ...common,
        databases: { shop },
        async run({ databases }) {
          for (let count = 0; count < 3; count++) await databases.shop.sql`select 1`
          return accept()
        },
      }),
      command('load', {
        ...common,
        databases: { shop },
        load: (_, databases) => databases.shop.sql`select 1`,
        decide: () => accept(),
        save: async (_, __, databases) => void (await databases.shop.sql`select 2`),
      }),
      command('one-wave', { ...common, tables, run: async ({ tables }) => accept(await tables.stock.get(1)) }),
      command('three-waves', {
        ...common,
        tables,
        async run({ tables }) {
          for (const id of [1, 2, 3]) await tables.stock.get(id)
          return accept()
        },
      }),
    ] as const
    const app = await startForTest(defineApp({ name: 'costs', dataDir: temporaryFolder(), commands, handlerTimeoutMs: 30_000 }))
    const submitAll = () =>
      Promise.all(commands.flatMap((each, place) => [0, 1, 2, 3].map((id) => app.submit(each as never, { id: place * 4 + id } as never))))
    await submitAll()
    const { sum } = listenToCosts()
    await submitAll()
    expect(commands.map(({ name }) => sum(name, 'attempts'))).toEqual([4, 4, 4, 4])
    expect(sum('run', 'roundTrips')).toBe(4 * 3)
    expect(sum('load', 'roundTrips')).toBe(2)
    // The two table commands share two round trips, and each command is charged half of both: the first wave of reads, and the
    // final check of the table definitions.
    expect(sum('one-wave', 'roundTrips')).toBe(0.5 + 0.5)
    expect(sum('three-waves', 'roundTrips')).toBe(0.5 + 2 + 0.5)
  },
)

describe('a slow table command in a segment of fast commands', () => {
  const slowMs = 200
  const compute = (): unknown => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, slowMs)

  test.each<[string, Step, boolean]>([
    ['waits for an external service', ({ stock }) => stock.get(1).then(() => sleep(slowMs)), true],
    ['computes before its first read', () => compute(), false],
    ['computes after a read', ({ stock }) => stock.get(1).then(compute), false],
  ])('is charged for its own time if it %s', async (_, step, isOutside) => {
    const { handle } = await openDatabase('sqlite', schema)
    const tables = { stock: table<Stock>(handle, 'stock').key('id') }
    const fast = command('fast', { ...common, tables, run: async ({ tables }) => accept(await tables.stock.get(1)) })
    const slow = command('slow', { ...common, tables, run: async ({ tables }) => accept(void (await step(tables, null))) })
    const app = await startForTest(
      defineApp({ name: 'costs', dataDir: temporaryFolder(), commands: [fast, slow], handlerTimeoutMs: 30_000 }),
    )
    const { of, sum } = listenToCosts()
    await Promise.all(Array.from({ length: 50 }, (_, id) => app.submit(id === 25 ? (slow as never) : fast, { id })))
    expect(of('fast')).toMatchObject([{ attempts: 49, outsideMs: 0 }])
    expect(sum('slow', 'ms')).toBeGreaterThan(slowMs * 0.75)
    expect(sum('slow', 'outsideMs') > 0).toBe(isOutside)
  })
})

test('counts the time of an attempt that times out', async () => {
  const hang = command('hang', { ...common, timeoutMs: 100, run: () => new Promise<never>(() => {}) })
  const app = await startForTest(defineApp({ name: 'costs', dataDir: temporaryFolder(), commands: [hang] }))
  const { sum } = listenToCosts()
  expect(await app.submit(hang, { id: 1 })).toMatchObject({ status: 'failed' })
  expect(sum('hang', 'ms')).toBeGreaterThan(90)
})

describe('a fallback is reported with its reason', () => {
  async function startShop() {
    const { handle } = await openDatabase(
      'sqlite',
      `${schema};
      create table audited (id integer primary key);
      create trigger audit after insert on audited begin update stock set units = units + 1; end;
      create table parent (id integer primary key);
      create table child (id integer primary key, parent integer references parent on delete cascade);
      create table person (id integer primary key, email text not null unique, visits integer);
      create table tag (name text collate rtrim primary key, uses integer);
      create table price (id integer primary key, net integer, gross integer generated always as (net * 2));
      insert into parent values (1); insert into person values (1, 'a', 0); insert into price (id, net) values (1, 1)`,
    )
    const keyed = (name: string, key = 'id') => table<Record<string, string | number>>(handle, name).key(key)
    const tables = Object.fromEntries(['stock', 'audited', 'parent', 'person', 'price'].map((name) => [name, keyed(name)]))
    return startSteps({ ...tables, byEmail: keyed('person', 'email'), tag: keyed('tag', 'name') })
  }
  const read: Step = async ({ stock }) => void (await stock.get(1))
  const follow: Step = async ({ stock }) => void (await stock.get((await stock.get(1)).units))
  const readOwnWrite: Step = async ({ price }) => {
    price.add(1, { net: 1 })
    return accept((await price.get(1)).gross)
  }

  test.each<[string, Step[], object]>([
    ['own-write', [readOwnWrite, readOwnWrite, readOwnWrite], { table: 'price', detail: 'gross', count: 3 }],
    ['side-effects', [({ audited }) => audited.insert({ id: 1 }), read], { table: 'audited', detail: 'has triggers' }],
    ['cascade', [({ parent }) => parent.delete(1), read], { table: 'parent' }],
    ['two-keys', [({ person }) => person.add(1, { visits: 1 }), read], { table: 'person' }],
    ['key-comparison', [({ tag }) => tag.insert({ name: 'a ' }), async ({ tag }) => accept(await tag.get('a'))], { table: 'tag' }],
    [
      'unknown-value',
      [({ price }) => price.update(1, { net: 5 }), async ({ price }) => accept((await price.get(1)).gross)],
      { table: 'price', detail: 'gross' },
    ],
    ['dependent-read', [({ stock }) => stock.add(1, { units: 1 }), follow], {}],
    ['violation', [read, ({ stock }) => stock.insert({ id: 1, units: 0 })], {}],
  ])('%s', async (reason, steps, expected) => {
    const { batch } = await startShop()
    const { of } = listenToCosts()
    await batch(...steps)
    expect(of('batched').flatMap(({ fallbacks }) => fallbacks)).toMatchObject([{ reason, count: 1, ...expected }])
  })

  test('databases', async () => {
    const { alone } = await startShop()
    const { of } = listenToCosts()
    await alone(read, read)
    expect(of('alone')).toMatchObject([{ fallbacks: [{ reason: 'databases', count: 2 }] }])
  })

  test('but commands that only update the same row need no fallback', async () => {
    const { batch } = await startShop()
    const { of } = listenToCosts()
    const take: Step = async ({ stock }) => stock.update(1, { units: (await stock.get(1)).units - 1 })
    await batch(take, take, take)
    expect(of('batched')).toMatchObject([{ attempts: 3, fallbacks: [] }])
  })
})
