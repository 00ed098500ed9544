/** A test app that runs in the user's own process. It enqueues its commands at the first start, and stops when no command is waiting. */
import { setTimeout as sleep } from 'node:timers/promises'
import { accept, command, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const { NOTES_URL: url, NOTES_DIR: dataDir, NOTES_FIRST: isFirst } = process.env
const schema = 'create table if not exists step (id text primary key, n bigint not null)'
const notes = url ? postgres('notes', { url, schema }) : sqlite('notes', { schema })

const add = command('note.add', {
  input: z.string(),
  key: () => 'one',
  retries: 1,
  databases: { notes },
  async run({ input, databases }) {
    if (input === 'throw') throw new Error('no')
    if (input === 'exit') process.exit(7)
    return accept(await databases.notes.insertMany('step', [{ id: input, n: 1 }]))
  },
})

const app = defineApp({ name: 'exiting', commands: [add], dataDir })
await app.start()
if (isFirst) await Promise.all(['throw', 'before', 'exit', 'after'].map((input) => app.enqueue(add, input, { id: input })))
// A standby counts nothing as waiting. This call returns when the node has become the owner.
await app.deadLetters.list()
while ((await app.status()).counts.waiting > 0) await sleep(10)
const deadLetters = (await app.deadLetters.list()).map(({ input, code }) => [JSON.parse(input), code])
const others = await Promise.all(['before', 'after'].map(async (id) => (await app.submit(add, id, { id })).status))
await app.stop()
process.stdout.write(JSON.stringify({ letters: deadLetters, others }))
