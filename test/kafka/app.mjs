/** The app of `harness.ts`, as a module that a node can load. Each `step` command inserts a row and emits an event. */
import { accept, command, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const { STEPS_APP: name, STEPS_URL: url, STEPS_TABLE: schema } = process.env
const book = url === '' ? sqlite('book', { schema }) : postgres('book', { url })
const topic = `${name}.done`

const step = command('step', {
  input: z.object({ key: z.string(), n: z.number() }).refine(({ key }) => key !== 'exits in its check' || process.exit(1)),
  key: ({ key }) => key,
  partitionBy: 'key',
  databases: { book },
  retries: 1,
  timeoutMs: 30_000,
  load: async () => null,
  decide: (_, input) => (input.key === 'exits' ? process.exit(1) : accept(input.n, { emit: [{ topic, message: input }] })),
  async save(_, accepted, databases) {
    await databases.book.insertMany(
      'step',
      accepted.map(({ id, input }) => ({ id, ...input })),
    )
  },
})

export default defineApp({ name, commands: [step], events: { topics: { [topic]: {} } } })
