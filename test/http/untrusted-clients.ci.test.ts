/**
 * Tests how much data an unauthenticated client can make a node read, and that one tenant cannot use up the resources
 * of another tenant.
 */
import { fastify as createFastify, type FastifyInstance, type FastifyRequest } from 'fastify'
import { setTimeout as pause } from 'node:timers/promises'
import { describe, expect, test } from 'vitest'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { headrace, type HeadraceOptions, type ServeOptions } from '../../src/edge/index.ts'
import type { IdentifyOptions } from '../../src/entries/index.ts'
import { freePort } from '../support/dev-servers/servers.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { freezeFor, useSteppedClock } from '../support/stepped-clock.ts'
import { call, post, shop } from './fixture.ts'
import { chunk, postHead, rawClient } from './raw.ts'
import { serve } from '../../src/edge/server/serve.ts'

const identify: IdentifyOptions = {
  headers: ['x-user'],
  check: ({ headers: { 'x-user': tenant } }) => pause(1, tenant === undefined ? null : { tenant }),
}
const newShop = (options: object = {}) => shop({ dataDir: temporaryFolder(), identify, ...options })
const as = (user: string, id: string) => ({ 'x-user': user, 'idempotency-key': id })

async function served(options: ServeOptions = {}, app = newShop()) {
  const server = await serve(app, { port: 0, logLevel: 'silent', ...options })
  afterTest(() => server.close())
  return server
}

async function plugged(options: Partial<HeadraceOptions> = {}, prepare: (server: FastifyInstance) => void = () => {}) {
  const app = newShop()
  await app.start()
  afterTest(() => app.stop())
  const server = createFastify({ forceCloseConnections: true })
  afterTest(() => server.close())
  prepare(server)
  await server.register(headrace, { app, prefix: '/hr', ...options })
  return server.listen({ host: '127.0.0.1', port: 0 })
}

/** Sends a request whose body is never completed, and returns the status code of the response. */
async function statusBeforeBody(url: string, path: string, headers: Record<string, string> = {}): Promise<number> {
  const client = await rawClient(url)
  client.send(`${postHead(path, { 'content-type': 'application/json', 'content-length': '1000000', ...headers })}"${'x'.repeat(1_000)}`)
  const status = Number((await client.until(/\r\n\r\n/)).split(' ')[1])
  client.socket.destroy()
  return status
}

describe('authentication before the body is read', { timeout: 60_000 }, () => {
  test('refuses an unauthenticated client on every path of every port', async () => {
    const { url, operationsUrl = '' } = await served({ operations: { port: 0 } })
    expect(await statusBeforeBody(url, '/commands/echo.any', { 'idempotency-key': 'k' })).toBe(401)
    expect(await statusBeforeBody(url, '/commands/no%2Fname')).toBe(401)
    expect(await statusBeforeBody(url, '/queries/stock.left')).toBe(405)
    for (const each of [url, operationsUrl]) {
      expect(await statusBeforeBody(each, '/nowhere')).toBe(404)
      expect(await statusBeforeBody(each, '/nowhere', { 'content-type': 'text/plain' })).toBe(404)
      expect(await statusBeforeBody(each, '/metrics')).toBe(405)
    }
    expect(await statusBeforeBody(operationsUrl, '/admin/dead-letters/1/drop')).toBe(403)
  })

  test("also works in the user's own server, whose onRequest hooks identify the caller", async () => {
    const url = await plugged({}, (server) =>
      server.addHook('onRequest', async ({ headers }) => {
        headers['x-user'] = headers.cookie
      }),
    )
    expect(await statusBeforeBody(url, '/hr/commands/echo.any', { 'x-user': 'ann' })).toBe(401)
    expect(await statusBeforeBody(url, '/hr/nowhere')).toBe(404)
    expect((await post(`${url}/hr/commands/echo.any`, 1, { cookie: 'ann', 'idempotency-key': 'k' })).status).toBe(200)
  })

  const correct = async ({ headers }: FastifyRequest): Promise<void> => {
    headers['x-user'] = headers.cookie
  }
  test.each<[string, (server: FastifyInstance) => void]>([
    ['preValidation hook', (server) => server.addHook('preValidation', correct)],
    ['preHandler hook', (server) => server.addHook('preHandler', correct)],
    [
      'preParsing hook of the route',
      (server) =>
        server.addHook('onRoute', (route) => {
          route.preParsing = [route.preParsing ?? [], correct].flat() as never
        }),
    ],
    [
      'wrapper of the handler',
      (server) =>
        server.addHook('onRoute', (route) => {
          const { handler } = route
          route.handler = function (request, reply) {
            void correct(request)
            return handler.call(this, request, reply)
          }
        }),
    ],
  ])('is postponed until after a %s, which may correct the identity that a client claims', async (_, prepare) => {
    const url = await plugged({}, prepare)
    expect((await post(`${url}/hr/commands/echo.any`, 1, as('ann', 'k'))).status).toBe(401)
    expect((await post(`${url}/hr/commands/echo.any`, 1, { cookie: 'ann', 'idempotency-key': 'k' })).status).toBe(200)
  })

  test('is postponed if a hook of the server listens to the body stream', async () => {
    const url = await plugged({}, (server) =>
      server.addHook('onRequest', ({ raw }, _reply, done) => {
        raw.on('data', () => {})
        done()
      }),
    )
    expect((await post(`${url}/hr/commands/echo.any`, 1, as('ann', 'k'))).status).toBe(200)
  })

  test('does not lose a completely received command whose client disconnects during the check', async () => {
    const [requestArrived, gone] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const check = async () => {
      requestArrived.resolve()
      await gone.promise
      return { tenant: 'ann' }
    }
    const { url, fastify } = await served({}, newShop({ identify: { headers: [], check }, queryTimeoutMs: 20_000 }))
    fastify.server.once('connection', (socket) => socket.once('close', () => setImmediate(gone.resolve)))
    const client = await rawClient(url)
    client.socket.end(
      `${postHead('/commands/echo.any', { 'content-type': 'application/json', 'idempotency-key': 'k', 'content-length': '2' })}42`,
    )
    await requestArrived.promise
    await expect.poll(async () => (await call(`${url}/outcomes/echo.any/k`)).json['result'], { timeout: 15_000 }).toBe(42)
  })

  test('leaves the connection of a refused request usable for the next request', async () => {
    const { url } = await served()
    const client = await rawClient(url)
    const body = JSON.stringify('x'.repeat(500_000))
    const head = { 'content-type': 'application/json', 'idempotency-key': 'k' }
    client.send(postHead('/commands/echo.any', { ...head, 'content-length': String(body.length) }) + body)
    client.send(`${postHead('/commands/echo.any', { ...head, 'content-length': '1', 'x-user': 'ann' })}1`)
    expect(await client.until(/committed/)).toMatch(/^HTTP\/1.1 401 /)
  })
})

test('a command name with a slash cannot read or affect the throttle of another tenant', async () => {
  const { url } = await served({}, newShop({ rates: { tenant: { commands: 1, seconds: 3_600 } } }))
  const codeOf = async (name: string, user: string, id: string) => (await post(`${url}/commands/${name}`, 1, as(user, id))).json['code']
  await codeOf('echo.any', 'ann', 'first')
  for (let round = 0; round < 3; round++) {
    const ann = Array.from({ length: 8 }, (_, n) => codeOf('echo.any', 'ann', `k${n}`))
    const bob = Array.from({ length: 8 }, (_, n) => codeOf('ann%2Fecho.any', 'bob', `k${n}`))
    expect(new Set(await Promise.all(bob))).toEqual(new Set(['command-unknown']))
    expect(new Set(await Promise.all(ann))).toEqual(new Set(['rate-limited']))
  }
  expect((await post(`${url}/commands/Echo.any`, 1, as('bob', 'k'))).json['detail']).toContain("did you mean 'echo.any'?")
})

test('a command name with a slash cannot be used to read an outcome of another tenant', async () => {
  const { url } = await served()
  await post(`${url}/commands/echo.any`, 1, as('ann', 'bob/k'))
  expect((await call(`${url}/outcomes/echo.any%2Fann/k`, { headers: { 'x-user': 'bob' } })).status).toBe(404)
})

describe('a tenant that holds all slots', { timeout: 60_000 }, () => {
  test('for bulk requests loses one to another tenant, and receives the line number at which to resume', async () => {
    const { url } = await served({ bulkRequestsMax: 2 })
    const open = async (user: string, id: string) => {
      const client = await rawClient(url)
      client.send(
        postHead('/commands/echo.any', { 'content-type': 'application/x-ndjson', 'transfer-encoding': 'chunked', 'x-user': user }),
      )
      client.send(chunk(`{"id":"${id}","input":1}\n`))
      await client.until(/committed|streams-full/)
      return client
    }
    const [oldest, newest] = [await open('ann', 'a'), await open('ann', 'b')]
    expect((await open('ann', 'c')).received).toMatch(/^HTTP\/1.1 429 /)
    expect((await open('bob', 'a')).received).toMatch(/^HTTP\/1.1 200 /)
    expect(await newest.until(/\r\n0\r\n\r\n$/)).toMatch(/"code":"streams-full","retryAfter":1,"line":2\}/)
    // The server does not disconnect a client that keeps sending, because the client could lose responses that it has not read yet.
    const more = chunk(`${' '.repeat(1_000_000)}\n`)
    for (let sent = 0; sent < 10; sent++) expect(await new Promise((resolve) => newest.socket.write(more, resolve))).toBeFalsy()
    newest.socket.destroy()
    for (const user of ['ann', 'bob']) expect((await open(user, 'd')).received).toMatch(/^HTTP\/1.1 429 /)
    oldest.send(chunk('{"id":"e","input":1}\n'))
    await oldest.until(/"id":"e"/)
    oldest.socket.destroy()
  })

  test('for event streams loses one to another tenant, and that stream ends with the event `pending`', async () => {
    const { url } = await served({ eventStreamsMax: 2 })
    await post(`${url}/commands/echo.jam`, 1, as('ann', 'jam'))
    for (const user of ['ann', 'bob']) await post(`${url}/commands/echo.any`, 1, { ...as(user, 'k'), prefer: 'respond-async' })
    const open = (user: string) => fetch(`${url}/outcomes/echo.any/k`, { headers: { 'x-user': user, accept: 'text/event-stream' } })
    const streams = [await open('ann'), await open('ann'), await open('ann'), await open('bob'), await open('ann')]
    expect(streams.map(({ status }) => status)).toEqual([200, 200, 429, 200, 429])
    expect(await streams[1]?.text()).toContain('event: pending')
  })
})

describe('the operator port', () => {
  const routes = ['/livez', '/readyz', '/metrics', '/openapi.json']
  const statuses = (url: string, paths = routes) => Promise.all(paths.map(async (path) => (await call(url + path)).status))

  test.each([
    [false, 200],
    [true, 404],
  ])('with exclusive: %s makes the public port return %d for probes, metrics and the OpenAPI document', async (exclusive, status) => {
    const own = await served({ operations: { port: 0, exclusive } })
    const port = await freePort()
    const pairs = [
      [own.url, own.operationsUrl ?? ''],
      [`${await plugged({ operations: { port, exclusive } })}/hr`, `http://127.0.0.1:${port}`],
    ] as const
    for (const [url, operators] of pairs) {
      expect(await statuses(url, [...routes, '/', '/admin/status'])).toEqual([status, status, status, status, status, 404])
      expect(await statuses(operators)).toEqual([200, 200, 200, 200])
      expect((await fetchAdmin(`${operators}/admin/status`)).status).toBe(200)
      expect((await post(`${url}/commands/echo.any`, 1, as('ann', 'k'))).status).toBe(200)
      const paths = Object.keys((await call(`${operators}/openapi.json`)).json['paths'] as object)
      expect([paths.includes('/commands/echo.any'), paths.includes('/metrics')]).toEqual([true, !exclusive])
    }
  })

  test('reports stopping until the node has shut down', async () => {
    useSteppedClock()
    const server = await served({ operations: { port: await freePort(), exclusive: true }, drainDelayMs: 60_000 })
    const closed = server.close()
    expect((await call(`${server.operationsUrl}/readyz`)).json['code']).toBe('stopping')
    freezeFor(60_000)
    await closed
    await expect(call(`${server.operationsUrl}/livez`)).rejects.toThrow()
  })

  test('closes connections that do not finish their headers, as the public port does', { timeout: 60_000 }, async () => {
    const { operationsUrl = '' } = await served({ operations: { port: 0 }, headersTimeoutMs: 200 })
    const client = await rawClient(operationsUrl)
    client.send('GET /livez HTTP/1.1\r\n')
    expect(await client.until(/\r\n\r\n/)).toMatch(/^HTTP\/1.1 408 /)
  })

  test('is closed again if the public port is in use', async () => {
    const taken = Number(new URL((await served()).url).port)
    const port = await freePort()
    await expect(served({ port: taken, operations: { port } })).rejects.toMatchObject({ code: 'listen-failed' })
    await expect(call(`http://127.0.0.1:${port}/livez`)).rejects.toThrow()
  })
})
