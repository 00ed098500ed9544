/**
 * A test app whose `identify` check misbehaves on request: the `x-user` header selects the fault. The app has a query
 * only if WITH_QUERY is set.
 */
import { writeFileSync } from 'node:fs'
import { accept, command, defineApp, query } from 'headrace'
import { z } from 'zod'

const callerCommand = command('who.sends', { input: z.object({}), key: () => 'k', run: ({ caller }) => accept(caller) })

/** A command with an asynchronous input check, which throws for the name 'bad'. */
const checked = command('who.checked', {
  input: z.object({
    name: z.string().refine(async (name) => {
      if (name === 'bad') throw new Error('the list of names is away')
      return true
    }),
  }),
  key: ({ name }) => name,
  run: () => accept(process.pid),
})

const faults = {
  loop: () => {
    for (;;);
  },
  exit: () => process.exit(7),
  reject: () => void Promise.reject(new Error('nobody waits for this')),
}

/** A query that creates `file` and then blocks its thread forever. */
const hangs = query('who.hangs', {
  input: z.object({ file: z.string() }),
  timeoutMs: 600_000,
  load: ({ file }) => {
    writeFileSync(file, '')
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)
  },
})

export default defineApp({
  name: 'identified',
  queryTimeoutMs: 3_000,
  identify: {
    headers: ['x-user'],
    check({ headers }) {
      const user = headers['x-user'] ?? 'nobody'
      faults[user]?.()
      return { tenant: user, caller: { id: user } }
    },
  },
  commands: [callerCommand, checked],
  queries: process.env.WITH_QUERY === undefined ? [] : [hangs],
})
