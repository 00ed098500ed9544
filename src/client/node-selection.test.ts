import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { rounds } from '../../test/support/sample.ts'
import { createRandom } from '../std/random.ts'
import type { Reply } from './single-request.ts'
import { type Node, Nodes } from './node-selection.ts'

const broken: Reply = { url: '', status: 0, text: '', retryAfterMs: null, error: new Error('broken') }

/** Nodes that answer after a fixed time, and a clock that jumps from event to event. */
async function simulate(latencies: readonly number[], requestsAtOnce: number, untilMs: number, seed: number): Promise<number[]> {
  const clock = { time: 0, now: () => clock.time, random: createRandom(seed).next }
  const urls = latencies.map((_, index) => String(index))
  const nodes = new Nodes(urls, clock)
  const served = latencies.map(() => 0)
  const running: { endAt: number; sentAt: number; node: Node }[] = []
  while (clock.time < untilMs) {
    while (running.length < requestsAtOnce) {
      const node = (await nodes.take(untilMs * 2, undefined)) as Node
      running.push({ node, sentAt: clock.time, endAt: clock.time + (latencies[Number(node.url)] as number) })
    }
    running.sort((a, b) => a.endAt - b.endAt)
    const { node, sentAt, endAt } = running.shift() as (typeof running)[number]
    clock.time = endAt
    served[Number(node.url)]! += 1
    nodes.answered(node, endAt - sentAt)
  }
  return served
}

describe('requests go', () => {
  test('where they are answered sooner, and sometimes elsewhere to see whether that changed', async () => {
    await fc.assert(
      fc.asyncProperty(fc.integer({ min: 4, max: 50 }), fc.integer({ min: 4, max: 32 }), fc.nat(), async (times, atOnce, seed) => {
        const [fast = 0, slow = 0] = await simulate([10, 10 * times], atOnce, 30_000, seed)
        expect(slow).toBeGreaterThan(0)
        expect(fast).toBeGreaterThan(2 * slow)
      }),
      { numRuns: rounds({ some: 3, all: 10 }) },
    )
  })

  test('to all of several that are alike', async () => {
    const served = await simulate([10, 10, 10, 10], 16, 20_000, 1)
    const mean = served.reduce((sum, count) => sum + count) / served.length
    for (const count of served) expect(Math.abs(count - mean) / mean).toBeLessThan(0.2)
  })
})

describe('a node that fails', () => {
  test('gets nothing until it has rested, then one request at a time until it answers', async () => {
    const clock = { time: 0, now: () => clock.time, random: () => 0 }
    const nodes = new Nodes(['a', 'b'], clock)
    const take = async (): Promise<Node> => (await nodes.take(1e9, undefined)) as Node
    const first = await take()
    nodes.failed(first, broken)
    const others = [await take(), await take()]
    expect(others.map(({ url }) => url)).not.toContain(first.url)
    clock.time = 10_000
    expect(await take()).toBe(first)
    expect((await take()).url).not.toBe(first.url)
    nodes.failed(first, broken)
    expect((await take()).url).not.toBe(first.url)
    clock.time = 20_000
    expect(await take()).toBe(first)
    nodes.answered(first, 1)
    expect([await take(), await take()]).toEqual([first, first])
  })

  test('rests longer each time, and of many that fail together one counts', async () => {
    const clock = { time: 0, now: () => clock.time, random: () => 0 }
    const nodes = new Nodes(['a', 'b'], clock)
    const all = await Promise.all(Array.from({ length: 40 }, () => nodes.take(1e9, undefined)))
    const ofA = all.filter((node): node is Node => node?.url === 'a')
    expect(ofA.length).toBeGreaterThan(1)
    for (const node of ofA) nodes.failed(node, broken)
    const [node] = ofA as [Node]
    const rests: number[] = []
    for (let i = 0; i < 12; i++) {
      rests.push(node.restUntil - clock.time)
      clock.time = node.restUntil
      expect(await nodes.take(1e9, undefined)).toBe(node)
      nodes.failed(node, broken)
    }
    expect(rests.slice(0, 3)).toEqual([10, 20, 40])
    expect(rests.at(-1)).toBe(1_000)
  })

  test('is not tried by a request whose time ran out while it waited', async () => {
    const clock = { time: 0, now: () => clock.time, random: () => 0 }
    const nodes = new Nodes(['a'], clock)
    nodes.failed((await nodes.take(1e9, undefined)) as Node, broken)
    const waiting = nodes.take(5, undefined)
    clock.time = 1_000
    expect(await waiting).toBeNull()
  })

  test('makes those wait who have no other, and gives up at once where no time can help', async () => {
    const clock = { now: () => performance.now(), random: () => 0 }
    const nodes = new Nodes(['a'], clock)
    const node = (await nodes.take(1e9, undefined)) as Node
    nodes.failed(node, broken)
    const trial = (await nodes.take(1e9, undefined)) as Node
    const waiting = [nodes.take(1e9, undefined), nodes.take(1e9, undefined)]
    nodes.answered(trial, 1)
    expect(await Promise.all(waiting)).toEqual([node, node])
    nodes.failed(node, { ...broken, error: Object.assign(new Error('no host'), { code: 'ENOTFOUND' }) })
    expect(await nodes.take(1e9, undefined)).toBeNull()
  })
})
