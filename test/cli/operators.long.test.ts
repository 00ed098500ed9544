/** Checks that operators can reach the admin routes of a node that `headrace start` runs, and that all other clients are refused. */
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { NodeDiscovery } from '../../src/components/balance/node-discovery.ts'
import { serverMissing, startBalancerProgram } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { headrace, type Node, social, startNode } from './headrace.ts'

async function started(more: readonly string[] = []): Promise<Node> {
  const node = await startNode(social, temporaryFolder(), more)
  afterTest(async () => void (await node.stop()))
  return node
}

const keyFileOf = (url: string): string => join(process.env['XDG_STATE_HOME'] ?? '', 'headrace', `admin-${new URL(url).port}.key`)
const statusOf = async (url: string, headers = {}): Promise<number> => (await fetch(url, { headers })).status

const missing = serverMissing('nginx') ?? serverMissing('haproxy')

describe.skipIf(missing !== null)(`behind a local proxy that adds no forwarding header${skipSuffix(missing)}`, () => {
  it('a node refuses unauthenticated clients and other users, but accepts `headrace dlq` from its own user', async () => {
    const { url } = await started()
    const proxies = await Promise.all([
      startBalancerProgram('nginx', (_folder, port) => `server { listen 127.0.0.1:${port}; location / { proxy_pass ${url}; } }`),
      startBalancerProgram(
        'haproxy',
        (_folder, port) =>
          `listen shop\n mode http\n bind 127.0.0.1:${port}\n timeout connect 10s\n timeout client 30s\n timeout server 30s\n server a ${new URL(url).host}\n`,
      ),
    ])
    for (const proxy of proxies) afterTest(() => proxy.stop())
    for (const each of [url, ...proxies.map((proxy) => proxy.url)]) {
      expect(await statusOf(`${each}/livez`)).toBe(200)
      const response = await fetch(`${each}/admin/dead-letters`)
      expect([response.status, await response.json()]).toMatchObject([
        403,
        { code: 'admin-refused', detail: expect.stringContaining('.key') },
      ])
    }
    const [own, other] = await Promise.all([
      headrace(['dlq', 'ls', '--url', url]),
      headrace(['dlq', 'ls', '--url', url], { environment: { XDG_STATE_HOME: temporaryFolder() } }),
    ])
    expect([own.code, other.code]).toEqual([0, 1])
    expect(other.stderr).toContain('as the user who runs the node')
  })
})

it.each(['1', '2'])(
  '--operations-port moves the health, metrics, OpenAPI and admin routes off the public port (--edges %s)',
  async (edges) => {
    const node = await started(['--operations-port', '0', '--edges', edges])
    const operators = String(node.ready['operationsUrl'])
    const key = { authorization: `Bearer ${readFileSync(keyFileOf(operators), 'utf8').trim()}` }
    for (const path of ['/livez', '/readyz', '/metrics', '/openapi.json', '/admin/status'])
      expect([await statusOf(node.url + path, key), await statusOf(operators + path, key)], path).toEqual([404, 200])
    // Every edge process must accept the admin key.
    const pids = new Set<unknown>()
    while (pids.size < Number(edges)) {
      const responses = await Promise.all(
        Array.from({ length: 8 }, () => fetch(`${operators}/admin/status`, { headers: { ...key, connection: 'close' } })),
      )
      expect(responses.filter(({ ok }) => !ok)).toEqual([])
      for (const response of responses) pids.add(((await response.json()) as { pid: number }).pid)
    }
    // A balancer sends requests to the public port, and health checks to the operations port.
    const placeOf = (url: string) => ({ host: '127.0.0.1', port: Number(new URL(url).port) })
    await expect
      .poll(() => new NodeDiscovery([operators], undefined).list())
      .toMatchObject({ nodes: [{ ...placeOf(node.url), check: placeOf(operators) }], problem: null })
    expect((await node.stop()).code).toBe(0)
    if (edges === '1') expect(existsSync(keyFileOf(operators))).toBe(false)
  },
)
