/** Tests GET /outcomes/:command/:id, both as a plain request and as a stream of server-sent events. */
import { fastify as createFastify } from 'fastify'
import { describe, expect, test, vi } from 'vitest'
import { headrace } from '../../src/edge/index.ts'
import type { App } from '../../src/entries/index.ts'
import { RefusalPacer } from '../../src/edge/admission/refusal-pacer.ts'
import { HeadraceError } from '../../src/std/errors/errors.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { type ShopOptions, type TestResponse, blockEcho, call, post, shop, startShop } from './fixture.ts'
import { type RawClient, rawClient } from './raw.ts'
import { serve } from '../../src/edge/server/serve.ts'
import { withLink, withMembers } from './wrapped-app.ts'

const events = { accept: 'text/event-stream' }

async function eventStream(url: string, path: string, headers: Record<string, string> = {}): Promise<RawClient> {
  const client = await rawClient(url)
  const more = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`)
  client.send(`GET ${path} HTTP/1.1\r\nhost: a\r\naccept: text/event-stream\r\nconnection: close\r\n${more.join('')}\r\n`)
  client.socket.on('end', () => client.socket.end())
  return client
}

describe('an outcome', () => {
  test('is returned with 200 and its stored bytes, whether it is committed, rejected or failed', async () => {
    const { url } = await startShop()
    const committed = await post(`${url}/commands/echo.any`, { a: 'ü' }, { 'idempotency-key': 'k1' })
    const rejected = await post(`${url}/commands/stock.buy`, { sku: 'none' }, { 'idempotency-key': 'k1' })
    const failed = await post(`${url}/commands/boom.now`, { secret: 's' }, { 'idempotency-key': 'k1' })
    for (const [command, { text }, status] of [
      ['echo.any', committed, 'committed'],
      ['stock.buy', rejected, 'rejected'],
      ['boom.now', failed, 'failed'],
    ] as const) {
      const response = await call(`${url}/outcomes/${command}/k1`)
      expect([response.status, response.text, response.headers.get('headrace-status')]).toEqual([200, text, status])
      expect(response.headers.get('cache-control')).toBe('no-store')
    }
  })

  test('that is still pending returns 202', async () => {
    const served = await startShop()
    const free = await blockEcho(served)
    await post(`${served.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'respond-async' })
    const response = await call(`${served.url}/outcomes/echo.any/k1`)
    expect([response.status, response.json, response.headers.get('retry-after')]).toEqual([
      202,
      { id: 'k1', command: 'echo.any', status: 'pending' },
      '1',
    ])
    await free()
  })

  test('of an id that was never accepted returns 404', async () => {
    const { url } = await startShop()
    for (const headers of [{}, events]) {
      const response = await call(`${url}/outcomes/echo.any/never`, { headers })
      expect([response.status, response.json['code']]).toEqual([404, 'outcome-missing'])
    }
    expect((await call(`${url}/outcomes/no.such/never`)).json['code']).toBe('command-unknown')
    expect((await call(`${url}/outcomes/echo.any/`)).json['code']).toBe('id-invalid')
  })

  test('has the same response for HEAD as for GET, without the body', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k1' })
    const response = await call(`${url}/outcomes/echo.any/k1`, { method: 'HEAD', headers: events })
    expect([response.status, response.text, response.headers.get('headrace-status')]).toEqual([200, '', 'committed'])
  })
})

describe('a probe', () => {
  /** The node's clock moves only when the test moves it. */
  async function startProbed(wrap = (app: App): App => app, options: ShopOptions = {}) {
    const app = shop({ dataDir: temporaryFolder(), ...options })
    const server = await serve(wrap(app), { port: 0, logLevel: 'silent', statusTimeoutMs: 30_000 })
    afterTest(() => server.close())
    const now = Math.ceil(performance.now())
    const clock = vi.spyOn(performance, 'now').mockReturnValue(now)
    afterTest(() => clock.mockRestore())
    const order = () => post(`${server.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1' })
    const lookUp = (rest: string) => call(`${server.url}/outcomes/echo.any/${rest}`)
    const probe = (id = 'k1') => lookUp(`${id}?probe`)
    return { url: server.url, order, lookUp, probe, fallSilent: () => clock.mockReturnValue(now + 250) }
  }

  test('passes without a lookup while the node serves commands', async () => {
    const { order, probe } = await startProbed((app) => withLink(app, { outcome: () => Promise.reject(new HeadraceError('not-ready')) }))
    expect((await probe()).status).toBe(503)
    await order()
    const response = await probe()
    expect([response.status, response.headers.get('cache-control')]).toEqual([204, 'no-store'])
  })

  test('of a silent node is a lookup, whose 404 waits only behind the refusals of other probes', async () => {
    const { order, lookUp, probe, fallSilent } = await startProbed()
    const delayMs = vi.spyOn(RefusalPacer.prototype, 'delayMs')
    afterTest(() => delayMs.mockRestore())
    await order()
    fallSilent()
    expect([(await probe()).status, (await probe('never')).json['code']]).toEqual([200, 'outcome-missing'])
    await lookUp('never')
    const [probePacer, otherPacer] = delayMs.mock.contexts
    expect(delayMs).toHaveBeenCalledTimes(2)
    expect(probePacer).not.toBe(otherPacer)
  })

  test('tells a caller without an identity neither that the node is busy nor that it is unready', async () => {
    const { url, probe, fallSilent } = await startProbed(
      (app) => withMembers(app, { status: async () => ({ ...(await app.status()), reason: 'secret' }) }),
      { identify: { headers: ['authorization'], check: ({ headers }) => (headers.authorization === 'ann' ? { tenant: 'ann' } : null) } },
    )
    const headers = { authorization: 'ann' }
    await post(`${url}/commands/echo.any`, 1, { ...headers, 'idempotency-key': 'k1' })
    const statuses = async () => [(await probe()).status, (await call(`${url}/outcomes/echo.any/k1?probe`, { headers })).status]
    expect(await statuses()).toEqual([401, 204])
    fallSilent()
    expect(await statuses()).toEqual([401, 503])
  })

  test('fails on a node that is not ready only once it serves no commands, and does not reveal the reason', async () => {
    const { order, probe, fallSilent } = await startProbed((app) =>
      withMembers(app, { status: async () => ({ ...(await app.status()), reason: 'secret' }) }),
    )
    await order()
    expect((await probe()).status).toBe(204)
    fallSilent()
    const response = await probe()
    expect([response.status, response.json['code']]).toEqual([503, 'not-ready'])
    expect(response.text).not.toContain('secret')
  })
})

describe('an event stream', () => {
  test('sends the stored bytes of the outcome as soon as the command has finished, and then ends', async () => {
    const served = await startShop({ server: { heartbeatMs: 20 } })
    const free = await blockEcho(served)
    await post(`${served.url}/commands/echo.any`, { a: 'ü' }, { 'idempotency-key': 'k1', prefer: 'respond-async' })
    const client = await eventStream(served.url, '/outcomes/echo.any/k1')
    expect(await client.until(/: waiting\n\n/)).toMatch(/^HTTP\/1\.1 200 .*content-type: text\/event-stream/s)
    expect(client.received).not.toContain('event:')
    await free()
    await client.closed
    const stored = (await call(`${served.url}/outcomes/echo.any/k1`)).text
    expect(client.received).toContain(`event: outcome\nid: outcome\ndata: ${stored}\n\n`)
  })

  test('for a finished command sends the outcome immediately, and ignores an unknown Last-Event-ID', async () => {
    const { url } = await startShop()
    const { text } = await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k1' })
    for (const last of ['7', '', 'x"y']) {
      const response = await call(`${url}/outcomes/echo.any/k1`, { headers: { ...events, 'last-event-id': last } })
      expect(response.text).toContain(`event: outcome\nid: outcome\ndata: ${text}\n\n`)
    }
  })

  test('that reconnects after it has received the outcome gets 204, which stops the client', async () => {
    const { url } = await startShop()
    await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k1' })
    expect((await call(`${url}/outcomes/echo.any/k1`, { headers: { ...events, 'last-event-id': 'outcome' } })).status).toBe(204)
  })

  test('ends with the event `pending` after eventStreamMsMax', async () => {
    const served = await startShop({ server: { eventStreamMsMax: 50 } })
    const free = await blockEcho(served)
    await post(`${served.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'respond-async' })
    const response = await call(`${served.url}/outcomes/echo.any/k1`, { headers: events })
    expect(response.text).toContain('event: pending\ndata: {"id":"k1","command":"echo.any","status":"pending"}\n\n')
    await free()
  })

  test('above eventStreamsMax is refused with 429, and a disconnected stream releases its slot', async () => {
    const served = await startShop({ server: { eventStreamsMax: 1, heartbeatMs: 10 } })
    const free = await blockEcho(served)
    await post(`${served.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'respond-async' })
    const first = await eventStream(served.url, '/outcomes/echo.any/k1')
    await first.until(/: waiting/)
    const refused = await call(`${served.url}/outcomes/echo.any/k1`, { headers: events })
    expect([refused.status, refused.json['code'], refused.headers.get('retry-after')]).toEqual([429, 'streams-full', '1'])
    first.socket.resetAndDestroy()
    let second = await eventStream(served.url, '/outcomes/echo.any/k1')
    while (/ 429 /.test(await second.until(/\r\n\r\n/))) second = await eventStream(served.url, '/outcomes/echo.any/k1')
    await free()
    await second.until(/event: outcome/)
  })

  test('ends when the node stops, so that the client reconnects to another node', async () => {
    const served = await startShop()
    await blockEcho(served)
    await post(`${served.url}/commands/echo.any`, 1, { 'idempotency-key': 'k1', prefer: 'respond-async' })
    const client = await eventStream(served.url, '/outcomes/echo.any/k1')
    await client.until(/retry: 1000/)
    const closing = served.server.close()
    await client.until(/event: pending/)
    await closing
  })
})

describe('a browser, whose EventSource stops reconnecting on any status other than 200,', () => {
  const getOutcome = (url: string, headers = {}) => call(`${url}/outcomes/echo.any/k1`, { headers: { ...events, ...headers } })

  function expectRetry({ status, headers, text }: TestResponse, code: string, retryMs = 1_000): void {
    expect([status, headers.get('content-type')]).toEqual([200, 'text/event-stream; charset=utf-8'])
    expect(text).toMatch(new RegExp(`^retry: ${retryMs}\nevent: problem\ndata: .*"code":"${code}".*\n\n$`))
  }

  async function plugged(app: App) {
    const server = createFastify({ return503OnClosing: false })
    afterTest(() => server.close().then(() => app.stop()))
    await server.register(headrace, { app })
    return server
  }

  test('gets a retry event before the app has started, and after the app has stopped', async () => {
    const app = shop({ dataDir: temporaryFolder() })
    const url = await (await plugged(app)).listen({ host: '127.0.0.1', port: 0 })
    expectRetry(await getOutcome(url), 'app-not-started')
    expect((await getOutcome(url, { accept: 'application/json' })).status).toBe(503)
    expect((await getOutcome(url, { 'last-event-id': 'outcome' })).status).toBe(204)
    await app.start()
    await app.stop()
    expectRetry(await getOutcome(url), 'stopping')
  })

  test('gets a retry event and Connection: close while the server is closing', async () => {
    const app = shop({ dataDir: temporaryFolder() })
    await app.start()
    const server = await plugged(app)
    const response = Promise.withResolvers<TestResponse>()
    await server.register(async (later) => later.addHook('preClose', async () => response.resolve(await getOutcome(url))))
    const url = await server.listen({ host: '127.0.0.1', port: 0 })
    await post(`${url}/commands/echo.any`, 1, { 'idempotency-key': 'k1' })
    await server.close()
    expectRetry(await response.promise, 'stopping')
    expect((await response.promise).headers.get('connection')).toBe('close')
  })

  test.each(['not-ready', 'owner-changed', 'overloaded', 'link-broken', 'stopping'] as const)(
    'gets a retry event with a delay if the outcome cannot be fetched from the owner: %s',
    async (code) => {
      const outcome = () => Promise.reject(new HeadraceError(code, undefined, { retryAfterMs: 3_000 }))
      const server = await serve(withLink(shop({ dataDir: temporaryFolder() }), { outcome }), { port: 0, logLevel: 'silent' })
      afterTest(() => server.close())
      const response = await getOutcome(server.url)
      expectRetry(response, code, code === 'link-broken' ? 1_000 : 3_000)
      expect(response.headers.get('connection') === 'close').toBe(code === 'stopping')
    },
  )
})
