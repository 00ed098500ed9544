/**
 * Checks that nothing is left behind when a balancer fails to start, or when the balancer or `headrace balance` is
 * terminated at a bad moment.
 */
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { join } from 'node:path'
import { describe, expect, it, vi } from 'vitest'
import type { Endpoint } from '../../src/components/balance/contract.ts'
import { startHaproxy } from '../../src/components/balance/haproxy/engine.ts'
import { NodeDiscovery } from '../../src/components/balance/node-discovery.ts'
import { configurationOf, startBalancer } from '../../src/components/balance/start.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { freePort, serverMissing, startBalancerProgram } from '../support/dev-servers/servers.ts'
import { spawnHeadrace } from '../cli/headrace.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { FakeCluster, type FakeNode, countResponders } from './fake-cluster.ts'
import { startTestBalancer, urls } from './balancer-suite.ts'

const host = '127.0.0.1'

function listens(port: number): Promise<boolean> {
  const socket = connect(port, host)
  return once(socket, 'connect')
    .then(
      () => true,
      () => false,
    )
    .finally(() => socket.destroy())
}

describe.skipIf(serverMissing('haproxy') !== null)(['HAProxy', serverMissing('haproxy') ?? []].flat().join('; '), () => {
  it('is stopped if it cannot accept the initial list of nodes', async () => {
    const port = await freePort()
    const node = await freePort()
    const targets = Array.from({ length: 200 }, () => ({ host, port: node, acceptsRequests: true, weight: 1 }))
    await expect(
      startHaproxy({ name: 'headrace', algorithm: 'round-robin', headerBytesMax: 16_384 }, { host, port }, targets),
    ).rejects.toThrow()
    expect(await listens(port)).toBe(false)
  })

  it('does not reuse the health check port of the previous node in the same server slot', async () => {
    const [node, other] = (await FakeCluster.start(2)).all.map(({ url }) => ({ host, port: Number(new URL(url).port) })) as [
      Endpoint,
      Endpoint,
    ]
    const place = { host, port: await freePort() }
    const sick = await FakeCluster.start(1)
    const [{ url }] = sick.all as [FakeNode]
    for (const each of sick.all) each.ready = false
    const steady = { ...other, acceptsRequests: true, weight: 1 }
    const checked = { ...node, acceptsRequests: true, weight: 1 }
    const check = { host, port: Number(new URL(url).port) }
    const balancer = await startHaproxy({ name: 'headrace', algorithm: 'round-robin', headerBytesMax: 16_384 }, place, [
      steady,
      { ...checked, check },
    ])
    afterTest(() => balancer.close())
    const waitForResponders = (count: number) =>
      vi.waitFor(async () => expect((await countResponders(`http://${host}:${place.port}`, 6)).size).toBe(count), { timeout: 15_000 })
    await waitForResponders(1)
    await balancer.setTargets([steady, checked])
    await waitForResponders(2)
  })

  it('checks the address of the live process if a node is listed twice', async () => {
    const nodes = await FakeCluster.start(1)
    const [{ url }] = nodes.all as [FakeNode]
    const gone = { name: 'old', url, operationsUrl: `http://${host}:1`, ownServer: true, state: 'gone' }
    nodes.document = () => ({ nodes: [{ name: 'new', url, state: 'ready' }, gone] })
    expect(await configurationOf({ program: 'haproxy', nodes: [url] }, { host, port: 8080 })).not.toContain(`addr ${host}`)
  })

  it('is stopped if the onNodes callback throws for the initial list of nodes', async () => {
    const port = await freePort()
    const onNodes = (): never => {
      throw new Error('no')
    }
    await expect(
      startBalancer({ program: 'haproxy', nodes: urls(await FakeCluster.start(1)), endpoint: { host, port }, onNodes }),
    ).rejects.toThrow('no')
    expect(await listens(port)).toBe(false)
  })
})

describe.skipIf(serverMissing('nginx') !== null)(['nginx', serverMissing('nginx') ?? []].flat().join('; '), () => {
  it('leaves no worker on its port when its master is killed', async () => {
    const folder = temporaryFolder()
    vi.stubEnv('TMPDIR', folder)
    afterTest(() => vi.unstubAllEnvs())
    const { url, failure } = await startTestBalancer({ program: 'nginx', nodes: urls(await FakeCluster.start(1)) })
    await (await fetch(url)).text()
    process.kill(Number(readFileSync(join(folder, readdirSync(folder)[0] ?? '', 'nginx.pid'), 'utf8')), 'SIGKILL')
    await failure
    await expect.poll(() => listens(Number(new URL(url).port))).toBe(false)
  })

  it('removes the reload marker, which disables keep-alive, if headrace balance is killed during a reload', async () => {
    const nodes = await FakeCluster.start(1)
    const include = join(temporaryFolder(), 'nodes.conf')
    writeFileSync(
      include,
      `upstream headrace { server ${nodes.all[0]?.address}; }\nupstream headrace-watchers { server ${nodes.all[0]?.address}; }\n`,
    )
    const text = await configurationOf({ program: 'nginx', nodes: [], running: { include } }, { host, port: 54_321 })
    const server = await startBalancerProgram('nginx', (_directory, port) => text.replace('54321', String(port)))
    afterTest(() => server.stop())
    const config = join(server.directory, 'balancer.conf')
    const { child } = spawnHeadrace(['balance', '--with', 'nginx', '--node', ...urls(nodes), '--include', include, '--config', config])
    afterTest(() => child.kill('SIGKILL'))
    await expect.poll(() => existsSync(`${include}.loading`)).toBe(true)
    child.kill('SIGKILL')
    await expect.poll(() => existsSync(`${include}.loading`)).toBe(false)
  })
})

it('a signal stops headrace balance while the balancer program hangs at startup', async () => {
  const folder = temporaryFolder()
  const started = join(folder, 'started')
  writeFileSync(join(folder, 'haproxy'), `#!/bin/sh\n[ "$1" = -c ] && exit\n: >'${started}'\nexec sleep 600\n`, { mode: 0o755 })
  const { child, ended } = spawnHeadrace(['balance', '--node', ...urls(await FakeCluster.start(1))], {
    environment: { PATH: `${folder}:${process.env['PATH']}`, TMPDIR: folder },
  })
  await expect.poll(() => existsSync(started)).toBe(true)
  child.kill('SIGTERM')
  expect(await ended).toMatchObject({ code: 130 })
})

it('a node that responds later than another node does not become the source of the node list', async () => {
  const nodes = await FakeCluster.start(1)
  const slow = createServer().listen(0, host)
  await once(slow, 'listening')
  afterTest(() => slow.close().closeAllConnections())
  const requestArrived = once(slow, 'request')
  const list = new NodeDiscovery([...urls(nodes), `http://${host}:${(slow.address() as AddressInfo).port}`], undefined)
  const first = await list.list()
  const [, response] = await requestArrived
  response.end('{"nodes":[]}')
  slow.on('request', (_request, again) => again.end('{"nodes":[]}'))
  // No event signals that the late response has arrived, so wait briefly.
  await pause(100)
  expect(await list.list()).toEqual(first)
})

it('a node list that shows all nodes as gone is used only if every other node reports the same', async () => {
  const [lost, well] = [await FakeCluster.start(1), await FakeCluster.start(1)]
  const other = well.all[0] as FakeNode
  lost.states.set(other, 'ready')
  const list = new NodeDiscovery(urls(lost), undefined)
  const states = async (): Promise<string[]> => (await list.list()).nodes.map(({ state }) => state)
  await list.list()
  for (const node of lost.states.keys()) lost.states.set(node, 'gone')
  expect(await states()).toEqual(['ready'])
  well.states.set(other, 'gone')
  expect(new Set(await states())).toEqual(new Set(['gone']))
})
