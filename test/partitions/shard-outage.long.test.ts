/** Makes one shard unavailable to all nodes, and checks that the other shards go on. */
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import type { TcpProxy } from '../support/tcp-proxy.ts'
import { get } from '../cli/headrace.ts'
import { pause } from '../cluster/callers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { poll } from '../support/concurrent.ts'
import { groupForTest } from './group.ts'

const missing = serverMissing('postgres')

const outages = {
  'refuses connections': (proxy: TcpProxy) => proxy.cut(),
  'does not respond': (proxy: TcpProxy) => proxy.hold(),
}

describe.skipIf(missing !== null)(
  `the other shards go on, and no partition moves needlessly, while one shard${skipSuffix(missing)}`,
  () => {
    for (const outage of ['does not respond', 'refuses connections'] as const)
      it(outage, async () => {
        const group = await groupForTest({ layout: 'shards', count: 2, environments: [{}, {}] })
        const { callers, members } = group
        const [lost, healthy] = [group.keyIn(0), group.keyIn(1)]
        const proxy = group.proxies[0] as TcpProxy
        await callers.add(lost, { id: 'before' })
        const owners = await group.untilSpread()

        outages[outage](proxy)
        const waiting = callers.add(lost, { usesTables: true })
        waiting.catch(() => undefined)
        // The outage lasts longer than the heartbeat timeout. The payments go to payees on both shards.
        const lasting = pause(3_000)
        for (let turn = 0; turn < 8; turn++) await callers.visit(healthy)
        await lasting
        await group.join('node-3')
        await callers.visit(healthy)
        await callers.add(healthy, { id: 'during' })
        const statusesOf = (path: string): Promise<number[]> =>
          Promise.all(members.map(async ({ node }) => (await get(node.url + path)).status))
        const paths = ['/readyz', '/outcomes/counter.add/during', '/outcomes/counter.add/before', '/outcomes/counter.add/never-sent']
        expect(await Promise.all(paths.map(statusesOf))).toEqual([200, 200, 503, 503].map((status) => members.map(() => status)))

        proxy.heal()
        await waiting
        await callers.visit(lost)
        await poll(() => statusesOf('/outcomes/counter.add/before')).toEqual([200, 200, 200])
        await group.expectConsistent()
        expect(await group.owners()).toEqual(owners)
      })
  },
)
