/** The shared test suite for the guarantees that both balancers, HAProxy and nginx, must provide. */
import { describe, expect, it } from 'vitest'
import { poll } from '../support/concurrent.ts'
import { type RunningBalancer, type BalanceOptions, configurationOf, startBalancer } from '../../src/components/balance/start.ts'
import { freePort, serverMissing, startBalancerProgram } from '../support/dev-servers/servers.ts'
import { spawnHeadrace } from '../cli/headrace.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { FakeCluster, countResponders } from './fake-cluster.ts'

export async function startTestBalancer(options: BalanceOptions): Promise<RunningBalancer & { readonly url: string }> {
  const balance = await startBalancer(options)
  afterTest(() => balance.close())
  return balance as RunningBalancer & { readonly url: string }
}

export const urls = (nodes: FakeCluster): string[] => nodes.all.map(({ url }) => url)

export function describeBalancer(program: 'haproxy' | 'nginx'): void {
  describe(program, () => {
    const missing = serverMissing(program)

    describe.skipIf(missing !== null)(['in front of nodes', ...(missing === null ? [] : [missing])].join('; '), () => {
      it('sends requests to the nodes that are listed as ready, as the list changes', async () => {
        const nodes = await FakeCluster.start(3)
        const [first, second, third] = nodes.all as [FakeCluster['all'][0], FakeCluster['all'][0], FakeCluster['all'][0]]
        nodes.states.delete(third)
        // The balancer is configured with only the first node, and discovers the other nodes through that node.
        const { url } = await startTestBalancer({ program, nodes: [first.url] })
        expect([...(await countResponders(url, 20)).keys()].sort()).toEqual([first.address, second.address].sort())

        nodes.states.set(third, 'ready')
        nodes.states.set(second, 'draining')
        await poll(async () => [...(await countResponders(url, 20)).keys()].sort()).toEqual([first.address, third.address].sort())

        // The configured node stops permanently. The remaining nodes continue to provide the node list.
        nodes.states.delete(first)
        first.stop()
        nodes.states.set(second, 'ready')
        await poll(async () => [...(await countResponders(url, 20)).keys()].sort()).toEqual([second.address, third.address].sort())
      })

      it('stops routing to a node that dies or is not ready, before the node list shows the change', async () => {
        const nodes = await FakeCluster.start(3)
        const [first, second, third] = nodes.all as [FakeCluster['all'][0], FakeCluster['all'][0], FakeCluster['all'][0]]
        const { url } = await startTestBalancer({ program, nodes: urls(nodes) })
        first.stop()
        expect((await countResponders(url, 20)).has('status 502')).toBe(false)
        second.ready = false
        await poll(async () => [...(await countResponders(url, 20)).keys()]).toEqual([third.address])
        second.ready = true
        await poll(async () => (await countResponders(url, 20)).size).toBe(2)
      })

      it('distributes requests according to the weights of the nodes', async () => {
        const nodes = await FakeCluster.start(2)
        const [first, second] = nodes.all as [FakeCluster['all'][0], FakeCluster['all'][0]]
        const { url } = await startTestBalancer({ program, nodes: urls(nodes), algorithm: 'round-robin', weights: { [first.address]: 3 } })
        const responders = await countResponders(url, 200)
        // The ratio is approximate, because nginx workers and HAProxy threads may restart their rotation during the test.
        expect((responders.get(first.address) ?? 0) / (responders.get(second.address) ?? 1)).toBeCloseTo(3, 0)
      })

      it('routes equal header values to the same node, and requests without the header to all nodes', async () => {
        const nodes = await FakeCluster.start(3)
        const { url } = await startTestBalancer({ program, nodes: urls(nodes), algorithm: 'hash:X-Tenant' })
        // Use the node that handles most of the requests. HAProxy picks another node if the usual node seems to exceed its share
        // of the load, for example while the previous request is still being closed.
        const nodeOf = async (tenant: string): Promise<string> => {
          const responders = await countResponders(url, 6, { 'x-tenant': tenant })
          const usual = [...responders].filter(([, count]) => count > 3).map(([address]) => address)
          expect(usual).toHaveLength(1)
          return usual[0] as string
        }
        const found = new Map<string, string>()
        for (let tenant = 0; tenant < 30; tenant++) found.set(`t${tenant}`, await nodeOf(`t${tenant}`))
        expect(new Set(found.values()).size).toBe(3)
        expect((await countResponders(url, 60)).size).toBe(3)

        // Adding a node moves some tenants to the new node, but never moves a tenant between the existing nodes.
        const fourth = await nodes.add()
        await poll(async () => (await countResponders(url, 60)).has(fourth.address)).toBe(true)
        for (const [tenant, before] of found) expect([before, fourth.address]).toContain(await nodeOf(tenant))
      })

      it("forwards the client's address to the nodes in X-Forwarded-For", async () => {
        const nodes = await FakeCluster.start(1)
        const { url } = await startTestBalancer({ program, nodes: urls(nodes) })
        await countResponders(url, 1)
        expect(nodes.all[0]?.headers['x-forwarded-for']).toBe('127.0.0.1')
      })

      it.each([undefined, 100_000])('forwards headers as large as a node accepts, with headerBytesMax %s', async (headerBytesMax) => {
        const nodes = Object.assign(new FakeCluster(), { headerBytesMax })
        const node = await nodes.add()
        const { url } = await startTestBalancer({ program, nodes: [node.url] })
        const many = Object.fromEntries(Array.from({ length: 500 }, (_, index) => [`f${index}`, 'v']))
        for (const headers of [{ cookie: 'x'.repeat((headerBytesMax ?? 16_384) - 400), 'x_api.key': 'k' }, many]) {
          expect(await countResponders(url, 1, headers)).toEqual(new Map([[node.address, 1]]))
          expect(node.headers).toMatchObject(headers)
        }
      })

      it('reports an error if its port is already in use', async () => {
        const nodes = await FakeCluster.start(1)
        const endpoint = { host: '127.0.0.1', port: await freePort() }
        await startTestBalancer({ program, nodes: urls(nodes), endpoint })
        await expect(startBalancer({ program, nodes: urls(nodes), endpoint })).rejects.toMatchObject({
          code: 'balancer-refused',
          message: expect.stringMatching(/Address already in use/) as string,
        })
      })

      it.each(['least-connections', 'round-robin', 'hash:X-Tenant'] as const)(
        'accepts the printed configuration: %s',
        async (algorithm) => {
          const nodes = await FakeCluster.start(2)
          const text = await configurationOf({ program, nodes: urls(nodes), algorithm }, { host: '127.0.0.1', port: 54_321 })
          const server = await startBalancerProgram(
            program,
            (directory, port) =>
              (program === 'nginx' ? 'proxy_busy_buffers_size 256k;\n' : '') +
              text.replace('54321', String(port)).replace('/run/', `${directory}/`),
          )
          afterTest(() => server.stop())
          expect((await countResponders(server.url, 40)).size).toBe(2)
        },
      )

      it('exits when the process that started it is killed', async () => {
        const nodes = await FakeCluster.start(1)
        const port = await freePort()
        const running = spawnHeadrace(['balance', '--with', program, '--node', urls(nodes)[0] ?? '', '--port', String(port), '--json'], {
          // The killed process cannot delete its temporary files, so put them in a folder that the test deletes.
          environment: { TMPDIR: temporaryFolder() },
        })
        afterTest(() => running.child.kill('SIGKILL'))
        await running.line(/"event":"ready"/)
        expect((await countResponders(`http://127.0.0.1:${port}`, 1)).size).toBe(1)
        running.child.kill('SIGKILL')
        await poll(() => countResponders(`http://127.0.0.1:${port}`, 1).catch(() => 'nobody')).toBe('nobody')
      })
    })
  })
}
