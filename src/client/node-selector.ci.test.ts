import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { repeatCount } from '../../test/support/tiers.ts'
import { createRandom } from '../std/random.ts'
import type { Reply } from './single-request.ts'
import { type Node, NodeSelector } from './node-selector.ts'

const broken: Reply = { url: '', status: 0, text: '', retryAfterMs: null, error: new Error('broken') }

/**
 * Simulates nodes with fixed latencies, on a fake clock that jumps from one response to the next. Returns the number of
 * requests that each node served.
 */
async function simulate(latencies: readonly number[], requestsAtOnce: number, untilMs: number, seed: number): Promise<number[]> {
  const clock = { time: 0, now: () => clock.time, random: createRandom(seed).next }
  const urls = latencies.map((_, index) => String(index))
  const nodes = new NodeSelector(urls, clock)
  const served = latencies.map(() => 0)
  const running: { endAt: number; sentAt: number; node: Node }[] = []
  while (clock.time < untilMs) {
    while (running.length < requestsAtOnce) {
      const node = (await nodes.acquire(untilMs * 2, undefined)) as Node
      running.push({ node, sentAt: clock.time, endAt: clock.time + (latencies[Number(node.url)] as number) })
    }
    running.sort((a, b) => a.endAt - b.endAt)
    const { node, sentAt, endAt } = running.shift() as (typeof running)[number]
    clock.time = endAt
    served[Number(node.url)]! += 1
    nodes.recordSuccess(node, endAt - sentAt)
  }
  return served
}

describe('requests are sent', () => {
  test('mostly to the faster node, and sometimes to the slower node to measure its latency again', async () => {
    await fc.assert(
      fc.asyncProperty(fc.integer({ min: 4, max: 50 }), fc.integer({ min: 4, max: 32 }), fc.nat(), async (times, atOnce, seed) => {
        const [fast = 0, slow = 0] = await simulate([10, 10 * times], atOnce, 30_000, seed)
        expect(slow).toBeGreaterThan(0)
        expect(fast).toBeGreaterThan(2 * slow)
      }),
      { numRuns: repeatCount({ some: 3, all: 10 }) },
    )
  })

  test('evenly to nodes that have the same latency', async () => {
    const served = await simulate([10, 10, 10, 10], 16, 20_000, 1)
    const mean = served.reduce((sum, count) => sum + count) / served.length
    for (const count of served) expect(Math.abs(count - mean) / mean).toBeLessThan(0.2)
  })
})

describe('a node that fails', () => {
  test('gets no requests during its cooldown, and then one probe request at a time until it responds', async () => {
    const clock = { time: 0, now: () => clock.time, random: () => 0 }
    const nodes = new NodeSelector(['a', 'b'], clock)
    const take = async (): Promise<Node> => (await nodes.acquire(1e9, undefined)) as Node
    const first = await take()
    nodes.recordFailure(first, broken)
    const others = [await take(), await take()]
    expect(others.map(({ url }) => url)).not.toContain(first.url)
    clock.time = 10_000
    expect(await take()).toBe(first)
    expect((await take()).url).not.toBe(first.url)
    nodes.recordFailure(first, broken)
    expect((await take()).url).not.toBe(first.url)
    clock.time = 20_000
    expect(await take()).toBe(first)
    nodes.recordSuccess(first, 1)
    expect([await take(), await take()]).toEqual([first, first])
  })

  test('gets a longer cooldown after each failure, and concurrent failures count only once', async () => {
    const clock = { time: 0, now: () => clock.time, random: () => 0 }
    const nodes = new NodeSelector(['a', 'b'], clock)
    const all = await Promise.all(Array.from({ length: 40 }, () => nodes.acquire(1e9, undefined)))
    const ofA = all.filter((node): node is Node => node?.url === 'a')
    expect(ofA.length).toBeGreaterThan(1)
    for (const node of ofA) nodes.recordFailure(node, broken)
    const [node] = ofA as [Node]
    const rests: number[] = []
    for (let i = 0; i < 12; i++) {
      rests.push(node.cooldownUntil - clock.time)
      clock.time = node.cooldownUntil
      expect(await nodes.acquire(1e9, undefined)).toBe(node)
      nodes.recordFailure(node, broken)
    }
    expect(rests.slice(0, 3)).toEqual([10, 20, 40])
    expect(rests.at(-1)).toBe(1_000)
  })

  test('is not given to a request whose deadline passed while it waited for the cooldown', async () => {
    const clock = { time: 0, now: () => clock.time, random: () => 0 }
    const nodes = new NodeSelector(['a'], clock)
    nodes.recordFailure((await nodes.acquire(1e9, undefined)) as Node, broken)
    const waiting = nodes.acquire(5, undefined)
    clock.time = 1_000
    expect(await waiting).toBeNull()
  })

  test('makes requests wait if it is the only node, but fails them immediately if its error is permanent', async () => {
    const clock = { now: () => performance.now(), random: () => 0 }
    const nodes = new NodeSelector(['a'], clock)
    const node = (await nodes.acquire(1e9, undefined)) as Node
    nodes.recordFailure(node, broken)
    const trial = (await nodes.acquire(1e9, undefined)) as Node
    const waiting = [nodes.acquire(1e9, undefined), nodes.acquire(1e9, undefined)]
    nodes.recordSuccess(trial, 1)
    expect(await Promise.all(waiting)).toEqual([node, node])
    nodes.recordFailure(node, { ...broken, error: Object.assign(new Error('no host'), { code: 'ENOTFOUND' }) })
    expect(await nodes.acquire(1e9, undefined)).toBeNull()
  })
})
