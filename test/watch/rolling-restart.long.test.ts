/** Restarts every node of an app on PostgreSQL in turn, while orders run and thousands of clients watch their effect. */
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { openFilesLimit } from '../../src/components/balance/watchers.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { Fleet, Load, timeoutMs } from '../balance/fleet.ts'
import { get } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest } from '../support/apps.ts'
import { startWatchers } from './many-watchers.ts'

/** The last shelf gets no orders, so its watchers must get no result when they reconnect. */
const shelves = 21
/**
 * Linux queues at most 4,096 connections for a server. On busy cores, more watchers can overflow that queue, and TCP
 * may then wait for a minute before it tries again.
 */
const watcherCount = 2_500
const missing =
  serverMissing('postgres') ??
  serverMissing('haproxy') ??
  serverMissing('nginx') ??
  (openFilesLimit() < 12_000 ? 'needs ulimit -n 12000' : null)

const pathOf = (index: number): string => `/queries/shelf.count?shelf=${index % shelves}`

it.skipIf(missing !== null)(
  `${watcherCount} watchers get only newer results through a rolling restart, end at the last result, and fail no order${skipSuffix(missing)}`,
  async () => {
    const fleet = await Fleet.open(join(import.meta.dirname, 'orders-app.mjs'))
    const members = [await fleet.join(), await fleet.join()] as const
    const balancers = [await fleet.balance('haproxy', members[0]), await fleet.balance('nginx', members[0])]
    // Each balancer gets a fifth of the watchers. The other watchers try the nodes in turn, so they also meet nodes that start or stop.
    const attempts: number[] = []
    const watchers = await startWatchers(watcherCount, (index) => {
      attempts[index] = (attempts[index] ?? Math.floor(index / shelves)) + 1
      return `${balancers[Math.floor((5 * index) / watcherCount)] ?? members[attempts[index] % 2]?.node.url}${pathOf(index)}`
    })
    const loads = balancers.map((url) => new Load(url, 2))
    let stopping: Promise<unknown> | undefined
    const stopOrders = (): Promise<unknown> => (stopping ??= Promise.all(loads.map((load) => load.stop())))
    afterTest(stopOrders)
    const waiting = () => watchers.filter(({ isOpen, refusal }) => !isOpen && refusal === null).slice(0, 20)

    for (const member of members) {
      await fleet.leave(member)
      await fleet.join(member.port)
      await expect.poll(() => waiting().map(({ waitsFor }) => waitsFor)).toEqual([])
      await Promise.all(loads.map((load) => load.progress(shelves)))
    }
    await stopOrders()

    const committed = loads.flatMap((load) => load.committed)
    expect(loads.flatMap(({ failed }) => failed)).toEqual([])
    expect((await fleet.applied()).sort()).toEqual(committed.toSorted())
    expect(new Set(watchers.map(({ refusal }) => refusal))).toEqual(new Set([null]))

    const fresh: number[] = []
    for (let shelf = 0; shelf < shelves; shelf++) fresh.push(Number((await get(`${balancers[0]}${pathOf(shelf)}`)).body))
    expect(fresh.reduce((sum, count) => sum + count)).toBe(committed.length)
    await expect.poll(() => watchers.filter(({ results }, index) => Number(results.at(-1)) !== fresh[index % shelves]).length).toBe(0)
    // A count only grows, so a count that is not greater than the previous count is an older or a repeated result.
    expect(watchers.find(({ results }) => results.some((count, at) => Number(count) <= Number(results[at - 1])))).toBeUndefined()
    expect(watchers.find(({ streams }) => streams < 2)).toBeUndefined()
  },
  timeoutMs,
)
