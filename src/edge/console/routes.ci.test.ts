import { once } from 'node:events'
import { type IncomingMessage, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import Fastify, { type FastifyInstance, type FastifyServerOptions } from 'fastify'
import { afterEach, expect, test, vi } from 'vitest'
import { afterTest, createNotesApp, type NotesOptions, startForTest } from '../../../test/support/apps.ts'
import { readAdminKey } from '../../connections/admin/admin-key.ts'
import { freePort } from '../../std/net/free-port.ts'
import { type HeadraceOptions, headrace } from '../plugin.ts'
import { consoleFiles } from './files.cjs'

const token = 'a-token-of-some-length'
afterEach(() => void vi.useRealTimers())

interface Setup extends Omit<HeadraceOptions, 'app'> {
  readonly notes?: NotesOptions
  readonly fastify?: FastifyServerOptions
  before?(server: FastifyInstance): unknown
  after?(server: FastifyInstance): unknown
}

async function serve({ notes, fastify, before, after, ...options }: Setup = {}) {
  const server = Fastify(fastify)
  afterTest(() => server.close())
  before?.(server)
  await server.register(headrace, { app: await startForTest(createNotesApp(notes).app), ...options })
  after?.(server)
  await server.listen({ host: '127.0.0.1', port: 0 })
  const { port } = server.server.address() as AddressInfo
  return { port, key: readAdminKey({ address: '127.0.0.1', port }) ?? '', ...clientOf(port) }
}

function clientOf(port: number) {
  async function send(line: string, headers: Record<string, string> = {}, body?: unknown) {
    const [method, path] = line.split(' ')
    const sent = request({ port, method, path, host: '127.0.0.1', agent: false, headers })
    if (body !== undefined) sent.setHeader('content-type', 'application/json')
    const [response] = (await once(sent.end(JSON.stringify(body)), 'response')) as [IncomingMessage]
    return { status: response.statusCode, headers: response.headers, text: await text(response) }
  }
  const exchange = async (pass: string, credential: string): Promise<string | undefined> =>
    JSON.parse((await send(`POST /console/api/${pass}`, from(credential))).text)[pass]
  return { send, exchange, statusOf: async (...args: Parameters<typeof send>) => (await send(...args)).status }
}

/** The headers of a request from the console's own page. */
const from = (credential: string | undefined) => ({ 'headrace-console': credential ?? '', 'sec-fetch-site': 'same-origin' })

test('serves the page with a strict policy, in less than 180 KB that refer to no other place', async () => {
  const { send } = await serve({ prefix: '/hr' })
  const page = await send('GET /hr/console/')
  const files = consoleFiles()

  expect(page).toMatchObject({ status: 200, text: files['index.html'] })
  expect(page.headers['content-security-policy']).toMatch(/^default-src 'none';(?!.*(unsafe|\*|https?:)).*frame-ancestors 'none'/)
  expect((await send('GET /hr/console?x=/')).headers.location).toBe('console/')
  expect((await send('GET /hr/console/console.js')).headers['content-type']).toMatch(/^text\/javascript/)
  expect(Buffer.byteLength(Object.values(files).join(''))).toBeLessThan(180_000)
  expect(`${files['index.html']}${files['console.css']}`).not.toMatch(/\/\/|url\(/)
})

test('refuses every data route without a credential', async () => {
  const lines: string[] = []
  const { statusOf } = await serve({
    before: (server) => server.addHook('onRoute', ({ method, url }) => void lines.push(`${method} ${url}`)),
  })
  const guarded = lines.filter((line) => line.includes('/api/')).map((line) => line.replace(/\/consol:\w+\(.*?\)/, '/console'))

  expect(guarded.length).toBeGreaterThan(30)
  for (const line of guarded) expect(await statusOf(line, from('1.wrong')), line).toBe(403)
})

test('exchanges the key for a ticket and the ticket for a session, and never the other way round', async () => {
  const { key, exchange, statusOf } = await serve()
  const ticket = (await exchange('ticket', key)) as string
  const session = (await exchange('session', ticket)) as string

  expect(await statusOf('GET /console/api/status', from(session))).toBe(200)
  expect(await statusOf('GET /console/api/status', from(ticket))).toBe(403)
  expect(await statusOf('GET /console/api/status', from(`9${session}`))).toBe(403)
  expect([await exchange('ticket', ticket), await exchange('ticket', session), await exchange('session', session)]).toEqual([
    ...[undefined, undefined, undefined],
  ])
  expect(`${ticket} ${session}`).not.toContain(key)
  expect(await (await serve()).statusOf('GET /console/api/status', from(session))).toBe(403)
})

test('ends a ticket after ten minutes, and a session after twelve hours', async () => {
  const { key, exchange, statusOf } = await serve()
  const [ticket = '', session] = [await exchange('ticket', key), await exchange('session', key)]

  vi.setSystemTime(Date.now() + 10 * 60_000)
  expect([await exchange('session', ticket), await statusOf('GET /console/api/status', from(session))]).toEqual([undefined, 200])
  vi.setSystemTime(Date.now() + 12 * 3_600_000)
  expect(await statusOf('GET /console/api/status', from(session))).toBe(403)
})

test('lets in no foreign page, host name or proxy, even with a session', async () => {
  const { key, port, exchange, statusOf } = await serve()
  const session = (await exchange('session', key)) as string
  const places = [{ 'x-forwarded-for': '203.0.113.7' }, { via: 'proxy' }]
  const operators = await freePort()
  await serve({ operations: { port: operators } })
  const foreignHost = { ...from(readAdminKey({ address: '127.0.0.1', port: operators }) ?? ''), host: 'shop.example' }

  for (const path of ['', 'api/status']) expect(await clientOf(operators).statusOf(`GET /console/${path}`, foreignHost)).toBe(403)
  expect(await statusOf('GET /console/api/status', { ...from(session), host: 'shop.example' })).toBe(404)

  for (const headers of [
    ...places,
    { 'sec-fetch-site': 'cross-site' },
    { 'sec-fetch-site': 'same-site' },
    { origin: 'http://127.0.0.1:1' },
  ])
    expect(await statusOf('GET /console/api/status', { 'headrace-console': session, ...headers }), JSON.stringify(headers)).toBe(403)
  for (const headers of places) expect(await statusOf('GET /console/', headers)).toBe(403)
  expect(await statusOf('GET /console/api/status', { 'headrace-console': session, origin: `http://127.0.0.1:${port}` })).toBe(200)
})

test('with a token, opens under any host name and behind a proxy, but not to a foreign page', async () => {
  const { exchange, statusOf } = await serve({ console: { token } })
  const headers = { ...from(await exchange('session', token)), host: 'ops.example', 'x-forwarded-for': '203.0.113.7' }

  expect(await statusOf('GET /console/api/status', headers)).toBe(200)
  expect(await statusOf('GET /console/api/status', { ...headers, 'sec-fetch-site': 'cross-site' })).toBe(403)
  expect(await exchange('session', `${token}x`)).toBeUndefined()
})

test.each([
  [undefined, 404, 200],
  [true, 200, 200],
  [false, 404, 404],
])("with an operations port and console: %s, the clients' port responds %i and the operations port %i", async (console, own, operators) => {
  const port = await freePort()
  const { statusOf } = await serve({ console, operations: { port, token } })

  expect([await statusOf('GET /console/api/app', from(token)), await clientOf(port).statusOf('GET /console/api/app', from(token))]).toEqual(
    [...[own, operators]],
  )
})

test.each([{}, { routerOptions: { ignoreTrailingSlash: true } }])(
  "leaves the routes of the user's server alone, with %j",
  async (fastify) => {
    const { send } = await serve({ fastify, after: (server) => server.get('/console/', () => 'mine').get('/*', () => 'any') })

    for (const [path, expected] of Object.entries({ '/console/': 'mine', '/consoles/': 'any', [`/${'a'.repeat(200)}`]: 'any' }))
      expect((await send(`GET ${path}`)).text).toBe(expected)
  },
)

test("fits next to the user's patterns, and leaves the public pages at its path to the user", async () => {
  const { send } = await serve({
    before: (server) => server.get('/:id(^\\d+$)', () => 'number'),
    after: (server) => server.get('/:id(^\\d+$)/*', () => 'below').setNotFoundHandler((_request, reply) => reply.send('fallback')),
  })

  expect((await send('GET /17')).text).toBe('number')
  expect((await send('GET /console/')).text).toContain('<title>Headrace')
  expect((await send('GET /console/', { host: 'shop.example' })).text).toBe('fallback')
})

test("does not let the user's hooks reshape its responses", async () => {
  const { key, exchange, send } = await serve({
    before: (server) => server.addHook('preSerialization', async (_request, _reply, data) => ({ data })),
  })

  expect(JSON.parse((await send('GET /console/api/nodes', from(await exchange('session', key)))).text)).toHaveProperty('nodes')
})

test("fills the parameters of the prefix from the page's address, and refuses a call if it cannot", async () => {
  const [port, shops] = [await freePort(), [] as unknown[]]
  const { send } = await serve({
    prefix: '/:shop',
    console: true,
    operations: { port, token },
    before: (server) => server.addHook('onRequest', async ({ url, params }) => void (url.includes('queries') && shops.push(params))),
  })
  await send('POST /tea/console/api/call', from(token), { path: 'queries/x' })
  const refused = await clientOf(port).send('POST /console/api/call', from(token), { path: 'queries/x' })

  expect([shops, refused.status]).toEqual([[{ shop: 'tea', name: 'x' }], 400])
})

test("sends a call through the hooks and the routes of the clients' server, and nowhere else", async () => {
  const port = await freePort()
  await serve({
    prefix: '/hr',
    operations: { port, token },
    before: (server) => server.addHook('onRequest', async ({ headers }, reply) => headers['x-user'] ?? reply.code(401).send('Who?')),
  })
  const call = async (path: string, headers: object) => {
    const body = {
      path,
      headers: { ...headers, 'Content-Type': 'application/json', 'Idempotency-Key': 'k1' },
      body: '{"key":"a","value":1}',
    }
    return JSON.parse((await clientOf(port).send('POST /console/api/call', from(token), body)).text)
  }

  expect(await call('commands/note.run', {})).toMatchObject({ status: 401, body: 'Who?' })
  expect(await call('commands/note.run', { 'X-User': 'ann' })).toMatchObject({ status: 200, body: expect.stringContaining('committed') })
  for (const path of ['commands/../livez', 'commands/..', 'livez']) expect((await call(path, {})).code).toBe('parameter-invalid')
  expect((await call('commands/note.run', { 'x-user': '漢' })).detail).toContain('"x-user" has a character')
})

test('refuses an unknown option and a short token', async () => {
  await expect(serve({ console: { tokn: token } as object })).rejects.toMatchObject({ code: 'option-unknown' })
  await expect(serve({ console: { token: 'short' } })).rejects.toMatchObject({ code: 'option-invalid' })
})
