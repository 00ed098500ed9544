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
  type WatchSnapshot,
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
const problem = (code: string, fields = {}): string => JSON.stringify({ type: `urn:headrace:error:${code}`, code, ...fields })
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
    ['caller-unknown', plain(401, problem('caller-unknown'))],
    ['query-rejected', plain(422, problem('query-rejected'))],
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
    const failed = plain(500, problem('engine-refused'))
    expect(await start([failed]).next()).toMatchObject({ code: 'engine-refused' })
    const { next } = start([stream(result(1) + stopping), failed, stream(result(2))])
    expect([await next(), await next(10_000)]).toEqual([1, 2])
  })

  test.each<[string, Respond]>([
    ['ECONNREFUSED', refused],
    ...[200, 400, 401, 403, 404, 500, 502, 503, 504, 521, 530].map((status): [string, Respond] => [
      `responded ${status}`,
      plain(status, '<html>'),
    ]),
    ['redirects', plain(302, '', { location: '/login' })],
    ['no-route', plain(404, '{"type":"about:blank","code":"no-route"}')],
    ['option-invalid', plain(500, '{"code":"option-invalid"}')],
    ['forward the Accept header', plain(200, '7', { 'content-type': 'application/json; charset=utf-8' })],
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
    expect(requests[1]?.headers).toEqual({ a: '3', B: '3', accept: 'text/event-stream; ticket=1' })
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
    const { next, requests } = start(['first', 'second'].map((detail) => plain(400, problem('input-invalid', { detail }))))
    expect(await next(250)).toMatchObject({ problem: { detail: 'first' } })
    expect(requests[1]?.url).toBe(`${url}/queries/seat.map?row=1`)
  })
})

describe('the store', () => {
  test('connects only while it has a listener, and only once if React subscribes twice', async () => {
    const { results, requests } = start([stream(result([1]))])
    const { subscribe, getSnapshot, getServerSnapshot } = results
    await advance(100)
    expect([getSnapshot() === getServerSnapshot(), requests, vi.getTimerCount()]).toEqual([true, [], 0])
    subscribe(() => {})()
    const listener = vi.fn()
    const unsubscribe = subscribe(listener)
    await advance()
    expect([getSnapshot(), requests.length, listener.mock.calls.length]).toEqual([{ status: 'live', result: [1] }, 1, 1])
    expect(getServerSnapshot()).toEqual({ status: 'connecting' })
    unsubscribe()
    await advance()
    expect([getSnapshot().status, requests[0]?.signal?.aborted, vi.getTimerCount()]).toEqual(['connecting', true, 0])
  })

  test('shows why it retries, has no timeout, keeps an unchanged result, and ends with a refusal', async () => {
    const interrupted = stream(result([1]) + stopping)
    const { results } = start([plain(404), interrupted, interrupted, plain(401, problem('caller-unknown'))], { timeoutMs: 1 })
    const seen: WatchSnapshot<unknown>[] = []
    afterTest(results.subscribe(() => seen.push(results.getSnapshot())))
    await advance(10_000)
    const states = seen.map(({ status, error }) => `${status} ${(error as ClientError | undefined)?.code ?? ''}`.trim())
    expect(states.join()).toBe('connecting refused,live,connecting stopping,live,connecting stopping,ended caller-unknown')
    expect(new Set(seen.slice(1).map(({ result }) => result)).size).toBe(1)
  })
})

describe('a watch in a page', () => {
  function stubPage(visibilityState: string) {
    const document = Object.assign(new EventTarget(), { visibilityState })
    const window = new EventTarget()
    vi.stubGlobal('document', document)
    for (const name of ['addEventListener', 'removeEventListener'] as const) vi.stubGlobal(name, window[name].bind(window))
    afterTest(() => vi.unstubAllGlobals())
    return (type: string): void => {
      if (type === 'hidden' || type === 'visible') document.visibilityState = type
      ;(type.startsWith('page') ? window : document).dispatchEvent(new Event(type === document.visibilityState ? 'visibilitychange' : type))
    }
  }

  test.each([
    ['hidden', 'visible'],
    ['pagehide', 'pageshow'],
    ['freeze', 'resume'],
  ])('gives up its connection at once on %s, and continues on %s', async (leave, enter) => {
    const dispatch = stubPage('visible')
    const { next, requests, errors } = start([stream(result(1)), stream(result(2))])
    await next()
    dispatch(leave)
    expect(requests[0]?.signal?.aborted).toBe(true)
    await advance(100_000)
    dispatch(enter)
    expect([await next(), requests.length, errors]).toEqual([2, 2, []])
  })

  test('does not time out while the page is hidden, and stays connected with whileHidden', async () => {
    const dispatch = stubPage('hidden')
    const [paused, connected] = [start([stream(result(1))]), start([stream(result(1))], { whileHidden: true })]
    const first = paused.results.next()
    expect([await connected.next(30_500), paused.requests]).toEqual([1, []])
    dispatch('visible')
    expect((await first).value).toBe(1)
  })
})

describe('watches with tickets', () => {
  const ticket: Respond = (body) => stream('event: ticket\ndata: T\n\n')(body).finally(() => body.end())
  const answer = (number: number, value: number): string => `event: result ${number}\nid: D${value}\n${result(value)}`

  /** The node issues tickets, and responds to each shared stream with `shared`. */
  function startClient(shared: Respond = stream('')) {
    const streams: { list: string; signal: AbortSignal | null; body: PassThrough }[] = []
    const fetch: Fetch = (url, { headers, signal }) => {
      const [body, list] = [new PassThrough(), url.split('_shared?')[1]]
      if (list === undefined) return (headers['accept']?.includes('ticket') ? ticket : stream(result('own')))(body)
      streams.push({ list: decodeURIComponent(list), signal, body })
      return shared(body)
    }
    const client = createClient({ urls: url, fetch })
    return {
      streams,
      open: () => streams.filter(({ signal }) => !signal?.aborted).map(({ list }) => list),
      add(n: string, options?: WatchOptions) {
        const { subscribe, getSnapshot } = watch(client.query.a, { n }, options)
        const stop = subscribe(() => {})
        afterTest(stop)
        return { stop, getSnapshot }
      },
      async send(text: string) {
        streams.at(-1)?.body.write(text)
        await advance(100)
      },
    }
  }

  test('share one stream, which names the results that they have when it is opened again', async () => {
    const { add, send, streams, open } = startClient()
    const [x, y, equal] = [add('x'), add('y'), add('y')]
    await advance(10)
    expect(streams.map(({ list }) => list)).toEqual(['0=T,,a?n=x&1=T,,a?n=y'])
    await send(answer(0, 1) + answer(1, 2))
    expect([x, y, equal].map(({ getSnapshot }) => getSnapshot().result)).toEqual([1, 2, 2])
    const before = y.getSnapshot()
    equal.stop()
    await advance(100)
    x.stop()
    await advance(10)
    await send('event: unchanged 0\ndata:\n\n')
    expect([open(), streams.length, y.getSnapshot() === before]).toEqual([['0=T,D2,a?n=y'], 2, true])
    // A new watch must not get a result that may be older than a command which has just been acknowledged.
    const late = add('y')
    await advance(10)
    expect([open(), late.getSnapshot().result]).toEqual([['0=T,,a?n=y'], undefined])
    for (const { stop } of [y, late]) stop()
    expect(open()).toEqual([])
  })

  test('use further streams for other headers, and beyond the limits of a stream', async () => {
    const { add, open } = startClient()
    for (let n = 0; n < 200; n++) add(`${n}`)
    add('other', { headers: { authorization: 'bob' } })
    const huge = add('x'.repeat(7_000))
    await advance(10)
    expect([open().length, open().join('&').split('&').length, huge.getSnapshot().result]).toEqual([4, 201, 'own'])
  })

  test('get a new ticket if theirs has expired, and retry alone after an error of their entry', async () => {
    const { add, send, open } = startClient()
    const [x, y] = [add('x'), add('y')]
    await advance(10)
    await send(`${answer(0, 1)}${answer(1, 2)}retry: 1000\nevent: problem 0\ndata: ${problem('query-failed', { status: 500 })}\n\n`)
    expect([x.getSnapshot(), y.getSnapshot()]).toMatchObject([{ error: { code: 'query-failed' } }, { status: 'live' }])
    await advance(1_000)
    await send(`event: problem 0\ndata: ${problem('watch-outdated', { status: 409 })}\n\n${answer(1, 3)}`)
    expect([open(), y.getSnapshot().status]).toEqual([['0=T,D3,a?n=x&1=T,D2,a?n=y'], 'live'])
  })

  test.each<[string, Respond, number]>([
    ['a proxy that forbids the URL', plain(403), 1],
    ['a proxy without CORS headers for the URL', refused, 2],
  ])('use streams of their own with %s', async (_what, shared, attempts) => {
    const { add, streams } = startClient(shared)
    const { getSnapshot } = add('x')
    await advance(1_000)
    expect([getSnapshot(), streams.length]).toEqual([{ status: 'live', result: 'own' }, attempts])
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
