/**
 * An analytical model of a cache's hit ratio, for capacity planning and for comparison with measurements.
 *
 * Requests are assumed to be independent, and each request is for key i with probability p(i). Time is measured in
 * requests. The residency of a key is the fraction of time that the key is in the cache.
 *
 * LRU (Che, Tung and Wang, 2002): a key stays cached for a characteristic time T after its last request. The key is
 * therefore cached with probability 1 - e^(-pT). T is chosen so that these probabilities sum to the capacity.
 *
 * S3-FIFO is modelled in the same way. Each key cycles through these states, and stays in each state for the time
 * shown:
 *
 *   outside  1/p requests on average
 *   small    T_s; the key moves to main if it is requested again, otherwise to ghost
 *   ghost    at most T_g; a request moves the key to main at once, otherwise it moves outside
 *   main     laps of T_m; each lap decrements the key's hit counter (at most 3), or evicts the key at 0
 *
 * T_s and T_m are chosen so that the residencies in the small queue and the main queue sum to the capacities of these
 * queues. T_g is the time in which as many entries pass through the ghost queue as the main queue holds.
 *
 * Expiry and invalidation (a rising version floor) also remove a key, at a rate r. This multiplies the key's residency
 * by p / (p + r).
 */
import { HeadraceError } from '../../std/errors/errors.ts'

/** @deprecated This type is used only by `predictCache`, which is deprecated. */
export interface Workload {
  /** The number of distinct keys that are requested. */
  readonly keys: number
  /** The Zipf exponent: key i has a weight of 1 / i^exponent. 0 is a uniform distribution, and 0.99 is typical. */
  readonly exponent: number
  readonly requestsPerSecond: number
  /**
   * How many times per second writes invalidate the cached value of one key. This is an average over the keys of all
   * requests. Default: 0.
   */
  readonly invalidationsPerSecond?: number | undefined
}

/** @deprecated This type is used only by `predictCache` and `predictCacheRun`, which are deprecated. */
export interface CachePlan {
  /** The number of entries that fit into the cache. */
  readonly capacity: number
  /** The time to live of a cache entry, in milliseconds. */
  readonly ttlMs: number
  readonly policy?: 's3-fifo' | 'lru' | undefined
}

/** @deprecated This type is used only by `predictCache`, which is deprecated. */
export interface CachePrediction {
  /** The fraction of requests that are cache hits, from 0 to 1. */
  readonly hitRatio: number
  /** The hit ratio if only the capacity limited the cache, and entries never expired or were invalidated. */
  readonly hitRatioOfRoom: number
  /** The number of database reads per second, assuming that each cache miss causes one read. */
  readonly loadsPerSecond: number
  /** The number of database reads per second that cache hits avoid. */
  readonly loadsAvoidedPerSecond: number
}

/** A group of keys that have about the same request probability. The probabilities of all keys in all groups sum to 1. */
export interface Rank {
  readonly probability: number
  readonly keys: number
}

const ranksMax = 400
const stepsMax = 200
const smallShare = 0.1

/**
 * Predicts the hit ratio of a cache, and the remaining load on the database. Throws 'option-invalid' if an argument is
 * out of range.
 * @deprecated Use `headrace load --query`, which prints the prediction next to the measurement, or measure with
 * `cache.stats()`.
 */
export function predictCache(workload: Workload, plan: CachePlan): CachePrediction {
  const { keys, exponent, requestsPerSecond, invalidationsPerSecond = 0 } = workload
  checkRange('keys', keys, 1, 2 ** 40)
  checkRange('exponent', exponent, 0, 5)
  checkRange('requestsPerSecond', requestsPerSecond, 0, 1e12)
  checkRange('invalidationsPerSecond', invalidationsPerSecond, 0, 1e12)
  checkRange('capacity', plan.capacity, 1, 2 ** 40)
  checkRange('ttlMs', plan.ttlMs, 1, 2 ** 53)
  const ranks = zipfRanks(keys, exponent)
  const residentShares = residencyOf(ranks, keys, plan)
  let capacityHitRatio = 0
  let hitRatio = 0
  for (const [index, rank] of ranks.entries()) {
    const weight = rank.probability * rank.keys
    const residentShare = residentShares[index] as number
    capacityHitRatio += weight * residentShare
    hitRatio += weight * residentShare * survival(rank.probability * requestsPerSecond, plan.ttlMs / 1_000, invalidationsPerSecond)
  }
  return {
    hitRatio,
    hitRatioOfRoom: capacityHitRatio,
    loadsPerSecond: requestsPerSecond * (1 - hitRatio),
    loadsAvoidedPerSecond: requestsPerSecond * hitRatio,
  }
}

/** Returns the residency for each group of keys. Considers only eviction, and ignores expiry and invalidation. */
export function residencyOf(ranks: readonly Rank[], keys: number, { capacity, policy }: Pick<CachePlan, 'capacity' | 'policy'>): number[] {
  if (capacity >= keys) return ranks.map(() => 1)
  return policy === 'lru' ? lruResidency(ranks, capacity) : s3FifoResidency(ranks, capacity)
}

/** Returns the fraction of requests that find a key neither expired nor invalidated, assuming that the key is never evicted. */
function survival(perSecond: number, ttlSeconds: number, invalidationsPerSecond: number): number {
  if (perSecond === 0) return 0
  // Each cache miss is followed by hits until the time to live expires, or until an invalidation removes the entry earlier.
  const validSeconds =
    invalidationsPerSecond === 0 ? ttlSeconds : -Math.expm1(-invalidationsPerSecond * ttlSeconds) / invalidationsPerSecond
  const hits = perSecond * validSeconds
  return hits / (1 + hits)
}

function lruResidency(ranks: readonly Rank[], capacity: number): number[] {
  const at = (time: number): number[] => ranks.map(({ probability }) => -Math.expm1(-probability * time))
  return at(solve((time) => count(ranks, at(time)), capacity))
}

function s3FifoResidency(ranks: readonly Rank[], capacity: number): number[] {
  const small = capacity * smallShare
  const main = capacity - small
  let ghostTime = capacity
  let shares = { small: [] as number[], main: [] as number[] }
  // T_g depends on T_s and T_m, so iterate. The value converges after a few iterations.
  for (let turn = 0; turn < 12; turn++) {
    // Solve two nested equations. For a given T_m, find the T_s that fills the small queue. Then find the T_m that
    // fills the main queue.
    const smallTimeFor = (mainTime: number): number => solve((time) => count(ranks, chain(ranks, time, ghostTime, mainTime).small), small)
    const mainTime = solve((time) => count(ranks, chain(ranks, smallTimeFor(time), ghostTime, time).main), main)
    const smallTime = smallTimeFor(mainTime)
    const flow = chain(ranks, smallTime, ghostTime, mainTime)
    shares = flow
    const ghostsPerRequest = count(ranks, flow.ghostRate)
    ghostTime = Math.min(main / Math.max(ghostsPerRequest, 1e-12), 1e15)
  }
  return ranks.map((_, index) => (shares.small[index] as number) + (shares.main[index] as number))
}

/** Returns each group's residencies in the small and main queues, and how often a key enters the ghost queue per request. */
function chain(
  ranks: readonly Rank[],
  smallTime: number,
  ghostTime: number,
  mainTime: number,
): { readonly small: number[]; readonly main: number[]; readonly ghostRate: number[] } {
  const small: number[] = []
  const main: number[] = []
  const ghostRate: number[] = []
  for (const { probability } of ranks) {
    const inSmall = probability * smallTime
    // The probability that the key is not requested again while it is in the small queue.
    const toGhost = Math.exp(-inSmall)
    const fromGhost = -Math.expm1(-probability * ghostTime)
    const mainStay = mainLaps(probability * mainTime) * mainTime
    // A key's cycle begins with a miss, which puts the key into the small queue.
    const toMain = 1 - toGhost + toGhost * fromGhost
    const ghostStay = toGhost * (fromGhost / probability)
    const round = 1 / probability + smallTime + ghostStay + toMain * mainStay
    small.push(smallTime / round)
    main.push((toMain * mainStay) / round)
    ghostRate.push(toGhost / round)
  }
  return { small, main, ghostRate }
}

/** Returns the mean number of laps before a key is evicted. `hits` is the mean number of requests for the key per lap. */
function mainLaps(hits: number): number {
  // Each hit increments the key's counter.
  const none = Math.exp(-hits)
  const one = none * hits
  const two = (one * hits) / 2
  if (none < 1e-12) return 1e12
  // Let laps(c) be the expected number of remaining laps if the counter is c at the start of a lap. `one`, `two` and
  // `more` are the probabilities of that many hits in a lap. A lap that starts with c = 0 and has no hits is the last.
  // So laps(0) = 1 + one·laps(0) + two·laps(1) + more·laps(2), and similarly for c = 1 and c = 2. The matrix below
  // holds these three equations.
  const more = 1 - none - one - two
  const a = [
    [1 - one, -two, -more],
    [-none, 1 - one, -(1 - none - one)],
    [0, -none, 1 - (1 - none)],
  ] as const
  // Solve for laps(0) with Cramer's rule. The right-hand side of each equation is 1.
  const [[a00, a01, a02], [a10, a11, a12], [a20, a21, a22]] = a
  const determinant = a00 * (a11 * a22 - a12 * a21) - a01 * (a10 * a22 - a12 * a20) + a02 * (a10 * a21 - a11 * a20)
  const first = a11 * a22 - a12 * a21 - a01 * (a22 - a12) + a02 * (a21 - a11)
  return Math.min(first / determinant, 1e12)
}

/** Returns the time at which the increasing function `sum` reaches `target`. Uses bisection on the logarithm of the time. */
function solve(sum: (time: number) => number, target: number): number {
  let low = -3
  let high = 16
  for (let step = 0; step < stepsMax && high - low > 1e-4; step++) {
    const middle = (low + high) / 2
    if (sum(10 ** middle) < target) low = middle
    else high = middle
  }
  return 10 ** ((low + high) / 2)
}

function count(ranks: readonly Rank[], shares: readonly number[]): number {
  let sum = 0
  for (const [index, { keys }] of ranks.entries()) sum += keys * (shares[index] as number)
  return sum
}

/** Each of the most popular keys is a group. The other keys form increasingly large groups with nearly equal probabilities. */
function zipfRanks(keys: number, exponent: number): Rank[] {
  const weights: { weight: number; keys: number }[] = []
  let total = 0
  const growth = Math.max(1.01, keys ** (1 / (ranksMax / 2)))
  for (let first = 1; first <= keys;) {
    const next = Math.min(keys + 1, Math.max(first + 1, Math.floor(first * growth)))
    const middle = Math.sqrt(first * (next - 1))
    const weight = middle ** -exponent
    weights.push({ weight, keys: next - first })
    total += weight * (next - first)
    first = next
  }
  return weights.map(({ weight, keys: size }) => ({ probability: weight / total, keys: size }))
}

export function checkRange(name: string, value: number, min: number, max: number): void {
  if (!(value >= min && value <= max))
    throw new HeadraceError('option-invalid', `${name} must be a number from ${min} to ${max}, not ${String(value)}.`)
}
