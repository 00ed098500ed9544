/**
 * A test app that writes at most 10 notes per 100 ms, so that even a slow machine can overload it. Each client names
 * its tenant in the `x-tenant` header.
 */
import { setTimeout as pause } from 'node:timers/promises'
import { accept, command, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { z } from 'zod'

const notes = postgres('notes', { url: process.env.NOTES_URL })

const add = command('note.add', {
  input: z.object({}),
  key: (_input, { tenant }) => tenant,
  databases: { notes },
  load: () => null,
  decide: () => accept(),
  save: async (_state, accepted, db) => {
    await pause(100)
    await db.notes.insertMany(
      'note',
      accepted.map(({ id, position }) => ({ id, n: position })),
    )
  },
})

export default defineApp({
  name: 'crowded',
  commands: [add],
  batchCommandsMax: 10,
  waitingRoomMsMax: 500,
  handlerTimeoutMs: 60_000,
  queryTimeoutMs: 60_000,
  identify: { headers: ['x-tenant'], check: ({ headers }) => ({ tenant: headers['x-tenant'] ?? 'nobody' }) },
})
