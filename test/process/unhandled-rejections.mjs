/**
 * A test app whose code causes unhandled promise rejections. Some of the rejections are timed to happen while the
 * unrelated command 'slow' is being applied.
 */
import { accept, command, defineApp, reject } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const book = sqlite('book', { schema: 'create table if not exists done (id text primary key not null)' })
const databases = { book }
const round = z.object({ round: z.string() })
const retries = 0

/** Named synchronization points. Code that awaits a gate is blocked until other code opens that gate. */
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

/** A command that finishes only after the unhandled rejection of its test round has happened. */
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

/**
 * A command whose schema causes an unhandled rejection. zod cannot know in advance that the check is asynchronous, so
 * it starts the check twice and awaits only the second call.
 */
const checked = command('checked', {
  input: z.object({ round: z.string().refine((name) => fails(name)) }),
  key: () => 'checked',
  run: () => accept(),
})

/** A command whose handler starts background work that rejects after the command has its outcome. */
const leaves = command('leaves', {
  input: round,
  key: () => 'leaves',
  run: ({ input }) => {
    void fails(input.round)
    return accept()
  },
})

/** A command that awaits the first half of its work, but not the second half, which throws. */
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

/**
 * A command that fails and also causes an unhandled rejection. The rejection happens while the owner decides whether to
 * retry the command.
 */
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
