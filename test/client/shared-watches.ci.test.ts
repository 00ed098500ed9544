/** Tests that the watches on a client's shared stream do not disturb each other. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { fastify as createFastify, type onRequestAsyncHookHandler } from 'fastify'
import { expect, test, vi } from 'vitest'
import { z } from 'zod'
import { createClient, watch } from '../../src/client/index.ts'
import { headrace } from '../../src/edge/index.ts'
import { type App, defineApp, query } from '../../src/entries/index.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { afterTest, Gates, startForTest, temporaryFolder } from '../support/apps.ts'

const poll = <T>(read: () => T) => expect.poll(read, { interval: 5, timeout: 20_000 })

/** The query returns the tenant, unless `load` returns something else. */
async function listen(
  { load = (_name: string): unknown => undefined, check = async (_name: string): Promise<unknown> => true, queriesMax = 1_000 } = {},
  hook?: onRequestAsyncHookHandler,
) {
  const who = query('who', {
    input: z.object({ name: z.string().refine(check) }),
    key: ({ name }, { tenant }) => `${tenant} ${name}`,
    load: async ({ name }, _, { tenant }) => (await load(name)) ?? tenant,
  })
  const app: App = defineApp({
    name: 'who',
    dataDir: temporaryFolder(),
    commands: [],
    queries: [who],
    queriesMax,
    identify: { headers: ['x-user'], check: ({ headers }) => ({ tenant: headers['x-user'] ?? 'anybody' }) },
  })
  const fastify = createFastify({ forceCloseConnections: true })
  if (hook !== undefined) fastify.addHook('onRequest', hook)
  await fastify.register(headrace, { app: await startForTest(app) })
  afterTest(() => fastify.close())
  return fastify.listen({ host: '127.0.0.1', port: 0 })
}

type Fetch = (url: string, init: { headers: Record<string, string>; signal: AbortSignal }) => Promise<Response>

function clientOf(urls: string, through: Fetch = fetch) {
  const headers = () => ({ 'X-Request-Id': crypto.randomUUID() })
  const client = createClient({ urls, headers, fetch: through as never }) as unknown as {
    query: { who: (input: object) => Promise<unknown> }
  }
  return (name: string) => {
    const { subscribe, getSnapshot } = watch(client.query.who, { name })
    const stop = subscribe(() => {})
    afterTest(stop)
    return { subscribe, stop, getSnapshot, result: () => getSnapshot().result }
  }
}

function becomePage(): void {
  vi.stubGlobal('document', Object.assign(new EventTarget(), { visibilityState: 'visible' }))
  afterTest(() => void vi.unstubAllGlobals())
}

test.each(['server', 'page'])('in a %s, a fetch that adds the current user never gives one user the result of another', async (place) => {
  if (place === 'page') becomePage()
  const user = new AsyncLocalStorage<string>()
  afterTest(() => user.disable())
  const follow = clientOf(await listen(), (url, init) =>
    fetch(url, { ...init, headers: { ...init.headers, 'x-user': String(user.getStore()) } }),
  )
  const ann = user.run('ann', follow, 'a')
  await poll(ann.result).toBe('ann')
  await poll(user.run('bob', follow, 'a').result).toBe('bob')
  expect(ann.result()).toBe('ann')
})

test('a slow entry gets its turn although other watches keep coming', async () => {
  // Each stream has to pass this hook again.
  const url = await listen(
    {},
    async ({ url, headers }) => void (url.includes('name=slow') && !headers.accept?.includes('ticket') && (await pause(700))),
  )
  const follow = clientOf(url)
  const slow = follow('slow')
  let count = 0
  const timer = setInterval(() => follow(String(count++ % 20)), 100)
  afterTest(() => clearInterval(timer))
  await poll(slow.result).toBe('anybody')
})

test('a watch whose load hangs moves to its own stream, and no longer delays new watches', async () => {
  const [gates, paths] = [new Gates(), [] as string[]]
  const url = await listen({ load: (name) => (name === 'slow' ? gates.pass('load') : undefined) })
  const follow = clientOf(url, (url, init) => {
    if (!init.headers['accept']?.includes('ticket')) paths.push(url.slice(url.indexOf('/queries')))
    return fetch(url, init)
  })
  follow('slow')
  for (const name of ['a', 'b', 'c', 'd']) await poll(follow(name).result).toBe('anybody')
  await poll(() => paths).toContain('/queries/who?name=slow')
  gates.open('load')
})

test('in a page, a shared stream can open although four watches have moved to streams of their own', async () => {
  becomePage()
  let isRefused = true
  const url = await listen({}, async ({ url }, reply) => (isRefused && url.includes('_shared') ? reply.code(404).send() : undefined))
  const open = new Set<string>()
  const follow = clientOf(url, (url, init) => {
    if (!init.headers['accept']?.includes('ticket') && open.add(url)) init.signal.addEventListener('abort', () => open.delete(url))
    return fetch(url, init)
  })
  for (const name of ['a', 'b', 'c', 'd']) await poll(follow(name).result).toBe('anybody')
  isRefused = false
  await poll(follow('later').result).toBe('anybody')
  expect([...open].map((each) => each.includes('_shared'))).toEqual([false, false, false, false, true])
})

test('a stream may have more entries with asynchronous schemas than queriesMax', async () => {
  const follow = clientOf(await listen({ queriesMax: 4, check: () => pause(10).then(() => true) }))
  const all = Array.from({ length: 12 }, (_, index) => follow(String(index)))
  await poll(() => all.every(({ getSnapshot }) => getSnapshot().status === 'live')).toBe(true)
})

test.each(['cookie', 'x-key'])('users whom only a hook tells apart, by %s, do not evict each other', async (header) => {
  const user = new AsyncLocalStorage<string>()
  afterTest(() => user.disable())
  const url = await listen({}, async ({ query, headers }, reply) => {
    const { name = headers[header] } = query as { name?: string }
    if (name !== headers[header]) return reply.code(403).send()
  })
  const open = new Set<string>()
  const follow = clientOf(url, (url, init) => {
    const entry = `${user.getStore()} ${url.includes('ann')} ${url.includes('bob')}`
    if (!init.headers['accept']?.includes('ticket') && open.add(entry)) init.signal.addEventListener('abort', () => open.delete(entry))
    return fetch(url, { ...init, headers: { ...init.headers, [header]: String(user.getStore()) } })
  })
  for (const name of ['ann', 'bob']) await poll(user.run(name, follow, name).result).toBe('anybody')
  await poll(() => open.has('ann true false') && open.size).toBe(2)
})

test('entries whose schemas hang do not hold up another entry', async () => {
  const [gates, state] = [new Gates(), { hangs: false }]
  const follow = clientOf(await listen({ check: async (name) => (state.hangs && name !== 'quick' ? gates.pass('schema') : true) }))
  const slow = Array.from({ length: 8 }, (_, index) => follow(String(index)))
  await poll(() => slow.every(({ result }) => result())).toBe(true)
  state.hangs = true
  await poll(follow('quick').result).toBe('anybody')
  expect(slow.map(({ getSnapshot }) => getSnapshot().status)).toEqual(slow.map(() => 'live'))
  gates.open('schema')
})

test('a watch gets its own stream if a gateway answers the shared URL with its own JSON', async () => {
  const url = await listen({}, async ({ url }, reply) =>
    url.includes('_shared') ? reply.code(502).send({ code: 'NO_UPSTREAM' }) : undefined,
  )
  await poll(clientOf(url)('a').result).toBe('anybody')
})

test('a permanent failure of the first load ends the watch', async () => {
  const { getSnapshot } = clientOf(await listen({ load: () => query('not valid', {} as never) }))('a')
  await poll(getSnapshot).toMatchObject({ status: 'ended' })
})

test('watches with the tickets of an earlier owner come to share one stream', async () => {
  const [before, after] = [await listen(), await listen()]
  let [tickets, streams] = [0, 0]
  const follow = clientOf(before, (url, init) => {
    if (init.headers['accept']?.includes('ticket')) return fetch(++tickets <= 3 ? url : url.replace(before, after), init)
    streams += 1
    init.signal.addEventListener('abort', () => streams--)
    return fetch(url.replace(before, after), init)
  })
  const all = ['a', 'b', 'c'].map(follow)
  await poll(() => all.every(({ result }) => result())).toBe(true)
  expect(streams).toBe(1)
})

test('without a valid ticket, an entry does not tell what a schema thinks of its input', async () => {
  const url = await listen({ check: async (name) => name === 'known' })
  const entries = ['known', 'unknown'].map((name, number) => `${number}=${Date.now().toString(36)}.x,,who%3Fname%3D${name}`)
  const text = await (await fetch(`${url}/queries/_shared?${entries.join('&')}`, { headers: { accept: 'text/event-stream' } })).text()
  expect(text.match(/"code":"[^"]*"/g)).toEqual(['"code":"watch-outdated"', '"code":"watch-outdated"'])
})

test('a listener that subscribes again is called once for a change', async () => {
  const { subscribe, result } = clientOf(await listen())('a')
  let calls = 0
  const listenOnce = (): void => {
    const stop = subscribe(() => {
      stop()
      if (++calls < 100) listenOnce()
    })
  }
  listenOnce()
  await poll(result).toBe('anybody')
  expect(calls).toBe(1)
})
