/** Sends commands of each kind to one node that runs its partitions in separate processes, behind two edges. */
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { createQueue } from '../../src/components/queue/index.ts'
import { sqliteQueue } from '../../src/entries/sqlite.ts'
import { get, type Node, post, temporaryFolder } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { onFinished, poll } from '../support/concurrent.ts'
import { repeatCount } from '../support/tiers.ts'
import { type Member, PartitionedGroup } from './group.ts'

const layouts = ['shared tables', 'shards', 'files'] as const

for (const layout of layouts) {
  const missing = layout === 'files' ? null : serverMissing('postgres')

  describe.skipIf(missing !== null)(`with partitions on ${layout}${skipSuffix(missing)}`, () => {
    let folder: ReturnType<typeof temporaryFolder>
    let group: PartitionedGroup
    let node: Node
    const queueFile = (): string => join(folder.path, 'events.sqlite')

    beforeAll(async () => {
      folder = temporaryFolder()
      const environment = { FEATURES: 'perform', EVENTS_QUEUE: queueFile(), EVENTS_TOPIC: 'counted' }
      group = new PartitionedGroup({ layout, count: 3, environments: [environment], args: ['--edges', '2'] })
      await group.start()
      node = (group.members[0] as Member).node
    })
    afterAll(async () => {
      await group?.stop()
      folder?.drop()
    })

    const pool = async (prefix: string): Promise<number[]> =>
      (await group.rows<{ n: string }>(`select n from pool where name like '${prefix}%'`)).map(({ n }) => Number(n))

    it('one id in several partitions names several commands, whose events and follow-ups have different ids', async () => {
      const names = group.indexes.map((index) => group.keyIn(index, 'twin'))
      for (const name of [...names, ...names]) expect((await post(node.url, 'counter.add', 'twin', { name })).body['result']).toBe(1)
      const queue = createQueue({ engine: sqliteQueue({ file: queueFile() }) })
      onFinished(() => queue.close())
      const ids = new Map<string, string>()
      await queue.consumer.run<{ key: string }>('counted', async ({ id, value }) => void ids.set(id, value.key))
      await poll(() => [...ids.values()].filter((key) => names.includes(key)).sort()).toEqual(names.toSorted())
      await poll(() => group.rows("select id from step where id like 'twin-%#1'")).toHaveLength(names.length)
    })

    it('a bulk request that spans the partitions keeps the order of its lines, and of each key', async () => {
      const keys = 12
      const lines = Array.from({ length: 1_200 }, (_, line) => ({ id: `bulk-${line}`, input: { name: `bulk-${line % keys}` } }))
      const response = await fetch(`${node.url}/commands/counter.bump`, {
        method: 'POST',
        headers: { 'content-type': 'application/x-ndjson' },
        body: lines.map((line) => `${JSON.stringify(line)}\n`).join(''),
      })
      const outcomes = (await response.text()).trimEnd().split('\n')
      expect(outcomes.map((text) => JSON.parse(text))).toMatchObject(
        lines.map(({ id }, line) => ({ id, result: Math.floor(line / keys) + 1 })),
      )
    })

    it('perform runs a query that reads what another partition has written', async () => {
      const [from, name] = [group.keyIn(0, 'original'), group.keyIn(1, 'copy')]
      for (const n of [1, 2]) {
        await post(node.url, 'counter.add', `original-${n}`, { name: from })
        await post(node.url, 'copy.request', `copy-${n}`, { name, from })
        await poll(() => pool(name)).toEqual([n])
      }
    })

    if (layout === 'shared tables')
      it.each(['the same order', 'opposite orders'])(
        'table commands of different partitions lose no update of shared rows, which do not exist yet and are taken in %s',
        async (order) => {
          const rounds = repeatCount({ some: 5, all: 15 })
          for (let round = 0; round < rounds; round++) {
            const rows = [`${order}-${round}-a`, `${order}-${round}-b`]
            const addTwice = async (index: number): Promise<void> => {
              const input = { name: group.keyIn(index), rows: order === 'opposite orders' && index === 1 ? rows.toReversed() : rows }
              for (const turn of [1, 2]) expect((await post(node.url, 'pool.add', `${order[0]}-${round}-${turn}`, input)).status).toBe(200)
            }
            await Promise.all(group.indexes.map(addTwice))
          }
          expect(await pool(order)).toEqual(Array.from({ length: 2 * rounds }, () => 2 * group.indexes.length))
        },
      )

    it.each(['exit', 'hang'])('a command that makes its process %s becomes a dead letter, and harms no other partition', async (how) => {
      const [before, agents] = [await group.owners(), group.agentsOf(group.members[0] as Member)]
      const { body } = await post(node.url, `process.${how}`, how, { name: group.keyIn(1) }, { prefer: 'wait=30' })
      expect(body).toMatchObject({ status: 'failed' })
      const after = await group.untilSpread()
      expect(after.map((pid, index) => pid === before[index])).toEqual([true, false, true])
      expect(group.agentsOf(group.members[0] as Member)).toEqual(agents)
      expect(JSON.stringify((await get(`${node.url}/admin/dead-letters`)).body)).toContain(`process.${how}`)
    })
  })
}
