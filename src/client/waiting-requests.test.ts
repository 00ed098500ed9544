/** Tests the client with nodes whose waiting room delays commands for seconds, on a fake clock. */
import { beforeEach, expect, test, vi } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { createClient, type Fetch } from './index.ts'
import { refillPerSecond, reserveMax } from './retry-budget.ts'

beforeEach(() => {
  vi.useFakeTimers()
  afterTest(() => void vi.useRealTimers())
})

/** A response, and its delay in milliseconds. Without a code, a command is committed. */
type Response = readonly [ms: number, status: number, code?: string]

interface Scene {
  readonly nodes?: string
  readonly calls?: number
  readonly timeoutMs?: number
  /** Replaces `timeoutMs` for the first call. */
  readonly firstTimeoutMs?: number
  /** `n` counts the commands that have reached any node. */
  readonly command: (node: string, n: number) => Response
  readonly lookup?: (node: string, atMs: number) => Response
}

const never: Response = [3_600_000, 200]

/** Makes all calls at once, and reports what the nodes saw. The first call goes to the node 'a'. */
async function run({ nodes = 'ab', calls = 1, timeoutMs = 30_000, firstTimeoutMs = timeoutMs, command, lookup = () => [1, 202] }: Scene) {
  const random = vi.spyOn(Math, 'random').mockReturnValue(0)
  afterTest(() => random.mockRestore())
  const startedAt = performance.now()
  const seen = { commands: 0, commandsAt: [] as number[], closed: 0, checks: 0, lastMs: 0 }
  const fetch: Fetch = (url, { headers, signal }) =>
    new Promise((resolve) => {
      const { host, pathname, search } = new URL(url)
      const isCommand = pathname.startsWith('/commands/')
      let response: Response = [1, 200]
      if (isCommand) {
        seen.commandsAt.push(performance.now() - startedAt)
        response = command(host, seen.commands++)
      } else {
        if (search === '?probe') seen.checks += 1
        response = lookup(host, performance.now() - startedAt)
      }
      const [ms, status, code] = response
      const isPending = isCommand && status === 200 && ms > Number(headers['prefer']?.slice('wait='.length)) * 1_000
      const outcome = { id: 'id', status: isPending ? 'pending' : 'committed' }
      const text = JSON.stringify(code === undefined ? outcome : { code, retryAfter: 1 })
      const onAbort = (): void => {
        if (isCommand) seen.closed += 1
      }
      signal?.addEventListener('abort', onAbort)
      setTimeout(() => {
        signal?.removeEventListener('abort', onAbort)
        resolve({ status: isPending ? 202 : status, headers: { get: () => null }, body: null, text: async () => text })
      }, ms)
    })
  const client = createClient({ urls: [...nodes].map((name) => `http://${name}`), fetch, timeoutMs })
  const ends = new Set<string>()
  const end = ({ status, code }: { readonly status?: string; readonly code?: string }): void => {
    ends.add(String(code ?? status))
    seen.lastMs = performance.now() - startedAt
  }
  for (let n = 0; n < calls; n++) client.do.it({}, { id: 'id', timeoutMs: n === 0 ? firstTimeoutMs : timeoutMs }).then(end, end)
  await vi.advanceTimersByTimeAsync(timeoutMs + 100)
  return { ...seen, ends: [...ends] }
}

test.each([
  ['a', 1, 202],
  ['abc', 1, 202],
  ['abc', 200, 202],
  ['abc', 200, 204],
  ['abc', 1, 404],
])('commands that wait five seconds are sent once: nodes %s, %i calls, the lookup responds with %i', async (nodes, calls, status) => {
  const seen = await run({ nodes, calls, command: () => [5_000, 200], lookup: () => [1_200, status] })
  expect(seen).toMatchObject({ ends: ['committed'], commands: calls, closed: 0 })
  expect(seen.checks).toBeLessThanOrEqual(nodes === 'a' ? 0 : 2 * Math.min(calls, nodes.length))
})

test.each([1, 400])('commands stay on a node that passes its check in %i ms, although another node serves commands', async (ms) => {
  const seen = await run({ calls: 100, command: (node, n) => [node === 'a' ? 5_000 : n * 40, 200], lookup: () => [ms, 204] })
  expect(seen).toMatchObject({ ends: ['committed'], commands: 100, closed: 0 })
  expect(seen.checks).toBeGreaterThan(0)
})

test('no more commands are sent again after a late health check has passed', async () => {
  const seen = await run({
    calls: 200,
    command: (node, n) => [node === 'a' ? 5_000 : n * 20, 200],
    lookup: (_, atMs) => [atMs < 1_000 ? 560 : 1, 200],
  })
  expect(seen.commands).toBeLessThan(275)
})

test.each(['a', 'ab'])('a waiting command keeps its place beyond half of a short timeout: nodes %s', async (nodes) => {
  const seen = await run({ nodes, timeoutMs: 7_000, command: () => [4_500, 200] })
  expect(seen).toMatchObject({ ends: ['committed'], commands: 1, closed: 0 })
})

test('a command whose attempt times out keeps its connection while it is sent again', async () => {
  const seen = await run({ nodes: 'a', command: (_, n) => (n === 0 ? [16_000, 200] : never) })
  expect(seen).toMatchObject({ ends: ['committed'], commands: 2 })
})

test.each(['queue-slow', 'connections-full'])('a delayed %s is retried only within the budget, and leaves no doubt', async (code) => {
  const seen = await run({ calls: 300, command: () => [1_500, 503, code] })
  expect(seen).toMatchObject({ ends: [code], closed: 0 })
  expect(seen.commands).toBeLessThanOrEqual(300 + reserveMax + 30 * refillPerSecond)
})

test.each<[string, Required<Scene>['lookup'], number]>([
  ['is frozen', () => never, 2_200],
  ['is not ready', () => [1, 503, 'not-ready'], 1_200],
  ['has lost the command', () => [1, 404, 'outcome-missing'], 3_300],
  ['freezes while the command waits', (_, atMs) => (atMs < 1_000 ? [1, 200] : never), 5_000],
  ['responds, but never serves the command', () => [1, 200], 10_200],
])('a command moves on from a node that %s', async (_, lookup, msMax) => {
  const seen = await run({ command: (node) => (node === 'a' ? never : [1, 200]), lookup })
  expect(seen).toMatchObject({ ends: ['committed'], commands: 2 })
  expect(seen.lastMs).toBeLessThan(msMax)
})

test('a command leaves a frozen node after a second while another node serves commands', async () => {
  const seen = await run({ calls: 20, command: (node, n) => (node === 'a' ? never : [n < 20 ? n * 45 : 1, 200]), lookup: () => never })
  expect(seen.ends).toEqual(['committed'])
  expect(seen.lastMs).toBeLessThan(1_200)
})

test('a command stays on a node that refuses the check because it is full', async () => {
  const seen = await run({ command: () => [5_000, 200], lookup: () => [1, 503, 'connections-full'] })
  expect(seen).toMatchObject({ ends: ['committed'], commands: 1 })
})

test('many lost commands leave their node without a pause', async () => {
  const seen = await run({
    calls: 2_000,
    command: (node, n) => (node === 'a' ? never : [n < 2_000 ? n / 2 : 1, 200]),
    lookup: () => [1, 404, 'outcome-missing'],
  })
  expect(seen.ends).toEqual(['committed'])
  expect(seen.lastMs).toBeLessThan(2_500)
})

test('a command that was missing because it had been refused does not count against the next command', async () => {
  const seen = await run({
    calls: 100,
    command: (node, n) => (n === 0 ? [700, 429, 'rate-limited'] : node === 'a' ? [1_400, 200] : [n * 10, 200]),
    lookup: () => [1, 404, 'outcome-missing'],
  })
  expect(seen).toMatchObject({ ends: ['committed'], commands: 101, closed: 0 })
})

test('a check that hangs does not count against a node that has since served a command', async () => {
  const seen = await run({
    calls: 100,
    command: (node, n) => [node === 'b' ? n * 40 : n === 0 ? 800 : 5_000, 200],
    lookup: (_, atMs) => (atMs < 800 ? never : [1, 204]),
  })
  expect(seen).toMatchObject({ ends: ['committed'], commands: 100 })
})

test('a lost command is sent again in time for a short timeout', async () => {
  const seen = await run({ nodes: 'a', timeoutMs: 4_000, command: (_, n) => (n === 0 ? never : [1, 200]) })
  expect(seen).toMatchObject({ ends: ['committed'], commands: 2 })
})

test('a node that has passed its check is checked again soon while another node serves commands', async () => {
  const lookup = (_: string, atMs: number): Response => (atMs > 800 ? [1, 503, 'not-ready'] : [1, 202])
  const seen = await run({ calls: 20, command: (node, n) => (node === 'a' ? never : [n < 20 ? n * 45 : 1, 200]), lookup })
  expect(seen.ends).toEqual(['committed'])
  expect(seen.lastMs).toBeLessThan(1_300)
})

test('a refusal that arrives after its attempt has timed out does not count against the next command', async () => {
  const seen = await run({
    calls: 3,
    firstTimeoutMs: 3_000,
    command: (node, n) => (n === 0 ? [2_600, 429, 'rate-limited'] : node === 'a' ? [5_000, 200] : never),
    lookup: (node) => (node === 'a' ? [1, 404, 'outcome-missing'] : [1, 202]),
  })
  expect(seen.commandsAt.filter((ms) => ms > 3_000 && ms < 5_000)).toEqual([])
})
