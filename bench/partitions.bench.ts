/**
 * Measures what two cores can show about partitions: the rate where waiting is the limit, the CPU time for an order,
 * the waits while an owner is killed, the cost of shared rows, and the memory of an idle node. Run with
 * `npm run bench -- partitions`. It needs Linux, PostgreSQL, wrk and a C compiler. BENCH_GROUP, BENCH_CONTENDER and
 * BENCH_SECONDS work as in `distance`.
 */
import { roundTripMs } from './distance/postgres.ts'
import { requirePrograms, secondsPerTurn, selectComparisons } from './distance/settings.ts'
import { bench, comparison, type ContenderFactory, type Round } from './harness.ts'
import { killPartitions, waitsDuring } from './partitions/kill.ts'
import { idleNode } from './partitions/memory.ts'
import { type Shop, shopsAt } from './partitions/shop.ts'

const secondsIn = ({ quick }: Round, seconds: number): number => (quick ? 0.2 : secondsPerTurn(seconds))
const nameOf = (partitions: number): string => (partitions === 1 ? '1 partition' : `${partitions} partitions`)
const one = nameOf(1)

const contendersWith = (counts: readonly number[], create: (partitions: number) => ContenderFactory): Record<string, ContenderFactory> =>
  Object.fromEntries(counts.map((count) => [nameOf(count), create(count)]))

/** Each process compiles its own code. So the warm-up is the same number of orders for each partition, and not the same time. */
async function warmUp(shop: Shop, round: Round, load: { route: string; connections: number }, orders: number): Promise<void> {
  for (let applied = 0; round.index < 0 && !round.quick && applied < orders;)
    applied += (await shop.orderEvenly({ ...load, seconds: 4, signal: round.signal })).committed
}

const distantShop = shopsAt(5)
const nearShop = shopsAt(1)
const connectionsPerPartition = 16

const waiting = comparison({
  unit: 'orders/s',
  contenders: contendersWith([1, 4, 8], (partitions) => {
    let tripMs: number | undefined
    return distantShop(partitions, async (shop, round) => {
      tripMs ??= partitions === 1 ? await roundTripMs(shop.relayedUrl) : 0
      const load = { route: '/commands/order.databases', connections: connectionsPerPartition, signal: round.signal }
      await warmUp(shop, round, load, 1_500 * partitions)
      const { perSecond } = await shop.orderEvenly({ ...load, seconds: secondsIn(round, 3) })
      return { value: perSecond, tripMs }
    })
  }),
  figures: [
    { name: 'SQL handlers, PostgreSQL 5 ms away: 1 partition', of: one },
    { name: '… the measured round trip', of: one, take: 'tripMs', unit: 'ms' },
    { name: '… 4 partitions', of: nameOf(4) },
    { name: '… relative to 1 partition', ratio: [nameOf(4), one], goal: { atLeast: 3.5 } },
    { name: '… 8 partitions', of: nameOf(8) },
    { name: '… relative to 1 partition', ratio: [nameOf(8), one], goal: { atLeast: 6 } },
  ],
})

/** The number of callers per partition determines the size of the batches. */
const cpuConnectionsPerPartition = 128

const cpu = comparison({
  unit: 'µs',
  contenders: contendersWith([1, 2, 4, 8], (partitions) =>
    nearShop(partitions, async (shop, round) => {
      const load = { route: '/commands/order.tables', connections: round.quick ? 4 : cpuConnectionsPerPartition, signal: round.signal }
      await warmUp(shop, round, load, 40_000 * partitions)
      const batchesBefore = await shop.batches()
      const before = shop.cpuMs()
      // A process is slower for its first orders after a pause. So each partition gets about the same number of orders per turn.
      const { committed, perSecond } = await shop.orderEvenly({ ...load, seconds: secondsIn(round, 3 * partitions) })
      const after = shop.cpuMs()
      const perOrderUs = (part: keyof typeof after): number => ((after[part] - before[part]) * 1_000) / committed
      const batchSize = committed / ((await shop.batches()) - batchesBefore)
      return { value: perOrderUs('node'), databaseUs: perOrderUs('database'), batchSize, perSecond }
    }),
  ),
  figures: [1, 2, 4, 8]
    .map(nameOf)
    .flatMap((of) => [
      { name: `CPU of the node per order, with tables: ${of}`, of },
      ...(of === one ? [] : [{ name: '… relative to 1 partition', ratio: [of, one] as const, goal: { atMost: 1.25 } }]),
      { name: '… mean batch size', of, take: 'batchSize', unit: 'orders' },
      { name: '… CPU of PostgreSQL per order', of, take: 'databaseUs' },
      { name: '… rate', of, take: 'perSecond', unit: 'orders/s' },
    ]),
})

const kill = comparison({
  unit: 'ms',
  contenders: {
    steady: nearShop(killPartitions, (shop, round) => waitsDuring('steady', shop, round)),
    killed: nearShop(killPartitions, (shop, round) => waitsDuring('killed', shop, round)),
  },
  figures: [
    { name: 'p99 of 3 of 4 partitions, without a kill', of: 'steady' },
    { name: '… while the owner of the fourth is killed', of: 'killed' },
    { name: '… relative to no kill', ratio: ['killed', 'steady'], goal: { atMost: 2 } },
    { name: '… the longest wait in the killed partition', of: 'killed', take: 'victimMs' },
  ],
})

const sharedRows = comparison({
  unit: 'orders/s',
  contenders: contendersWith([1, 4], (partitions) =>
    nearShop(partitions, async (shop, round) => {
      const load = { route: '/commands/order.tables', connections: 64, settings: { WORKLOAD: 'shop', BUYERS: 100 }, signal: round.signal }
      const { perSecond, p50Ms, p99Ms } = await shop.order({ ...load, seconds: secondsIn(round, 2) })
      return { value: perSecond, p50Ms, p99Ms }
    }),
  ),
  figures: [
    { name: 'all orders share 100 wallets, with tables: 1 partition', of: one },
    { name: '… 4 partitions', of: nameOf(4) },
    { name: '… relative to 1 partition', ratio: [nameOf(4), one] },
  ],
})

const memory = comparison({
  unit: 'MiB',
  rounds: 3,
  warmUp: false,
  contenders: { idle: idleNode },
  figures: [
    { name: 'resident memory of an idle node with 4 partitions and perform', of: 'idle', goal: { atMost: 700 } },
    { name: '… its processes', of: 'idle', take: 'processes', unit: 'processes' },
  ],
})

requirePrograms()

export default bench('partitions', {
  libraries: ['pg'],
  comparisons: selectComparisons({ waiting, cpu, kill, 'shared-rows': sharedRows, memory }),
})
