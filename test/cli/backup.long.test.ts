/** Tests `headrace backup` while a node is under load, and `headrace restore`. */
import { cpSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { get, headrace, type Node, onlyDocument, post, startNode, temporaryFolder } from './headrace.ts'

/** An app that moves money between accounts in one SQLite file, and records each move in a second file. */
const app = `
  import { accept, command, defineApp, query, reject } from 'headrace'
  import { sqlite } from 'headrace/sqlite'
  const any = { '~standard': { version: 1, vendor: 'test', validate: (value: unknown) => ({ value: value as any }) } } as const
  const bank = sqlite('bank', { schema: ['create table account (id text primary key, cents integer not null)',
    "insert into account values ('a', 100000), ('b', 100000), ('c', 0)"] })
  const book = sqlite('book', { file: process.env.BOOK, schema: 'create table if not exists move (id text primary key, cents integer not null)' })
  const move = command('money.move', {
    input: any, key: () => 'all', databases: { bank, book },
    async run({ id, input: { from, to, cents }, databases: { bank, book } }) {
      if (await bank.addMany('account', 'id', [{ id: from, cents: -cents }]) === 0) return reject('unknown')
      await bank.addMany('account', 'id', [{ id: to, cents }])
      await book.insertMany('move', [{ id, cents }])
      return accept(null)
    },
  })
  const sums = query('money.sums', { input: any, databases: { bank, book }, async load(_, { bank, book }) {
    const [total] = await bank.sql\`select sum(cents) as cents from account\`
    const [got] = await bank.sql\`select cents from account where id = 'c'\`
    const [moved] = await book.sql\`select count(*) as moves, coalesce(sum(cents), 0) as cents from move\`
    return { total: total!.cents, got: got!.cents, moved: moved!.cents, moves: moved!.moves }
  } })
  export default defineApp({ name: 'money', home: bank, commands: [move], queries: [sums] })`

const folder = temporaryFolder()
const file = join(folder.path, 'app.ts')
const dataDir = join(folder.path, 'data')
/** The app explicitly places its second file outside the data directory. */
const environment = { BOOK: join(folder.path, 'elsewhere', 'book.sqlite') }
const backup = join(folder.path, 'backups', 'first')

interface Sums {
  readonly total: number
  readonly got: number
  readonly moved: number
  readonly moves: number
}

const start = (): Promise<Node> => startNode(file, dataDir, [], { environment })
const sumsOf = async ({ url }: Node): Promise<Sums> => (await get(`${url}/queries/money.sums`)).body as unknown as Sums
const move = (node: Node, n: number): ReturnType<typeof post> =>
  post(node.url, 'money.move', `m${n}`, { from: n % 2 === 0 ? 'a' : 'b', to: 'c', cents: n })
const run = (...args: string[]): ReturnType<typeof headrace> => headrace([...args, '--data', dataDir, '--json'])

/** `acknowledged` has all moves that received a response. `before` has the moves that received a response before the backup began. */
const acknowledged: number[] = []
let before: readonly number[] = []

beforeAll(async () => {
  writeFileSync(file, app)
  const node = await start()
  let goesOn = true
  const load = Promise.all(
    [1, 2, 3, 4].map(async (first) => {
      for (let n = first; goesOn; n += 4) {
        expect((await move(node, n)).status).toBe(200)
        acknowledged.push(n)
      }
    }),
  )
  while (acknowledged.length < 50) await new Promise(setImmediate)
  before = [...acknowledged]
  const made = await run('backup', backup)
  expect(made).toMatchObject({ code: 0 })
  expect(onlyDocument(made)).toMatchObject({ files: [{ name: 'book' }, { name: 'bank' }], waiting: 0, dead: 0, queue: null })
  goesOn = false
  await load
  await node.stop('SIGKILL')
})
afterAll(() => folder.drop())

/**
 * Starts a node on the current files, checks that the two files are consistent with each other, and returns the number
 * of recorded moves.
 */
async function stateFound(): Promise<{ readonly moves: number }> {
  const node = await start()
  const { total, got, moved, moves } = await sumsOf(node)
  expect({ total, got }).toEqual({ total: 200_000, got: moved })
  // The stored outcomes must match the rows: resending a command from before the backup returns its outcome, and does not apply
  // the command again.
  for (const n of before.slice(0, 9)) expect((await move(node, n)).status).toBe(200)
  expect((await sumsOf(node)).moves).toBe(moves)
  await node.stop()
  return { moves }
}

const atCopy = (moves: number): boolean => moves >= before.length && moves < acknowledged.length

describe('headrace restore', () => {
  test('refuses to overwrite existing files by default', async () => {
    const refused = await run('restore', backup)
    expect(refused.code).toBe(2)
    expect(onlyDocument(refused)).toMatchObject({ error: { code: 'files-taken', message: expect.stringContaining(environment.BOOK) } })
    expect(await stateFound()).toEqual({ moves: acknowledged.length })
  })

  test('restores a consistent snapshot from the time of the backup into empty folders', async () => {
    for (const place of [dataDir, join(folder.path, 'elsewhere')]) rmSync(place, { recursive: true })
    expect(await run('restore', backup)).toMatchObject({ code: 0 })
    expect(atCopy((await stateFound()).moves)).toBe(true)
  })
})

describe('headrace backup', () => {
  test('refuses a target folder that is not empty, and a data folder that does not contain exactly one app', async () => {
    expect(onlyDocument(await run('backup', backup))).toMatchObject({ error: { code: 'folder-taken' } })
    const of = (data: string, name: string): ReturnType<typeof headrace> =>
      headrace(['backup', join(folder.path, name), '--data', data, '--json'])
    expect(onlyDocument(await of(folder.path, 'none'))).toMatchObject({ error: { code: 'data-missing' } })
    expect(onlyDocument(await of(file, 'none'))).toMatchObject({ error: { code: 'data-missing' } })
    // A folder with two apps is refused, so that a backup of one app is not mistaken for a backup of both.
    const shared = join(folder.path, 'shared')
    for (const name of ['one', 'two']) cpSync(join(backup, 'bank.sqlite'), join(shared, `${name}.sqlite`))
    expect(onlyDocument(await of(shared, 'none'))).toMatchObject({ error: { code: 'data-ambiguous' } })
  })
})
