/** A test app with counters in PostgreSQL. Each time a command is applied, the handler inserts a row and emits an event. */
import { accept, command, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { z } from 'zod'

const name = process.env.APP_NAME

const counters = postgres('counters', {
  url: process.env.COUNTERS_URL,
  schema: 'create table if not exists step (place bigserial primary key, id text not null)',
})

const add = command('counter.add', {
  input: z.object({ name: z.string(), n: z.number() }),
  key: (input) => input.name,
  databases: { counters },
  async run({ id, input, databases }) {
    await databases.counters.insertMany('step', [{ id }])
    const headers = { 'rocketmq-tag': 'added', 'rocketmq-keys': `${input.name} counters` }
    return accept(null, { emit: [{ topic: `${name}.events`, message: input, headers }] })
  },
})

export default defineApp({ name, commands: [add], events: { topics: { [`${name}.events`]: {} } } })
