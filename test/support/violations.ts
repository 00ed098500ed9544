/**
 * A test app whose commands insert any row that they receive. Also defines the tests that every engine must pass when
 * the database refuses a row.
 */
import { expect, it } from 'vitest'
import { z } from 'zod'
import { sqlite } from '../../src/entries/sqlite.ts'
import { accept, command, type Database, type DatabaseHandle, defineApp, type Row, reject } from '../../src/entries/index.ts'
import type { QueueEngine } from '../../src/components/queue/contract.ts'
import { collectEvents, startForTest, temporaryFolder } from './apps.ts'

const input = z.object({ table: z.string(), row: z.record(z.string(), z.union([z.string(), z.number(), z.null()])) })
type Input = z.infer<typeof input>

export interface ShopOptions {
  readonly constraints?: Readonly<Record<string, string>>
  readonly onDeadLetter?: 'block'
  readonly keyOf?: (row: Input['row']) => string
  /** If true, each command also writes to a SQLite file, and that file becomes home. */
  readonly withFile?: boolean
  readonly queue?: QueueEngine
  /**
   * Called between a command's read and its write. If this option is set, a command is rejected when its row's id was
   * among the ids that it read.
   */
  readonly between?: () => Promise<void>
  readonly write?: (shop: Database, table: string, rows: readonly Row[]) => Promise<unknown>
}

/**
 * Starts the test app. Each command returns the number of items, including the item that it adds. The retry delay is so
 * long that no retry happens during a test.
 */
export async function openShop(handle: DatabaseHandle, options: ShopOptions = {}) {
  const { constraints = {}, onDeadLetter = 'skip', withFile = false, queue, between } = options
  const { write = (shop, table, rows) => shop.insertMany(table, rows) } = options
  const file = sqlite('file', { schema: 'create table if not exists seen (id text primary key not null)' })
  const databases: Record<string, DatabaseHandle> = withFile ? { shop: handle, file } : { shop: handle }
  const common = { input, key: (value: Input) => options.keyOf?.(value.row) ?? 'hot', databases, constraints, onDeadLetter } as const
  const load = async (shop: Database | undefined): Promise<Set<unknown>> => {
    const rows = await (shop as Database).sql`select id from item`
    await between?.()
    return new Set(rows.map(({ id }) => id))
  }
  const decide = (ids: Set<unknown>, { row }: Input) =>
    between !== undefined && ids.has(row['id']) ? reject('known') : accept(ids.add(row['id']).size)
  const save = async (commands: readonly { id: string; input: Input }[], { shop, file }: Record<string, Database>): Promise<void> => {
    const seen = commands.map(({ id }) => ({ id }))
    await file?.insertMany('seen', seen)
    const rows = commands.map(({ input }) => input.row)
    await write(shop as Database, commands[0]?.input.table ?? '', rows)
  }
  const fast = command('add.fast', {
    ...common,
    load: (_batch, { shop }) => load(shop),
    decide,
    save: (_ids, accepted, databases) => save(accepted, databases),
  })
  const run = command('add.run', {
    ...common,
    async run(context) {
      const decision = decide(await load(context.databases['shop']), context.input)
      if (decision.accepted) await save([context], context.databases)
      return decision
    },
  })
  const dataDir = temporaryFolder()
  const app = await startForTest(
    defineApp({ name: 'shop', commands: [fast, run], dataDir, queue, retryBaseMs: 60_000, retryMaxMs: 60_000 }),
  )
  /** Submits one command per row, all in one batch. Returns the result or the error code of each command. */
  const add = async (form: Form, rows: readonly Input['row'][], table = 'item'): Promise<unknown[]> => {
    const outcomes = await Promise.all(rows.map((row) => app.submit({ fast, run }[form], { table, row })))
    return outcomes.map((outcome) => (outcome.status === 'committed' ? outcome.result : outcome.code))
  }
  return { app, fast, run, add, dataDir }
}

export const forms = ['fast', 'run'] as const
type Form = (typeof forms)[number]

export const item = (id: string, overrides: Input['row'] = {}): Input['row'] => ({
  id,
  file: `file-${id}`,
  n: 1,
  parent: null,
  ...overrides,
})

/** The schema of the `item` table, which is valid on every engine. */
export const itemSchema = `create table if not exists item (
  id varchar(20) not null primary key, file varchar(20) not null, n integer, parent varchar(20),
  constraint item_file_key unique (file),
  constraint item_n_check check (n > 0),
  constraint item_parent_fkey foreign key (parent) references item (id))`

export interface Engine {
  readonly open: () => Promise<DatabaseHandle>
  readonly withFile?: boolean
  /** The names under which the engine reports violations of the primary key and of the foreign key. */
  readonly primary: string
  readonly foreign: string
  /** Values that the database refuses because they are invalid for their columns. */
  readonly invalidRows: readonly Input['row'][]
}

export function defineViolationTests({ open, withFile = false, primary, foreign, invalidRows }: Engine): void {
  it('ends each command that the database refuses without a retry, and applies later commands without its writes', async () => {
    const constraints = { item_file_key: 'file-taken', item_n_check: 'too-few', 'file not null': 'no-file', [foreign]: 'no-parent' }
    const { app, add, fast } = await openShop(await open(), { constraints, withFile })
    const batches = collectEvents('headrace:batch')
    const retries = collectEvents('headrace:retry')
    let count = 0
    for (const form of forms) {
      const rows = [
        item(`${form}1`),
        item(`${form}2`, { file: `file-${form}1` }),
        item(`${form}3`, { n: 0 }),
        item(`${form}4`),
        item(`${form}5`, { file: null }),
        item(`${form}6`, { parent: `${form}2` }),
        item(`${form}1`, { file: 'other' }),
        ...invalidRows.map((overrides, index) => item(`${form}-${index}`, overrides)),
        item(`${form}2`),
      ]
      const failed = ['sql-failed', ...invalidRows.map(() => 'sql-failed')]
      expect(await add(form, rows)).toEqual([++count, 'file-taken', 'too-few', ++count, 'no-file', 'no-parent', ...failed, ++count])
    }
    expect([batches.length, retries]).toEqual([forms.length, []])
    const deadLetters = await app.deadLetters.list()
    expect(deadLetters.map(({ attempts }) => attempts)).toEqual(Array(forms.length * (1 + invalidRows.length)).fill(1))
    expect(deadLetters[0]?.message).toContain(`give command 'add.fast' constraints: { "${primary}": 'your-code' }`)
    expect(deadLetters[1]?.message).toContain("refuse it in the input schema of command 'add.fast'")

    const again = () => app.submit(fast, { table: 'item', row: item('x', { file: 'file-run1' }) }, { id: 'again' })
    const first = await again()
    expect(first).toMatchObject({ status: 'rejected', code: 'file-taken' })
    expect(await again()).toEqual(first)
  })

  it('runs each refused command only a few times when a batch has many of them under two command names', async () => {
    let writes = 0
    const write: ShopOptions['write'] = (shop, table, rows) => {
      writes += 1
      return shop.insertMany(table, rows)
    }
    const options = { constraints: { item_n_check: 'too-few' }, withFile, write }
    const { app, fast, run } = await openShop(await open(), { ...options, keyOf: ({ id }) => `${id}` })
    const rows = Array.from({ length: 40 }, (_, index) => item(`${index}`, { n: 0 }))
    const outcomes = await Promise.all(rows.map((row, index) => app.submit(index % 2 === 0 ? fast : run, { table: 'item', row })))
    expect(outcomes).toMatchObject(rows.map(() => ({ code: 'too-few' })))
    expect(writes).toBeLessThan(5 * rows.length)
  })

  it('reports no foreign key violation for a child that arrived after its parent but was batched before it', async () => {
    const { app, fast, run } = await openShop(await open(), { constraints: { [foreign]: 'no-parent' }, withFile, keyOf: ({ n }) => `${n}` })
    for (const [index, [one, other]] of [[fast, run] as const, [run, fast] as const].entries()) {
      const [parent, child] = [`parent${index}`, `child${index}`]
      const outcomes = await Promise.all([
        app.submit(one, { table: 'item', row: item(`first${index}`, { n: 1 }) }),
        app.submit(other, { table: 'item', row: item(parent, { n: 2 }) }),
        app.submit(one, { table: 'item', row: item(child, { n: 3, parent }) }),
        app.submit(one, { table: 'item', row: item(`orphan${index}`, { n: 4, parent: 'none' }) }),
        app.submit(one, { table: 'item', row: item(`behind${index}`, { n: 3 }) }),
      ])
      const results = outcomes.map((outcome) => (outcome.status === 'committed' ? outcome.result - 4 * index : outcome.code))
      expect(results).toEqual([1, 2, 3, 'no-parent', 4])
    }
  })
}

/** Write functions that hide the error of a failed statement, each in a different way. */
export const errorHidingWrites: Readonly<Record<string, NonNullable<ShopOptions['write']>>> = {
  wraps: (shop, table, rows) => shop.insertMany(table, rows).catch(() => Promise.reject(new Error('Failed query'))),
  swallows: (shop, table, rows) => shop.insertMany(table, rows).catch(() => undefined),
  'does not await': async (shop, table, rows) => [shop.insertMany(table, rows)],
}
