/** Tests `watch` with scripted responses and a fake clock. `test/client/watch.long.test.ts` uses real nodes and a browser. */
import { getEventListeners } from 'node:events'
import { PassThrough } from 'node:stream'
import { beforeEach, describe, expect, test, vi } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { refusingAddress } from '../../test/support/refusing-address.ts'
import {
  type ClientError,
  type ClientOptions,
  createClient,
  type Fetch,
  type FetchInit,
  type FetchReply,
  type WatchOptions,
  watch,
} from './index.ts'

const url = `http://${refusingAddress}`
const twoNodes = { urls: [`${url}/a`, `${url}/b`] }
const done = { done: true, value: undefined }
const advance = (ms = 0) => vi.advanceTimersByTimeAsync(ms)

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] })
  return () => vi.useRealTimers()
})

type Respond = (body: PassThrough) => Promise<FetchReply>

const stream =
  (text: string, headers = {}): Respond =>
  async (body) => {
    body.write(text)
    return { status: 200, headers: new Headers({ 'content-type': 'text/event-stream', ...headers }), body, text: async () => '' }
  }
const plain =
  (status: number, text = '', headers = {}): Respond =>
  async () => ({ status, headers: new Headers(headers), text: async () => text })
const refused: Respond = () => Promise.reject(new Error('ECONNREFUSED'))
const hangs: Respond = () => new Promise(() => {})
const result = (value: unknown): string => `data: ${JSON.stringify(value)}\n\n`
const stopping = 'retry: 3000\nevent: problem\ndata: {"code":"stopping"}\n\n'

/** Starts a watch. Each request gets the next response of the script, and the last response repeats. */
function start(script: readonly Respond[], options: WatchOptions = {}, clientOptions: Partial<ClientOptions> = {}) {
  const requests: (FetchInit & { url: string; at: number; response: PassThrough })[] = []
  const errors: ClientError[] = []
  const fetch: Fetch = (url, init) => {
    const response = new PassThrough()
    requests.push({ ...init, url, at: performance.now(), response })
    return (script[Math.min(requests.length, script.length) - 1] as Respond)(response)
  }
  const client = createClient({ urls: url, fetch, ...clientOptions })
  const results = watch(client.query.seat.map, { row: 1 }, { onError: (error) => errors.push(error), ...options })
  afterTest(() => results.return())
  return {
    results,
    requests,
    errors,
    gapsMs: () => requests.slice(1).map(({ at }, index) => at - (requests[index]?.at ?? 0)),
    async send(text: string) {
      requests.at(-1)?.response.write(text)
      await advance()
    },
    /** Returns the next result or the thrown error, or 'pending' if there is neither after `ms`. */
    async next(ms = 0): Promise<unknown> {
      const settle = vi.fn()
      results.next().then(({ value }) => settle(value), settle)
      await advance(ms)
      return settle.mock.lastCall === undefined ? 'pending' : settle.mock.lastCall[0]
    },
  }
}

describe('the loop', () => {
  test('gets only the newest result if it is slow, and never the same result twice in a row', async () => {
    const { next, send } = start([stream(result(null))])
    expect(await next()).toBe(null)
    for (const value of [1, 2]) await send(result(value))
    await send(`${result(3)}${result(4)}event: unknown\ndata: x\n\n`)
    expect(await next()).toBe(4)
    for (const value of [5, 4]) await send(result(value))
    expect(await next()).toBe('pending')
  })

  describe.each(['return', 'abort'])('ends quietly on %s, and leaves nothing running', (how) => {
    test.each<[string, Respond, WatchOptions?]>([
      ['its headers', hangs, { headers: () => new Promise(() => {}) }],
      ['a response', hangs],
      ['a result', stream(':\n\n')],
      ['a reconnect', refused],
    ])('while it waits for %s', async (_what, respond, options) => {
      const controller = new AbortController()
      const { results, requests, errors } = start([respond], { ...options, signal: controller.signal })
      const pending = [results.next(), results.next()]
      await advance()
      errors.length = 0
      if (how === 'abort') controller.abort()
      else await results.return()
      expect(await Promise.all(pending)).toEqual([done, done])
      await advance()
      expect(requests.filter(({ signal }) => !signal?.aborted)).toEqual([])
      expect([vi.getTimerCount(), getEventListeners(controller.signal, 'abort'), errors]).toEqual([0, [], []])
    })
  })

  test('sends nothing if the signal has already aborted', async () => {
    const { results, requests } = start([hangs], { signal: AbortSignal.abort() })
    expect([await results.next(), requests]).toEqual([done, []])
  })

  test('throws the last error if the first result does not arrive within timeoutMs', async () => {
    expect(await start([refused, stream(stopping)], { timeoutMs: 900 }).next(910)).toMatchObject({ code: 'stopping' })
    expect(await start([hangs], {}, { timeoutMs: 900 }).next(910)).toMatchObject({ code: 'node-unreachable' })
    expect(vi.getTimerCount()).toBe(0)
  })

  test.each<[string, Respond]>([
    ['caller-unknown', plain(401, '{"code":"caller-unknown"}')],
    ['refused', plain(403, '<html>')],
    ['url-redirected', plain(302, '', { location: '/login' })],
    ['option-invalid', plain(200, '', { 'content-type': 'text/event-stream' })],
  ])('throws %s without a retry', async (code, respond) => {
    expect(await start([respond]).next()).toMatchObject({ name: 'ClientError', code })
  })

  test.each(['onError', 'headers'])('throws the error that %s throws', async (name) => {
    const fail = (): never => {
      throw new Error('give up')
    }
    expect(await start([refused], { [name]: fail }).next()).toEqual(new Error('give up'))
  })
})

describe('a watch reconnects', () => {
  test('after any error of a node, once the query has worked', async () => {
    const failed = plain(500, '{"code":"engine-refused"}')
    expect(await start([failed]).next()).toMatchObject({ code: 'engine-refused' })
    const { next } = start([stream(result(1) + stopping), failed, stream(result(2))])
    expect([await next(), await next(10_000)]).toEqual([1, 2])
  })

  test.each<[string, Respond]>([
    ['ECONNREFUSED', refused],
    ...[500, 502, 503, 504].map((status): [string, Respond] => [`responded ${status}`, plain(status)]),
    ['Upgrade the node', plain(200, '7', { 'content-type': 'application/json; charset=utf-8' })],
    ['cannot be read', stream('data: {\n\n')],
    ['The stream has ended', (body) => stream('data: 7')(body).finally(() => body.end())],
  ])('after the error "%s"', async (message, respond) => {
    const { next, errors } = start([respond, stream(result(1))])
    expect(await next(250)).toBe(1)
    expect(errors).toMatchObject([{ message: expect.stringContaining(message) }])
  })

  test('after the delay that the server requests', async () => {
    const { next, gapsMs } = start([stream(stopping), plain(429, '', { 'retry-after': '7' }), stream(result(1))])
    expect([await next(10_000), gapsMs()]).toEqual([1, [3_000, 7_000]])
  })

  test('beyond timeoutMs, with a random backoff that a result resets', async () => {
    const { next, gapsMs } = start([
      stream(result(1) + stopping),
      ...new Array(15).fill(refused),
      stream(result(2) + stopping),
      stream(result(3)),
    ])
    expect([await next(), await next(160_000)]).toEqual([1, 2])
    const longest = gapsMs().slice(6, 16)
    expect(longest.filter((ms) => ms < 5_000 || ms > 10_000)).toEqual([])
    expect(new Set(longest).size).toBeGreaterThan(1)
    expect(gapsMs()[16]).toBe(3_000)
  })

  test.each([
    [100, { 'headrace-heartbeat-ms': '100' }],
    [15_000, {}],
  ])('when heartbeats at an interval of %i ms stop', async (ms, headers) => {
    const { next, send, requests, errors } = start([stream(result(1), headers), stream(result(2))])
    await next()
    for (let beat = 0; beat < 20; beat++) await advance(2 * ms).then(() => send(':\n\n'))
    expect(errors).toEqual([])
    expect([await next(2 * ms + 1_300), requests[0]?.signal?.aborted]).toEqual([2, true])
  })

  test('with fresh headers, even if a headers function fails in between', async () => {
    let calls = 0
    const headers = async () => (++calls === 2 ? Promise.reject(new Error('offline')) : { a: `${calls}`, b: 'client', Accept: '*/*' })
    const { next, requests, errors } = start(
      [stream(`id: 1\n${result(1)}${stopping}`), stream(result(2))],
      { headers: () => ({ B: `${calls}` }) },
      { headers },
    )
    expect([await next(), await next(4_000)]).toEqual([1, 2])
    expect(requests[1]?.headers).toEqual({ a: '3', B: '3', accept: 'text/event-stream' })
    expect(errors).toMatchObject([{ code: 'stopping' }, { cause: new Error('offline') }])
  })

  test.each<[string, number, Respond]>([
    ['is down', 25, refused],
    ['stops', 300, stream(stopping)],
    ['hangs', 2_050, hangs],
  ])('to another node if its node %s, within %i ms', async (_what, ms, respond) => {
    const { next, requests } = start([respond, stream(result(1))], {}, twoNodes)
    expect(await next(ms)).toBe(1)
    expect(requests[1]?.url).not.toBe(requests[0]?.url)
  })

  test('with longer timeouts if the query is slow on every node', async () => {
    const slow: Respond = (body) => new Promise((resolve) => setTimeout(resolve, 7_000, stream(result(1))(body)))
    expect(await start([slow], {}, twoNodes).next(14_000)).toBe(1)
  })

  test('once with the input as strings if the schema refuses the input', async () => {
    const { next, requests } = start(['first', 'second'].map((detail) => plain(400, JSON.stringify({ code: 'input-invalid', detail }))))
    expect(await next(250)).toMatchObject({ problem: { detail: 'first' } })
    expect(requests[1]?.url).toBe(`${url}/queries/seat.map?row=1`)
  })
})

test('watch refuses anything but a query of a client, and invalid options', () => {
  const client = createClient({ urls: url, fetch: vi.fn() })
  for (const other of [client.seat.buy, client.query, async () => 1, Promise.resolve(1), 'seat.map', undefined])
    expect(() => watch(other, {})).toThrow('watch needs a query of a client')
  expect(() => watch(client.query.a, {}, { timeout: 1 } as never)).toThrow('timeoutMs')
  expect(() => watch(client.query.a, {}, { timeoutMs: 0 })).toThrow('timeoutMs must be')
  expect(() => watch(client.query.a, {}, { onError: 1 } as never)).toThrow('onError must be')
})
