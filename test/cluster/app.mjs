/** An app with counters in PostgreSQL. Each increment inserts a row into the `step` table, and returns the new value of the counter. */
import { accept, command, defineApp, query, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { z } from 'zod'

const counters = postgres('counters', {
  url: process.env.COUNTERS_URL,
  schema: `
    create table if not exists counter (name text primary key, n bigint not null);
    create table if not exists step (id text primary key, name text not null, n bigint not null, position bigint not null)`,
})

const input = z.object({ name: z.string() })

const add = command('counter.add', {
  input,
  key: ({ name }) => name,
  databases: { counters },
  invalidates: ({ name }) => [name],
  async run({ id, position, input: { name }, databases }) {
    await databases.counters.upsertMany('counter', 'name', [{ name, n: 1 }], { add: ['n'] })
    const [row] = await databases.counters.selectIn('counter', 'name', [name])
    await databases.counters.insertMany('step', [{ id, name, n: row.n, position }])
    return accept(Number(row.n))
  },
})

/** Like `counter.add`, but written as a table command. */
const bump = command('counter.bump', {
  input,
  key: ({ name }) => name,
  tables: { counter: table(counters, 'counter').key('name'), step: table(counters, 'step').key('id') },
  invalidates: ({ name }) => [name],
  async run({ id, position, input: { name }, tables: { counter, step } }) {
    const n = Number((await counter.get(name))?.n ?? 0) + 1
    counter.upsert({ name, n })
    step.insert({ id, name, n, position })
    return accept(n)
  },
})

const count = query('counter.count', {
  input,
  key: ({ name }) => name,
  databases: { counters },
  async load({ name }, databases) {
    const [row] = await databases.counters.selectIn('counter', 'name', [name])
    return Number(row?.n ?? 0)
  },
})

export default defineApp({ name: 'counters', commands: [add, bump], queries: [count] })
