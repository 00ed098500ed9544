/** A test app with partitions. It moves money between accounts, and each account is routed by its id. */
import { z } from 'zod'
import { onFinished } from '../concurrent.ts'
import { newDatabase } from '../shared-servers.ts'
import { partitionOfValue } from '../../../src/app/routing.ts'
import type { ParticipantHandle } from '../../../src/databases/participant-contract.ts'
import { postgres } from '../../../src/databases/postgres/database.ts'
import { sqlite } from '../../../src/databases/sqlite/database.ts'
import { accept, type App, type AppDefinition, command, defineApp, followUp, query, table } from '../../../src/entries/index.ts'

const schema = 'create table if not exists account (id text primary key, balance integer not null, last bigint not null)'

/** `where` is a URL for shared tables, a list of URLs for shards, or null for SQLite files. */
export function bank(where: string | readonly string[] | null, options: Partial<AppDefinition> = {}) {
  const database =
    where === null
      ? sqlite('bank', { schema })
      : postgres('bank', typeof where === 'string' ? { url: where, schema } : { urls: where, schema })
  const accounts = table<{ id: string; balance: number; last: number }>(database, 'account').key('id')
  const input = z.object({ account: z.string(), amount: z.number() })
  const deposit = command('deposit', {
    input,
    key: ({ account }) => account,
    tables: { accounts },
    invalidates: ({ account }) => [account],
    async run({ input: { account: id, amount }, position, tables }) {
      const balance = ((await tables.accounts.get(id))?.balance ?? 0) + amount
      tables.accounts.upsert({ id, balance, last: position })
      return accept({ balance })
    },
  })
  const transfer = command('transfer', {
    input: input.extend({ to: z.string(), afterMs: z.number().optional(), name: z.string().optional() }),
    key: ({ account }) => account,
    tables: { accounts },
    invalidates: ({ account }) => [account],
    async run({ input: { account: id, amount, to, afterMs, name }, position, tables }) {
      const balance = ((await tables.accounts.get(id))?.balance ?? 0) - amount
      tables.accounts.upsert({ id, balance, last: position })
      return accept({ balance }, { send: [followUp(deposit, { account: to, amount }, { afterMs, name })] })
    },
  })
  const balance = query('balance', {
    input: z.object({ account: z.string() }),
    key: ({ account }) => account,
    tables: { accounts },
    load: async ({ account: id }, tables) => (await tables.accounts.get(id))?.balance ?? 0,
  })
  const partitions = Array.isArray(where) ? undefined : 4
  const app = defineApp({ name: 'bank', commands: [deposit, transfer], queries: [balance], partitions, partitionBy: 'account', ...options })
  return { app, database: database as ParticipantHandle, deposit, transfer, balance }
}

/** Creates a PostgreSQL database with the tables of the app, but without its partitions. Returns the URL. */
export async function bankDatabase(): Promise<string> {
  const url = await newDatabase('postgres')
  const participant = await postgres('bank', { url, schema }).connect()
  await participant.migrate()
  await participant.close()
  return url
}

/** Starts an app, and stops it after the test. */
export async function start<T extends { readonly app: App }>(fixture: T): Promise<T> {
  onFinished(() => fixture.app.stop())
  await fixture.app.start()
  return fixture
}

/** Returns the id of an account that belongs to the given partition. */
export function accountIn(partition: number, count: number): string {
  for (let n = 0; ; n++) if (partitionOfValue(`account-${n}`, count) === partition) return `account-${n}`
}
