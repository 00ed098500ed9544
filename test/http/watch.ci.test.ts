/** Tests the event streams of live queries. `src/watch/watch.ci.test.ts` tests which results a watcher gets. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect as connectHttp2 } from 'node:http2'
import { type AddressInfo, connect, type Socket } from 'node:net'
import { PassThrough, Readable } from 'node:stream'
import { fastify as createFastify, type FastifyInstance, type FastifyRequest } from 'fastify'
import { describe, expect, test, vi } from 'vitest'
import { createClient, watch } from '../../src/client/index.ts'
import { type CreateServerOptions, headrace, isAccessCheck } from '../../src/edge/index.ts'
import { toServedApp } from '../../src/edge/server/app-adapter.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { HeadraceError } from '../../src/std/errors/errors.ts'
import { afterTest, Gates, startForTest, temporaryFolder } from '../support/apps.ts'
import { type ScoresOptions, scoresApp } from '../watch/scores.ts'
import { openShared, openStream, ticketFor } from '../watch/streams.ts'
import { call, post } from './fixture.ts'
import { rawClient } from './raw.ts'
import { serve } from '../../src/edge/server/serve.ts'

const poll = <T>(read: () => T) => expect.poll(read, { interval: 5, timeout: 20_000 })
const headers = { accept: 'text/event-stream' }

async function served(options: ScoresOptions = {}, serverOptions: CreateServerOptions = {}) {
  const scores = scoresApp({ dataDir: temporaryFolder(), ...options })
  const server = await serve(scores.app, { port: 0, logLevel: 'silent', statusTimeoutMs: 30_000, ...serverOptions })
  afterTest(() => server.close())
  const metric = async (name: string): Promise<number> =>
    Number(new RegExp(`^${name}\\{query="score.get"\\} (.+)$`, 'm').exec((await call(`${server.url}/metrics`)).text)?.[1] ?? 0)
  return { ...scores, server, url: server.url, metric }
}

test('a stream has the result at once, each change, and heartbeats', async () => {
  const { url, add, metric } = await served({}, { heartbeatMs: 10 })
  const stream = await openStream(url, 'a')
  expect(stream.response.headers).toMatchObject({ 'content-type': 'text/event-stream; charset=utf-8', 'x-accel-buffering': 'no' })
  await add('a')
  await poll(() => stream.points).toEqual([0, 1])
  await poll(() => stream.events.slice(-2)).toEqual([':', ':'])
  expect(stream.events).toContain(`id: ${stream.lastId}\ndata: ${(await call(`${url}/queries/score.get?name=a`)).text}`)
  await openStream(url, 'a')
  expect(await Promise.all(['headrace_watchers', 'headrace_watched_keys', 'headrace_watch_lag_seconds_count'].map(metric))).toEqual([
    2, 1, 1,
  ])
  expect(await metric('headrace_watch_lag_max_seconds')).toBeGreaterThan(0)
})

test('a client that was away during A → B → A gets nothing, and one that missed A → B gets B', async () => {
  const { url, add } = await served()
  const first = await openStream(url, 'a')
  await poll(() => first.points).toEqual([0])
  first.response.destroy()
  await add('a', 1)
  await add('a', -1)
  const second = await openStream(url, 'a', { 'last-event-id': first.lastId })
  await add('a', 2)
  const third = await openStream(url, 'a', { 'last-event-id': first.lastId })
  await poll(() => [second.points, third.points]).toEqual([[2], [2]])
  await add('a', -2)
  await poll(() => second.points).toEqual([2, 0])
})

test('a permanent refusal has its status, and a transient refusal is a stream', async () => {
  const { url } = await served({ afterRead: () => Promise.reject(new Error('password=hunter2')) })
  const refusalOf = async (path: string) => (await call(`${url}/queries/${path}`, { headers })).json
  expect(await refusalOf('score.keyless?name=a')).toMatchObject({ status: 400, code: 'query-not-watchable' })
  expect(await refusalOf('score.get')).toMatchObject({ status: 400, code: 'input-invalid' })
  expect(await refusalOf('score.got')).toMatchObject({ status: 404, code: 'query-unknown' })
  const { status, text } = await call(`${url}/queries/score.get?name=a`, { headers })
  expect([status, text]).toEqual([200, expect.stringMatching(/^retry: \d+\nevent: problem\ndata: .*"query-failed".*\n\n$/)])
  expect(text).not.toContain('hunter2')
})

test('watchers have their own limit, and leave all connections to commands', async () => {
  const { url, metric } = await served({}, { watchersMax: 5, connectionsMax: 2, eventStreamsMax: 1 })
  const streams = []
  for (let count = 0; count < 6; count++) streams.push(await openStream(url, 'a'))
  const [first, last] = [streams[0], streams[5]]
  await poll(() => last).toMatchObject({ problem: 'streams-full', isClosed: true, response: { statusCode: 200 } })
  expect((await post(`${url}/commands/score.add`, { name: 'a' }, { 'idempotency-key': '1' })).status).toBe(200)
  await poll(() => first?.points).toEqual([0, 1])
  for (const { response } of streams) response.destroy()
  await poll(() => metric('headrace_watchers')).toBe(0)
  expect((await call(`${url}/metrics`)).text).toMatch(/^headrace_http_connections_left\S* [01]$/m)
})

test('a client that leaves before its first result frees its slots, also those of pipelined requests', async () => {
  const gates = new Gates()
  const { url, metric } = await served({ afterRead: () => gates.pass('load') })
  const socket = connect(Number(new URL(url).port), '127.0.0.1')
  for (const count of [1, 2]) {
    socket.write('GET /queries/score.get?name=a HTTP/1.1\r\nhost: x\r\naccept: text/event-stream\r\n\r\n')
    await poll(() => metric('headrace_watchers')).toBe(count)
  }
  socket.destroy()
  await poll(() => metric('headrace_watchers')).toBe(0)
  gates.open('load')
})

test('a reader that stops reading delays nobody, queues nothing, and then gets the newest result', async () => {
  const [padding, changes] = [1_000_000, 25]
  const { url, add, server } = await served({ padding })
  const connected = once(server.fastify.server, 'connection') as Promise<[Socket]>
  const [slow, fast] = [await openStream(url, 'a'), await openStream(url, 'a')]
  slow.response.pause()
  for (let points = 1; points <= changes; points++) {
    await add('a')
    await poll(() => fast.points.at(-1)).toBe(points)
  }
  expect((await connected)[0].writableLength).toBeLessThan(1.1 * padding)
  slow.response.resume()
  await poll(() => slow.points.at(-1)).toBe(changes)
  expect(slow.points.length).toBeLessThan(changes - 3)
})

test('a server that stops ends its streams with retry values that are spread over seconds', async () => {
  const { url, server } = await served()
  const streams = await Promise.all(Array.from({ length: 40 }, () => openStream(url, 'a')))
  await server.close()
  await poll(() => streams.every(({ problem, response }) => problem === 'stopping' && response.complete)).toBe(true)
  const delays = streams.map(({ events }) => Number(/^retry: (\d+)/.exec(events.at(-1) ?? '')?.[1]))
  expect(Math.max(...delays) - Math.min(...delays)).toBeGreaterThan(2_000)
})

describe('a caller who loses access loses only that stream', () => {
  async function revoke(
    url: string,
    users: Set<string>,
    add: (name: string) => Promise<unknown>,
    checks: readonly string[],
  ): Promise<void> {
    const [ann, bob] = [await openStream(url, 'a', { authorization: 'ann' }), await openStream(url, 'a', { authorization: 'bob' })]
    users.delete('ann')
    await poll(() => ann).toMatchObject({ problem: 'caller-unknown', isClosed: true })
    await poll(() => checks.filter((user) => user === 'bob').length).toBeGreaterThan(2)
    await add('a')
    await poll(() => bob).toMatchObject({ points: [0, 1], isClosed: false })
    expect((await openStream(url, 'a', { authorization: 'ann' })).response.statusCode).toBe(401)
  }

  test('if identify refuses the caller, although identities are cached for longer', async () => {
    const [users, checks] = [new Set(['ann', 'bob']), [] as string[]]
    const { app, add } = scoresApp({
      dataDir: temporaryFolder(),
      watchIdentityMs: 100,
      identityMs: 3_600_000,
      identify: {
        headers: ['authorization'],
        check: ({ headers: { authorization = '' } }) =>
          checks.push(authorization) && users.has(authorization) ? { tenant: authorization } : null,
      },
    })
    // Only the edge of an app in another process caches identities.
    const server = await serve({ ...toServedApp(app, createFastify().log), apart: true }, { port: 0, logLevel: 'silent' })
    afterTest(() => server.close())
    await revoke(server.url, users, add, checks)
  })

  const guards: Record<string, (fastify: FastifyInstance, check: (request: FastifyRequest) => Promise<void>) => unknown> = {
    'an onRequest hook': (fastify, check) => fastify.addHook('onRequest', check),
    'a preHandler hook': (fastify, check) => fastify.addHook('preHandler', check),
    'a hook that uses the socket and removes the header': (fastify, check) =>
      fastify.addHook('onRequest', async (request) => {
        request.socket.setKeepAlive(true)
        await check(request)
        delete request.headers.authorization
      }),
    'a hook that does not return its slow reply': (fastify, check) => {
      const page = [' '.repeat(100_000), '{}']
      fastify.addHook('onRequest', (request, reply) => check(request).catch(() => void reply.code(401).send(Readable.from(page))))
      fastify.addHook('onSend', () => pause(1))
    },
    'a wrapper of the handler': (fastify, check) =>
      fastify.addHook('onRoute', (route) => {
        const { handler } = route
        route.handler = (request, reply) => check(request).then(() => handler.call(fastify, request, reply))
      }),
  }

  test.each(Object.entries(guards))('if the enclosing server refuses the caller in %s', async (_, guard) => {
    const [users, checks] = [new Set(['ann', 'bob']), [] as string[]]
    const { app, add } = scoresApp({ dataDir: temporaryFolder(), watchIdentityMs: 100 })
    const fastify = createFastify()
    guard(fastify, async ({ headers: { authorization = '' } }) => {
      checks.push(authorization)
      if (!users.has(authorization)) throw Object.assign(new Error('Sign in.'), { statusCode: 401 })
    })
    await fastify.register(headrace, { app: await startForTest(app), prefix: '/hr' })
    afterTest(() => fastify.close())
    await revoke(`${await fastify.listen({ host: '127.0.0.1', port: 0 })}/hr`, users, add, checks)
  })

  test('if a server around Fastify no longer puts the caller into its AsyncLocalStorage', async () => {
    const [users, checks, storage] = [new Set(['ann', 'bob']), [] as string[], new AsyncLocalStorage<{ tenant: string }>()]
    afterTest(() => storage.disable())
    const identify = { headers: [], check: () => storage.getStore() ?? null }
    const { app, add } = scoresApp({ dataDir: temporaryFolder(), watchIdentityMs: 100, identify })
    const fastify = createFastify()
    await fastify.register(headrace, { app: await startForTest(app) }).ready()
    const outer = createServer((request, response) => {
      const tenant = String(request.headers.authorization)
      checks.push(tenant)
      if (users.has(tenant)) storage.run({ tenant }, () => fastify.routing(request, response))
      else fastify.routing(request, response)
    }).listen(0, '127.0.0.1')
    afterTest(() => fastify.close().then(() => outer.close()))
    await once(outer, 'listening')
    await revoke(`http://127.0.0.1:${(outer.address() as AddressInfo).port}`, users, add, checks)
  })
})

test('a request ends without a result if a hook sets a status, or responds and lets the handler run', async () => {
  const { app } = scoresApp({ dataDir: temporaryFolder() })
  const fastify = createFastify()
  const page = new PassThrough()
  fastify.addHook('onRequest', async ({ headers: { status, body } }, reply) => {
    reply.code(Number(status))
    if (body !== undefined) void reply.send(body === 'piped' ? page : body)
  })
  fastify.addHook('preHandler', async ({ headers }) => void (headers['body'] === 'piped' && setImmediate(() => page.end('piped'))))
  fastify.addHook('onSend', async ({ headers }) => (headers['body'] === 'slow' ? pause(1) : undefined))
  await fastify.register(headrace, { app: await startForTest(app) })
  afterTest(() => fastify.close())
  const url = `${await fastify.listen({ host: '127.0.0.1', port: 0 })}/queries/score.get?name=a`
  for (const sent of [{ status: '403' }, { status: '202' }, { status: '403', body: 'slow' }, { status: '200', body: 'piped' }]) {
    const response = await fetch(url, { headers: { ...headers, ...sent } })
    expect([response.status, await response.text()]).toEqual([Number(sent.status), sent.body ?? ''])
  }
})

test("a stream outlasts the server's timeouts, and its access checks are marked and run no onSend hook", async () => {
  const { app, add } = scoresApp({ dataDir: temporaryFolder(), watchIdentityMs: 100 })
  const [requests, sent]: [boolean[], boolean[]] = [[], []]
  const fastify = createFastify()
  fastify.addHook('onRequest', async (request) => void requests.push(isAccessCheck(request)))
  fastify.addHook('onSend', async (request) => {
    sent.push(isAccessCheck(request))
    request.socket.setTimeout(1)
  })
  await fastify.register(headrace, { app: await startForTest(app) })
  afterTest(() => fastify.close())
  const stream = await openStream(await fastify.listen({ host: '127.0.0.1', port: 0 }), 'a')
  await poll(() => requests.slice(0, 3)).toEqual([false, true, true])
  await add('a')
  await poll(() => stream.points).toEqual([0, 1])
  expect(sent).toEqual([false])
})

test('streams that open all at once leave identity checks to commands', async () => {
  const gates = new Gates()
  let checks = 0
  const check = async ({ headers }: { readonly headers: { readonly accept?: string } }) => {
    if (headers.accept === 'text/event-stream' && ++checks > 0) await gates.pass('check')
    return { tenant: 'ann' }
  }
  const { url } = await served({ queriesMax: 210, queryTimeoutMs: 30_000, identify: { headers: ['accept'], check } })
  const streams = Array.from({ length: 220 }, () => openStream(url, 'a'))
  await poll(() => checks).toBeGreaterThanOrEqual(200)
  await pause(50)
  expect((await post(`${url}/commands/score.add`, { name: 'a' }, { 'idempotency-key': '1' })).status).toBe(200)
  gates.open('check')
  for (const stream of await Promise.all(streams)) await poll(() => stream.points).toEqual([1])
})

test('an error of the node is not final for a client that reconnects', async () => {
  const { url } = await served({ afterRead: () => Promise.reject(new HeadraceError('engine-refused')) })
  const streams = [await openStream(url, 'a'), await openStream(url, 'a', { 'last-event-id': 'earlier' })]
  expect(streams.map(({ response }) => response.statusCode === 200)).toEqual([false, true])
})

test('a stream inside Fastify works over HTTP/2, and has the headers that hooks have set', async () => {
  const { app, add } = scoresApp({ dataDir: temporaryFolder(), watchIdentityMs: 100 })
  const hosts: string[] = []
  const fastify = createFastify({ http2: true })
  fastify.addHook('onRequest', async (request) => void hosts.push(request.host))
  fastify.addHook('onSend', async (_request, reply) => void reply.header('access-control-allow-origin', '*'))
  await fastify.register(headrace, { app: await startForTest(app) })
  afterTest(() => fastify.close())
  const session = connectHttp2(await fastify.listen({ host: '127.0.0.1', port: 0 }))
  afterTest(() => session.destroy())
  let text = ''
  const stream = session.request({ ':path': '/queries/score.get?name=a', ...headers }).on('data', (data) => (text += data))
  expect((await once(stream, 'response'))[0]).toMatchObject({ ':status': 200, 'access-control-allow-origin': '*' })
  await poll(() => hosts.length).toBeGreaterThan(2)
  await add('a')
  await poll(() => text).toContain('"points":1')
  expect(new Set(hosts).size).toBe(1)
})

test('a stream works over HTTP/1.0, and passes through a middleware that has replaced write', async () => {
  const written: string[] = []
  const register = (fastify: FastifyInstance): void => {
    fastify.addHook('onRequest', async ({ headers }, { raw }) => {
      if (headers['wrapped'] === undefined) return
      const write = raw.write.bind(raw)
      raw.write = (bytes) => written.push(String(bytes)) > 0 && write(bytes)
    })
  }
  const { url, add } = await served({}, { register })
  const wrapped = await openStream(url, 'a', { wrapped: 'yes' })
  const old = await rawClient(url)
  old.send('GET /queries/score.get?name=a HTTP/1.0\r\nAccept: text/event-stream\r\n\r\n')
  await old.until(/"points":0/)
  await add('a')
  await old.until(/\r\n\r\nretry: \d+\n\n(?:id: .+\ndata: .+\n\n){2}$/)
  await poll(() => wrapped.points).toEqual([0, 1])
  expect(written.join('')).toContain('"points":1')
})

describe('a shared stream', () => {
  test('carries the watches of a client, and a refusal ends only its watch', async () => {
    const { app, add, loads } = scoresApp({ dataDir: temporaryFolder() })
    const server = await serve(app, { port: 0, logLevel: 'silent' })
    afterTest(() => server.close())
    const streams: { url: string; signal: AbortSignal | null }[] = []
    const client = createClient({
      urls: server.url,
      fetch: (url, init) => {
        if (!init.headers['accept']?.includes('ticket')) streams.push({ url, signal: init.signal })
        return fetch(url, init)
      },
    })
    const open = () => streams.filter(({ signal }) => !signal?.aborted).map(({ url }) => url.match(/score\.get/g)?.length)
    const watches = ['a', 'a', 'b &é', 'c', 'refused'].map((name) => watch(client.query.score.get, { name }))
    const stops = watches.map(({ subscribe }) => subscribe(() => {}))
    for (const stop of stops) afterTest(stop)
    const seen = () => watches.map(({ getSnapshot }) => getSnapshot().result?.points ?? getSnapshot().status)
    await poll(seen).toEqual([0, 0, 0, 0, 'ended'])
    expect(watches[4]?.getSnapshot().error).toMatchObject({ status: 422, problem: { reason: 'unlisted' } })
    stops[3]?.()
    await poll(open).toEqual([2])
    await Promise.all([add('a'), add('b &é', 2)])
    await poll(seen).toEqual([1, 1, 2, 0, 'ended'])
    expect(loads.filter((name) => name === 'a')).toHaveLength(2)
  })

  test("admits an entry only with its caller's ticket, and only while the hooks pass its own URL", async () => {
    const forbidden = new Set<string>()
    const identify = {
      headers: ['authorization'],
      check: ({ headers }: { headers: object }) => ({ tenant: Object.values(headers).join() }),
    }
    const { app, add } = scoresApp({ dataDir: temporaryFolder(), watchIdentityMs: 200, identify })
    const fastify = createFastify()
    fastify.addHook('preHandler', async ({ url, params }, reply) => {
      if (forbidden.has(`${(params as { name: string }).name} ${url}`)) await reply.code(403).send()
    })
    await fastify.register(headrace, { app: await startForTest(app), prefix: '/hr' })
    afterTest(() => fastify.close())
    const url = `${await fastify.listen({ host: '127.0.0.1', port: 0 })}/hr`
    const [ann, bob] = [{ authorization: 'ann' }, { authorization: 'bob' }]
    const [a, b, ofBob] = await Promise.all([ticketFor(url, 'a', ann), ticketFor(url, 'b', ann), ticketFor(url, 'a', bob)])
    const now = vi.spyOn(Date, 'now').mockReturnValue(Date.now() - 601_000)
    const expired = await ticketFor(url, 'a', ann).finally(() => now.mockRestore())
    const forbid = (name: string) => forbidden.add(`score.get /hr/queries/score.get?name=${name}`)
    forbid('b')
    const entries = [a, b, { ...a, name: 'c' }, ofBob, expired, { ...a, ticket: 'x' }]
    const stream = await openShared(url, entries, ann)
    await poll(() => stream.entries).toEqual([[0], ['caller-refused'], ...new Array(4).fill(['watch-outdated'])])

    const again = await openShared(url, [{ ...a, digest: stream.digests[0] }], ann)
    await poll(() => again.entries).toEqual([['unchanged']])
    await add('a')
    await poll(() => again.entries).toEqual([['unchanged', 1]])
    forbid('a')
    await poll(() => [again.entries, again.response.complete]).toEqual([[['unchanged', 1, 'caller-refused']], true])
    for (const list of ['', '0=T,,..%2Fmetrics', Array.from({ length: 101 }, (_, number) => `${number}=T,,a`).join('&')])
      expect((await call(`${url}/queries/_shared?${list}`, { headers })).json).toMatchObject({ code: 'parameter-invalid' })
  })

  test('takes a slot for each entry, and queues nothing for a slow reader', async () => {
    const padding = 1_000_000
    const { url, add, metric, server } = await served({ padding }, { watchersMax: 2 })
    const tickets = await Promise.all(['hot', 'cold', 'surplus'].map((name) => ticketFor(url, name)))
    const connected = once(server.fastify.server, 'connection') as Promise<[Socket]>
    const { entries, response } = await openShared(url, tickets)
    await poll(() => entries).toEqual([[0], [0], ['streams-full']])
    const [socket] = await connected
    response.pause()
    while (socket.writableLength === 0) await add('hot')
    for (const name of ['hot', 'hot', 'cold']) await add(name)
    await poll(() => metric('headrace_watchers')).toBe(2)
    expect(socket.writableLength).toBeLessThan(1.1 * padding)
    response.resume()
    const { points } = (await call(`${url}/queries/score.get?name=hot`)).json as { points: number }
    await poll(() => entries.map((each) => each.at(-1))).toEqual([points, 1, 'streams-full'])
    response.destroy()
    await poll(() => metric('headrace_watchers')).toBe(0)
  })
})
