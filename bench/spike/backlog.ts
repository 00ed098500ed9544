/** Measures the rate at which a stored backlog drains, while callers flood the node or after its owner has been killed. */
import { spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { childrenOf } from '../embedded/load.ts'
import type { Round } from '../harness.ts'
import { scaled } from './crowds.ts'
import { adminToken, type Measure, type Shop } from './shop.ts'

export type Flood = 'livez' | 'outcomes' | 'query' | 'invalid' | 'logins'

/** The most orders that can wait behind a blocked key by default. */
const backlogOrders = 10_000
const floodConnections = 1_000
/** A flood ends after this time even if orders remain, so that a starved node does not prolong the run. */
const floodedMsMax = 3_000
const drainMsMax = 60_000
const pollMs = 10

interface Backlog {
  readonly orders: number
  readonly idPrefix: string
  release(): Promise<void>
  /** Waits until at least `count` orders are applied, or for `msMax`. Returns how many are applied, and the time. */
  applied(count: number, msMax?: number): Promise<{ readonly count: number; readonly at: number }>
}

async function post({ url }: Shop, path: string, headers: Record<string, string>, body: string | null = null): Promise<string> {
  return (await fetch(url + path, { method: 'POST', headers: { authorization: 'Bearer tenant-crowd', ...headers }, body })).text()
}

/** Blocks the key of the product, and stores orders behind it. */
async function storeBacklog(shop: Shop, round: Round): Promise<Backlog> {
  const orders = round.quick ? 2_000 : backlogOrders
  const idPrefix = `${randomUUID().slice(0, 8)}-`
  const blockHeaders = { 'content-type': 'application/json', 'idempotency-key': idPrefix }
  const { position } = JSON.parse(await post(shop, '/commands/product.block', blockHeaders, '{"sku":"s1"}')) as { position: number }
  const lines = Array.from(
    { length: orders },
    (_, n) => `{"id":"${idPrefix}${n + 1}","input":{"sku":"s1","buyer":"b${n + 1}","quantity":1}}\n`,
  )
  const notices = await post(shop, shop.route, { 'content-type': 'application/x-ndjson', prefer: 'respond-async' }, lines.join(''))
  if (notices.match(/"status":"pending"/g)?.length !== orders) throw new Error(`The backlog was not stored: ${notices.slice(-300)}`)
  shop.acknowledged += orders

  const remaining = async (): Promise<number> => Number((await shop.readRow("select remaining from stock where sku = 's1'"))['remaining'])
  const before = await remaining()
  return {
    orders,
    idPrefix,
    async release() {
      await post(shop, `/admin/dead-letters/${position}/drop`, { authorization: `Bearer ${adminToken}` })
    },
    async applied(wanted, msMax = drainMsMax) {
      for (const endsAt = performance.now() + msMax; ; await sleep(pollMs, undefined, { signal: round.signal })) {
        const progress = { count: before - (await remaining()), at: performance.now() }
        if (progress.count >= wanted || progress.at > endsAt) return progress
      }
    },
  }
}

/** Returns the orders per second, from the first commit beyond `alreadyApplied` orders until the last commit. */
async function drainRate(backlog: Backlog, alreadyApplied: number, msMax?: number): Promise<number> {
  const first = await backlog.applied(alreadyApplied + 1)
  const last = await backlog.applied(backlog.orders, msMax)
  return ((last.count - first.count) * 1_000) / (last.at - first.at)
}

async function whileFlooding<Result>(flood: Flood, shop: Shop, backlog: Backlog, round: Round, work: () => Promise<Result>) {
  const script = fileURLToPath(new URL('./flood.lua', import.meta.url))
  const wrk = spawn('wrk', ['-t1', `-c${scaled(floodConnections, round)}`, '-d90s', '-T90s', '-s', script, shop.url], {
    env: { ...process.env, FLOOD: flood, ID_PREFIX: backlog.idPrefix, BACKLOG: String(backlog.orders) },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  const ended = once(wrk, 'close')
  try {
    const [line] = await once(wrk.stdout, 'data', { signal: round.signal })
    if (!String(line).includes('flooding')) throw new Error(`The flood '${flood}' never got its expected status: ${line}`)
    // The first response does not mean that the node has accepted all connections.
    await sleep(scaled(500, round))
    return await work()
  } finally {
    wrk.kill('SIGKILL')
    await ended
  }
}

export const drainUndisturbed: Measure = async (shop, round) => {
  const backlog = await storeBacklog(shop, round)
  const [rate] = await Promise.all([drainRate(backlog, 0), backlog.release()])
  return rate
}

export const drainDuring =
  (flood: Flood): Measure =>
  async (shop, round) => {
    const backlog = await storeBacklog(shop, round)
    const [rate] = await whileFlooding(flood, shop, backlog, round, () =>
      Promise.all([drainRate(backlog, 0, floodedMsMax), backlog.release()]),
    )
    await backlog.applied(backlog.orders)
    return rate
  }

function ownerOf(shop: Shop): number {
  const owner = childrenOf(shop.pid).find((pid) => readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes('owner-main'))
  if (owner === undefined) throw new Error('The node has no owner process.')
  return owner
}

export const drainOnNewOwner: Measure = async (shop, round) => {
  const backlog = await storeBacklog(shop, round)
  process.kill(ownerOf(shop), 'SIGKILL')
  // The edge holds the release until the new owner runs, once it has noticed the kill.
  await sleep(200)
  const [rate] = await Promise.all([drainRate(backlog, 0), backlog.release()])
  return rate
}

export const drainAfterKill: Measure = async (shop, round) => {
  const backlog = await storeBacklog(shop, round)
  const owner = ownerOf(shop)
  await backlog.release()
  await backlog.applied(1)
  process.kill(owner, 'SIGKILL')
  // A commit that was already sent can still arrive. A new owner needs longer than this to start.
  const { count } = await backlog.applied(backlog.orders, 100)
  if (count === backlog.orders) throw new Error('The backlog had drained before the kill.')
  return drainRate(backlog, count)
}
