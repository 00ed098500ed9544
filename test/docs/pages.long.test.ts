/** Checks that the code on each documentation page compiles in a new project, runs, and prints the output that the page shows. */
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import path from 'node:path'
import { type Server, type ServerKind, serverMissing, startEtcd, startMemcached, startRedis } from '../support/dev-servers/servers.ts'
import { type Node, startNode } from '../cli/headrace.ts'
import { newDatabase, newVirtualHost } from '../support/shared-servers.ts'
import { type CompiledPage, compile, run } from './run.ts'

/**
 * For each page, the environment variables that its programs need, and the kind of server whose URL each variable
 * holds. The kind 'app' is a node that runs the page's `app.ts`.
 */
const pages: Readonly<Record<string, Readonly<Record<string, ServerKind | 'etcd' | 'app'>>>> = {
  'README.md': {},
  'docs/start/project.md': { DATABASE_URL: 'postgres' },
  'docs/components/lock.md': { DATABASE_URL: 'postgres', REDIS_URL: 'redis' },
  'docs/components/cache.md': { REDIS_URL: 'redis', MEMCACHED_URL: 'memcached' },
  'docs/engines/etcd.md': { ETCD_URL: 'etcd', STOCK_URL: 'postgres', WALLET_URL: 'mariadb' },
  'docs/start/commands.md': {},
  'docs/start/tables.md': {},
  'docs/concepts/follow-ups.md': {},
  'docs/concepts/live-queries.md': {},
  'docs/concepts/overload.md': {},
  'docs/start/databases.md': {},
  'docs/start/testing.md': { TEST_POSTGRES_URL: 'postgres' },
  'docs/integrate/in-process.md': {},
  'docs/integrate/orms.md': {},
  'docs/integrate/fastify.md': {},
  'docs/integrate/existing-app.md': { DATABASE_URL: 'postgres' },
  'docs/integrate/client.md': { APP_URL: 'app' },
  'docs/operate/deploying.md': {},
  'docs/operate/scaling.md': {},
  'docs/operate/shards.md': {},
  'docs/integrate/command-queue.md': { QUEUE_URL: 'postgres' },
  'docs/components/queue.md': { QUEUE_URL: 'postgres' },
  'docs/engines/rabbitmq.md': { AMQP_URL: 'rabbitmq' },
  'docs/engines/rocketmq.md': {},
  'docs/engines/postgres.md': {},
  'docs/engines/mysql.md': {},
  'docs/engines/redis.md': { REDIS_URL: 'redis' },
}

const started: (Server | Node)[] = []
afterAll(async () => {
  await Promise.all(started.map((server) => server.stop()))
})

/**
 * Returns a URL that no other test uses. The URL refers either to a new server, or to a new database or virtual host on
 * a shared server.
 */
async function addressOf(kind: ServerKind | 'etcd' | 'app', folder: string): Promise<string> {
  if (kind === 'app') {
    const node = await startNode(path.join(folder, 'app.ts'), path.join(folder, 'data'))
    started.push(node)
    return node.url
  }
  if (kind === 'rabbitmq') return newVirtualHost()
  if (kind === 'postgres' || kind === 'mariadb') return newDatabase(kind)
  const server = await { redis: startRedis, memcached: startMemcached, etcd: startEtcd }[kind]()
  started.push(server)
  return server.url
}

let compiled: Map<string, CompiledPage>
beforeAll(() => {
  compiled = compile(Object.keys(pages))
})

describe.each(Object.entries(pages))('%s', (page, variables) => {
  const missing = Object.values(variables).flatMap((kind) => (kind === 'app' ? [] : (serverMissing(kind) ?? [])))

  test('compiles', () => {
    expect(compiled.get(page)?.programs).not.toEqual([])
    expect(compiled.get(page)?.errors).toEqual([])
  })

  test.skipIf(missing.length > 0)(['runs, and prints the documented output', ...missing].join('; '), async () => {
    const { folder, programs } = compiled.get(page) as CompiledPage
    const environment: Record<string, string> = {}
    for (const [name, kind] of Object.entries(variables)) environment[name] = await addressOf(kind, folder)
    for (const program of programs) {
      const printed = await run(folder, program, environment)
      expect(printed.toSorted()).toEqual(program.prints.toSorted())
    }
  })
})
