/** Tests the client's `watch` against a real app, from Node.js and from Chromium. */
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, test } from 'vitest'
import { z } from 'zod'
import { type ClientError, createClient, watch } from '../../src/client/index.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import type { CreateServerOptions } from '../../src/edge/index.ts'
import { serve } from '../../src/edge/server/serve.ts'
import { accept, command, defineApp, query } from '../../src/entries/index.ts'
import { freePort } from '../../src/std/net/free-port.ts'
import { startBrowser } from '../console/browser.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { refusingAddress } from '../support/refusing-address.ts'

const headers = { authorization: 'ann' }
const eventually = { timeout: 20_000 }

/** Serves an app with one text. The text, the valid tokens and the port survive a restart. */
async function startBoard(options: CreateServerOptions = {}) {
  const state = { text: 'A', tokens: ['ann'] }
  const input = z.object({})
  const set = command('set', {
    input: z.string(),
    key: () => 'text',
    invalidates: () => ['text'],
    run({ input }) {
      state.text = input
      return accept()
    },
  })
  const queries = [query('text', { input, key: () => 'text', load: () => state.text }), query('keyless', { input, load: () => 1 })]
  const [dataDir, port] = [temporaryFolder(), await freePort()]
  const start = async () => {
    const app = defineApp({
      name: 'board',
      commands: [set],
      queries,
      dataDir,
      watchIdentityMs: 2_000,
      identify: {
        headers: ['authorization'],
        check: ({ headers }) => (state.tokens.includes(headers['authorization'] ?? '') ? { tenant: 'all' } : null),
      },
    })
    const server = await serve(app, { port, logLevel: 'silent', ...options })
    afterTest(() => server.close())
    return server
  }
  const server = await start()
  return { state, server, start, client: createClient({ urls: server.url, headers }) }
}

/** Consumes a watch until the test ends. `seen` gets the results, and then the code of the thrown error. */
function collect(...[method, input, options]: Parameters<typeof watch<(input: object) => Promise<unknown>>>) {
  const seen: unknown[] = []
  const results = watch(method, input, options)
  const consume = async (): Promise<void> => {
    for await (const result of results) seen.push(result)
  }
  consume().catch(({ code }: ClientError) => seen.push(code))
  afterTest(() => results.return())
  return { expectSeen: (...expected: unknown[]) => expect.poll(() => seen, eventually).toEqual(expected) }
}

async function listen(respond: RequestListener): Promise<string> {
  const server = createServer(respond).listen(0, '127.0.0.1')
  await once(server, 'listening')
  afterTest(() => server.close().closeAllConnections())
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

test('200 watches skip a node that is down, leave connections for commands, and receive a change', async () => {
  const { server } = await startBoard()
  const client = createClient({ urls: [`http://${refusingAddress}`, server.url], headers })
  const watches = Array.from({ length: 200 }, () => collect(client.query.text, {}))
  for (const { expectSeen } of watches) await expectSeen('A')
  const text = 'ä\r\n\ndata: 🎷'.repeat(1_000)
  await client.set(text)
  for (const { expectSeen } of watches) await expectSeen('A', text)
})

test('after a restart, a watch gets a change that it has missed, but nothing for A, B, A', async () => {
  const { client, server, start } = await startBoard()
  const watchWithGate = () => {
    const [gate, reconnected] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    let requests = 0
    const gated: typeof fetch = async (url, init) => {
      // The first two requests are those for the ticket and for the stream.
      if (++requests <= 2) return fetch(url, init)
      await gate.promise
      return fetch(url, init).finally(() => String(url).includes('_shared') && reconnected.resolve())
    }
    const reconnect = (): Promise<void> => {
      gate.resolve()
      return reconnected.promise
    }
    return { reconnect, ...collect(createClient({ urls: server.url, headers, fetch: gated }).query.text, {}) }
  }
  const [early, late] = [watchWithGate(), watchWithGate()]
  for (const { expectSeen } of [early, late]) await expectSeen('A')
  await server.close()
  await start()
  await client.set('B')
  await early.reconnect()
  await early.expectSeen('A', 'B')
  await client.set('A')
  await late.reconnect()
  await client.set('C')
  await late.expectSeen('A', 'C')
})

test('a watch throws when its caller loses access, and continues if its token is refreshed', async () => {
  const { client, state } = await startBoard()
  const errors: string[] = []
  const fresh = () => ({ authorization: state.tokens[0] })
  const expired = collect(client.query.text, {})
  const refreshed = collect(client.query.text, {}, { headers: fresh, onError: ({ code }) => errors.push(code) })
  for (const { expectSeen } of [expired, refreshed]) await expectSeen('A')
  state.tokens = ['ann-2']
  await expired.expectSeen('A', 'caller-unknown')
  await expect.poll(() => errors, eventually).toEqual(['caller-unknown'])
  await client.set('B', { headers: fresh })
  await refreshed.expectSeen('A', 'B')
})

test('a watch throws for an unknown query, and for a query without a key', async () => {
  const { client } = await startBoard()
  await collect(client.query.other, {}).expectSeen('query-unknown')
  await collect(client.query.keyless, {}).expectSeen('query-not-watchable')
})

test('break and an oversized result close the connection', async () => {
  const closed: Promise<unknown>[] = []
  const urls = await listen((_request, response) => {
    closed.push(once(response, 'close'))
    response.writeHead(200, { 'content-type': 'text/event-stream' }).write(closed.length === 1 ? 'x'.repeat(2 ** 26 + 1) : 'data: 1\n\n')
  })
  const errors: string[] = []
  for await (const _ of watch(createClient({ urls }).query.text, {}, { onError: ({ code }) => errors.push(code) })) break
  await Promise.all(closed)
  expect(errors).toEqual(['answer-unreadable'])
})

const missing = serverMissing('chromium')

test.skipIf(missing !== null).each([
  ['a shared stream', '', 0],
  ['streams of their own', '_shared', 4],
])(
  `a page on another origin can send a command while it has eight watches in %s${missing === null ? '' : ` (${missing})`}`,
  async (_, forbidden, polling) => {
    const cors = {
      'access-control-allow-origin': '*',
      'access-control-allow-headers': 'authorization, content-type, idempotency-key, prefer',
    }
    const { server } = await startBoard({
      register(fastify) {
        fastify.addHook('onRequest', async ({ method, url }, reply) => {
          reply.headers(cors)
          if (method === 'OPTIONS') await reply.code(204).send()
          else if (url.startsWith(`/queries/${forbidden}?`)) await reply.code(403).send()
        })
      },
    })
    const html = `<script type="module">
    import { createClient, watch } from '/client/index.js'
    window.client = createClient(${JSON.stringify({ urls: server.url, headers })})
    window.seen = new Array(8).fill('')
    window.errors = []
    seen.forEach(async (_, index) => {
      for await (const text of watch(client.query.text, {}, { onError: ({ code }) => errors.push({ index, code }) })) seen[index] += text
    })
  </script>`
    const pageUrl = await listen(({ url = '' }, response) => {
      if (!/^[\w/-]+\.js$/.test(url)) response.writeHead(200, { 'content-type': 'text/html' }).end(html)
      else
        response
          .writeHead(200, { 'content-type': 'text/javascript' })
          .end(readFileSync(new URL(`../../dist/bundle${url}`, import.meta.url)))
    })
    const browser = await startBrowser()
    afterTest(() => browser.close())
    const page = await browser.newPage()
    await page.goto(pageUrl)
    await expect.poll(() => page.evaluate('seen'), eventually).toEqual(new Array(8).fill('A'))
    await page.evaluate("client.set('B')")
    await expect.poll(() => page.evaluate('seen'), eventually).toEqual(new Array(8).fill('AB'))
    const errors = await page.evaluate<{ index: number; code: string }[]>('errors')
    expect(new Set(errors.map(({ code }) => code))).toEqual(new Set(polling === 0 ? [] : ['streams-full']))
    expect(new Set(errors.map(({ index }) => index)).size).toBe(polling)
  },
)
