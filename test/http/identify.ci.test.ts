/**
 * Tests how callers are identified. The app determines the identity, in the same way on every route. A client can never
 * choose its own identity.
 */
import { connect } from 'node:net'
import { fastify as createFastify } from 'fastify'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { type CreateServerOptions, headrace } from '../../src/edge/index.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import { accept, type App, type AppOptions, command, defineApp, type IdentifyOptions, query, reject } from '../../src/entries/index.ts'
import { LinkClient } from '../../src/link/client.ts'
import { LinkServer } from '../../src/link/server.ts'
import { type TestResponse, call, post } from './fixture.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { useSteppedClock } from '../support/stepped-clock.ts'
import { serve } from '../../src/edge/server/serve.ts'

const user = z.object({ id: z.string(), admin: z.boolean().default(false) })

/**
 * Identifies a caller by the token in the Authorization header. Some tokens deliberately make this check throw, hang or
 * return an invalid result.
 */
const check: IdentifyOptions['check'] = ({ headers: { authorization: token } }) => {
  if (token === undefined) return null
  if (token === 'banned') return reject('banned', 'You have posted too much.')
  if (token === 'guest') return { tenant: 'guests' }
  if (token === 'throws') throw new Error('password=hunter2')
  if (token === 'hangs') return new Promise(() => {})
  if (token === 'no tenant') return { tenant: 'a/b' }
  if (token === 'nothing') return undefined as never
  return { tenant: token, caller: { id: token, admin: token === 'root' } }
}

function notes(identify: Partial<IdentifyOptions> = {}, limits: AppOptions = {}): App {
  const notes = sqlite('notes', { schema: 'create table if not exists note (id text not null, author text not null)' })
  const add = command('note.add', {
    input: z.object({}),
    caller: user,
    key: (_input, { caller }) => caller.id,
    databases: { notes },
    invalidates: (_input, { caller }) => [`notes:${caller.id}`],
    run: async ({ id, caller, databases: { notes } }) => {
      await notes.insertMany('note', [{ id, author: caller.id }])
      return accept({ author: caller.id })
    },
  })
  const wipe = command('note.wipe', {
    input: z.object({ all: z.literal(true) }),
    caller: user.extend({ admin: z.literal(true) }),
    key: () => 'all',
    databases: { notes },
    run: async ({ databases: { notes } }) => {
      await notes.sql`delete from note`
      return accept()
    },
  })
  const callerCommand = command('who.sends', {
    input: z.unknown(),
    key: () => 'k',
    run: ({ tenant, caller }) => accept({ tenant, caller }),
  })
  const mine = query('note.mine', {
    input: z.object({}),
    caller: user,
    key: (_input, { caller }) => `notes:${caller.id}`,
    databases: { notes },
    load: async (_input, { notes }, { caller }) => (await notes.selectIn('note', 'author', [caller.id])).length,
  })
  const callerQuery = query('who.asks', { input: z.object({}), load: (_input, _databases, { tenant, caller }) => ({ tenant, caller }) })
  const careless = query('who.careless', { input: z.object({}), key: () => 'all', load: (_input, _databases, { caller }) => caller })
  return defineApp({
    name: 'notes',
    identify: { headers: ['Authorization'], check, ...identify },
    commands: [add, wipe, callerCommand],
    queries: [mine, callerQuery, careless],
    ...limits,
  })
}

/**
 * The two ways to serve an app: in the server's own process, or in a separate process that the server reaches over a
 * link, as with `headrace start`.
 */
const places = {
  'an app in the server process': async (app: App): Promise<string> => {
    const server = await serve(app, { port: 0, logLevel: 'silent' })
    afterTest(() => server.close())
    return server.url
  },
  'an app in a separate process': async (app: App): Promise<string> => {
    const { url, open } = await edgeOf(app)
    await open()
    return url
  },
}

/**
 * Starts an edge that reaches the app over a socket, as if the app were in another process. The app is unreachable
 * until `open` is called.
 */
async function edgeOf(app: App, options: CreateServerOptions = {}): Promise<{ url: string; open: () => Promise<void> }> {
  afterTest(() => app.stop())
  await app.start()
  const path = `${temporaryFolder()}/owner`
  const link = new LinkClient({ connect: () => connect(path), unavailableMsMax: 60_000, waitingMax: 100, waitingUnitsMax: 1e6 })
  const served = {
    link,
    apart: true,
    limits: app.definition.options,
    load: async () => {},
    start: async () => {},
    stop: async () => {},
    release: async () => link.close(),
    counts: () => {},
    listens: () => {},
  }
  const server = await serve(served, { port: 0, logLevel: 'silent', ...options })
  afterTest(() => server.close())
  const open = async (): Promise<void> => {
    const owner = await LinkServer.open(app.link, { at: { path } })
    afterTest(() => owner.close())
    await link.describe()
  }
  return { url: server.url, open }
}

const lines = (url: string, name: string, body: string, headers: Record<string, string>): Promise<TestResponse> =>
  call(`${url}/commands/${name}`, { method: 'POST', headers: { 'content-type': 'application/x-ndjson', ...headers }, body })

/** Sends a request with the same headers to every route that identifies its caller. */
const callAllRoutes = (url: string, headers: Record<string, string>): Promise<TestResponse[]> =>
  Promise.all([
    post(`${url}/commands/who.sends`, 1, { 'idempotency-key': 'k', ...headers }),
    lines(url, 'who.sends', '{"id":"l","input":1}\n', headers),
    call(`${url}/queries/who.asks`, { headers }),
    call(`${url}/outcomes/who.sends/k`, { headers }),
  ])

describe.each(Object.entries(places))('%s', (_place, start) => {
  const started = async (limits: AppOptions = {}): Promise<string> => start(notes({}, { dataDir: temporaryFolder(), ...limits }))

  test('receives the same identity for a command, a bulk line and a query, whatever the client claims', async () => {
    const url = await started()
    const headers = { authorization: 'ann', 'headrace-tenant': 'bob', tenant: 'bob', caller: '{"id":"bob"}' }
    const ann = { tenant: 'ann', caller: { id: 'ann', admin: false } }
    const claims = { tenant: 'bob', caller: { id: 'bob' } }
    expect((await post(`${url}/commands/who.sends`, claims, { 'idempotency-key': 'k', ...headers })).json['result']).toEqual(ann)
    const line = await lines(url, 'who.sends', `${JSON.stringify({ id: 'l', input: claims, ...claims })}\n`, headers)
    expect(JSON.parse(line.text)).toMatchObject({ result: ann })
    expect((await call(`${url}/queries/who.asks?tenant=bob&caller=bob`, { headers })).json).toEqual(ann)
  })

  test('keeps the ids and outcomes of each tenant separate, and hides them from other tenants', async () => {
    const url = await started()
    const add = (authorization: string): Promise<TestResponse> =>
      post(`${url}/commands/note.add`, {}, { 'idempotency-key': '1', authorization })
    expect((await add('ann')).json).toMatchObject({ result: { author: 'ann' } })
    expect((await add('bob')).json).toMatchObject({ result: { author: 'bob' } })
    for (const accept of ['application/json', 'text/event-stream']) {
      const see = (authorization: string): Promise<TestResponse> =>
        call(`${url}/outcomes/note.add/1`, { headers: { authorization, accept } })
      expect((await see('ann')).text).toContain('"author":"ann"')
      expect((await see('eve')).json).toMatchObject({ status: 404, code: 'outcome-missing' })
    }
    // The query result is cached separately for each caller, and is invalidated by that caller's commands.
    const mine = async (authorization: string): Promise<string> =>
      (await call(`${url}/queries/note.mine`, { headers: { authorization } })).text
    expect([await mine('ann'), await mine('eve')]).toEqual(['1', '0'])
    await post(`${url}/commands/note.add`, {}, { 'idempotency-key': '2', authorization: 'ann' })
    expect([await mine('ann'), await mine('eve')]).toEqual(['2', '0'])
  })

  test('refuses an unknown caller with 401 and a banned caller with 403, on every route', async () => {
    const url = await started()
    for (const { json, headers } of await callAllRoutes(url, {})) {
      expect(json).toMatchObject({ status: 401, code: 'caller-unknown' })
      expect(headers.get('www-authenticate')).toBe('Bearer')
    }
    for (const { json } of await callAllRoutes(url, { authorization: 'banned' }))
      expect(json).toMatchObject({ status: 403, code: 'caller-refused', reason: 'banned', detail: 'You have posted too much.' })
    for (const path of ['livez', 'readyz', 'metrics', 'openapi.json']) expect((await call(`${url}/${path}`)).status).toBe(200)
  })

  test('returns 503 without details if the check throws, hangs or returns an invalid result, and keeps working', async () => {
    useSteppedClock()
    const url = await started({ queryTimeoutMs: 50 })
    for (const authorization of ['throws', 'hangs', 'no tenant', 'nothing']) {
      for (const { json, text } of await callAllRoutes(url, { authorization })) {
        expect([authorization, json]).toMatchObject([authorization, { status: 503, code: 'identify-failed' }])
        expect(text).not.toContain('hunter2')
      }
    }
    expect((await callAllRoutes(url, { authorization: 'ann' })).map(({ status }) => status)).toEqual([200, 200, 200, expect.any(Number)])
  })

  test('allows a command or a query only for callers that match its caller schema', async () => {
    const url = await started()
    const wipe = (authorization: string, input: unknown): Promise<TestResponse> =>
      post(`${url}/commands/note.wipe`, input, { 'idempotency-key': authorization, authorization })
    expect((await wipe('root', { all: true })).json).toMatchObject({ status: 'committed' })
    // A caller without permission does not learn that the input is invalid either.
    expect((await wipe('ann', {})).json).toMatchObject({ status: 403, code: 'caller-refused' })
    expect((await wipe('guest', {})).json).toMatchObject({ status: 401, code: 'caller-unknown' })
    expect((await call(`${url}/queries/note.mine`, { headers: { authorization: 'guest' } })).json).toMatchObject({ code: 'caller-unknown' })
  })

  test('fails a query that uses the caller but has one cache key for all callers, instead of sharing its result', async () => {
    const url = await started()
    const careless = await call(`${url}/queries/who.careless`, { headers: { authorization: 'ann' } })
    expect(careless.json).toMatchObject({ status: 500, code: 'app-invalid' })
  })
})

describe('an edge whose app is in another process', () => {
  test('accepts no request before the app has reported whether it identifies callers', async () => {
    const came = Promise.withResolvers<void>()
    const { url, open } = await edgeOf(notes({}, { dataDir: temporaryFolder() }), {
      register: (fastify) => fastify.addHook('preHandler', async () => came.resolve()),
    })
    const early = lines(url, 'who.sends', '{"id":"l","input":1}\n', {})
    await came.promise
    await open()
    expect((await early).json).toMatchObject({ status: 503, code: 'not-ready' })
    expect((await lines(url, 'who.sends', '{"id":"l","input":1}\n', {})).json).toMatchObject({ status: 401, code: 'caller-unknown' })
  })

  const counted = async (identityMs: number): Promise<{ url: string; calls: string[] }> => {
    const calls: string[] = []
    const counting: IdentifyOptions['check'] = async (request) => {
      calls.push(request.headers['authorization'] ?? '')
      expect(Object.keys(request)).toEqual(['headers'])
      expect(Object.keys(request.headers)).toEqual(['authorization'])
      return check(request)
    }
    const app = notes({ check: counting }, { dataDir: temporaryFolder(), identityMs })
    return { url: await places['an app in a separate process'](app), calls }
  }

  test('returns 503 not-ready after statusTimeoutMs while the app is unreachable', async () => {
    const { url } = await edgeOf(notes({}, { dataDir: temporaryFolder() }), { statusTimeoutMs: 10 })
    for (const path of ['', 'openapi.json', 'readyz', 'queries/who.asks', 'outcomes/who.sends/k'])
      expect([path, (await call(`${url}/${path}`)).json]).toMatchObject([path, { status: 503, code: 'not-ready' }])
  })

  test('calls the check once for identical headers, even concurrent ones, and passes only the declared headers', async () => {
    const { url, calls } = await counted(60_000)
    const headers = { authorization: 'ann', 'x-secret': 'not for the app' }
    await Promise.all(Array.from({ length: 5 }, () => callAllRoutes(url, headers)))
    await callAllRoutes(url, headers)
    await callAllRoutes(url, { authorization: 'bob' })
    expect(calls).toEqual(['ann', 'bob'])
  })

  test('calls the check again after identityMs, and after every refusal', async () => {
    const cached = await counted(60_000)
    for (const authorization of ['banned', 'banned']) await call(`${cached.url}/queries/who.asks`, { headers: { authorization } })
    expect(cached.calls).toEqual(['banned', 'banned'])
    const fresh = await counted(0)
    for (const authorization of ['ann', 'ann']) await call(`${fresh.url}/queries/who.asks`, { headers: { authorization } })
    expect(fresh.calls).toEqual(['ann', 'ann'])
  })
})

test("in the user's own server, the check receives the request with the properties that hooks have added", async () => {
  const app = notes(
    {
      headers: [],
      check: ({ request }) => {
        const { user } = request as unknown as { user: string | null }
        return user === null ? null : { tenant: user, caller: { id: user } }
      },
    },
    { dataDir: temporaryFolder() },
  )
  await app.start()
  afterTest(() => app.stop())
  const server = createFastify()
  server.decorateRequest('user', null)
  server.addHook('onRequest', async (request) => {
    Object.assign(request, { user: request.headers['x-session'] ?? null })
  })
  await server.register(headrace, { app, prefix: '/hr' })
  const url = `${await server.listen({ host: '127.0.0.1', port: 0 })}/hr`
  afterTest(() => server.close())
  // The app declares no header that distinguishes these callers, so an identity must not be cached between requests.
  for (const id of ['ann', 'bob'])
    expect((await call(`${url}/queries/who.asks`, { headers: { 'x-session': id } })).json).toEqual({ tenant: id, caller: { id } })
  for (const { json } of await callAllRoutes(url, {})) expect(json).toMatchObject({ code: 'caller-unknown' })
})
