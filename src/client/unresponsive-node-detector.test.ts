/** Tests the client with nodes that fail their health checks and do not respond to calls, on a fake clock. */
import { beforeEach, expect, test, vi } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { Deadline } from './deadline.ts'
import { createClient, type Fetch } from './index.ts'
import type { Node } from './node-selector.ts'
import { UnresponsiveNodeDetector } from './unresponsive-node-detector.ts'

beforeEach(() => {
  vi.useFakeTimers()
  afterTest(() => void vi.useRealTimers())
})

interface Attempt {
  readonly node: string
  readonly isQuery: boolean
  readonly signal: AbortSignal | null
  readonly respond: (status?: number, code?: string) => void
}

/** Creates a client, by default for the nodes 'a' and 'b'. The client's first request goes to 'a'. `serve` is called for each attempt. */
function setUpClient(serve: (each: Attempt) => void = () => {}, urls = ['http://a', 'http://b']) {
  const random = vi.spyOn(Math, 'random').mockReturnValue(0)
  afterTest(() => random.mockRestore())
  const attempts: Attempt[] = []
  const fetch: Fetch = (url, { method, headers, signal }) =>
    new Promise((resolve) => {
      const respond = (status = 200, code?: string): void => {
        const text = JSON.stringify(code === undefined ? { id: headers['idempotency-key'], status: 'committed' } : { code })
        resolve({ status, headers: { get: () => null }, body: null, text: async () => text })
      }
      if (url.includes('/outcomes/')) return respond(503, 'not-ready')
      attempts.push({ node: new URL(url).host, isQuery: method === 'GET', signal, respond })
      serve(attempts.at(-1) as Attempt)
    })
  const client = createClient({ urls, fetch })
  const ends: unknown[] = []
  const send = (times = 1): void => {
    for (let n = 0; n < times; n++)
      client.do.it({}).then(
        ({ status }: { readonly status: string }) => ends.push(status),
        ({ code }: { readonly code: string }) => ends.push(code),
      )
  }
  return { client, attempts, ends, send }
}

const advance = (ms: number): Promise<unknown> => vi.advanceTimersByTimeAsync(ms)
const onlyB = ({ node, respond }: Attempt): void => (node === 'b' ? respond() : undefined)

test('a single call to an unresponsive node is served by another node, and leaves no request or timer behind', async () => {
  const { attempts, ends, send } = setUpClient(onlyB)
  send()
  await advance(900)
  expect(attempts.map(({ node }) => node)).toEqual(['a'])
  await advance(300)
  expect(ends).toEqual(['committed'])
  expect(attempts[0]?.signal?.aborted).toBe(true)
  expect(vi.getTimerCount()).toBe(0)
})

test('all calls move from an unresponsive node to a serving node, and new calls probe it one at a time', async () => {
  const { attempts, ends, send } = setUpClient(onlyB)
  send(100)
  await advance(1_400)
  expect(ends).toEqual(Array(100).fill('committed'))
  expect(vi.getTimerCount()).toBe(0)
  attempts.length = 0
  send(100)
  await advance(1_400)
  expect(attempts.filter(({ node }) => node === 'a')).toHaveLength(1)
  expect(ends).toHaveLength(200)
})

test('while no node responds, only a fifth of the calls go to a second node, and no more when both recover', async () => {
  const { attempts, ends, send } = setUpClient()
  send(100)
  await advance(3_500)
  expect(attempts).toHaveLength(120)
  for (const node of ['a', 'b']) {
    for (const each of attempts) if (each.node === node) each.respond()
    await advance(100)
  }
  expect(attempts).toHaveLength(120)
  expect(ends).toHaveLength(100)
})

test('a node that serves queries but no commands counts as unresponsive for commands', async () => {
  const { client, ends, send } = setUpClient((each) => (each.isQuery ? each.respond() : onlyB(each)))
  send(10)
  for (let n = 0; n < 14; n++) await Promise.all([client.query.it({}), client.query.it({}), advance(100)])
  expect(ends).toHaveLength(10)
})

test('the response to a slow first attempt is used, even if another node has refused the command', async () => {
  const { attempts, ends, send } = setUpClient(({ node, respond }) => (node === 'b' ? respond(404, 'command-unknown') : undefined))
  send()
  await advance(5_000)
  expect([attempts.length, ends]).toEqual([2, []])
  attempts[0]?.respond()
  await advance(0)
  expect(ends).toEqual(['committed'])
})

test('a refusal of the first attempt does not fail the call while the second attempt is in flight', async () => {
  const { attempts, ends, send } = setUpClient()
  send()
  await advance(1_200)
  attempts[0]?.respond(401, 'caller-refused')
  await advance(100)
  expect(ends).toEqual([])
  attempts[1]?.respond()
  await advance(0)
  expect(ends).toEqual(['committed'])
})

test.each([
  ['refuses it as well', 'input-invalid'],
  ['does not respond', 'outcome-unknown'],
])('a call that the second node refuses fails with the right code if the first node %s', async (_, code) => {
  const { attempts, ends, send } = setUpClient()
  send()
  await advance(1_200)
  for (const each of attempts.slice(code === 'input-invalid' ? 0 : 1)) each.respond(400, 'input-invalid')
  await advance(30_000)
  expect(ends).toEqual([code])
})

test('a call is retried on the first node after a late 503 from it, if the second node does not respond', async () => {
  const { attempts, ends, send } = setUpClient()
  send()
  await advance(2_200)
  attempts[0]?.respond(503, 'not-ready')
  await advance(1_200)
  attempts.findLast(({ node }) => node === 'a')?.respond()
  await advance(0)
  expect(ends).toEqual(['committed'])
})

test("a call waits for a node's cooldown to end instead of being resent to the unresponsive node", async () => {
  const { attempts, ends, send } = setUpClient((each) => (attempts.length === 2 ? each.respond(503, 'not-ready') : onlyB(each)))
  send()
  await advance(1_300)
  expect([attempts.map(({ node }) => node), ends]).toEqual([['a', 'b', 'b'], ['committed']])
})

test.each([
  ['c', ['a', 'b', 'c'], ['committed']],
  ['d', ['a', 'b', 'c'], []],
])('a call moves past at most two unresponsive nodes: only node %s responds', async (serving, expectedNodes, ended) => {
  const urls = ['a', 'b', 'c', 'd'].map((name) => `http://${name}`)
  const { attempts, ends, send } = setUpClient(({ node, respond }) => (node === serving ? respond() : undefined), urls)
  send()
  await advance(5_000)
  expect([attempts.map(({ node }) => node), ends]).toEqual([expectedNodes, ended])
})

test('a slow query succeeds even if another node responds with query-unknown', async () => {
  const { client, attempts } = setUpClient(({ node, respond }) => (node === 'b' ? respond(404, 'query-unknown') : undefined))
  const result = client.query.it({})
  await advance(1_500)
  attempts[0]?.respond()
  await expect(result).resolves.toBeDefined()
})

test('a client with a single URL does not resend a request before the attempt times out', async () => {
  const { attempts, send } = setUpClient(undefined, ['http://a'])
  send()
  await advance(14_000)
  expect(attempts).toHaveLength(1)
})

test('a missing command still counts against its node after its caller has given up', async () => {
  const detector = new UnresponsiveNodeDetector(() => performance.now())
  const node = {} as Node
  const missing = () => Promise.resolve('missing' as const)
  const [first, second] = [detector.watch(node, missing), detector.watch(node, missing)]
  second.deadline = new Deadline(Number.POSITIVE_INFINITY, undefined)
  await advance(900)
  detector.unwatch(first)
  await advance(2_400)
  expect(second.deadline.expiredEarly).toBe(true)
})
