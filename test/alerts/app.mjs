/**
 * A counter app with the commands that are needed to trigger each alert. The app uses PostgreSQL if COUNTERS_URL is
 * set, and SQLite otherwise.
 */
import { existsSync } from 'node:fs'
import { setTimeout } from 'node:timers/promises'
import { accept, command, defineApp, query } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite, sqliteQueue } from 'headrace/sqlite'
import { z } from 'zod'

const { COUNTERS_URL: url, BROKEN_BY, EVENTS_FILE } = process.env
if (BROKEN_BY !== undefined && existsSync(BROKEN_BY)) throw new SyntaxError('This file is broken.')

const schema = 'create table if not exists counter (name text primary key not null, n bigint not null)'
const counters = url === undefined ? sqlite('counters', { schema }) : postgres('counters', { url, schema })
const input = z.object({ name: z.string() })

const add = command('counter.add', {
  input,
  key: ({ name }) => name,
  databases: { counters },
  timeoutMs: 10_000,
  async run({ input: { name }, databases }) {
    await databases.counters.upsertMany('counter', 'name', [{ name, n: 1 }], { add: ['n'] })
    return accept()
  },
})

const limited = command('limited', { input, key: () => 'limited', rates: { tenant: { commands: 2, seconds: 1 } }, run: () => accept() })
const slow = command('slow', { input, key: () => 'slow', run: () => setTimeout(100, accept()) })
const emits = command('emits', { input, key: () => 'emits', run: () => accept(null, { emit: [{ topic: 'counted', message: 1 }] }) })
const fails = command('fails', { input, key: () => 'fails', retries: 0, onDeadLetter: 'block', run: () => JSON.parse('{') })

/** This command fails and is retried for as long as the file named in its input exists. */
const stuck = command('stuck', {
  input,
  key: () => 'stuck',
  retries: 100,
  run: ({ input: { name } }) => (existsSync(name) ? JSON.parse('{') : accept()),
})

export default defineApp({
  name: 'counters',
  commands: [add, limited, slow, emits, fails, stuck],
  queries: [query('one', { input: z.object({}), load: () => 1 })],
  identify: { headers: ['x-tenant'], check: ({ headers }) => ({ tenant: headers['x-tenant'] ?? 'modest' }) },
  ...(EVENTS_FILE === undefined ? {} : { events: { queue: sqliteQueue({ file: EVENTS_FILE }), topics: { counted: {} } } }),
})
