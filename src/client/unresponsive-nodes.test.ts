/** The client among nodes that say nothing, on a clock of its own. */
import { beforeEach, expect, test, vi } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { createClient, type Fetch } from './index.ts'

beforeEach(() => {
  vi.useFakeTimers()
  afterTest(() => void vi.useRealTimers())
})

interface Try {
  readonly node: string
  readonly isQuery: boolean
  readonly signal: AbortSignal | null
  readonly answer: (status?: number, code?: string) => void
}

/** A client of the nodes 'a' and 'b', whose first request goes to 'a'. `serve` gets each try. */
function among(serve: (each: Try) => void = () => {}, urls = ['http://a', 'http://b']) {
  const random = vi.spyOn(Math, 'random').mockReturnValue(0)
  afterTest(() => random.mockRestore())
  const tries: Try[] = []
  const fetch: Fetch = (url, { method, headers, signal }) =>
    new Promise((resolve) => {
      const answer = (status = 200, code?: string): void => {
        const text = JSON.stringify(code === undefined ? { id: headers['idempotency-key'], status: 'committed' } : { code })
        resolve({ status, headers: { get: () => null }, body: null, text: async () => text })
      }
      tries.push({ node: new URL(url).host, isQuery: method === 'GET', signal, answer })
      serve(tries.at(-1) as Try)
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
  return { client, tries, ends, send }
}

const pass = (ms: number): Promise<unknown> => vi.advanceTimersByTimeAsync(ms)
const onlyB = ({ node, answer }: Try): void => (node === 'b' ? answer() : undefined)

test('a lone call whose node is silent is answered by another one, and leaves nothing behind', async () => {
  const { tries, ends, send } = among(onlyB)
  send()
  await pass(900)
  expect(tries.map(({ node }) => node)).toEqual(['a'])
  await pass(300)
  expect(ends).toEqual(['committed'])
  expect(tries[0]?.signal?.aborted).toBe(true)
  expect(vi.getTimerCount()).toBe(0)
})

test('all calls leave a silent node while another one serves, and new ones go there one at a time', async () => {
  const { tries, ends, send } = among(onlyB)
  send(100)
  await pass(1_400)
  expect(ends).toEqual(Array(100).fill('committed'))
  tries.length = 0
  send(100)
  await pass(1_400)
  expect(tries.filter(({ node }) => node === 'a')).toHaveLength(1)
  expect(ends).toHaveLength(200)
})

test('while all nodes are silent, a fifth of the tries go on to the other; no more do when they come back together', async () => {
  const { tries, ends, send } = among()
  send(100)
  await pass(3_500)
  expect(tries).toHaveLength(120)
  for (const node of ['a', 'b']) {
    for (const each of tries) if (each.node === node) each.answer()
    await pass(100)
  }
  expect(tries).toHaveLength(120)
  expect(ends).toHaveLength(100)
})

test('a node that answers queries and no commands is silent', async () => {
  const { client, ends, send } = among((each) => (each.isQuery ? each.answer() : onlyB(each)))
  send(10)
  for (let n = 0; n < 14; n++) await Promise.all([client.query.it({}), client.query.it({}), pass(100)])
  expect(ends).toHaveLength(10)
})

test('the first try counts when it was only slow, whatever another node has refused', async () => {
  const { tries, ends, send } = among(({ node, answer }) => (node === 'b' ? answer(404, 'command-unknown') : undefined))
  send()
  await pass(5_000)
  expect([tries.length, ends]).toEqual([2, []])
  tries[0]?.answer()
  await pass(0)
  expect(ends).toEqual(['committed'])
})

test('a refusal of the first try does not say that nothing was written while the second is on its way', async () => {
  const { tries, ends, send } = among()
  send()
  await pass(1_200)
  tries[0]?.answer(401, 'caller-refused')
  await pass(100)
  expect(ends).toEqual([])
  tries[1]?.answer()
  await pass(0)
  expect(ends).toEqual(['committed'])
})

test.each([
  ['refuses it as well', 'input-invalid'],
  ['stays silent', 'outcome-unknown'],
])('a call that the second node refuses, when the first %s', async (_, code) => {
  const { tries, ends, send } = among()
  send()
  await pass(1_200)
  for (const each of tries.slice(code === 'input-invalid' ? 0 : 1)) each.answer(400, 'input-invalid')
  await pass(30_000)
  expect(ends).toEqual([code])
})

test('a call goes back to a silent node that has failed it, when the other one says nothing', async () => {
  const { tries, ends, send } = among()
  send()
  await pass(2_200)
  tries[0]?.answer(503, 'not-ready')
  await pass(1_200)
  tries.findLast(({ node }) => node === 'a')?.answer()
  await pass(0)
  expect(ends).toEqual(['committed'])
})

test('a call waits for a node that rests rather than for the silent one again', async () => {
  const { tries, ends, send } = among((each) => (tries.length === 2 ? each.answer(503, 'not-ready') : onlyB(each)))
  send()
  await pass(1_300)
  expect([tries.map(({ node }) => node), ends]).toEqual([['a', 'b', 'b'], ['committed']])
})

test.each([
  ['c', ['a', 'b', 'c'], ['committed']],
  ['d', ['a', 'b', 'c'], []],
])('a call passes two silent nodes, and no more: %s serves', async (serving, asked, ended) => {
  const urls = ['a', 'b', 'c', 'd'].map((name) => `http://${name}`)
  const { tries, ends, send } = among(({ node, answer }) => (node === serving ? answer() : undefined), urls)
  send()
  await pass(5_000)
  expect([tries.map(({ node }) => node), ends]).toEqual([asked, ended])
})

test('a slow query is answered though another node does not know it', async () => {
  const { client, tries } = among(({ node, answer }) => (node === 'b' ? answer(404, 'query-unknown') : undefined))
  const asked = client.query.it({})
  await pass(1_500)
  tries[0]?.answer()
  await expect(asked).resolves.toBeDefined()
})

test('a client of one address sends nothing twice before its time', async () => {
  const { tries, send } = among(undefined, ['http://a'])
  send()
  await pass(14_000)
  expect(tries).toHaveLength(1)
})
