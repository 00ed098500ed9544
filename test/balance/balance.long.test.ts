/**
 * Tests HAProxy and nginx in front of fake nodes that respond with their own address. Checks which node receives each
 * request, and which configurations are refused.
 */
import { spawn } from 'node:child_process'
import { mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, vi } from 'vitest'
import { NodeDiscovery } from '../../src/components/balance/node-discovery.ts'
import { findProgram } from '../../src/components/balance/balancer-process.ts'
import { type RunningBalancer, configurationOf, startBalancer } from '../../src/components/balance/start.ts'
import type { HeadraceError } from '../../src/std/errors/errors.ts'
import { freePort, type Server, serverMissing, startBalancerProgram } from '../support/dev-servers/servers.ts'
import { main } from '../cli/headrace.ts'
import { rawClient } from '../http/raw.ts'
import { afterTest, codeOf, temporaryFolder } from '../support/apps.ts'
import { poll } from '../support/concurrent.ts'
import { FakeCluster, countResponders } from './fake-cluster.ts'
import { startTestBalancer, describeBalancer, urls } from './balancer-suite.ts'

describeBalancer('haproxy')

describe.skipIf(serverMissing('haproxy') !== null)(['a running HAProxy', serverMissing('haproxy') ?? []].flat().join('; '), () => {
  async function haproxy(nodes: FakeCluster, level = 'admin'): Promise<{ server: Server; socket: string }> {
    const text = await configurationOf(
      { program: 'haproxy', nodes: [], running: { socket: 'SOCKET' } },
      { host: '127.0.0.1', port: 54_321 },
    )
    let socket = ''
    const server = await startBalancerProgram('haproxy', (directory, port) => {
      socket = join(directory, 'admin.sock')
      return text.replace('54321', String(port)).replace('SOCKET', socket).replace('level admin', `level ${level}`)
    })
    afterTest(() => server.stop())
    expect((await countResponders(server.url, 1)).has('status 503')).toBe(true)
    expect(nodes.all.length).toBeGreaterThan(0)
    return { server, socket }
  }

  it('is updated through its socket, and receives the nodes again after a restart', async () => {
    const nodes = await FakeCluster.start(2)
    const { server, socket } = await haproxy(nodes)
    const problems: (string | null)[] = []
    const balance = await startBalancer({
      program: 'haproxy',
      nodes: urls(nodes),
      running: { socket },
      onProblem: (problem) => problems.push((problem as HeadraceError | null)?.code ?? null),
    })
    afterTest(() => balance.close())
    expect(balance.url).toBe(null)
    expect((await countResponders(server.url, 20)).size).toBe(2)
    await server.kill('SIGTERM')
    // A problem is reported again when its cause changes, for example from a closed connection to a refused connection. Ignore
    // these repeated reports.
    const changes = (): unknown[] => problems.filter((code, index) => code !== problems[index - 1])
    await expect.poll(changes).toEqual(['balancer-unreachable'])
    await server.restart()
    await expect.poll(async () => (await countResponders(server.url, 20)).size).toBe(2)
    await expect.poll(changes).toEqual(['balancer-unreachable', null])
    // After the updates have stopped, HAProxy continues to use its last list of nodes.
    await balance.close()
    expect((await countResponders(server.url, 20)).size).toBe(2)
  })

  it('reports why it rejects its configuration', async () => {
    const nodes = await FakeCluster.start(1)
    const deep = join(temporaryFolder(), 'x'.repeat(120))
    mkdirSync(deep)
    vi.stubEnv('TMPDIR', deep)
    afterTest(() => vi.unstubAllEnvs())
    await expect(startBalancer({ program: 'haproxy', nodes: urls(nodes) })).rejects.toThrow(/socket path .* too long/)
  })

  it('still routes requests to the only node when that node is too slow for the health checks', async () => {
    const nodes = await FakeCluster.start(1)
    const { url } = await startTestBalancer({ program: 'haproxy', nodes: urls(nodes) })
    const only = nodes.all[0] as FakeCluster['all'][0]
    const held: (() => void)[] = []
    only.held = held
    const responders = countResponders(url, 1)
    // HAProxy resends the request after the health checks have failed.
    await expect.poll(() => held.length).toBe(2)
    for (const respond of held) respond()
    expect(await responders).toEqual(new Map([[only.address, 1]]))
  })

  it('keeps using a node whose new connections wait behind a crowd', async () => {
    const nodes = await FakeCluster.start(2)
    const { url } = await startTestBalancer({ program: 'haproxy', nodes: urls(nodes) })
    const crowded = nodes.all[0] as FakeCluster['all'][0]
    await poll(async () => (await countResponders(url, 20)).size).toBe(2)
    crowded.isCrowded = true
    // Both backends check the node, and three failed checks would mark it as down.
    await poll(() => crowded.missedChecks).toBeGreaterThanOrEqual(7)
    expect((await countResponders(url, 20)).size).toBe(2)
  })

  it('serves a crowd of keep-alive connections that exceeds its limit on open files', async () => {
    const nodes = await FakeCluster.start(1)
    const port = String(await freePort())
    const url = `http://127.0.0.1:${port}`
    const command = [process.execPath, main, 'balance', '--node', ...urls(nodes), '--port', port]
    const child = spawn('/bin/sh', ['-c', 'ulimit -n 1024 && exec "$@"', 'sh', ...command], { stdio: ['ignore', 'ignore', 'inherit'] })
    afterTest(() => child.kill())
    await poll(() => countResponders(url, 1)).toEqual(new Map([[nodes.all[0]?.address, 1]]))
    const crowd = await Promise.all(Array.from({ length: 800 }, () => rawClient(url)))
    for (const client of crowd) client.send('GET / HTTP/1.1\r\nhost: a\r\n\r\n')
    await Promise.all(crowd.map((client) => client.until(/^HTTP\/1.1 200/)))
  })

  it('is not changed if its socket lacks admin level, the backend is missing, or the socket does not exist', async () => {
    const nodes = await FakeCluster.start(1)
    const { server, socket } = await haproxy(nodes, 'operator')
    const follow = (running: { readonly socket: string }, name?: string): Promise<RunningBalancer> =>
      startBalancer({ program: 'haproxy', nodes: urls(nodes), running, name })
    await expect(follow({ socket })).rejects.toMatchObject({
      code: 'balancer-refused',
      message: expect.stringContaining('level admin') as string,
    })
    await expect(follow({ socket }, 'shop')).rejects.toMatchObject({
      code: 'balancer-refused',
      message: expect.stringContaining("no backend 'shop'") as string,
    })
    await expect(follow({ socket: `${socket}.other` })).rejects.toMatchObject({ code: 'balancer-unreachable' })
    expect((await countResponders(server.url, 1)).has('status 503')).toBe(true)
  })
})

describe.skipIf(serverMissing('nginx') !== null)(['a running nginx', serverMissing('nginx') ?? []].flat().join('; '), () => {
  /** Starts nginx. The configuration also includes the file `more`, which a test can use to break the configuration. */
  async function nginx(nodes: FakeCluster, includes = true): Promise<{ server: Server; include: string; config: string; more: string }> {
    const folder = temporaryFolder()
    const [include, more] = [join(folder, 'nodes.conf'), join(folder, 'more.conf')]
    const first = `# The last good one.\nupstream headrace { server ${nodes.all[0]?.address}; }\nupstream headrace-watchers { server ${nodes.all[0]?.address}; }\n`
    writeFileSync(include, first)
    writeFileSync(more, '')
    const place = { host: '127.0.0.1', port: 54_321 }
    const text = await configurationOf({ program: 'nginx', nodes: [], running: { include } }, place)
    const server = await startBalancerProgram('nginx', (_directory, port) => {
      const site = text.replace('54321', String(port))
      return `include ${more};\n${includes ? site : site.replace(`include ${include};`, first)}`
    })
    afterTest(() => server.stop())
    return { server, include, more, config: join(server.directory, 'balancer.conf') }
  }

  it('is updated through a file that it includes', async () => {
    const nodes = await FakeCluster.start(2)
    const { server, include, config } = await nginx(nodes)
    const starting = startBalancer({ program: 'nginx', nodes: urls(nodes), running: { include, config } })
    // nginx workers that cache open files must be able to open the marker file that announces a reload.
    await expect.poll(() => statSync(`${include}.loading`).mode & 0o777).toBe(0o644)
    const balance = await starting
    afterTest(() => balance.close())
    await expect.poll(async () => (await countResponders(server.url, 20)).size).toBe(2)
    const second = startBalancer({ program: 'nginx', nodes: urls(nodes), running: { include, config } })
    await expect(second).rejects.toMatchObject({ code: 'balancer-taken' })
    await balance.close()
    const next = await startBalancer({ program: 'nginx', nodes: urls(nodes), running: { include, config } })
    await next.close()
  })

  it('keeps the last valid node list while its configuration is broken, and gets the new list after the repair', async () => {
    const nodes = await FakeCluster.start(1)
    const { server, include, config, more } = await nginx(nodes)
    const good = readFileSync(include, 'utf8')
    writeFileSync(more, 'no_such_directive on;')
    const running = { include, config }
    await expect(startBalancer({ program: 'nginx', nodes: urls(nodes), running })).rejects.toMatchObject({
      code: 'balancer-refused',
      message: expect.stringContaining('no_such_directive') as string,
    })
    expect(readFileSync(include, 'utf8')).toBe(good)
    expect((await countResponders(server.url, 5)).has(nodes.all[0]?.address ?? '')).toBe(true)

    writeFileSync(more, '')
    const problems: (string | null)[] = []
    const balance = await startBalancer({
      program: 'nginx',
      nodes: urls(nodes),
      running,
      onProblem: (problem) => problems.push(problem?.message ?? null),
    })
    afterTest(() => balance.close())
    const followed = readFileSync(include, 'utf8')
    writeFileSync(more, 'no_such_directive on;')
    await nodes.add()
    await expect.poll(() => problems.length).toBe(1)
    expect(problems[0]).toContain('no_such_directive')
    expect(readFileSync(include, 'utf8')).toBe(followed)
    writeFileSync(more, '')
    await expect.poll(async () => (await countResponders(server.url, 20)).size).toBe(2)
    await expect.poll(() => problems).toEqual([problems[0], null])
  })

  it('causes an error that names the missing include directive if it does not include the node list', async () => {
    const nodes = await FakeCluster.start(1)
    const { include, config } = await nginx(nodes, false)
    await expect(startBalancer({ program: 'nginx', nodes: urls(nodes), running: { include, config } })).rejects.toMatchObject({
      message: expect.stringContaining(`include ${include};`) as string,
    })
  })
})

it('explains how to install a missing balancer program', async () => {
  expect(() => findProgram('no-such-balancer')).toThrow('apt-get install no-such-balancer')
})

it('remembers the address of a node that briefly does not report its address', async () => {
  const nodes = await FakeCluster.start(2)
  const followed = new NodeDiscovery(urls(nodes), undefined)
  const before = await followed.list()
  nodes.unnamed = nodes.all[1] ?? null
  expect(before.nodes).toHaveLength(2)
  expect(await followed.list()).toEqual(before)
})

describe('if no node can provide the node list', () => {
  it('the balancer is not started', async () => {
    const port = await freePort()
    expect(await codeOf(startBalancer({ program: 'haproxy', nodes: [`http://127.0.0.1:${port}`] }))).toBe('nodes-unreachable')
  })
})
