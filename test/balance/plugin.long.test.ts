/**
 * Tests a balancer in front of nodes that run as a Fastify plugin, under a route prefix and behind the authentication
 * of the Fastify server.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fastify as createFastify } from 'fastify'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { poll } from '../support/concurrent.ts'
import { NodeDiscovery } from '../../src/components/balance/node-discovery.ts'
import { configurationOf } from '../../src/components/balance/start.ts'
import { createServer, headrace, serve } from '../../src/edge/index.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { type App, accept, command, defineApp } from '../../src/entries/index.ts'
import { migrateDatabase } from '../support/cluster/harness.ts'
import { freePort, serverMissing, startBalancerProgram } from '../support/dev-servers/servers.ts'
import { get, social, spawnHeadrace, startNode } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { FakeCluster, countResponders } from './fake-cluster.ts'
import { startTestBalancer } from './balancer-suite.ts'

interface Inside {
  readonly url: string
  readonly operations: string
  close(): Promise<void>
}

/**
 * Starts a Fastify server with the Headrace plugin. The server responds to `/` with its own URL, and refuses every
 * request that has no session cookie.
 */
async function inside(
  app: App | string,
  listen: { path: string } | { host: string } = { host: '127.0.0.1' },
  prefix = '/notes',
): Promise<Inside> {
  const server = createFastify()
  afterTest(() => server.close())
  server.addHook('onRequest', async ({ headers }, reply) => (headers.cookie === undefined ? reply.code(401).send() : undefined))
  const port = await freePort()
  await server.register(headrace, { app, prefix, operations: { port } })
  server.get('/', async () => JSON.stringify(url))
  const url: string = await server.listen('path' in listen ? listen : { ...listen, port: await freePort() })
  return { url, operations: `http://127.0.0.1:${port}`, close: () => server.close() }
}

function newApp(database?: string): App {
  const databases = database === undefined ? {} : { counters: postgres('counters', { url: database }) }
  const commands = [command('note.add', { input: z.object({}), key: () => 'all', databases, run: () => accept() })]
  const app = defineApp({ name: 'notes', commands, dataDir: temporaryFolder() })
  afterTest(() => app.stop())
  return app
}

const notes = join(import.meta.dirname, '../process/postgres-app.mjs')
const session = { cookie: 'session=1' }
const listResponders = async (url: string): Promise<string[]> => [...(await countResponders(url, 20, session)).keys()].sort()
const listed = async ({ operations }: Pick<Inside, 'operations'>): Promise<unknown> =>
  (await get(`${operations}/admin/nodes`)).body['nodes']

describe.each(['haproxy', 'nginx'] as const)('%s', (program) => {
  const missing = serverMissing(program) ?? serverMissing('postgres')

  it.skipIf(missing !== null)(
    `discovers nodes inside Fastify, and sends health checks to their operations port${skipSuffix(missing)}`,
    async () => {
      const database = await migrateDatabase(await newDatabase('postgres'))
      const join = async (): Promise<Inside & { app: App }> => {
        const app = newApp(database)
        const node = await inside(app)
        // The app starts after the server is already listening. The node must still report its address.
        await app.start()
        return { ...node, app }
      }
      const [first, second] = [await join(), await join()]
      const { url } = await startTestBalancer({ program, nodes: [first.operations] })
      await poll(() => listResponders(url)).toEqual([first.url, second.url].sort())

      // Stop the node that the balancer was configured with. The balancer discovers a third node through the second node.
      await first.close()
      await first.app.stop()
      const third = await join()
      await poll(() => listResponders(url)).toEqual([second.url, third.url].sort())

      // This configuration is static, so only a health check can detect that a node is not ready.
      if (program === 'nginx') return
      const text = await configurationOf({ program, nodes: [second.operations] }, { host: '127.0.0.1', port: 54_321 })
      const fixed = await startBalancerProgram(program, (folder, port) =>
        text.replace('54321', String(port)).replace('/run/', `${folder}/`),
      )
      afterTest(() => fixed.stop())
      await third.app.stop()
      await poll(() => listResponders(fixed.url)).toEqual([second.url])
    },
  )

  it.skipIf(missing !== null)(
    `excludes a node whose operations port reports that the node is not ready${skipSuffix(missing)}`,
    async () => {
      const [nodes, ports] = [await FakeCluster.start(2), await FakeCluster.start(2)]
      nodes.pluginPrefix = ''
      for (const [index, node] of nodes.all.entries()) {
        node.operationsUrl = ports.all[index]?.url
        // Health checks on the public port fail, as they do on a server that requires a session.
        node.ready = false
      }
      const [first, second] = nodes.all.map(({ address }) => address)
      const { url } = await startTestBalancer({ program, nodes: nodes.all.map((node) => node.url) })
      Object.assign(ports.all[0] ?? {}, { ready: false })
      await poll(() => listResponders(url)).toEqual([second])

      // Simulate that the node has restarted with a different operations port.
      Object.assign(nodes.all[0] ?? {}, { operationsUrl: (await ports.add()).url })
      await poll(() => listResponders(url)).toEqual([first, second].sort())
    },
  )
})

it.skipIf(serverMissing('postgres') !== null)(
  `standalone nodes and nodes inside Fastify that share a home are balanced separately${skipSuffix(serverMissing('postgres'))}`,
  async () => {
    const database = await migrateDatabase(await newDatabase('postgres'))
    const own = await startNode(notes, temporaryFolder(), [], { environment: { NOTES_URL: database } })
    afterTest(() => own.stop())
    const app = newApp(database)
    await app.start()
    const other = await inside(app, undefined, '')
    await poll(() => listed(other)).toMatchObject([{ url: own.url }, { url: other.url }])
    await poll(() => listed({ operations: own.url })).toMatchObject([{ url: own.url }, { url: other.url }])
    expect((await new NodeDiscovery([own.url], undefined).list()).nodes).toMatchObject([{ url: own.url }])
    expect((await new NodeDiscovery([other.operations], undefined).list()).nodes).toMatchObject([{ url: other.url }])
  },
)

it('a node that restarts under another prefix is discovered, even if a second plugin has no operations port', async () => {
  const [app, port] = [newApp(), await freePort()]
  await app.start()
  const nodes = new NodeDiscovery([`http://127.0.0.1:${port}`], undefined)
  for (const prefix of ['/v1', '/bücher']) {
    const server = createFastify()
    afterTest(() => server.close())
    await server.register(headrace, { app, prefix: '/old' })
    await server.register(headrace, { app, prefix, operations: { port } })
    const url = await server.listen({ host: '127.0.0.1', port: 0 })
    expect(await nodes.list()).toMatchObject({ nodes: [{ url: url + prefix }], problem: null })
    await server.close()
  }
})

describe('a node reports its address', () => {
  it('when the plugin is given the path of the app file', async () => {
    const file = join(temporaryFolder(), 'app.ts')
    writeFileSync(
      file,
      `import { defineApp } from 'headrace'\nexport default defineApp({ name: 'a', commands: [], dataDir: '${file}.data' })`,
    )
    const node = await inside(file)
    await poll(() => listed(node)).toMatchObject([{ url: `${node.url}/notes`, operationsUrl: node.operations }])
  })

  it('when the user calls listen on a server from createServer', async () => {
    const app = newApp()
    const server = createServer(app, { logLevel: 'silent' })
    afterTest(() => server.close())
    await app.start()
    const url = await server.listen({ host: '127.0.0.1', port: 0 })
    expect(await app.link.operations.nodes()).toMatchObject([{ url }])
  })

  it("using Headrace's server if there is one, and otherwise the first Fastify server that is still open", async () => {
    const app = newApp()
    await app.start()
    const [first, second] = [await inside(app), await inside(app)]
    expect(await listed(second)).toMatchObject([{ url: `${first.url}/notes` }])
    await first.close()
    expect(await listed(second)).toMatchObject([{ url: `${second.url}/notes` }])
    const own = await serve(app, { port: 0, logLevel: 'silent' })
    afterTest(() => own.close())
    await inside(app)
    expect(await listed(second)).toMatchObject([{ url: own.url }])
  })

  it('when several edges listen on all interfaces', async () => {
    const node = await startNode(social, temporaryFolder(), ['--edges', '2', '--host', '0.0.0.0'])
    afterTest(() => node.stop())
    const { port } = new URL(node.url)
    const operations = `http://127.0.0.1:${port}`
    await poll(() => listed({ operations })).toMatchObject([{ url: `http://0.0.0.0:${port}` }])
    expect(await new NodeDiscovery([operations], undefined).list()).toMatchObject({ nodes: [{ host: '127.0.0.1' }], problem: null })
  })
})

describe('headrace balance explains why', () => {
  const missing = serverMissing('haproxy')

  it.skipIf(missing !== null)(`it has no usable node${skipSuffix(missing)}`, async () => {
    const app = newApp()
    await app.start()
    const { operations } = await inside(app, { path: join(temporaryFolder(), 'server.sock') })
    const running = spawnHeadrace(['balance', '--node', operations, '--port', String(await freePort()), '--json'])
    afterTest(() => running.child.kill())
    expect(JSON.parse(await running.line(/"event":"trouble"/))).toMatchObject({
      time: expect.any(Number),
      code: 'nodes-unusable',
      message: expect.stringContaining('No node reports its address') as string,
    })
  })

  it.each([
    // 192.0.2.1 is reserved for documentation. The address only appears in the node list, and no balancer is started.
    [{ url: 'http://192.0.2.1:3000/notes', operationsUrl: 'http://127.0.0.1:9090' }, 'health check is not reachable'],
    [{ url: 'http://127.0.0.1:3000/notes', operationsUrl: 'http://192.0.2.1:9090' }, 'only from its own machine'],
    [{ url: 'http://127.0.0.1:3000/notes', operationsUrl: null }, 'operations: { port, host, token }'],
    [{ url: 'https://127.0.0.1:3000/notes', operationsUrl: null }, 'without TLS'],
    [{ url: 'http://127.0.0.1:3000/other', operationsUrl: 'http://127.0.0.1:9090' }, 'routes differ'],
    [{ url: 'http://127.0.0.1:3000' }, 'routes differ'],
  ])('it cannot use %j', async (urls, why) => {
    const nodes = await FakeCluster.start(1)
    nodes.document = () => ({ pluginPrefix: '/notes', nodes: [{ name: 'web-1', state: 'ready', ...urls }] })
    const { nodes: usable, problem } = await new NodeDiscovery([nodes.all[0]?.url ?? ''], undefined).list()
    expect(usable).toEqual([])
    expect(problem?.message).toMatch(/^web-1 at http/)
    expect(problem?.message).toContain(why)
  })
})
