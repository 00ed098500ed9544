/**
 * Compares `undiciFetch`, which calls undici's dispatcher directly, with `fetch`. The server must receive the
 * same request, and the caller must receive the same response.
 */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { createServer, type IncomingHttpHeaders, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { brotliCompressSync, gzipSync } from 'node:zlib'
import { Agent, getGlobalDispatcher, setGlobalDispatcher } from 'undici'
import { expect, test, vi } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { refusingAddress } from '../../test/support/refusing-address.ts'
import { useSteppedClock } from '../../test/support/stepped-clock.ts'
import { createClient } from './node.ts'
import { sendRequest, type Reply } from './single-request.ts'
import { Deadline } from './deadline.ts'
import { undiciFetch } from './undici-fetch.ts'

interface ReceivedRequest {
  readonly url: string | undefined
  readonly headers: IncomingHttpHeaders
}

async function serve(
  respond: RequestListener = (_request, response) => response.end('{}'),
): Promise<{ url: string; received: ReceivedRequest[] }> {
  const received: ReceivedRequest[] = []
  const server = createServer((request, response) => {
    received.push({ url: request.url, headers: request.headers })
    request.resume().on('end', () => respond(request, response))
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  afterTest(() => server.close().closeAllConnections())
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, received }
}

const post = (url: string, headers: Record<string, string> = {}, fetch = undiciFetch(), limitMs = 60_000): Promise<Reply> =>
  sendRequest(
    fetch,
    url,
    { method: 'POST', path: '/commands/a', headers, body: '"ä"' },
    limitMs === Number.POSITIVE_INFINITY ? null : new Deadline(limitMs, undefined),
  )

/** True if the request was sent by `fetch`. Only `fetch` sends the `sec-fetch-mode` header. */
const wasFetched = ({ headers }: ReceivedRequest): boolean => 'sec-fetch-mode' in headers

test('a plain request bypasses fetch, with the same URL and headers that fetch would send', async () => {
  const { url, received } = await serve()
  const headers = { Authorization: 'Bearer a  b', 'User-Agent': 'shop' }
  expect(await post(`${url}/lädchen/./a b`, headers)).toMatchObject({ status: 200, text: '{}' })
  await post(`${url}/lädchen/./a b`, headers, fetch)
  const [short, long] = received as [ReceivedRequest, ReceivedRequest]
  expect(received.map(wasFetched)).toEqual([false, true])
  expect(short.headers['accept-encoding']).toBe('identity')
  expect(long).toMatchObject({ ...short, headers: { ...short.headers, 'accept-encoding': expect.any(String) } })
})

test.each([
  [{ authorization: 'read from a file\n' }],
  [{ 'x-name': 'Jürgen' }],
  [{ 'x-empty': '' }],
  [{ 'x-number': 1 as unknown as string }],
  [{ 'X-Twice': 'a', 'x-twice': 'b' }],
  [{ Host: 'other' }],
  [{ 'accept-encoding': 'br' }],
])('a request with the headers %j is sent by fetch', async (headers) => {
  const { url, received } = await serve()
  expect(await post(url, headers)).toMatchObject({ status: 200 })
  expect(received.map(wasFetched)).toEqual([true])
})

test('a redirect is followed, and later requests to the redirecting server are sent by fetch', async () => {
  const target = await serve()
  const { url, received } = await serve((_request, response) => response.writeHead(308, { location: `${target.url}/there` }).end())
  const short = undiciFetch()
  for (const _ of [1, 2]) expect(await post(url, {}, short)).toMatchObject({ status: 200, text: '{}' })
  expect(received.map(wasFetched)).toEqual([false, true, true])
  expect(target.received).toHaveLength(2)
})

test('reads a whole response despite early hints, split characters, a byte order mark and a mocked Blob', async () => {
  const text = `"${'ä'.repeat(200_000)}"`
  vi.stubGlobal('Blob', class {})
  afterTest(() => vi.unstubAllGlobals())
  const responders: RequestListener[] = [
    (_request, response) => response.writeEarlyHints({ link: '</a>; rel=preload' }, () => response.end(text)),
    (_request, response) => response.end(`\ufeff${text}`),
  ]
  for (const respond of responders) expect(await post((await serve(respond)).url)).toMatchObject({ status: 200, text })
})

test('a query requests compression, and a compressed response is decoded even if it was not requested', async () => {
  const zipping = await serve((_request, response) => response.writeHead(200, { 'Content-Encoding': 'gzip' }).end(gzipSync('7')))
  const client = createClient({ urls: zipping.url })
  for (const _ of [1, 2]) expect(await client.query.a({})).toBe(7)
  expect(zipping.received.map(wasFetched)).toEqual([false, true, true])
  expect(zipping.received[0]?.headers['accept-encoding']).toBe('gzip')

  const outcome = brotliCompressSync('{"id":"a","status":"committed"}')
  const { url } = await serve((_request, response) => response.writeHead(200, { 'content-encoding': 'br' }).end(outcome))
  expect(await createClient({ urls: url }).a({}, { id: 'a' })).toEqual({ id: 'a', status: 'committed' })
})

test('an interceptor may copy the handler, and sees the case of header names', async () => {
  const { url } = await serve()
  const before = getGlobalDispatcher()
  afterTest(() => setGlobalDispatcher(before))
  const seen: unknown[] = []
  setGlobalDispatcher(
    new Agent().compose((next) => (request, handler) => {
      seen.push(request.headers)
      return next(request, { ...handler })
    }),
  )
  expect(await post(url, { Authorization: 'ann' })).toMatchObject({ status: 200, text: '{}' })
  expect(seen).toMatchObject([{ Authorization: 'ann' }])
})

test('a request that times out is aborted, and a network error is the same as with fetch', async () => {
  useSteppedClock()
  let closed = false
  const { url } = await serve((request) => request.socket.on('close', () => (closed = true)))
  expect(await post(url, {}, undiciFetch(), 500)).toMatchObject({ status: 0, timedOut: true })
  await expect.poll(() => closed).toBe(true)
  const { error } = await post(`http://${refusingAddress}`)
  expect(error).toMatchObject({ name: 'TypeError', message: 'fetch failed', cause: { code: 'ECONNREFUSED' } })
})

test('a request uses the same global dispatcher as fetch, and tracing subscribers see it', async () => {
  const { url, received } = await serve()
  const short = undiciFetch()
  const before = getGlobalDispatcher()
  afterTest(() => setGlobalDispatcher(before))
  setGlobalDispatcher(new Agent().compose((next) => (request, handler) => next({ ...request, path: '/by-the-dispatcher' }, handler)))
  const traced = vi.fn()
  subscribe('undici:request:create', traced)
  await post(url, {}, short).finally(() => unsubscribe('undici:request:create', traced))
  await post(url, {}, fetch)

  expect(received.map((each) => [wasFetched(each), each.url])).toEqual([
    [false, '/by-the-dispatcher'],
    [true, '/by-the-dispatcher'],
  ])
  expect(traced).toHaveBeenCalledOnce()
})
