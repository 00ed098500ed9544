/**
 * Tests batches in which many commands throw. The work must grow about in proportion to the number of commands, and the
 * failing commands must share transactions.
 */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { collectEvents, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { type Engine, openDatabase } from '../../../test/support/tables.ts'
import { accept, command, defineApp, table } from '../../entries/index.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'

const input = z.object({ key: z.string(), id: z.int() })
type Input = z.infer<typeof input>
const forms = ['run', 'tables', 'load', 'decide', 'save', 'statement'] as const
type Form = (typeof forms)[number]

/**
 * Sends the commands as one batch. Each command inserts its id, and fails at the stage that `form` names if `fails`
 * returns true for the id.
 */
async function send(engine: Engine, form: Form, inputs: readonly Input[], retries: number, fails = (_id: number): boolean => true) {
  const { handle: shop, runExternal } = await openDatabase(engine, 'create table if not exists item (id integer primary key)')
  const work = { checks: 0, handled: 0 }
  const failIn = (place: Form, { id }: Input): void => {
    if (place === form && fails(id)) throw new Error(`no ${id}`)
  }
  const common = { input: input.refine(() => ++work.checks), key: ({ key }: Input) => key, retries }
  const run = command('put', {
    ...common,
    databases: { shop },
    run({ input: request }) {
      work.handled += 1
      failIn('run', request)
      return accept()
    },
  })
  const tables = command('put', {
    ...common,
    tables: { item: table<{ id: number }>(shop, 'item').key('id') },
    async run({ input: request, tables: { item } }) {
      work.handled += 1
      await item.get(request.id)
      failIn('tables', request)
      return accept()
    },
  })
  const batch = command('put', {
    ...common,
    databases: { shop },
    load(commands) {
      work.handled += commands.length
      for (const each of commands) failIn('load', each.input)
      return { isSpoiled: false }
    },
    decide(state, request) {
      if (state.isSpoiled) throw new Error('A command that threw has changed this state.')
      state.isSpoiled = true
      failIn('decide', request)
      state.isSpoiled = false
      return accept()
    },
    async save(_state, accepted, databases) {
      await databases.shop.insertMany(
        'item',
        accepted.map((each) => ({ id: each.input.id })),
      )
      for (const each of accepted) failIn('save', each.input)
      if (form === 'statement' && accepted.some((each) => fails(each.input.id))) await databases.shop.sql`select * from missing`
    },
  })
  const put = form === 'run' ? run : form === 'tables' ? tables : batch
  const options = { retryBaseMs: 1, retryMaxMs: 1, handlerTimeoutMs: 10_000 }
  const app = await startForTest(defineApp({ name: 'failing', commands: [put], dataDir: temporaryFolder(), ...options }))
  const [commits, repeats] = [collectEvents('headrace:batch'), collectEvents('headrace:retry')]
  const outcomes = await Promise.all(inputs.map((each) => app.submit(put as typeof batch, each)))
  return {
    ...work,
    transactions: commits.length + repeats.length,
    statuses: outcomes.map(({ status }) => status),
    deadLetters: await app.deadLetters.list({ limit: inputs.length }),
    rows: (await runExternal('select id from item order by id')).map(({ id }) => Number(id)),
  }
}

const count = 64
const ids = Array.from({ length: count }, (_, id) => id)

for (const engine of ['sqlite', 'postgres'] as const) {
  const missing = engine === 'postgres' ? serverMissing(engine) : null
  describe.skipIf(missing !== null)(`on ${engine}${missing === null ? '' : ` (${missing})`}`, () => {
    const some = (all: readonly Form[], onServer: readonly Form[]): readonly Form[] => (engine === 'sqlite' ? all : onServer)

    it.each(some(forms, ['statement']))('commands of different keys that fail in %s share their transactions', async (form) => {
      const inputs = ids.map((id) => ({ key: `k${id}`, id }))
      const { transactions, handled, checks, deadLetters, rows } = await send(engine, form, inputs, 1)
      expect(deadLetters.map(({ attempts }) => attempts)).toEqual(ids.map(() => 2))
      expect(rows).toEqual([])
      expect(transactions).toBeLessThanOrEqual(8)
      expect(checks).toBeLessThanOrEqual(2 * count)
      // Bisecting the batch loads each command once per level of the search.
      expect(handled).toBeLessThanOrEqual(2 * count * (form === 'run' || form === 'tables' ? 1 : 2 + Math.log2(count)))
    })

    it.each(some(['load', 'decide', 'save', 'statement'], ['decide']))('a failure in %s affects no other command', async (form) => {
      const fails = (id: number): boolean => id % 7 === 3 || (id > 40 && id < 46)
      const inputs = ids.map((id) => ({ key: `k${id % 16}`, id }))
      const { statuses, deadLetters, rows } = await send(engine, form, inputs, 1, fails)
      expect(statuses).toEqual(ids.map((id) => (fails(id) ? 'failed' : 'committed')))
      expect(rows).toEqual(ids.filter((id) => !fails(id)))
      if (form !== 'statement') expect(deadLetters.map(({ message }) => message)).toEqual(ids.filter(fails).map((id) => `no ${id}`))
    })

    it.each(some(['run', 'tables', 'decide'], []))('a retry in %s does not read the backlog of its key', async (form) => {
      const inputs = ids.slice(0, 32).map((id) => ({ key: 'one', id }))
      const { handled, checks, deadLetters } = await send(engine, form, inputs, 1)
      expect(deadLetters).toHaveLength(inputs.length)
      expect(Math.max(handled, checks)).toBeLessThanOrEqual(8 * inputs.length)
    })
  })
}
