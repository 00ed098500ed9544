/** Tests the streams of live queries behind HAProxy and nginx, with fake nodes. */
import { spawn } from 'node:child_process'
import { cpus } from 'node:os'
import { describe, expect, it } from 'vitest'
import { freePort, serverMissing } from '../support/dev-servers/servers.ts'
import { main } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest } from '../support/apps.ts'
import { poll } from '../support/concurrent.ts'
import { closeWatchers, startWatchers, type Watcher } from '../watch/many-watchers.ts'
import { startTestBalancer, urls } from './balancer-suite.ts'
import { countResponders, FakeCluster, type FakeNode } from './fake-cluster.ts'

/** The path has a plugin's prefix, and an ending from which nginx would derive a content type. */
const watch = (url: string, count: number): Promise<Watcher[]> => startWatchers(count, () => `${url}/shop/queries/page.html?id=1`)
const streamsOf = (nodes: FakeCluster): number[] => nodes.all.map(({ streams }) => streams)

async function startCluster(program: 'haproxy' | 'nginx', count: number) {
  const nodes = await FakeCluster.start(count)
  return { nodes, first: nodes.all[0] as FakeNode, ...(await startTestBalancer({ program, nodes: urls(nodes) })) }
}

for (const program of ['haproxy', 'nginx'] as const) {
  const missing = serverMissing(program)

  describe.skipIf(missing !== null)(`watchers behind ${program}${skipSuffix(missing)}`, () => {
    it('do not push other requests to the node with the fewest streams', async () => {
      const { first, url } = await startCluster(program, 2)
      const watchers = await watch(url, 40)
      closeWatchers(watchers.filter(({ results }) => results[0] === first.address))
      await poll(() => first.streams).toBe(0)
      expect((await countResponders(url, 20)).size).toBe(2)
    })

    it('keep their streams while their node drains, and move when the node stops', async () => {
      const { nodes, first, url } = await startCluster(program, 1)
      await watch(url, 20)
      const second = await nodes.add()
      nodes.states.set(first, 'draining')
      first.ready = false
      await poll(async () => [...(await countResponders(url, 20)).keys()]).toEqual([second.address])
      expect(streamsOf(nodes)).toEqual([20, 0])
      first.stop()
      await poll(() => streamsOf(nodes)).toEqual([0, 20])
    })

    it('are told that their connection ends with the stream', async () => {
      const { url } = await startCluster(program, 1)
      const { headers, body } = await fetch(`${url}/queries/page`, { headers: { accept: 'text/event-stream' } })
      await body?.cancel()
      expect(headers.get('connection')).toBe('close')
    })

    it('keep reconnecting while no node is up', async () => {
      const nodes = await FakeCluster.start(1)
      // This node only provides the list of nodes.
      await nodes.add('draining')
      const { url } = await startTestBalancer({ program, nodes: urls(nodes) })
      nodes.all[0]?.stop()
      const [[watcher], { status }] = await Promise.all([watch(url, 1), fetch(`${url}/queries/page.html`)])
      expect([502, 503]).toContain(status)
      expect(watcher?.refusal ?? watcher?.problems[0]).toBe('not-ready')
      const { address } = await nodes.add()
      await poll(() => watcher?.results).toEqual([address])
    })

    it('leave connections for other requests, even with a low limit on open files', async () => {
      const nodes = await FakeCluster.start(1)
      const [{ address, url: nodeUrl }] = nodes.all as [FakeNode]
      const port = String(await freePort())
      const url = `http://127.0.0.1:${port}`
      const command = [process.execPath, main, 'balance', '--with', program, '--node', nodeUrl, '--port', port]
      const child = spawn('/bin/sh', ['-c', 'ulimit -n 1024 && exec "$@"', 'sh', ...command], { stdio: ['ignore', 'ignore', 'inherit'] })
      afterTest(() => child.kill())
      await poll(() => countResponders(url, 1)).toEqual(new Map([[address, 1]]))

      // nginx has one worker per core, and each worker has its own limit.
      const watchers: Watcher[] = []
      const refused = (): Watcher[] => watchers.filter(({ results }) => results.length === 0)
      while (refused().length < 200 && watchers.length < 1_024 * cpus().length) watchers.push(...(await watch(url, 50)))
      expect(new Set(refused().map(({ problems }) => problems[0]))).toEqual(new Set(['streams-full']))
      expect(await countResponders(url, 20)).toEqual(new Map([[address, 20]]))

      closeWatchers(watchers.filter(({ results }) => results.length > 0))
      await poll(() => refused().length).toBe(0)
    })

    if (program !== 'haproxy') return

    it('leave a node that hangs', async () => {
      const { nodes, first, url } = await startCluster(program, 2)
      await watch(url, 20)
      first.held = []
      await poll(() => streamsOf(nodes)).toEqual([0, 20])
    })

    it('do not delay the stop of the balancer', async () => {
      const { url, close } = await startCluster(program, 2)
      await watch(url, 20)
      const startedAt = performance.now()
      await close()
      expect(performance.now() - startedAt).toBeLessThan(20_000)
    })
  })
}
