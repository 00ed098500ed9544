/**
 * Injects a fault at every step of a lock call, on every engine. The faults are `close()`, an aborted signal, a dropped
 * connection and an unresponsive connection.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { detach } from '../../std/async/detach.ts'
import { listen } from '../../std/diagnostics.ts'
import { injectAtEveryStep, type Scenario, type Fault } from '../../../test/support/every-step.ts'
import { everyPair } from '../../../test/support/every-pair.ts'
import { serverMissing, startEtcd, startRedis } from '../../../test/support/dev-servers/servers.ts'
import type { LockEngine } from './contract.ts'
import { etcdLocks } from './etcd/engine.ts'
import { createLocks, type Locks } from './locks.ts'
import { memoryLocks } from './memory/engine.ts'
import { MemoryLockStore } from './memory/store.ts'
import { postgresLocks } from './postgres/engine.ts'
import { redisLocks } from './redis/engine.ts'
import { sqliteLocks } from './sqlite/engine.ts'

interface Place {
  readonly port?: number
  open(timeoutMs: number, port?: number): LockEngine
  stop?(): unknown
}

function through(url: string, engine: (options: { url: string; timeoutMs: number }) => LockEngine): Place {
  const own = Number(new URL(url).port)
  return { port: own, open: (timeoutMs, port = own) => engine({ url: url.replace(`:${own}`, `:${port}`), timeoutMs }) }
}

const engines: Record<string, { readonly server?: 'redis' | 'postgres' | 'etcd'; start(): Promise<Place> | Place }> = {
  memory: {
    start() {
      const store = new MemoryLockStore()
      return { open: () => memoryLocks({ store }) }
    },
  },
  sqlite: {
    start() {
      const folder = mkdtempSync(join(tmpdir(), 'headrace-test-lock-'))
      return {
        open: (timeoutMs) => sqliteLocks({ file: join(folder, 'locks.sqlite'), timeoutMs }),
        stop: () => rmSync(folder, { recursive: true }),
      }
    },
  },
  redis: {
    server: 'redis',
    async start() {
      const server = await startRedis()
      // Expire idle keys quickly, because every idle key that Redis still stores makes listing the locks slower.
      const engine = (options: object) => redisLocks({ ...options, tokenMemoryMs: 1_000 })
      return { ...through(server.url, engine), stop: () => server.stop() }
    },
  },
  postgres: { server: 'postgres', start: async () => through(await newDatabase('postgres'), postgresLocks) },
  etcd: {
    server: 'etcd',
    async start() {
      const server = await startEtcd()
      return { ...through(server.url, etcdLocks), stop: () => server.stop() }
    },
  },
}

/** The calls under test. Each one is the first call on its `Locks` object, so it also opens the connection. */
const calls: Record<string, (locks: Locks, key: string, signal: AbortSignal) => Promise<unknown>> = {
  'takes two keys, extends and releases them': (locks, key, signal) =>
    locks.using([key, `${key}:2`], (lease) => lease.extend(), { signal }),
  'tries to acquire a key': async (locks, key, signal) => (await locks.tryAcquire(key, { signal }))?.release(),
  'hands a key to a waiter': async (locks, key, signal) => {
    const lease = await locks.acquire(key, { signal })
    const stop = listen('headrace:lock', ({ event }) => {
      if (event === 'waiting') detach(lease.release())
    })
    try {
      await locks.using(key, () => {}, { signal })
    } finally {
      stop()
      await lease.release()
    }
  },
}

let keys = 0

function scene(place: Place, other: Locks, call: (typeof calls)[string], fault: Fault): Scenario {
  const isLocal = fault === 'close' || fault === 'abort'
  return {
    ...(place.port === undefined ? {} : { port: place.port }),
    open(port) {
      const key = `step:${keys++}:`
      const locks = createLocks(place.open(fault.startsWith('silence') ? 500 : 20_000, port), {
        ttlMs: 30_000,
        waitMs: isLocal ? 20_000 : 5_000,
      })
      return {
        call: (signal) => call(locks, key, signal),
        again: () => locks.using(`again:${keys++}`, () => {}),
        close: () => locks.close(),
        // After a network fault, a release may not have reached the engine. Such a lock expires by itself, so the test checks for
        // leftover locks only after a close or an abort.
        check: isLocal ? async () => expect((await other.list()).filter((lock) => lock.key.startsWith(key))).toEqual([]) : () => undefined,
      }
    },
  }
}

const cases = everyPair(
  Object.entries(engines).flatMap(([name, { server }]) => {
    const faults: Fault[] = server === undefined ? ['close', 'abort'] : ['close', 'abort', 'cut', 'silence', 'silence-and-close']
    return Object.entries(calls).flatMap(([what, call]) => faults.map((fault) => ({ name, what, call, fault })))
  }),
  ({ name, what, fault }) => [name, what, fault],
)

for (const [name, { server, start }] of Object.entries(engines)) {
  const missing = server === undefined ? null : serverMissing(server)

  describe.skipIf(missing !== null)(`locks on ${name}${missing === null ? '' : ` (${missing})`}`, () => {
    let place: Place
    let other: Locks
    beforeAll(async () => {
      place = await start()
      other = createLocks(place.open(20_000))
      await other.list()
    })
    afterAll(async () => {
      await other.close()
      await place.stop?.()
    })

    for (const { what, call, fault } of cases.filter((each) => each.name === name))
      it(`${what}, with the fault '${fault}' injected at every step`, { timeout: 900_000 }, async () => {
        await injectAtEveryStep(fault, scene(place, other, call, fault))
      })
  })
}
