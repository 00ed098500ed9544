import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { connect } from 'node:net'
import amqp from 'amqplib'
import { Redis } from 'ioredis'
import mysql from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import {
  type Server,
  type ServerKind,
  serverMissing,
  startMariadb,
  startMemcached,
  startPostgres,
  startRabbitmq,
  startRedis,
} from './servers.ts'

/** For each kind of server, a function that sends one request to prove that the server responds. */
const ping: Record<ServerKind, (server: Server) => Promise<string>> = {
  async redis(server) {
    const client = new Redis(server.url, { lazyConnect: true, retryStrategy: () => null })
    client.on('error', () => {})
    await client.connect()
    const response = await client.ping()
    client.disconnect()
    return response
  },
  async postgres(server) {
    const client = new pg.Client({ connectionString: server.url })
    client.on('error', () => {})
    await client.connect()
    const { rows } = await client.query('select 1 as one')
    await client.end()
    return String(rows[0].one)
  },
  async mariadb(server) {
    const client = await mysql.createConnection(server.url)
    const [rows] = await client.query('select database() as name')
    await client.end()
    return (rows as { name: string }[])[0]?.name ?? ''
  },
  async rabbitmq(server) {
    const connection = await amqp.connect(server.url)
    const { version } = connection.connection.serverProperties
    await connection.close()
    return version
  },
  async memcached(server) {
    const socket = connect(server.port, server.host)
    socket.write('version\r\n')
    const [response] = await once(socket, 'data')
    socket.destroy()
    return String(response)
  },
}

const start: Record<ServerKind, () => Promise<Server>> = {
  redis: startRedis,
  postgres: startPostgres,
  mariadb: startMariadb,
  memcached: startMemcached,
  rabbitmq: startRabbitmq,
}

for (const kind of ['redis', 'postgres', 'mariadb', 'memcached', 'rabbitmq'] as const) {
  const missing = serverMissing(kind)
  describe.skipIf(missing !== null)(`the test server ${kind}${missing === null ? '' : ` (${missing})`}`, () => {
    it('responds, survives a pause, a kill and a restart, and leaves nothing behind', { timeout: 600_000 }, async () => {
      const server = await start[kind]()
      expect(await ping[kind](server)).not.toBe('')
      server.pause()
      const waiting = ping[kind](server)
      expect(await Promise.race([waiting, new Promise((resolve) => setTimeout(resolve, 150, 'silent'))])).toBe('silent')
      server.resume()
      await waiting
      const { pid, port, directory } = server
      await server.kill('SIGKILL')
      await expect(ping[kind](server)).rejects.toThrow()
      await server.restart()
      expect(server.port).toBe(port)
      expect(server.pid).not.toBe(pid)
      await ping[kind](server)
      await server.stop()
      await expect(ping[kind](server)).rejects.toThrow()
      expect(existsSync(directory)).toBe(false)
    })
  })
}

const withoutRedis = serverMissing('redis')
describe.skipIf(withoutRedis !== null)(`a test process that dies${withoutRedis === null ? '' : ` (${withoutRedis})`}`, () => {
  it('leaves no running servers and no folders behind', { timeout: 30_000 }, async () => {
    const program = `
      const { createJiti } = await import('jiti')
      const { startRedis } = await createJiti(${JSON.stringify(import.meta.url)}).import('./servers.ts')
      const server = await startRedis()
      process.stdout.write(JSON.stringify({ pid: server.pid, directory: server.directory }))
      setInterval(() => {}, 1000)`
    const child = spawn(process.execPath, ['--input-type=module', '-e', program], { stdio: ['ignore', 'pipe', 'inherit'] })
    const [output] = (await once(child.stdout, 'data')) as [Buffer]
    const { pid, directory } = JSON.parse(output.toString()) as { pid: number; directory: string }
    const alive = (): boolean => {
      try {
        return !/^State:\s+Z/m.test(execFileSync('cat', [`/proc/${pid}/status`], { encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] }))
      } catch {
        return false
      }
    }
    expect(alive()).toBe(true)
    child.kill('SIGKILL')
    await once(child, 'exit')
    await expect.poll(() => alive() || existsSync(directory), { interval: 20 }).toBe(false)
  })
})
