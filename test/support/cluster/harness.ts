/** Helpers for the cluster tests. They define and start test apps that share a home in PostgreSQL. */
import pg from 'pg'
import { z } from 'zod'
import { onFinished } from '../concurrent.ts'
import { newDatabase } from '../shared-servers.ts'
import { postgres } from '../../../src/databases/postgres/database.ts'
import { accept, type App, type AppOptions, command, defineApp, type EventOptions, query, type Rates } from '../../../src/entries/index.ts'
import type { NodeStatus } from '../../../src/link/contract.ts'

const schema =
  'create table if not exists counter (id text primary key, n bigint not null); create table if not exists step (id text primary key, n bigint not null)'

/** While `may` is false, the 'counter.reset' command throws. Only the newer version of the test app has that command. */
export const resets = { may: true }

/**
 * Defines a test app that increments counters, and records each command's position in the `step` table. If `extra` is
 * true, the app is a newer version that also has the 'counter.reset' command. The app emits events to the topic
 * 'counted' if `options` declares that topic.
 */
export function countingApp(
  url: string,
  options: AppOptions & { readonly rates?: Rates; readonly events?: EventOptions } = {},
  extra = false,
) {
  const counters = postgres('counters', { url, schema })
  const add = command('counter.add', {
    input: z.object({ id: z.string() }),
    key: ({ id }) => id,
    databases: { counters },
    invalidates: ({ id }) => [id],
    async run({ id, input, position, databases }) {
      await databases.counters.insertMany('step', [{ id, n: position }])
      await databases.counters.upsertMany('counter', 'id', [{ id: input.id, n: 1 }], { add: ['n'] })
      const [row] = await databases.counters.selectIn('counter', 'id', [input.id])
      return accept({ n: Number(row?.['n']) }, { emit: options.events?.topics['counted'] ? [{ topic: 'counted', message: id }] : [] })
    },
  })
  const count = query('counter.count', {
    input: z.object({ id: z.string() }),
    key: ({ id }) => id,
    databases: { counters },
    async load({ id }, databases) {
      const [row] = await databases.counters.selectIn('counter', 'id', [id])
      return Number(row?.['n'] ?? 0)
    },
  })
  const reset = command('counter.reset', {
    input: z.object({}),
    key: () => 'reset',
    databases: { counters },
    retries: 1_000,
    run: async ({ id, position, databases }) => {
      if (!resets.may) throw new Error('not yet')
      await databases.counters.insertMany('step', [{ id, n: position }])
      return accept('done')
    },
  })
  const app = defineApp({ name: 'counting', commands: extra ? [add, reset] : [add], queries: [count], ...options })
  return { app, add, count, reset, counters }
}

/** Creates a PostgreSQL database with the tables of the test app, and returns its URL. */
export async function createDatabase(): Promise<string> {
  return migrateDatabase(await newDatabase('postgres'))
}

/** Creates the tables of the test app in the database at `url`, and returns `url`. */
export async function migrateDatabase(url: string): Promise<string> {
  const participant = await postgres('counters', { url, schema }).connect()
  await participant.migrate()
  await participant.close()
  return url
}

/** Starts an app, and stops it after the test. */
export async function startApp<T extends { readonly app: App }>(fixture: T): Promise<T> {
  onFinished(() => fixture.app.stop())
  await fixture.app.start()
  return fixture
}

export const nodes = (app: App): Promise<readonly NodeStatus[]> => app.link.operations.nodes()

/** Opens a direct PostgreSQL connection that bypasses Headrace. The connection is closed after the test. */
export async function connectClient(url: string): Promise<pg.Client> {
  const client = new pg.Client(url)
  onFinished(() => client.end())
  await client.connect()
  return client
}
