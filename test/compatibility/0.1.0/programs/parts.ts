/** Cache, queue, transactions, sagas and the tools for tests of 0.1.0, without servers. */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { type CachePlan, createCache, type Load, predictCache, predictCacheRun, type Versioned, versioned } from 'headrace/cache'
import { createLocks } from 'headrace/lock'
import { memoryLocks } from 'headrace/memory'
import { createQueue, type PartitionLocks, predictQueue } from 'headrace/queue'
import { sqlite, sqliteQueue, sqliteSagaLog } from 'headrace/sqlite'
import { inboxConformance, lockConformance, sagaLogConformance, shifting, TcpProxy, zipf, zipfWithScans } from 'headrace/testing'
import { findProgram, freePort } from 'headrace/testing/servers'
import {
  chooseHome,
  coordinatorLimitTable,
  createCoordinator,
  createOrchestrator,
  defineSaga,
  homeTag,
  listDoubts,
  listRuns,
  measuredShare,
  orchestratorLimitTable,
  type Plan,
  parseGid,
  planCommit,
  type RunListing,
  type RunStory,
  redriveRun,
  retriesFor,
  StepRefused,
  showRun,
  successOfTry,
  successWithRetries,
  type TransactionStats,
} from 'headrace/transaction'
import { z } from 'zod'

const figures = (of: object): number[] => Object.values(of).map((value) => Number(Number(value).toPrecision(6)))

async function until(holds: () => boolean | Promise<boolean>): Promise<void> {
  for (const end = Date.now() + 60_000; !(await holds()); await sleep(10)) assert.ok(Date.now() < end, 'It never happened.')
}

// The cache: a load that read below the floor is repeated.
const cache = createCache({ ttlMs: 60_000 })
await cache.invalidate('stock:a', 7)
const reads: Versioned<number>[] = [versioned(10, 6), versioned(9, 7)]
assert.deepEqual([reads[0]?.value, reads[0]?.version], [10, 6])
const load: Load<number> = () => reads.shift() ?? 0
assert.equal(await cache.get('stock:a', load), 9)
const left: number = await cache.get('stock:b', async ({ floor }) => versioned(3, floor))
assert.equal(left, 3)
await cache.saveHotKeys()
assert.deepEqual(await cache.savedHotKeys(), [])
await cache.close()

// The models.
const workload = { keys: 100_000, exponent: 0.99, requestsPerSecond: 5_000, invalidationsPerSecond: 0.1 }
const plan: CachePlan = { capacity: 1_000, ttlMs: 60_000 }
const keys = Array.from({ length: 5_000 }, (_, rank) => ({ reads: Math.ceil(2_000 / (rank + 1)), falls: rank % 3 }))
assert.deepEqual(figures(predictCache(workload, plan)), [0.568335, 0.584612, 2158.32, 2841.68])
assert.deepEqual(figures(predictCache(workload, { ...plan, policy: 'lru' })), [0.478404, 0.489345, 2607.98, 2392.02])
assert.deepEqual(figures(predictCacheRun({ keys, seconds: 10, loadMs: 5 }, plan)), [0.648392, 7190.36, 13307.6])
assert.deepEqual(figures(predictCacheRun({ keys, seconds: 10, warmShare: 0.5 }, { ...plan, policy: 'lru' })), [0.629204, 7600.57, 12897.4])
assert.throws(() => predictCacheRun({ keys, seconds: 0 }, plan), { code: 'option-invalid' })
const waits = predictQueue({ arrivalPerSecond: 700, serviceMs: 10, concurrency: 8, variation: 0.5, transitMs: 2, backlog: 1_000 })
assert.deepEqual(figures(waits), [0.875, 800, 1, 5.97073, 15.9707, 4.17951, 11.1795, 0, 10])
assert.deepEqual([successOfTry([0.5, 0.5]), successWithRetries([0.5], 1), retriesFor([0.5], 0.99)], [0.25, 0.75, 6])
assert.equal(measuredShare(1, 4).share, 0.25)

// The queue.
const locks = createLocks(memoryLocks())
const partitionLocks: PartitionLocks = locks
const queue = createQueue({ engine: sqliteQueue({ file: 'queue.sqlite' }), locks: partitionLocks })
const { leases, delays, gaps, stablePositions } = queue.engine.capabilities
assert.deepEqual([leases, delays, gaps, stablePositions], [true, true, true, true])
const orders = await queue.declare('orders', { partitions: 1 })
assert.equal((await orders.counts())[0]?.leased, false)
const handled: number[] = []
const limits = { partitionsMax: 1, leaseRetryMs: 100, unacknowledgedMax: 1_000 }
await queue.consumer.run<number>('orders', ({ value }) => handled.push(value), limits)
for (const value of [1, 2, 3]) await queue.producer.publish('orders', value, { key: 'a' })
await until(() => handled.length === 3)
assert.deepEqual(handled, [1, 2, 3])
assert.deepEqual([(await orders.counts())[0]?.leased, (await queue.counts())[0]?.partitions[0]?.leased], [true, true])
await queue.close()
await locks.close()

// Transactions.
const shop = sqlite('shop', { file: 'shop.sqlite', schema: 'create table if not exists item (sku text primary key not null)' })
const coordinator = await createCoordinator({ deployment: 'shop', databases: [shop] })
const fences = (epoch: number) => [{ deployment: 'shop', partition: 0, epoch }]
const [gid, explained]: [string, Plan] = await coordinator.transaction({ databases: { shop }, fences: fences(2) }, async (tx) => {
  await tx.databases.shop.insertMany('item', [{ sku: 'a' }])
  return [tx.gid, tx.explain()]
})
assert.deepEqual([parseGid(gid)?.deployment, parseGid(gid)?.home, explained.protocol], ['shop', homeTag('shop'), 'one-phase'])
const late = await coordinator.begin({ fences: fences(1) })
await assert.rejects(late.database('shop').insertMany('item', [{ sku: 'b' }]))
await late.abort()
assert.deepEqual([coordinator.site.deployment, await listDoubts(coordinator.site)], ['shop', []])
const counted: TransactionStats = coordinator.stats()
assert.ok(counted.sets.length > 0)
await coordinator.close()
assert.deepEqual([planCommit({ branches: [], home: null, externalHome: false }).protocol, chooseHome([], [], null)], ['none', null])
assert.deepEqual([coordinatorLimitTable.transactionsMax.default, orchestratorLimitTable.runsMax.default], [20, 100])

// A saga that is parked, looked at, and redriven without its orchestrator.
let isRepaired = false
const trip = defineSaga('trip', {
  input: z.object({ person: z.string() }),
  steps: (saga) =>
    saga
      .step('flight', {
        do: () => 'booked',
        undo: () => assert.ok(isRepaired),
        undoLimits: { retriesMax: 0 },
      })
      .step('ticket', { do: () => Promise.reject(new StepRefused('sold-out')), undo: () => {} }),
})
const log = sqliteSagaLog({ file: 'sagas.sqlite' })
const orchestrator = createOrchestrator({ deployment: 'shop', log, runs: [trip], pollMs: 20 })
assert.equal((await (await orchestrator.start(trip, 'trip-1', { person: 'ann' })).wait()).status, 'parked')
const parked: RunListing[] = await listRuns(log, { status: 'parked', limit: 10 })
assert.deepEqual([parked[0]?.id, parked[0]?.at], ['trip-1', [{ branch: 'flight', operation: 'undo', attempts: 1 }]])
const story: RunStory | null = await showRun(log, 'trip-1')
assert.deepEqual([story?.calls, story?.records[0]?.kind, await showRun(log, 'trip-2')], [3, 'call', null])
isRepaired = true
assert.deepEqual([await redriveRun(log, 'trip-1'), await redriveRun(log, 'trip-2')], [true, false])
await until(async () => (await showRun(log, 'trip-1'))?.status === 'undone')
await orchestrator.close()
await log.close()

// Tools for tests.
const cases: (() => Promise<void>)[] = []
const runner = { describe: (_: string, define: () => void) => define(), it: (_: string, run: () => Promise<void>) => void cases.push(run) }
sagaLogConformance(runner, 'sqlite', { open: async () => sqliteSagaLog({ file: 'suite.sqlite' }) })
assert.ok(cases.length > 5)
for (const run of cases) await run()
assert.ok([lockConformance, inboxConformance, TcpProxy].every((tool) => typeof tool === 'function'))
for (const trace of [zipf, zipfWithScans, shifting]) assert.equal(trace(1, 100, 0.99, 1_000).length, 1_000)
assert.ok((await freePort()) > 0)
assert.equal(findProgram('no-such-program'), null)
