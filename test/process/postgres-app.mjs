/** An app that writes notes to PostgreSQL. */
import { accept, command, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { z } from 'zod'

const notes = postgres('notes', { url: process.env.NOTES_URL })

const add = command('note.add', {
  input: z.object({}),
  key: () => 'all',
  databases: { notes },
  run: async ({ id, position, databases }) => {
    await databases.notes.insertMany('note', [{ id, n: position }])
    return accept({ position })
  },
})

export default defineApp({ name: 'notes', commands: [add] })
