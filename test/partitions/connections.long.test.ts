/** Counts the sessions that the processes of a busy node have on their server. */
import { expect, it, onTestFinished } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { skipSuffix } from '../crash/disk.ts'
import { type Member, PartitionedGroup } from './group.ts'

const missing = serverMissing('postgres')

it.skipIf(missing !== null)(
  `a node with eight partitions stays within the connections that it prints${skipSuffix(missing)}`,
  { timeout: 180_000 },
  async () => {
    const environment = { COUNTERS_OPTIONS: JSON.stringify({ poolMax: 26, readersMax: 1 }) }
    const group = new PartitionedGroup({ layout: 'shared tables', count: 8, environments: [environment] })
    onTestFinished(() => group.stop())
    await group.start()
    const { url, ready } = (group.members[0] as Member).node
    expect(ready['connections']).toEqual([{ database: 'counters', max: 27 }])
    const counts: number[] = []
    await group.write(async () => {
      for (let round = 0; round < 10; round++) {
        const outcomes = Array.from({ length: 40 }, (_, index) => fetch(`${url}/outcomes/counter.add/unknown-${round}-${index}`))
        for (const response of await Promise.all([fetchAdmin(`${url}/admin/doctor`), ...outcomes])) await response.text()
        const rows = await group.rows<{ n: number }>(
          "select count(*)::int as n from pg_stat_activity where application_name like 'headrace:%'",
        )
        counts.push(...rows.map(({ n }) => n))
      }
    })
    expect(Math.max(...counts)).toBeLessThanOrEqual(27)
    await group.expectConsistent()
  },
)
