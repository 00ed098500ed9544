/** An app whose code leaves rejected promises behind, each while the command 'slow' is being applied. */
import { accept, command, defineApp, reject } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const book = sqlite('book', { schema: 'create table if not exists done (id text primary key not null)' })
const databases = { book }
const round = z.object({ round: z.string() })
const retries = 0

/** Doors by name: whoever passes one waits until it is open. */
const gates = new Map()
const gate = (name) => {
  if (!gates.has(name)) {
    const made = {}
    made.passed = new Promise((resolve) => {
      made.open = resolve
    })
    gates.set(name, made)
  }
  return gates.get(name)
}
const turn = () => new Promise(setImmediate)

/** Ends when the round has had its rejection. */
const slow = command('slow', {
  input: round,
  key: () => 'slow',
  databases,
  retries,
  run: async ({ id, input, databases: { book } }) => {
    await book.insertMany('done', [{ id }])
    gate(`${input.round} begun`).open()
    await gate(`${input.round} rejected`).passed
    await turn()
    return accept()
  },
})

const fails = async (name) => {
  await gate(`${name} begun`).passed
  setImmediate(gate(`${name} rejected`).open)
  throw new Error(`the service of ${name} is away`)
}

/** Nothing tells beforehand that its check takes time: zod begins it twice, and awaits the second one alone. */
const checked = command('checked', {
  input: z.object({ round: z.string().refine((name) => fails(name)) }),
  key: () => 'checked',
  run: () => accept(),
})

/** Its handler goes on when it has its outcome. */
const leaves = command('leaves', {
  input: round,
  key: () => 'leaves',
  run: ({ input }) => {
    void fails(input.round)
    return accept()
  },
})

/** Does half of its work, and does not await the other half. */
const half = command('half', {
  input: z.object({}),
  key: () => 'half',
  databases,
  retries,
  run: async ({ id, databases: { book } }) => {
    await book.insertMany('done', [{ id }])
    void turn().then(() => {
      throw new Error('the other half')
    })
    await turn()
    return accept()
  },
})

/** Fails, and leaves a rejection behind that comes when it is judged. */
const both = command('both', {
  input: z.object({}),
  key: () => 'both',
  databases,
  retries,
  load: () => {
    void turn().then(() => {
      throw new Error('nobody awaits this')
    })
    return {}
  },
  decide: () => {
    throw new Error('a bad input')
  },
  save: () => {},
})

const none = command('none', { input: z.object({}), key: () => 'none', run: () => reject('no') })

export default defineApp({ name: 'strays', commands: [slow, checked, leaves, half, both, none], handlerTimeoutMs: 10_000 })
