import { type ChildProcess, spawn } from 'node:child_process'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type Server, serverMissing, startRedis } from '../../../test/support/dev-servers/servers.ts'

const missing = serverMissing('redis')
/** The longest time for which a paused or dead process can delay the other processes, in milliseconds. */
const trustMs = 2_000
const leaseMs = 5_000

/**
 * The source code of a child process that has a cache. The authoritative value of a key is a number in Redis
 * (`truth:<key>`). A load increments the counter `loads:<key>`, reads the authoritative value, waits, and returns that
 * value with or without a version.
 */
const program = `
const { createJiti } = await import('jiti')
const jiti = createJiti(${JSON.stringify(import.meta.url)})
const { cached, createCache } = await jiti.import('./index.ts')
const { redisCache } = await jiti.import('./redis/store.ts')
const { redisCacheBus } = await jiti.import('./redis/bus.ts')
const { Redis } = await import('ioredis')
const url = ${JSON.stringify('URL')}
const database = new Redis(url)
const cache = createCache({ store: redisCache({ url, timeoutMs: 20000 }), bus: redisCacheBus({ url, trustMs: ${trustMs}, timeoutMs: 20000 }), whenBusLost: 'bypass', leaseMs: ${leaseMs}, storeTimeoutMs: 20000, hardTimeoutMs: 60000 })
const load = (loadMs, plain) => async ({ key }) => {
  await database.incr('loads:' + key)
  const version = Number(await database.get('truth:' + key))
  process.send({ event: 'read ' + key })
  await new Promise((resolve) => setTimeout(resolve, loadMs))
  return plain ? version : cached(version, { version: version })
}
const methods = {
  async get({ key, count = 1, loadMs = 0, plain = false }) {
    return [...new Set(await Promise.all(Array.from({ length: count }, () => cache.get(key, load(loadMs, plain)))))]
  },
  async write({ key, plain = false }) {
    const version = await database.incr('truth:' + key)
    await cache.invalidate(key, plain ? undefined : version)
    return version
  },
  nearby: ({ key }) => cache.getSync(key) ?? null,
}
process.on('message', async ({ id, method, input }) => {
  try {
    process.send({ id, result: await methods[method](input) })
  } catch (error) {
    process.send({ id, error: String(error) })
  }
})
process.on('disconnect', () => process.exit())
await cache.ready()
process.send({ event: 'ready' })
`

interface Message {
  readonly id?: number
  readonly result?: unknown
  readonly error?: string
  readonly event?: string
}

/** The test's handle on a child process, which sends calls and receives events over the IPC channel. */
class Process {
  readonly #child: ChildProcess
  readonly #open = new Map<number, { resolve: (result: unknown) => void; reject: (error: Error) => void }>()
  readonly #events: string[] = []
  readonly #listeners = new Set<() => void>()
  #ids = 0

  constructor(url: string) {
    this.#child = spawn(process.execPath, ['--input-type=module', '-e', program.replace('"URL"', JSON.stringify(url))], {
      stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    })
    this.#child.on('message', (message: Message) => this.#onMessage(message))
    this.#child.on('exit', (code, signal) => {
      for (const { reject } of this.#open.values()) reject(new Error(`the process ended with ${signal ?? code}`))
    })
  }

  call<T>(method: 'get' | 'write' | 'nearby', input: Readonly<Record<string, unknown>>): Promise<T> {
    const id = this.#ids++
    return new Promise<T>((resolve, reject) => {
      this.#open.set(id, { resolve: resolve as (result: unknown) => void, reject })
      this.#child.send({ id, method, input })
    })
  }

  async until(event: string): Promise<void> {
    while (!this.#events.includes(event)) await new Promise<void>((resolve) => this.#listeners.add(resolve))
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal)
  }

  #onMessage({ id, result, error, event }: Message): void {
    if (event !== undefined) {
      this.#events.push(event)
      for (const wake of this.#listeners) wake()
      this.#listeners.clear()
    }
    if (id === undefined) return
    const open = this.#open.get(id)
    this.#open.delete(id)
    if (error === undefined) open?.resolve(result)
    else open?.reject(new Error(error))
  }
}

describe.skipIf(missing !== null)(`a cache that is shared by separate processes${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let admin: Redis
  const processes: Process[] = []
  beforeAll(async () => {
    server = await startRedis()
    admin = new Redis(server.url)
    for (let i = 0; i < 4; i++) processes.push(new Process(server.url))
    await Promise.all(processes.map((one) => one.until('ready')))
  })
  afterAll(async () => {
    for (const one of processes) one.signal('SIGKILL')
    admin.disconnect()
    await server.stop()
  })
  const [first, second, third, fourth] = [0, 1, 2, 3].map((place) => () => processes[place] as Process) as [
    () => Process,
    () => Process,
    () => Process,
    () => Process,
  ]

  it('loads once when four processes each request a cold key 1,000 times', async () => {
    for (let round = 0; round < 5; round++) {
      const key = `cold-${round}`
      await admin.set(`truth:${key}`, 7)
      const results = await Promise.all(processes.map((one) => one.call('get', { key, count: 1_000, loadMs: 50 })))
      expect(results).toEqual([[7], [7], [7], [7]])
      expect(await admin.get(`loads:${key}`)).toBe('1')
    }
  })

  it("returns the new value after a write during another process's load, in 200 rounds with and without versions", async () => {
    for (let round = 0; round < 200; round++) {
      const key = `written-${round}`
      const plain = round % 2 === 0
      const before = first().call<number[]>('get', { key, loadMs: 5, plain })
      await first().until(`read ${key}`)
      const version = await second().call<number>('write', { key, plain })
      const results = await Promise.all(processes.map((one) => one.call<number[]>('get', { key, plain })))
      expect(results).toEqual([[version], [version], [version], [version]])
      await before
      expect(await first().call('nearby', { key })).toBe(version)
    }
  })

  it('does not block a write on a paused process, and serves no outdated value when that process resumes', async () => {
    const key = 'paused'
    await third().call('get', { key })
    expect(await third().call('nearby', { key })).toBe(0)
    third().signal('SIGSTOP')
    const version = await first().call('write', { key })
    third().signal('SIGCONT')
    const getSync = await third().call('nearby', { key })
    expect([null, version]).toContain(getSync)
    expect(await third().call('get', { key })).toEqual([version])
  })

  it('takes over the load of a killed process when its lease expires', async () => {
    const key = 'killed'
    await admin.set(`truth:${key}`, 5)
    fourth()
      .call('get', { key, loadMs: 60_000 })
      .catch(() => {})
    await fourth().until(`read ${key}`)
    const waiting = first().call('get', { key, loadMs: 0 })
    fourth().signal('SIGKILL')
    expect(await waiting).toEqual([5])
    expect(await admin.get(`loads:${key}`)).toBe('2')
  })
})
