/**
 * Starts each database server and message broker once per test run, when a test first requests it. Each request returns
 * the URL of an empty database or virtual host that no other test receives.
 *
 * This file runs in the test runner's process. Tests send their requests through `shared-servers.ts`.
 */
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import type { TestProject } from 'vitest/node'
import { testCacheFolder } from '../../src/tools/dev-servers/cache-folder.ts'
import type { RabbitmqServer } from '../../src/tools/dev-servers/rabbitmq.ts'
import { type Server, startKafka, startMariadb, startPostgres, startRabbitmq } from './dev-servers/servers.ts'

declare module 'vitest' {
  interface ProvidedContext {
    /** The URL at which tests request an empty database or virtual host. */
    sharedServers: string
  }
}

const connectionsMax = 500
const preparedMax = 500
const virtualHostsMax = 40

const nameOf = (number: number): string => `test${number}`
const virtualHosts = Array.from({ length: virtualHostsMax }, (_, number) => nameOf(number))

interface SharedServer {
  start(): Promise<Server>
  create(server: Server, name: string): Promise<void>
  drop?(server: Server, name: string): Promise<unknown>
}

const servers: Readonly<Record<string, SharedServer>> = {
  postgres: {
    async start() {
      const server = await startPostgres({
        maxConnections: connectionsMax,
        maxPreparedTransactions: preparedMax,
        // Autovacuum would start a process for each database every minute.
        args: ['-c', 'max_wal_size=256MB', '-c', 'full_page_writes=off', '-c', 'autovacuum=off'],
      })
      // The server requires a password only from members of the role `asks_password`. See `roleWithPassword`.
      const rules = join(server.directory, 'pg_hba.conf')
      writeFileSync(rules, `host all +asks_password 127.0.0.1/32 scram-sha-256\n${readFileSync(rules, 'utf8')}`)
      const client = new pg.Client(server.url)
      await client.connect()
      await client.query('create role asks_password')
      await client.query('select pg_reload_conf()')
      await client.end()
      return server
    },
    async create({ url }, name) {
      const client = new pg.Client(url)
      await client.connect()
      await client.query(`create database ${name}`)
      await client.end()
    },
    async drop({ url }, name) {
      const client = new pg.Client(url)
      await client.connect()
      try {
        // Keep a database that a test has abandoned while in use. Ending its sessions would raise errors in a later file.
        const users = 'select from pg_stat_activity where datname = $1 union all select from pg_prepared_xacts where database = $1'
        if ((await client.query(users, [name])).rowCount === 0) await client.query(`drop database if exists ${name}`)
      } finally {
        await client.end()
      }
    },
  },
  mariadb: {
    start: () => startMariadb({ settings: { max_connections: connectionsMax } }),
    async create({ url }, name) {
      const connection = await createConnection(url)
      await connection.query(`create database ${name} character set utf8mb4`)
      await connection.end()
    },
  },
  kafka: { start: () => startKafka(), create: async () => undefined },
  rabbitmq: {
    start: () =>
      startRabbitmq({
        virtualHosts,
        // When the write-ahead log is full, the broker flushes every quorum queue, and declarations wait until it has finished.
        // With thousands of queues on a busy machine, that takes seconds. A larger log is full less often.
        settings: { 'raft.wal_max_size_bytes': 256 * 1024 ** 2, 'vm_memory_high_watermark.absolute': '2GB' },
      }),
    async create(_server, name) {
      if (!virtualHosts.includes(name)) throw new Error(`All ${virtualHostsMax} virtual hosts are taken: raise virtualHostsMax.`)
    },
    drop: (server, name) => (server as RabbitmqServer).ctl('delete_vhost', name),
  },
}

export default async function setup({ provide }: TestProject): Promise<() => Promise<void>> {
  // The test workers, and the processes that they start, inherit this environment variable.
  process.env['TEST_SERVER_TEMPLATES'] = testCacheFolder()
  const started = new Map<string, { readonly server: Promise<Server>; taken: number }>()

  async function newUrl(kind: string): Promise<string> {
    const { start, create } = servers[kind] as SharedServer
    const shared = started.get(kind) ?? { server: start(), taken: 0 }
    started.set(kind, shared)
    const name = nameOf(shared.taken++)
    const server = await shared.server
    await create(server, name)
    return new URL(name, `${server.url.replace(/\/\w*$/, '')}/`).href
  }

  async function drop(path: string): Promise<void> {
    const [kind = '', name = ''] = path.split('/')
    const server = (await started.get(kind)?.server) as Server
    // What remains only slows the run, so a timeout on a busy machine must not fail the test file.
    await servers[kind]?.drop?.(server, name).catch((error: unknown) => console.warn(`Could not delete ${path}: ${error}`))
  }

  const urlServer = createServer((request, response) => {
    const handle = request.method === 'DELETE' ? drop : newUrl
    handle(String(request.url?.slice(1))).then(
      (body) => response.end(body),
      (error: unknown) => response.writeHead(500).end(String(error)),
    )
  })
  urlServer.listen(0, '127.0.0.1')
  await once(urlServer, 'listening')
  provide('sharedServers', `http://127.0.0.1:${(urlServer.address() as AddressInfo).port}`)
  return async () => {
    urlServer.close()
    // Ignore a server that failed to start. Its error has already been reported to the tests that requested the server.
    const running = [...started.values()].map(({ server }) =>
      server.then(
        (each) => each.stop(),
        () => undefined,
      ),
    )
    await Promise.all(running)
  }
}
