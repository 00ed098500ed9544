/** A test app whose commands and queries misbehave on purpose. The input of each request selects the fault. */
import { writeFileSync } from 'node:fs'
import { accept, command, defineApp, query } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const notes = sqlite('notes', { schema: 'create table if not exists note (id text primary key not null, n integer not null)' })

/** Faults that crash a process or make it hang forever. */
const faults = {
  none: () => undefined,
  exit: () => process.exit(7),
  killed: () => process.kill(process.pid, 'SIGKILL'),
  loop: () => {
    for (;;);
  },
  memory: () => {
    const all = []
    for (;;) all.push(new Array(1_000_000).fill(all.length))
  },
  reject: () => void Promise.reject(new Error('nobody waits for this')),
  never: () => new Promise(() => {}),
}

const fault = z.enum(['none', 'exit', 'killed', 'loop', 'memory', 'reject', 'never'])

/** Adds a note. The input field `at` selects the phase in which the fault happens. */
const add = command('note.add', {
  input: z.object({ fault: fault.default('none'), at: z.enum(['check', 'load', 'save']).default('save') }).refine((input) => {
    if (input.at === 'check') void faults[input.fault]?.()
    return true
  }),
  key: ({ fault: kind }) => kind,
  databases: { notes },
  retries: 1,
  load: async (batch) => {
    for (const { input } of batch) if (input.at === 'load') await faults[input.fault]?.()
    return null
  },
  decide: () => accept(),
  save: async (_state, accepted, db) => {
    await db.notes.insertMany(
      'note',
      accepted.map(({ id, position }) => ({ id, n: position })),
    )
    for (const { input } of accepted) if (input.at === 'save') await faults[input.fault]?.()
  },
})

/** A command whose input schema triggers the fault after an `await`. */
const awaits = command('note.awaits', {
  input: z.object({ fault }).refine(async (input) => {
    await new Promise((resolve) => setTimeout(resolve, 1))
    return faults[input.fault]?.() ?? true
  }),
  key: () => 'awaits',
  run: () => accept(),
})

/** A command definition whose input schema blocks the event loop for `ms` milliseconds. */
const computing = {
  input: z.object({ ms: z.int() }).refine(({ ms }) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)),
  key: () => 'computes',
  run: () => accept(),
}
const computes = command('note.computes', computing)
const computesLong = command('note.computes-long', { ...computing, timeoutMs: 60_000 })

/**
 * Writes its process id to `file` to show that it is running, and then waits for `ms` milliseconds. If `ms` is
 * negative, it blocks the event loop forever.
 */
const slow = command('note.slow', {
  input: z.object({ file: z.string(), ms: z.int() }),
  key: () => 'slow',
  databases: { notes },
  timeoutMs: 60_000,
  run: async ({ input: { file, ms } }) => {
    writeFileSync(file, String(process.pid))
    while (ms < 0);
    await new Promise((resolve) => setTimeout(resolve, ms))
    return accept()
  },
})

const count = query('note.count', {
  input: z.object({ fault: fault.default('none') }),
  databases: { notes },
  timeoutMs: 1_000,
  load: async (input, db) => {
    await faults[input.fault]?.()
    return (await db.notes.sql`select count(*) as notes from note`)[0]
  },
})

/** A query that keeps the CPU busy for `ms` milliseconds. Its timeout is much longer than that. */
const long = query('note.long', {
  input: z.object({ ms: z.coerce.number() }),
  timeoutMs: 60_000,
  load: async ({ ms }) => {
    await new Promise((resolve) => setTimeout(resolve, 200))
    for (const until = Date.now() + ms; Date.now() < until;);
    return process.pid
  },
})

/** A query with cached results. Because it is cached, its input schema runs in the owner process instead of the reader. */
const cached = query('note.cached', {
  input: z.object({ fault }).refine((input) => faults[input.fault]?.() ?? true),
  key: () => 'cached',
  load: () => 1,
})

/** A query that blocks the event loop forever, shortly after it has returned its result. */
const later = query('note.later', {
  input: z.object({}),
  load: () => {
    setTimeout(faults.loop, 50)
    return process.pid
  },
})

export default defineApp({
  name: 'notes',
  commands: [add, slow, awaits, computes, computesLong],
  queries: process.env.SHORT_QUERIES === undefined ? [count, long, cached] : [later],
})
