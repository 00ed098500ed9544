/** Tests what operators see of two real nodes with three shards, before and while one shard is unavailable. */
import { fileURLToPath } from 'node:url'
import { expect, test } from 'vitest'
import { parseSamples } from '../../src/tools/cli/shell/prometheus-text.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import type { Report } from '../../src/link/doctor-report-contract.ts'
import { accountIn, bankDatabase } from '../support/partitions/bank.ts'
import { TcpProxy } from '../support/tcp-proxy.ts'
import { get, headrace, type Node, post, startNode } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'

const app = fileURLToPath(new URL('operated-app.mjs', import.meta.url))
const missing = serverMissing('postgres')
const patience = { timeout: 60_000, interval: 200 }

/** Returns the values of all series of a metric, on the given nodes. */
async function valuesOf(nodes: readonly Node[], metric: string): Promise<number[]> {
  const texts = await Promise.all(nodes.map(async ({ url }) => (await fetch(`${url}/metrics`)).text()))
  return texts.flatMap((text) => parseSamples(text, metric).flatMap(({ name, value }) => (name === metric ? [value] : [])))
}
const totalOf = async (nodes: readonly Node[], metric: string): Promise<number> =>
  (await valuesOf(nodes, metric)).reduce((a, b) => a + b, 0)

test.skipIf(missing !== null)(
  `the views and the metrics cover all partitions, and name a shard that is unavailable${skipSuffix(missing)}`,
  async () => {
    const urls = [await bankDatabase(), await bankDatabase(), await bankDatabase()].map((url) => new URL(url))
    const proxy = await TcpProxy.to(Number(urls[1]?.port))
    afterTest(() => proxy.close())
    ;(urls[1] as URL).port = String(proxy.port)
    const start = async (): Promise<Node> => {
      const node = await startNode(app, temporaryFolder(), [], { environment: { SHARD_URLS: urls.join(' ') } })
      afterTest(() => node.stop('SIGKILL'))
      return node
    }
    const [first, second] = [await start(), await start()]
    const nodes = [first, second]
    expect(first.ready['partitions']).toBe(3)
    await expect.poll(() => Promise.all(nodes.map((node) => totalOf([node], 'headrace_partition_owner'))), patience).toEqual([2, 1])
    const positions: unknown[] = []
    for (const index of [0, 1, 2]) await post(second.url, 'fails', `id-${index}`, { account: accountIn(index, 3) })
    for (const { position } of (await get(`${first.url}/admin/dead-letters`)).body['deadLetters'] as { position: number }[])
      positions[position % 3] = position
    expect(Object.keys(positions)).toHaveLength(3)
    await expect.poll(() => valuesOf(nodes, 'headrace_dead_letters'), patience).toEqual([2, 1])
    await expect.poll(() => valuesOf(nodes, 'headrace_dead_lettered_commands_total'), patience).toEqual([1, 1, 1])
    await expect.poll(() => valuesOf(nodes, 'headrace_ready'), patience).toEqual([1, 1])
    // The processes of the three partitions do not sample their lag, because that would keep them awake.
    const lagSeries = await Promise.all(['lag', 'lag_p99'].map((name) => valuesOf(nodes, `nodejs_eventloop_${name}_seconds`)))
    expect((lagSeries[0]?.length ?? 0) - (lagSeries[1]?.length ?? 0)).toBe(3)

    proxy.hold()
    await expect.poll(() => valuesOf([second], 'headrace_partition_ready'), patience).toEqual([1, 0, 1])
    await expect.poll(() => valuesOf(nodes, 'headrace_ready'), patience).toEqual([1, 1])
    const [listed, doctor, list, one, activity] = await Promise.all([
      headrace(['nodes', '--url', second.url]),
      ...['doctor', 'dead-letters', `dead-letters/${positions[0] as number}`, 'activity'].map((route) =>
        get(`${second.url}/admin/${route}`),
      ),
    ])
    expect(listed.stdout).toMatch(/^ {2}1 +\S+ +unavailable .*\n {2}2 +\S+ +ready .*\n\nPartition 1: Its database/m)
    const errors = ((doctor?.body ?? {}) as unknown as Report).findings.filter(({ level }) => level === 'error')
    expect(errors.slice(0, 2)).toMatchObject(['database', 'partitions'].map((check) => ({ check, details: { partitions: [1] } })))
    expect(list).toMatchObject({ status: 503, body: { detail: expect.stringContaining('Partition 1 is unavailable') } })
    expect(one?.status).toBe(200)
    expect(activity?.body['missingPartitions']).toContain(1)
  },
  180_000,
)
