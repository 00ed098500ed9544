import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import type { ClusterState } from '../home/cluster-contract.ts'
import { DatabaseReachability } from './database-reachability.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

/** Returns the seconds, out of `seconds`, in which a standby that reads the cluster state each second asks for ownership. */
async function requests(seconds: number, unavailableAt: (second: number) => string[], reachesAt: (second: number) => boolean) {
  let second = 0
  const probeServers = (): Promise<void> => (reachesAt(second) ? Promise.resolve() : Promise.reject(new Error('Down.')))
  const reachability = new DatabaseReachability({ servers: ['wallet'], probeServers })
  const found: number[] = []
  for (; second < seconds; second++) {
    const state = { ownership: { node: 'a' }, nodes: [{ name: 'a', about: { unavailable: unavailableAt(second) } }] }
    if (await reachability.shouldRequest(state as unknown as ClusterState)) found.push(second)
    vi.advanceTimersByTime(1_000)
  }
  return found
}

it.each<[string, number[], (second: number) => string[], (second: number) => boolean]>([
  ['the owner alone is cut off', [1], () => ['wallet'], () => true],
  ['the owner reaches every database', [], () => [], () => true],
  ['the database is down for all nodes', [], () => ['wallet'], () => false],
  ['the standby sees the database come back first', [], (second) => (second <= 2 ? ['wallet'] : []), (second) => second >= 2],
  ["the standby's app lacks the database", [], () => ['ledger'], () => true],
])('if %s, a standby asks for ownership in the seconds %j', async (_, expected, unavailableAt, reachesAt) => {
  expect(await requests(5, unavailableAt, reachesAt)).toEqual(expected)
})

it('asks less and less often if no handover helps', async () => {
  const found = await requests(
    3_600,
    () => ['wallet'],
    () => true,
  )
  expect(found.length).toBeGreaterThan(5)
  expect(found.length).toBeLessThan(20)
})
