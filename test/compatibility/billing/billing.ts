/**
 * An app that reserves ids and handles failed calls, and uses only the API of release 0.5.0. That release and every later
 * release have generated stored test data with this file, and every build must start this app on that data. Never adapt
 * this file to a newer API.
 *
 * DATABASE_URL names a database in PostgreSQL or MariaDB. Without it, the app uses SQLite.
 */
import { accept, command, defineApp, followUp, type PerformContext, query, reject, table } from 'headrace'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

type Environment = Readonly<Record<string, string | undefined>>

// Only the position of a charge is unique, so a follow-up that is applied twice shows up as a duplicate row.
const schemaWith = (idType: string): string => `
  create table if not exists invoice (id ${idType} primary key not null, cents integer not null);
  create table if not exists charge (position bigint primary key not null, card varchar(64) not null, result varchar(200) not null)`

/** In SQLite and MariaDB, the id has no counter of its own. So only Headrace's tables know the ids that no row has. */
function databaseAt(url: string | undefined) {
  if (url === undefined) return sqlite('billing', { schema: schemaWith('integer') })
  if (url.startsWith('postgres:')) return postgres('billing', { url, schema: schemaWith('serial') })
  return mysql('billing', { url, schema: schemaWith('integer') })
}

/** Defines the billing app. `collect` is the outside service that `perform` calls, and returns the result of a charge. */
export function billing(environment: Environment, collect: (call: PerformContext<{ card: string }>) => string = () => '') {
  const { DATABASE_URL, HEADRACE_DATA_DIR: dataDir = 'data' } = environment
  const database = databaseAt(DATABASE_URL)
  const invoices = table<{ id: number; cents: number }>(database, 'invoice').key('id')
  const charges = table<{ position: number; card: string; result: string }>(database, 'charge').key('position')
  const byCard = { input: z.object({ card: z.string() }), key: ({ card }: { card: string }) => card }

  /** Gives out an id. With 0 cents, no row gets that id. */
  const issue = command('invoice.issue', {
    input: z.object({ cents: z.int() }),
    key: () => 'invoices',
    tables: { invoices },
    async run({ input: { cents }, tables }) {
      const id = await tables.invoices.nextId()
      if (cents === 0) return reject('cents-zero', String(id))
      tables.invoices.insert({ id, cents })
      return accept(id)
    },
  })
  const charge = command('card.charge', {
    ...byCard,
    tables: { charges },
    performOptions: { attempts: 2, retryBaseMs: 1, retryMaxMs: 1 },
    perform: async (call) => collect(call),
    run({ input: { card }, position, performed, tables }) {
      tables.charges.insert({ position, card, result: performed })
      return accept()
    },
    onPerformFailed({ id, input: { card }, position, error, tables }) {
      tables.charges.insert({ position, card, result: `${id} ${error.code} after ${error.attempts} attempts: ${error.message}` })
      return accept()
    },
  })
  const pay = command('card.pay', { ...byCard, run: ({ input }) => accept(null, { send: [followUp(charge, input)] }) })
  const list = query('charge.list', {
    input: z.object({}),
    tables: { charges },
    load: async (_, tables) => (await tables.charges.find({}, { limit: 100 })).map(({ card, result }) => `${card}: ${result}`),
  })

  const app = defineApp({ name: 'billing', dataDir, handlerTimeoutMs: 30_000, commands: [issue, charge, pay], queries: [list] })
  return { app, issue, pay, list }
}
