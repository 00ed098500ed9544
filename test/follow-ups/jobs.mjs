/**
 * An app whose follow-ups misbehave on request. With VERSION=old, the app lacks the commands `job.new-note` and
 * `job.new-call`. With FATAL_INPUT, the schema of a note with that name ends the process when the note is due. With
 * ABORT_FILE, an aborted call writes the reason's code to that file.
 */
import { writeFileSync } from 'node:fs'
import { accept, command, defineApp, followUp, query } from 'headrace'
import { z } from 'zod'
import { callService, home, recordStep, steps } from './databases.mjs'

const forever = () => new Promise(() => {})

const faults = {
  loop() {
    for (;;);
  },
  'never settle': forever,
  exit: () => process.exit(7),
  'throw asynchronously'() {
    setImmediate(() => {
      throw new Error('Nothing catches this error.')
    })
    return forever()
  },
  'fill the memory'() {
    for (const arrays = []; ;) arrays.push(new Array(100_000).fill(arrays.length))
  },
  /** Returns normally, and ends the process during the next call. */
  'exit later'() {
    process.once('job.call', () => process.exit(7))
  },
}

/** A follow-up is validated when it is sent, and again when it is due. These names still await their first validation. */
const sending = new Set()

const job = { input: z.object({ name: z.string(), fault: z.string().optional() }), key: ({ name }) => name, tables: steps }

const noting = (name) =>
  command(name, {
    ...job,
    internal: true,
    input: job.input.refine(({ name }) => name !== process.env.FATAL_INPUT || sending.delete(name) || process.exit(7)),
    run(context) {
      faults[context.input.fault]?.()
      recordStep(context, name, context.input.name)
      return accept()
    },
  })

const countSteps = query('job.steps', {
  input: z.object({ name: z.string() }),
  key: ({ name }) => name,
  databases: { home },
  load: async ({ name }, databases) => (await databases.home.selectIn('step', 'subject', [name])).length,
})

/** Defines a command that calls the service. The input can name a fault before the call, and the response a fault after it. */
const calling = (name, timeoutMs, limits) =>
  command(name, {
    ...job,
    performOptions: { attempts: 1, timeoutMs, ...limits },
    async perform(context) {
      process.emit('job.call')
      const { ABORT_FILE } = process.env
      if (ABORT_FILE) context.signal.addEventListener('abort', () => writeFileSync(ABORT_FILE, context.signal.reason.code))
      await faults[context.input.fault]?.()
      const { name: subject } = context.input
      const { fault } = await callService(context, subject, { queried: await context.query(countSteps, { name: `sent ${subject}` }) })
      await faults[fault]?.()
    },
    run(context) {
      recordStep(context, name, context.input.name)
      return accept()
    },
  })

const internal = [
  noting('job.note'),
  calling('job.call', 120_000),
  calling('job.short-call', 2_000),
  calling('job.single-call', 2_000, { concurrency: 1 }),
  calling('job.paced-call', 120_000, { rate: { calls: 2, seconds: 1 } }),
]
if (process.env.VERSION !== 'old') internal.push(noting('job.new-note'), calling('job.new-call', 120_000))

const send = command('job.send', {
  input: z.array(job.input.extend({ command: z.string(), afterMs: z.number().optional() })),
  key: () => 'send',
  tables: steps,
  run(context) {
    for (const { name } of context.input) recordStep(context, 'sent', `sent ${name}`)
    for (const { name } of context.input) sending.add(name)
    const commandOf = (name) => internal.find((each) => each.name === name)
    return accept(null, { send: context.input.map(({ command, afterMs, ...input }) => followUp(commandOf(command), input, { afterMs })) })
  },
})

const partitions = Number(process.env.PARTITIONS ?? 1)

export default defineApp({
  name: 'jobs',
  home,
  commands: [send, ...internal],
  queries: [countSteps],
  ...(partitions > 1 && { partitions, partitionBy: 'tenant' }),
})
