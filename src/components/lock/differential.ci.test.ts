/**
 * Runs the same random calls on every lock engine, and compares the results with those of the in-memory engine. That
 * engine is the reference because it is small enough to verify by reading. The leases are long, so timing does not
 * affect the results.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { repeatCount } from '../../../test/support/tiers.ts'
import { type LockEngine, readWriteLimit } from './contract.ts'
import { etcdLocks } from './etcd/engine.ts'
import { memoryLocks } from './memory/engine.ts'
import { MemoryLockStore } from './memory/store.ts'
import { postgresLocks } from './postgres/engine.ts'
import { redisLocks } from './redis/engine.ts'
import { sqliteLocks } from './sqlite/engine.ts'
import { createRandom, type Random } from '../../std/random.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { testSeed as seed } from '../../../test/support/random-seed.ts'
import { type Server, serverMissing, startEtcd, startRedis } from '../../../test/support/dev-servers/servers.ts'

const missing = serverMissing('redis') ?? serverMissing('postgres') ?? serverMissing('etcd')
const steps = repeatCount({ some: 150, all: 400 })
const clients = 3
const keys = ['a', 'b']

type Step =
  | {
      readonly do: 'acquire'
      readonly client: number
      readonly key: string
      readonly name: number
      readonly permits: number
      readonly limit: number
      readonly waitMs: number
    }
  | { readonly do: 'release' | 'extend'; readonly client: number; readonly key: string; readonly name: number }
  | { readonly do: 'break'; readonly client: number; readonly key: string }

/**
 * Generates a random sequence of lock calls. A step refers to its acquisition by a number instead of an id, so that the
 * same step can run on any engine.
 */
function script(random: Random): Step[] {
  const known: { client: number; key: string; name: number }[] = []
  return Array.from({ length: steps }, (_, name): Step => {
    const dice = random.next()
    if (known.length > 0 && dice < 0.45) {
      const recent = random.pick(known.slice(-12))
      return { do: dice < 0.35 ? 'release' : 'extend', ...recent }
    }
    if (dice > 0.98) return { do: 'break', client: random.int(clients), key: random.pick(keys) }
    const again = known.length > 0 && dice > 0.9
    const acquisition = again ? random.pick(known.slice(-12)) : { client: random.int(clients), key: random.pick(keys), name }
    if (!again) known.push(acquisition)
    const limit = random.chance(0.7) ? readWriteLimit : 3
    const permits = limit === 3 ? random.between(1, 3) : random.chance(0.5) ? limit : 1
    return { do: 'acquire', ...acquisition, permits, limit, waitMs: random.chance(0.8) ? 60_000 : 0 }
  })
}

/** Runs the steps on one engine, and returns a transcript of the results in a format that does not depend on the engine. */
async function play(open: () => Promise<LockEngine>, prefix: string, what: readonly Step[]): Promise<string[]> {
  const engines = await Promise.all(Array.from({ length: clients }, open))
  const transcript: string[] = []
  const tokens = new Map<string, number>()
  const names = new Map<string, string>()
  const highest = new Map<string, number>()
  const pushes: string[] = []
  for (const engine of engines) {
    engine.listen({
      granted: (id, token) => {
        // After a release, the same id can be queued and granted again with a new token. So a grant notification is identified by
        // both id and token.
        pushes.push(`${id} ${token}`)
        tokens.set(id, token)
      },
      broken: () => {},
      gap: () => {},
    })
  }
  for (const step of what) {
    const engine = engines[step.client] as LockEngine
    const key = `${prefix}${step.key}`
    const id = 'name' in step ? `${engine.client}/${step.name}` : ''
    if ('name' in step) names.set(id, `#${step.name}`)
    if (step.do === 'acquire') {
      const result = await engine.acquire({
        key,
        id,
        permits: step.permits,
        limit: step.limit,
        ttlMs: 60_000,
        waitMs: step.waitMs,
        tokenFloor: 0,
      })
      transcript.push(`${step.do} ${names.get(id)} ${result.state}${result.state === 'limit-differs' ? ` ${result.limit}` : ''}`)
      if (result.state === 'granted') tokens.set(id, result.token)
    } else if (step.do === 'break') {
      transcript.push(`break ${await engine.break(key)}`)
    } else {
      const end = step.do === 'release' ? await engine.release(key, id) : await engine.extend(key, id, tokens.get(id) ?? 1, 60_000)
      transcript.push(`${step.do} ${names.get(id)} ${end.held}`)
    }
    const listed = (await engine.list(1_000)).filter((lock) => lock.key.startsWith(prefix)).sort((a, b) => (a.key < b.key ? -1 : 1))
    for (const { key: name, limit, lastToken, waiting, holders } of listed) {
      for (const holder of holders) tokens.set(holder.id, holder.token)
      const inOrder = [...holders].sort((a, b) => a.token - b.token)
      transcript.push(
        `  ${name.slice(prefix.length)} limit ${limit} waiting ${waiting} held by ${inOrder.map((holder) => `${names.get(holder.id)}×${holder.permits}`).join(' ')}`,
      )
      expect(lastToken).toBeGreaterThanOrEqual(highest.get(name) ?? 0)
      highest.set(name, lastToken)
    }
  }
  expect(new Set(pushes).size, 'a push came twice').toBe(pushes.length)
  await Promise.all(engines.map((engine) => engine.close()))
  return transcript
}

describe.skipIf(missing !== null)(
  `every lock engine returns the same results as the in-memory engine${missing === null ? '' : ` (${missing})`}`,
  () => {
    let redis: Server
    let etcd: Server
    let database: string
    const directory = mkdtempSync(join(tmpdir(), 'headrace-test-lock-'))
    beforeAll(async () => {
      ;[redis, etcd, database] = await Promise.all([startRedis(), startEtcd(), newDatabase('postgres')])
    })
    afterAll(async () => {
      await Promise.all([redis.stop(), etcd.stop()])
      rmSync(directory, { recursive: true })
    })

    const engines: Record<string, () => Promise<LockEngine>> = {
      redis: async () => redisLocks({ url: redis.url, timeoutMs: 20_000 }),
      postgres: async () => postgresLocks({ url: database, timeoutMs: 20_000 }),
      etcd: async () => etcdLocks({ url: etcd.url, timeoutMs: 20_000, clientTtlMs: 60_000 }),
      sqlite: async () => sqliteLocks({ file: join(directory, 'locks.sqlite'), timeoutMs: 20_000 }),
    }
    for (const [name, open] of Object.entries(engines)) {
      it(`${name}, for ${steps} random calls from ${clients} clients (HEADRACE_SEED=${seed})`, async () => {
        const what = script(createRandom(seed))
        const store = new MemoryLockStore()
        const wanted = await play(async () => memoryLocks({ store }), 'd:', what)
        expect(await play(open, 'd:', what)).toEqual(wanted)
        expect(new Set(wanted.map((line) => line.split(' ').at(-1)))).toContain('queued')
      })
    }
  },
)
