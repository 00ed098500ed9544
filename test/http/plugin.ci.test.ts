/** Tests the Fastify plugin, which serves an app inside the user's existing server. */
import { PassThrough } from 'node:stream'
import { fastify as createFastify, type FastifyInstance } from 'fastify'
import { describe, expect, test } from 'vitest'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import type { AnyCommand, App } from '../../src/entries/index.ts'
import { closeOnSignals, headrace, type HeadraceOptions } from '../../src/edge/index.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { timedOut, withTimeout } from '../../src/std/async/timeout.ts'
import { freePort } from '../support/dev-servers/servers.ts'
import { call, post, shop } from './fixture.ts'
import { postHead, rawClient } from './raw.ts'
import { afterTest, Gates, temporaryFolder } from '../support/apps.ts'
import { useSteppedClock } from '../support/stepped-clock.ts'

const key = { 'idempotency-key': 'k1' }

async function startedShop(): Promise<App> {
  const app = shop({ dataDir: temporaryFolder() })
  await app.start()
  afterTest(() => app.stop())
  return app
}

/** Starts a user's server with the plugin. The server has its own routes, body parsers, hooks, error handler and not-found handler. */
async function userServer(options: Partial<HeadraceOptions> & { readonly app: App }): Promise<{ url: string; server: FastifyInstance }> {
  const server = createFastify()
  server.removeAllContentTypeParsers()
  server.addContentTypeParser('application/json', { parseAs: 'string' }, (_request, text, done) => done(null, { mine: String(text) }))
  server.addHook('onRequest', async (request, reply) => {
    reply.header('x-user', 'was here')
    if (request.headers['authorization'] === 'wrong') throw Object.assign(new Error('who are you'), { statusCode: 401 })
  })
  server.setErrorHandler((error: Error & { statusCode?: number }, _request, reply) =>
    reply.code(error.statusCode ?? 500).send({ mine: error.message }),
  )
  server.setNotFoundHandler((_request, reply) => reply.code(404).send({ mine: 'not here' }))
  server.get('/', async () => ({ mine: 'root' }))
  server.get('/livez', async () => ({ mine: 'alive' }))
  server.post('/mine', async (request) => request.body)
  await server.register(headrace, options)
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  afterTest(() => server.close())
  return { url, server }
}

describe('the plugin under a prefix', () => {
  test('serves all routes under the prefix, and includes the prefix in the Location header', async () => {
    const { url } = await userServer({ app: await startedShop(), prefix: '/hr' })
    await post(`${url}/hr/commands/stock.fill`, { sku: 'a', left: 3 }, { 'idempotency-key': 'fill' })
    expect((await post(`${url}/hr/commands/stock.buy`, { sku: 'a' }, key)).json).toMatchObject({ status: 'committed' })
    const later = await post(`${url}/hr/commands/stock.buy`, { sku: 'a' }, { 'idempotency-key': 'x'.repeat(128), prefer: 'respond-async' })
    expect(later.headers.get('location')).toBe(`/hr/outcomes/stock.buy/${'x'.repeat(128)}`)
    const outcome = await call(`${url}${later.headers.get('location')}`, { headers: { accept: 'text/event-stream' } })
    expect(outcome.text).toContain('"status":"committed"')
    expect((await call(`${url}/hr/queries/stock.left?sku=a`)).text).toBe('1')
    const bulk = await call(`${url}/hr/commands/stock.buy`, {
      method: 'POST',
      headers: { 'content-type': 'application/x-ndjson' },
      body: '{"id":"b1","input":{"sku":"a"}}\n{',
    })
    expect(
      bulk.text
        .split('\n')
        .slice(0, 2)
        .map((line) => (JSON.parse(line) as { status: unknown }).status),
    ).toEqual(['committed', 400])
    expect((await call(`${url}/hr/readyz`)).status).toBe(200)
    expect((await call(`${url}/hr/livez`)).json).toEqual({ status: 'alive' })
    expect((await call(`${url}/hr/metrics`)).text).toContain('headrace_ready 1')
    expect((await call(`${url}/hr/openapi.json`)).json).toMatchObject({ servers: [{ url: '/hr' }] })
    expect((await call(`${url}/hr`)).json['commands']).toContain('POST /hr/commands/stock.buy')
  })

  test('leaves the rest of the server unchanged', async () => {
    const { url } = await userServer({ app: await startedShop(), prefix: '/hr' })
    expect((await call(`${url}/`)).json).toEqual({ mine: 'root' })
    expect((await call(`${url}/livez`)).json).toEqual({ mine: 'alive' })
    expect((await post(`${url}/mine`, '{"a":1}')).json).toEqual({ mine: '{"a":1}' })
    expect((await call(`${url}/nowhere`)).json).toEqual({ mine: 'not here' })
    expect((await call(`${url}/mine`, { method: 'POST', headers: { 'content-type': 'application/x-ndjson' }, body: '{}' })).status).toBe(
      415,
    )
  })

  test("returns problem documents for its own errors, and passes the user's errors to the user's error handler", async () => {
    const { url } = await userServer({ app: await startedShop(), prefix: '/hr', bodyBytesMax: 1_000 })
    expect((await post(`${url}/hr/commands/stock.buy`, '{', key)).json['code']).toBe('body-not-json')
    expect((await post(`${url}/hr/commands/stock.buy`, `"${'x'.repeat(2_000)}"`, key)).json['code']).toBe('body-too-large')
    expect((await call(`${url}/hr/nowhere`)).json['code']).toBe('route-unknown')
    expect((await call(`${url}/hr/commands/stock.buy`)).json['code']).toBe('method-not-allowed')
    const refused = await post(`${url}/hr/commands/stock.buy`, { sku: 'a' }, { ...key, authorization: 'wrong' })
    expect([refused.status, refused.json]).toEqual([401, { mine: 'who are you' }])
  })

  test('runs after the hooks of the server', async () => {
    const { url } = await userServer({ app: await startedShop(), prefix: '/hr' })
    for (const path of ['/hr/livez', '/hr/nowhere']) expect((await call(`${url}${path}`)).headers.get('x-user')).toBe('was here')
    const bulk = await call(`${url}/hr/commands/echo.any`, {
      method: 'POST',
      headers: { 'content-type': 'application/x-ndjson' },
      body: '{"id":"b1","input":1}',
    })
    expect(bulk.headers.get('x-user')).toBe('was here')
  })

  test('can be registered twice, for two different apps', async () => {
    const server = createFastify()
    const [one, two] = [await startedShop(), await startedShop()]
    await server.register(headrace, { app: one, prefix: '/one' })
    await server.register(headrace, { app: two, prefix: '/two' })
    const url = await server.listen({ host: '127.0.0.1', port: 0 })
    afterTest(() => server.close())
    const responses = await Promise.all(
      ['one', 'two'].map((name) => post(`${url}/${name}/commands/echo.any`, name, { ...key, 'content-type': 'application/json' })),
    )
    expect(responses.map(({ status }) => status)).toEqual([400, 400])
    await Promise.all(['one', 'two'].map((name) => post(`${url}/${name}/commands/echo.any`, JSON.stringify(name), key)))
    expect((await call(`${url}/one/outcomes/echo.any/k1`)).json).toMatchObject({ result: 'one' })
    expect((await call(`${url}/two/outcomes/echo.any/k1`)).json).toMatchObject({ result: 'two' })
  })
})

describe('the operator port', () => {
  test('serves health probes and `headrace dlq` without the hooks of the server, and closes with the server', async () => {
    const app = await startedShop()
    const port = await freePort()
    const server = createFastify()
    server.addHook('onRequest', async () => {
      throw Object.assign(new Error('who are you'), { statusCode: 401 })
    })
    await server.register(headrace, { app, prefix: '/hr', operations: { port } })
    const url = await server.listen({ host: '127.0.0.1', port: 0 })
    afterTest(() => server.close())
    const operators = `http://127.0.0.1:${port}`
    expect((await call(`${url}/hr/livez`)).status).toBe(401)
    expect((await call(`${operators}/livez`)).json).toEqual({ status: 'alive' })
    expect((await call(`${operators}/readyz`)).json).toEqual({ status: 'ready' })
    expect((await call(`${operators}/metrics`)).text).toContain('headrace_ready 1')
    const boom = app.definition.commands.get('boom.now') as AnyCommand
    const { position } = await app.submit(boom, { secret: 's' } as never)
    expect(await (await fetchAdmin(`${operators}/admin/dead-letters`)).json()).toMatchObject({
      deadLetters: [{ position, message: 'the s is out' }],
    })
    expect((await call(`${operators}/commands/echo.any`, { method: 'POST' })).json).toMatchObject({ code: 'route-unknown' })
    await server.close()
    await expect(call(`${operators}/livez`)).rejects.toThrow()
  })

  test('admits remote callers that have the token, and fails the start if it cannot listen', async () => {
    const app = await startedShop()
    const port = await freePort()
    const token = 'a-token-of-operators'
    const [one, two] = [createFastify(), createFastify()]
    await one.register(headrace, { app, prefix: '/hr', operations: { port, token } })
    afterTest(() => one.close())
    const deadLettersUrl = `http://127.0.0.1:${port}/admin/dead-letters`
    expect((await call(deadLettersUrl)).status).toBe(403)
    expect((await call(deadLettersUrl, { headers: { authorization: `Bearer ${token}` } })).status).toBe(200)
    afterTest(() => two.close())
    two.register(headrace, { app, prefix: '/hr', operations: { port } })
    await expect(two.ready()).rejects.toMatchObject({ code: 'listen-failed' })
  })
})

test("without a prefix, the user's server still handles the root and unknown paths", async () => {
  const server = createFastify()
  server.get('/', async () => ({ mine: 'root' }))
  await server.register(headrace, { app: await startedShop() })
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  afterTest(() => server.close())
  expect((await call(`${url}/`)).json).toEqual({ mine: 'root' })
  expect((await call(`${url}/nowhere`)).json).toMatchObject({ statusCode: 404 })
  expect((await post(`${url}/commands/echo.any`, 1, key)).json).toMatchObject({ result: 1 })
})

test('an unknown option is refused when the plugin is registered', async () => {
  const server = createFastify()
  server.register(headrace, { app: await startedShop(), prefix: '/hr', bodyByteMax: 1 } as never)
  await expect(server.ready()).rejects.toMatchObject({ code: 'option-unknown' })
})

test('the app keeps running after the server has closed', async () => {
  const app = await startedShop()
  const { url, server } = await userServer({ app, prefix: '/hr' })
  await post(`${url}/hr/commands/echo.any`, 1, key)
  await server.close()
  expect((await app.status()).state).toBe('ready')
  expect((await app.link.outcome({ command: 'echo.any', tenant: 'default', id: 'k1' })).state).toBe('done')
})

test('the server closes even if a client keeps its connection open after an in-flight command has finished', async () => {
  const gates = new Gates()
  const app = shop({ dataDir: temporaryFolder(), gates })
  await app.start()
  afterTest(() => app.stop())
  const { url, server } = await userServer({ app, prefix: '/hr' })
  const client = await rawClient(url)
  const body = '{"gate":"g"}'
  client.send(postHead('/hr/commands/gate.pass', { ...key, 'content-type': 'application/json', 'content-length': `${body.length}` }) + body)
  await gates.reached('g')
  const closing = server.close()
  await expect.poll(() => server.server.listening, { interval: 5 }).toBe(false)
  gates.open('g')
  await client.until(/"status":"committed"/)
  expect(await withTimeout(closing, 10_000)).not.toBe(timedOut)
})

test.each(['Fastify', 'NestJS'])(
  'closeOnSignals closes %s without the plugin, even if a client keeps its connection open',
  async (kind) => {
    const server = createFastify()
    const [requestArrived, mayRespond, ended] = [
      Promise.withResolvers<void>(),
      Promise.withResolvers<string>(),
      Promise.withResolvers<number>(),
    ]
    server.get('/slow', () => {
      requestArrived.resolve()
      return mayRespond.promise
    })
    const nest = { close: () => server.close(), getHttpServer: () => server.server }
    afterTest(closeOnSignals(kind === 'Fastify' ? server : nest, ended.resolve))
    const url = await server.listen({ host: '127.0.0.1', port: 0 })
    // This connection never sends any data, like a connection that a browser has opened in advance.
    await rawClient(url)
    const client = await rawClient(url)
    client.send('GET /slow HTTP/1.1\r\nhost: a\r\n\r\n')
    await requestArrived.promise
    process.emit('SIGTERM', 'SIGTERM')
    await expect.poll(() => server.server.listening, { interval: 5 }).toBe(false)
    mayRespond.resolve('done')
    await client.until(/done/)
    expect(await withTimeout(ended.promise, 10_000)).toBe(0)
  },
)

test('a bulk request gets a response through inject(), even if it times out', async () => {
  useSteppedClock()
  const server = createFastify()
  afterTest(() => server.close())
  await server.register(headrace, { app: await startedShop(), bulkIdleMs: 100 })
  const send = async (payload: string | PassThrough): Promise<unknown[]> => {
    const headers = { 'content-type': 'application/x-ndjson' }
    const { body } = await server.inject({ method: 'POST', url: '/commands/echo.any', headers, payload })
    return JSON.parse(`[${body.trim().replaceAll('\n', ',')}]`)
  }
  expect(await send('{"id":"a","input":1}\n{"id":"b","input":2}\n')).toMatchObject([{ result: 1 }, { result: 2 }])
  const endless = new PassThrough()
  endless.write('\n')
  expect(await send(endless)).toMatchObject([{ code: 'request-timeout' }])
})

test('under a prefix with parameters, every returned path contains the actual prefix', async () => {
  const port = await freePort()
  const { url } = await userServer({ app: await startedShop(), prefix: '/shops/:shop/v:version(^\\d+)', operations: { port } })
  const prefix = '/shops/t%C3%A9%2F1/v2'
  const { headers } = await post(`${url}${prefix}/commands/echo.any?from=/a/b`, 1, { ...key, prefer: 'respond-async' })
  expect(headers.get('location')).toBe(`${prefix}/outcomes/echo.any/k1`)
  expect([200, 202]).toContain((await call(`${url}${headers.get('location')}`)).status)
  for (const end of ['', '/']) expect((await call(`${url}${prefix}${end}`)).json['description']).toBe(`GET ${prefix}/openapi.json`)
  expect((await call(`${url}${prefix}/openapi.json`)).json['servers']).toEqual([{ url: prefix }])
  expect((await call(`http://127.0.0.1:${port}/openapi.json`)).json['servers']).toEqual([
    { url: '/shops/{shop}/v{version}', variables: { shop: { default: 'shop' }, version: { default: 'version' } } },
  ])
})

test("the operator port reports the server's maximum header size to load balancers", async () => {
  const [server, port] = [createFastify({ http: { maxHeaderSize: 50_000 } }), await freePort()]
  afterTest(() => server.close())
  await server.register(headrace, { app: await startedShop(), operations: { port } })
  expect(await (await fetchAdmin(`http://127.0.0.1:${port}/admin/nodes`, {})).json()).toMatchObject({ headerBytesMax: 50_000 })
})

test("a response of the user's server that is read slowly is not truncated when the server closes", async () => {
  const server = createFastify()
  const [requestArrived, mayRespond] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  const body = Buffer.alloc(16 * 1024 ** 2)
  server.get('/large', () => {
    requestArrived.resolve()
    return mayRespond.promise.then(() => body)
  })
  await server.register(headrace, { app: await startedShop() })
  const response = fetch(`${await server.listen({ host: '127.0.0.1', port: 0 })}/large`)
  await requestArrived.promise
  const closing = server.close()
  await expect.poll(() => server.server.listening, { interval: 5 }).toBe(false)
  mayRespond.resolve()
  await response
  await pause(80)
  expect((await (await response).arrayBuffer()).byteLength).toBe(body.length)
  await closing
})

test('an event stream releases its slot if a hook of the server has already sent a response', async () => {
  const server = createFastify()
  afterTest(() => server.close())
  server.addHook('preHandler', (request, reply, done) => {
    done()
    if (request.headers['x-late'] !== undefined) reply.code(504).send()
  })
  await server.register(headrace, { app: await startedShop(), eventStreamsMax: 1 })
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  await post(`${url}/commands/echo.any`, 1, key)
  const events = async (headers = {}): Promise<number> =>
    (await call(`${url}/outcomes/echo.any/k1`, { headers: { ...headers, accept: 'text/event-stream' } })).status
  expect(await events({ 'x-late': 'yes' })).toBe(504)
  await expect.poll(events).toBe(200)
})

test('a bulk request is read from the replacement stream that a preParsing hook returns', async () => {
  const server = createFastify()
  afterTest(() => server.close())
  server.addHook('preParsing', async (_request, _reply, payload) => payload.pipe(new PassThrough()))
  await server.register(headrace, { app: await startedShop() })
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  const { json } = await post(`${url}/commands/echo.any`, '{"id":"a","input":1}\n', { 'content-type': 'application/x-ndjson' })
  expect(json).toMatchObject({ id: 'a', status: 'committed' })
})
