/** An app for `Fleet`. Each order goes to one shelf, but invalidates all shelves, so many loads return unchanged bytes. */
import { accept, command, defineApp, query } from 'headrace'
import { postgres } from 'headrace/postgres'
import { z } from 'zod'

const notes = postgres('notes', { url: process.env.NOTES_URL })
const keys = Array.from({ length: 20 }, (_, shelf) => `shelf:${shelf}`)

const add = command('note.add', {
  input: z.object({}),
  key: () => 'all',
  databases: { notes },
  invalidates: () => keys,
  run: async ({ id, position, databases }) => {
    await databases.notes.insertMany('note', [{ id, n: position % keys.length }])
    return accept()
  },
})

const count = query('shelf.count', {
  input: z.object({ shelf: z.string() }),
  key: ({ shelf }) => `shelf:${shelf}`,
  // A result must not expire during the test, because the next load would hide a lost change.
  ttlMs: 3_600_000,
  databases: { notes },
  load: async ({ shelf }, databases) => (await databases.notes.sql`select count(*)::int as n from note where n = ${shelf}`)[0].n,
})

export default defineApp({ name: 'notes', commands: [add], queries: [count] })
