/** Tests the client with two nodes, on a fake clock. One node refuses requests much faster than the other node serves them. */
import { beforeEach, expect, test, vi } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { createRandom } from '../std/random.ts'
import { testSeed } from '../../test/support/random-seed.ts'
import { sendCommand, sendQuery } from './send-and-wait.ts'
import type { Fetch } from './index.ts'
import { RetryLoop } from './retry-loop.ts'

beforeEach(() => {
  vi.useFakeTimers()
  afterTest(() => void vi.useRealTimers())
})

const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

interface Scene {
  readonly kind: 'command' | 'query'
  readonly callers: number
  /** The response of the fast node. */
  readonly status: number
  readonly body: object
}

/**
 * Returns the fraction of all requests that went to the fast node. The fast node responds after 1 ms, and the slow node
 * serves a request in 50 ms.
 */
async function shareOfFastNode({ kind, callers, status, body }: Scene): Promise<number> {
  const counts = { fast: 0, slow: 0 }
  const fetch: Fetch = async (url) => {
    const isFast = url.startsWith('http://fast')
    counts[isFast ? 'fast' : 'slow'] += 1
    await sleep(isFast ? 1 : 50)
    const text = JSON.stringify(isFast ? body : { id: 'id', status: 'committed' })
    return { status: isFast ? status : 200, headers: { get: () => null }, body: null, text: async () => text }
  }
  const clock = { now: () => performance.now(), random: createRandom(testSeed).next }
  const requests = new RetryLoop({ urls: ['http://fast', 'http://slow'], fetch, retryShare: 0.2, clock })
  const call = { name: 'do.it', headers: {}, timeoutMs: 30_000 }
  const send = () => (kind === 'command' ? sendCommand(requests, call, 'id', '{}') : sendQuery(requests, call, { exact: '', asText: null }))
  const running = Array.from({ length: callers }, async () => {
    for (let n = 0; n < 20; n++) {
      await send().catch(() => undefined)
      await sleep(50)
    }
  })
  await vi.runAllTimersAsync()
  await Promise.all(running)
  return counts.fast / (counts.fast + counts.slow)
}

test.each([
  ['query', 404, 'query-unknown'],
  ['query', 500, 'query-failed'],
  ['command', 404, 'command-unknown'],
  ['command', 400, 'input-invalid'],
  ['command', 429, 'overloaded'],
] as const)('a node that refuses every %s with %i %s gets less than half of the requests', async (kind, status, code) => {
  for (const callers of [1, 20]) expect(await shareOfFastNode({ kind, callers, status, body: { status, code } })).toBeLessThan(0.5)
})

test('a rejected command counts as served, so the node that rejects faster is preferred', async () => {
  const body = { id: 'id', status: 'rejected', code: 'sold-out' }
  expect(await shareOfFastNode({ kind: 'command', callers: 5, status: 409, body })).toBeGreaterThan(0.8)
})
