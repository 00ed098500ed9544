import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { headrace, onlyDocument } from '../../../../test/cli/headrace.ts'
import { root } from '../../../../test/structure/tree.ts'
import { limitTable } from '../../../app/options.ts'
import {
  defaultPerSecond,
  homeKinds,
  outcomeCosts,
  outcomesWarnShare,
  smallResultBytes,
} from '../../../operate/models/outcome-storage-costs.ts'
import type { PartitionPlan } from '../../../operate/models/partition-capacity.ts'
import { formatCount } from '../../../std/text/format.ts'
import { homeTitles, type StoragePlan, computeStoragePlan, storageRows } from './storage-estimate.ts'

const dayMs = limitTable.outcomeRetentionMs.default

test('the default options sustain the rate that they are designed for, with either kind of home', () => {
  expect(homeKinds.map((home) => computeStoragePlan(defaultPerSecond, dayMs, 0)[home].options)).toEqual([{}, {}])
})

test('the recommended outcomesMax is high enough that the owner does not warn', () => {
  for (let rate = 100; rate < 100_000; rate *= 1.1)
    for (const { outcomes, options } of homeKinds.map((home) => computeStoragePlan(rate, dayMs, 0)[home]))
      expect(outcomes).toBeLessThan((options.outcomesMax ?? limitTable.outcomesMax.default) * outcomesWarnShare)
})

test('plans storage without a load run, both alone and together with the number of nodes', async () => {
  const flags = ['plan', '--rate', '10000', '--retention', '2d', '--result-bytes', String(smallResultBytes + 1_000)]
  const rates = ['--node-rate', '4000', '--owner-rate', '15000']
  const [alone, withNodes, text, tooShort] = await Promise.all([
    headrace([...flags, '--json']),
    headrace([...flags, ...rates, '--json']),
    headrace(flags),
    headrace(['plan', '--rate', '1', '--retention', '5ms']),
  ])
  const { room: storage } = onlyDocument<{ room: StoragePlan }>(alone)

  expect(storage.sqlite).toMatchObject({
    outcomes: 1_728e6,
    diskBytes: 1_728e6 * (outcomeCosts.sqlite.diskBytes + 1_000),
    server: null,
    options: { outcomesMax: 2_600e6, outcomeRetentionMs: 2 * dayMs },
  })
  expect(storage.postgres.server?.walBytesPerSecond).toBe(10_000 * (outcomeCosts.postgres.walBytes + 1_000))
  expect(onlyDocument(withNodes)).toMatchObject({ ok: true, rate: 10_000, nodes: { needed: 4 }, room: storage })
  expect(onlyDocument(withNodes)).toMatchObject({ partitions: { needed: 2, edgesPerNode: 4, assumptions: { ownerPerSecond: 15_000 } } })
  expect(text.stdout).toMatch(/2 +partitions, with 5,000 commands a second each/)
  expect(text.stdout).toMatch(/set outcomesMax +2600000000 /)
  expect(text.stdout.split('\n').filter((line) => line.length > 80)).toEqual([])
  expect(tooShort.stderr).toContain('at least 1s')
})

// After a change to the model, update the table with: npm test -- src/tools/cli/plan/storage -u
test('the table in docs/operate/capacity.md matches the model', async () => {
  const columns = homeKinds.flatMap((home) =>
    [100, 1_000, 10_000].map((rate) => ({
      title: `${homeTitles[home]}, ${formatCount(rate)}`,
      plan: computeStoragePlan(rate, dayMs, 0)[home],
    })),
  )
  const rows = [
    ['home, commands per second', ...columns.map(({ title }) => title)],
    ['---', ...columns.map(() => '---:')],
    ...storageRows.map(([title, cell]) => [title, ...columns.map(({ plan }) => cell(plan) ?? '–')]),
    ['`outcomesMax`', ...columns.map(({ plan: { options } }) => (options.outcomesMax ? formatCount(options.outcomesMax) : 'default'))],
  ]
  const file = join(root, 'docs/operate/capacity.md')
  const [before, after] = readFileSync(file, 'utf8').split(/^\| home, commands per second .*\n(?:\|.*\n)*/m)

  expect(after).toBeDefined()
  await expect(`${before}${rows.map((row) => `| ${row.join(' | ')} |\n`).join('')}${after}`).toMatchFileSnapshot(file)
})

test('docs/operate/scaling.md quotes what its command prints', async () => {
  const page = readFileSync(join(root, 'docs/operate/scaling.md'), 'utf8')
  const [, command = '', quoted] = /`npx headrace (plan .+?)` gives (.+?)\./.exec(page) ?? []
  const { partitions } = onlyDocument<{ partitions: PartitionPlan }>(await headrace([...command.split(' '), '--json']))

  expect(quoted).toBe(`${partitions.needed} partitions, ${partitions.nodes} nodes and ${partitions.servers} PostgreSQL servers`)
})
