/** Tests live queries on two nodes that share a home in PostgreSQL. The first node is the owner. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase } from '../../../test/support/tables.ts'
import { accept, command, type DatabaseHandle, defineApp, query, table } from '../../entries/index.ts'

const schema = 'create table if not exists score (name text primary key, points integer not null)'

async function startNode(database: DatabaseHandle, live: boolean, options: object = {}) {
  const tables = { scores: table<{ name: string; points: number }>(database, 'score').key('name') }
  const common = { input: z.object({ name: z.string() }), partitionBy: 'name', tables }
  const loads: string[] = []
  const add = command('add', {
    ...common,
    key: ({ name }) => name,
    run({ input: { name }, tables: { scores } }) {
      scores.upsert({ name, points: 1 }, { add: ['points'] })
      return accept()
    },
  })
  const score = query('score', {
    ...common,
    live,
    load: async ({ name }, { scores }) => loads.push(name) && ((await scores.get(name))?.points ?? 0),
  })
  const app = await startForTest(defineApp({ name: 'scores', dataDir: temporaryFolder(), commands: [add], queries: [score], ...options }))
  const read = (name: string) => app.query(score, { name })
  return { app, loads, read, add: (name: string) => app.submit(add, { name }), watch: (name: string) => app.watch(score, { name }) }
}

type Node = Awaited<ReturnType<typeof startNode>>

/** Changes 'a' through the writer, checks that the reader sees it at once, and returns the reader's loads. */
async function loadsOfChange(writer: Node, reader: Node): Promise<string[]> {
  const [before] = [await reader.read('a'), await reader.read('b')]
  reader.loads.length = 0
  await writer.add('a')
  expect([await reader.read('a'), await reader.read('b')]).toEqual([before + 1, 0])
  return reader.loads
}

test.each([1, 2])('with %i partitions, a write on one node reloads only its own result on the other node', async (partitions) => {
  const { handle } = await openDatabase('postgres', schema)
  const [first, second] = [await startNode(handle, true, { partitions }), await startNode(handle, true, { partitions })]
  // A new owner is trusted from its first heartbeat on.
  await expect.poll(() => loadsOfChange(first, second)).toEqual(['a'])
  await expect.poll(() => loadsOfChange(second, first)).toEqual(['a'])
  const watch = second.watch('c')
  expect((await watch.next()).value).toBe(0)
  await first.add('c')
  expect((await watch.next()).value).toBe(1)
})

test.each([1, 2])('with %i partitions, no result is stale while an owner does not know that the table is live', async (partitions) => {
  const { handle } = await openDatabase('postgres', schema)
  const [old, current] = [await startNode(handle, false, { partitions }), await startNode(handle, true, { partitions })]
  for (let round = 0; round < 3; round++) await loadsOfChange(old, current)
  const before = await current.read('a')
  await old.add('a')
  await old.app.stop()
  await current.add('c')
  expect(await current.read('a')).toBe(before + 1)
  await expect.poll(() => loadsOfChange(current, current)).toEqual(['a'])
})

test('a table outside home is invalidated on the other node', async () => {
  const [{ handle: home }, { handle }] = [await openDatabase('postgres', schema, 'home'), await openDatabase('postgres', schema)]
  const [first, second] = [await startNode(handle, true, { home }), await startNode(handle, true, { home })]
  await expect.poll(() => loadsOfChange(first, second).then((loads) => loads.includes('b'))).toBe(false)
})
