/** Tests locks under load on a three-member etcd cluster while the cluster's leader fails. */
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { leaderFaults } from '../../../../test/support/etcd-faults.ts'
import { pause } from '../../../std/async/backoff.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { isRetryable } from '../../../std/async/retry.ts'
import { type EtcdCluster, type Server, serverMissing, startEtcdCluster } from '../../../../test/support/dev-servers/servers.ts'
import type { Lease } from '../lease.ts'
import { createLocks, type Locks } from '../locks.ts'
import { type EtcdLocksOptions, etcdLocks } from './engine.ts'

const missing = serverMissing('etcd')
const keys = ['a', 'b', 'c']

function locksAt(url: string, options: EtcdLocksOptions = {}): Locks {
  const locks = createLocks(etcdLocks({ url, ...options }), { ttlMs: 1_500, waitMs: 20_000 })
  onTestFinished(() => locks.close())
  return locks
}

/**
 * Generates load with two callers per key in each client, and records safety violations. Some holders neither extend
 * nor release their lock, so that lease expiry is tested too.
 */
function load(clients: readonly Locks[]) {
  const violations: string[] = []
  const grants = clients.map(() => 0)
  const last = new Map<string, Lease>()
  let runs = true
  const call = async (locks: Locks, place: number, key: string): Promise<void> => {
    for (let turn = place; runs; turn++) {
      try {
        const leaves = turn % 10 === 9
        const lease = await locks.acquire(key, leaves ? { ttlMs: 200, extend: false } : {})
        const before = last.get(key)
        // The process may have been paused for longer than the lease since the lock was granted.
        if (!lease.held) continue
        if (before?.held === true) violations.push(`two holders of ${key}: ${before.token} and ${lease.token}`)
        if (lease.token <= (before?.token ?? 0)) violations.push(`the token of ${key} went from ${before?.token} to ${lease.token}`)
        last.set(key, lease)
        grants[place] = (grants[place] ?? 0) + 1
        await pause(2)
        if (!leaves) await lease.release()
      } catch (error) {
        if (!isRetryable(error)) violations.push(errorMessage(error))
        await pause(10)
      }
    }
  }
  const callers = clients.flatMap((locks, place) => [...keys, ...keys].map((key) => call(locks, place, key)))
  return {
    /** Resolves when every client has been granted more than 30 additional locks. */
    async served(): Promise<void> {
      const before = [...grants]
      await expect.poll(() => Math.min(...grants.map((count, place) => count - (before[place] ?? 0)))).toBeGreaterThan(30)
    },
    async stop(): Promise<string[]> {
      runs = false
      await Promise.all(clients.map((locks) => locks.close()))
      await Promise.all(callers)
      return violations
    },
  }
}

describe.skipIf(missing !== null)(`locks on a three-member etcd cluster${missing === null ? '' : ` (${missing})`}`, () => {
  let cluster: EtcdCluster
  beforeAll(async () => {
    cluster = await startEtcdCluster()
  })
  afterAll(() => cluster.stop())

  async function underLoad(fault: (leader: Server) => Promise<() => unknown>): Promise<void> {
    const running = load(cluster.members.map((member) => locksAt(cluster.urlFrom(member))))
    try {
      await running.served()
      const heal = await fault(await cluster.leader())
      await running.served().finally(heal)
      await running.served()
    } finally {
      expect(await running.stop()).toEqual([])
    }
  }

  for (const [name, fault] of Object.entries(leaderFaults))
    it(`keep a single holder and increasing tokens, and serve every client while the leader is ${name}`, async () => {
      await underLoad((leader) => fault(cluster, leader))
    })

  it('grant nothing without a quorum, report the reason in bounded time, and recover when the quorum returns', async () => {
    const [alone] = cluster.members as [Server]
    const locks = locksAt(alone.url, { timeoutMs: 500 })
    const heal = cluster.isolate(alone)
    try {
      const attempt = () => locks.tryAcquire('quorum').catch((error: unknown) => error)
      await expect.poll(attempt).toMatchObject({ code: 'engine-unavailable', message: expect.stringMatching(/no leader.*majority/) })
      await expect(locks.acquire('quorum', { waitMs: 1_000 })).rejects.toMatchObject({ retryable: true })
    } finally {
      heal()
    }
    await (await locks.acquire('quorum')).release()
  })

  it('keep a single holder and increasing tokens, and serve every client after the leader is permanently removed', async () => {
    await underLoad((leader) => cluster.remove(leader).then(() => () => {}))
  })
})
