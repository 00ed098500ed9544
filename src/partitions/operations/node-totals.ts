/**
 * The status and the health metrics of a node, as the totals of the partitions that run on this node. Scrapes and
 * readiness probes depend on them, so a process that does not respond in time counts with its last response.
 */
import { type HomeCounts, noCounts } from '../../home/contract.ts'
import type { Operations, OwnerStatus } from '../../link/contract.ts'
import type { OwnerHealthMetrics } from '../../link/health-contract.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { LocalPartition } from '../local-partition.ts'
import type { NodePartitions } from '../node-partitions.ts'
import { sumOf } from './owners.ts'

/** An owner gives its database less time than this, and a whole scrape gets more. */
const responseMsMax = 600
const tenantsMax = 5

/** Returns a function that sends a request to each of the node's partitions. A silent process has at most one request waiting. */
export function localReader<Result>(
  partitions: NodePartitions,
  request: (process: Operations) => Promise<Result>,
): () => Promise<Result[]> {
  const refreshes = new WeakMap<LocalPartition, Coalescer<unknown>>()
  const responses = new WeakMap<LocalPartition, [Result]>()
  const read = async (local: LocalPartition): Promise<Result[]> => {
    const operations = local.link?.operations
    if (operations === undefined) return []
    const refresh = refreshes.get(local) ?? new Coalescer<unknown>(async () => responses.set(local, [await request(operations)]))
    refreshes.set(local, refresh)
    await withTimeout(refresh.run(), responseMsMax).catch(() => undefined)
    return responses.get(local) ?? []
  }
  return async () => (await Promise.all(partitions.local.map(read))).flat()
}

/** Adds up the numeric members of several objects. The other members come from the first object. */
function addUp<Item extends object>(items: readonly Item[]): Item {
  const totalOf = (name: string, value: unknown): unknown =>
    typeof value === 'number' ? sumOf(items, (item) => item[name as keyof Item] as number) : value
  return Object.fromEntries(Object.entries(items[0] ?? {}).map(([name, value]) => [name, totalOf(name, value)])) as Item
}

export function totalCounts<Counts extends HomeCounts>(all: readonly Counts[]): Counts {
  const times = all.flatMap(({ oldestAcceptedAt }) => oldestAcceptedAt ?? [])
  return { ...noCounts, ...addUp(all), oldestAcceptedAt: times.length === 0 ? null : Math.min(...times) }
}

const maxOf = <Item>(items: readonly Item[], read: (item: Item) => number): number => Math.max(0, ...items.map(read))

export function totalStatus(all: readonly OwnerStatus[]): Omit<OwnerStatus, 'state' | 'reason'> {
  const caches = all.flatMap(({ cache }) => cache ?? [])
  return {
    inFlight: sumOf(all, ({ inFlight }) => inFlight),
    expectedWaitMs: maxOf(all, ({ expectedWaitMs }) => expectedWaitMs),
    counts: totalCounts(all.map(({ counts }) => counts)),
    cache: caches.length === 0 ? null : addUp(caches),
  }
}

/** Rates and counts are added up. Each age and each limit is that of the worst partition, because alerts use them. */
export function totalHealth(all: readonly OwnerHealthMetrics[]): OwnerHealthMetrics | null {
  if (all.length === 0) return null
  const groups = <Item>(read: (each: OwnerHealthMetrics) => readonly Item[], keyOf: (item: Item) => string) => [
    ...Map.groupBy(all.flatMap(read), keyOf).values(),
  ]
  const followUps = all.map((each) => each.followUps)
  const logs = all.flatMap(({ log }) => log ?? [])
  // Every partition reads the whole log, so a sum would count each message several times.
  const behind = logs.flatMap((log) => log.behind ?? [])
  return {
    ...addUp(all),
    ...(logs.length > 0 && {
      log: { behind: behind.length === 0 ? null : Math.max(...behind), troubleMs: maxOf(logs, ({ troubleMs }) => troubleMs) },
    }),
    batchMs: maxOf(all, ({ batchMs }) => batchMs),
    commitMs: maxOf(all, ({ commitMs }) => commitMs),
    unparkedMs: maxOf(all, ({ unparkedMs }) => unparkedMs),
    room: { size: sumOf(all, ({ room }) => room.size), oldestMs: maxOf(all, ({ room }) => room.oldestMs) },
    held: groups(
      ({ held }) => held,
      ({ table }) => `${table}`,
    ).map((same) => ({ ...same[0], ms: maxOf(same, ({ ms }) => ms) })),
    greediest: groups(
      ({ greediest }) => greediest,
      ({ tenant }) => tenant,
    )
      .map((same) => addUp(same))
      .sort((a, b) => b.takenPerSecond + b.refusedPerSecond - a.takenPerSecond - a.refusedPerSecond)
      .slice(0, tenantsMax),
    limits: groups(
      ({ limits }) => limits,
      ({ limit }) => limit,
    ).map((same) => same.reduce((a, b) => ((Number(b.isNear) - Number(a.isNear) || b.share - a.share) > 0 ? b : a))),
    followUps: {
      ...addUp(followUps),
      lateMs: maxOf(followUps, ({ lateMs }) => lateMs),
      performing: groups(
        (each) => each.followUps.performing,
        ({ command }) => command,
      ).map((same) => addUp(same)),
      isPerformPaused: followUps.some(({ isPerformPaused }) => isPerformPaused),
    },
  }
}
