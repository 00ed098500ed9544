/**
 * The simulated app, which increments counters like test/cluster/app.mjs. Its `step` table has no primary key, so that
 * a command that is applied twice shows up as a duplicate row.
 */
import {
  accept,
  type AnyCommand,
  type App,
  command,
  defineApp,
  type IdentifyOptions,
  query,
  type ReadDatabase,
  type Schedule,
  table,
} from '../../dist/entries/index.js'
import { z } from 'zod'
import { partitionOfValue } from '../../dist/app/routing.js'
import { databasesOf, type Layout, shardServersOf } from './databases.ts'
import type { AppTable } from './postgres/contract.ts'
import { emitOptions, type Queues } from './queue/queues.ts'

export const schema = {
  counter: { key: 'name', columns: { name: 'text', n: 'int' } },
  step: { key: null, columns: { id: 'text', name: 'text', n: 'int', position: 'int' } },
  effect: { key: null, columns: { run: 'int' } },
} as const satisfies Record<string, AppTable>

const input = z.object({ name: z.string(), fails: z.number().optional() })
const nameInput = z.object({ name: z.string() })

/** The names of the counters. */
export let keys: readonly string[] = []

/** Gives the next history at least three counters, and one in each partition. */
export function chooseKeys(partitionCount: number): void {
  const chosen: string[] = []
  for (let n = 0; chosen.length < Math.max(3, partitionCount); n++) {
    const key = 'abc'[n] ?? `k${n}`
    if (partitionOfValue(key, partitionCount) === chosen.length % partitionCount) chosen.push(key)
  }
  keys = chosen
}

export interface Partitioning {
  readonly count: number
  /** True if each partition has its own server. Otherwise all partitions share their tables. */
  readonly hasShards: boolean
}

/** Returns the option `partitionBy` if the app has partitions, and otherwise no option. */
type RouteBy = (partitionBy: string) => { readonly partitionBy?: string }

export interface AppShape {
  readonly layout: Layout
  readonly partitioning: Partitioning | undefined
  readonly queues: Queues | undefined
  readonly extend: AppExtension | undefined
  /** Adds two queries with `tables`. They are live from this version of the app on, and have keys in earlier versions. */
  readonly liveSince: number | undefined
}

/**
 * The name of the counter that `counter.tally` increments. That command reads nothing, so it cannot know the counter's
 * value. Its `step` rows and its results all contain 0.
 */
export const tallyKey = 'tally'

/**
 * Tracks commands that fail because of a simulated external service, whose state survives crashes of a node.
 * `byCommand` counts the failures per command id, and `max` limits how often one command may fail.
 */
export const failures = { byCommand: new Map<string, number>(), max: Number.POSITIVE_INFINITY }

/** Throws during the first `fails` attempts of the command with this id. */
export function failFirstAttempts(id: string, fails: number): void {
  const failed = failures.byCommand.get(id) ?? 0
  if (failed >= Math.min(fails, failures.max)) return
  failures.byCommand.set(id, failed + 1)
  throw new Error('not yet')
}

/** Returns further commands and schedules for the app, and identifies its tenants. `steps` is the database that has the tables `step` and `effect`. */
export type AppExtension = (
  steps: ReturnType<typeof databasesOf>['steps'],
  routeBy: RouteBy,
) => {
  readonly commands: readonly AnyCommand[]
  readonly schedules: Readonly<Record<string, Schedule>>
  readonly identify: IdentifyOptions
}

/** Creates the simulated app. Each higher `version` has one more command, so that a node with the newer version should become the owner. */
export function makeApp({ layout, partitioning, queues = {}, extend, liveSince }: AppShape, nodeName: string, version: number): App {
  const { counters, steps, home } = databasesOf(layout, partitioning?.hasShards ? shardServersOf(partitioning.count) : undefined)
  const routeBy: RouteBy = (partitionBy) => (partitioning === undefined ? {} : { partitionBy })
  const add = command('counter.add', {
    input,
    key: ({ name }) => name,
    databases: { counters, steps },
    invalidates: ({ name }) => [name, 'total'],
    async run({ id, position, input: { name, fails = 0 }, databases }) {
      await databases.counters.upsertMany('counter', 'name', [{ name, n: 1 }], { add: ['n'] })
      failFirstAttempts(id, fails)
      const [row] = await databases.counters.selectIn('counter', 'name', [name])
      await databases.steps.insertMany('step', [{ id, name, n: Number(row?.['n']), position }])
      return accept(Number(row?.['n']), emitOptions(queues, { id, key: name, n: Number(row?.['n']) }))
    },
  })
  // Increments a counter like `counter.add`, but processes a whole batch at once.
  const raise = command('counter.raise', {
    input: nameInput,
    key: ({ name }) => name,
    databases: { counters, steps },
    invalidates: ({ name }) => [name],
    async load(batch, databases) {
      const names = [...new Set(batch.map(({ input: { name } }) => name))]
      const rows = await databases.counters.selectIn('counter', 'name', names)
      return new Map(rows.map((row) => [String(row['name']), Number(row['n'])]))
    },
    decide(counts, { name }, { id }) {
      const n = (counts.get(name) ?? 0) + 1
      counts.set(name, n)
      return accept(n, { invalidates: ['total'], ...emitOptions(queues, { id, key: name, n }) })
    },
    async save(counts, accepted, databases) {
      const names = new Set(accepted.map(({ input: { name } }) => name))
      const applied = accepted.map(({ id, position, result, input: { name } }) => ({ id, name, n: result, position }))
      await Promise.all([
        databases.counters.upsertMany(
          'counter',
          'name',
          [...names].map((name) => ({ name, n: counts.get(name) ?? 0 })),
        ),
        databases.steps.insertMany('step', applied),
      ])
    },
  })
  const tables = {
    counter: table<{ name: string; n: number }>(counters, 'counter').key('name'),
    step: table<{ id: string; name: string; n: number; position: number }>(steps, 'step'),
  }
  // Increments a counter like `counter.add`, but as a table command. It writes the value that it has computed, so a stale read
  // would show up as a lost update.
  const bump = command('counter.bump', {
    input,
    key: ({ name }) => name,
    tables,
    invalidates: ({ name }) => [name, 'total'],
    async run({ id, position, input: { name, fails = 0 }, tables: { counter, step } }) {
      const row = await counter.get(name)
      const n = (row?.n ?? 0) + 1
      if (row === null) counter.insert({ name, n })
      else counter.update(name, { n })
      failFirstAttempts(id, fails)
      step.insert({ id, name, n, position })
      return accept(n, emitOptions(queues, { id, key: name, n }))
    },
  })
  // If home is in PostgreSQL, a batch that contains only these commands can be sent as a single message, from BEGIN to COMMIT.
  const tally = command('counter.tally', {
    input,
    key: ({ name }) => name,
    tables,
    invalidates: ({ name }) => [name, 'total'],
    run({ id, position, input: { name, fails = 0 }, tables: { counter, step } }) {
      counter.upsert({ name, n: 1 }, { add: ['n'] })
      failFirstAttempts(id, fails)
      step.insert({ id, name, n: 0, position })
      return accept(0, emitOptions(queues, { id, key: name, n: 0 }))
    },
  })
  const read = {
    input: nameInput,
    databases: { counters },
    async load({ name }: z.infer<typeof nameInput>, databases: { readonly counters: ReadDatabase }) {
      const [row] = await databases.counters.selectIn('counter', 'name', [name])
      return Number(row?.['n'] ?? 0)
    },
  }
  const count = query('counter.count', { ...read, key: ({ name }) => name })
  // This query has no cache key, so its result is never cached.
  const now = query('counter.now', read)
  const total = query('counter.total', {
    input: z.object({}),
    key: () => 'total',
    databases: { counters },
    async load(_, databases) {
      const rows = await databases.counters.selectIn('counter', 'name', [...keys, tallyKey])
      return rows.reduce((sum, row) => sum + Number(row['n']), 0)
    },
  })
  const cachedBy = <Key>(key: Key) => (version >= (liveSince ?? 0) ? { live: true } : { key })
  const liveCount = query('counter.live', {
    input: nameInput,
    tables: { counter: tables.counter },
    ...cachedBy(({ name }: { name: string }) => name),
    load: async ({ name }, { counter }) => Number((await counter.get(name))?.n ?? 0),
  })
  const liveTotal = query('counter.live-total', {
    input: z.object({}),
    tables: { counter: tables.counter },
    ...cachedBy(() => 'total'),
    async load(_, { counter }) {
      const rows = await Promise.all([...keys, tallyKey].map((name) => counter.get(name)))
      return rows.reduce((sum, row) => sum + Number(row?.n ?? 0), 0)
    },
  })
  const live = liveSince === undefined ? [] : [liveCount, ...(partitioning?.hasShards ? [] : [liveTotal])]
  // This command and this query use no database, so they must work while a database other than home is unavailable.
  const pinged = { input: z.object({}), key: () => 'ping', ...routeBy('tenant') }
  const ping = command('counter.ping', { ...pinged, invalidates: () => ['ping'], run: async () => accept(0) })
  const pong = query('counter.pong', { ...pinged, load: async () => 0 })
  const versionCommands = Array.from({ length: version }, (_, n) =>
    command(`counter.version${n + 1}`, { input: nameInput, key: ({ name }) => name, run: async () => accept(n) }),
  )
  const { commands = [], schedules = {}, identify } = extend?.(steps, routeBy) ?? {}
  return defineApp({
    name: 'counters',
    nodeName,
    ...(partitioning && { partitions: partitioning.count, partitionBy: 'name' }),
    ...(home === undefined ? {} : { home }),
    commands: [add, raise, bump, tally, ping, ...versionCommands, ...commands],
    schedules,
    ...(identify && { identify }),
    // No query can read the counters of several shards.
    queries: [count, now, ...(partitioning?.hasShards ? [] : [total]), pong, ...live],
    ...queues,
  })
}
