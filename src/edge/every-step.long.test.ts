/**
 * Closes the HTTP server at each step of a request. Every response that a client receives must be correct, and the
 * server must release all of its resources.
 */
import { request } from 'node:http'
import { fastify as createFastify } from 'fastify'
import { expect, test } from 'vitest'
import { shop } from '../../test/http/fixture.ts'
import { afterTest, temporaryFolder } from '../../test/support/apps.ts'
import type { App } from '../process/app-contract.ts'
import { pause } from '../std/async/backoff.ts'
import { injectAtEveryStep, type Scenario } from '../../test/support/every-step.ts'
import { headrace } from './plugin.ts'
import { serve } from './server/serve.ts'

interface TestServer {
  readonly url: string
  close(): Promise<unknown>
}

const servers: Record<string, (app: App) => Promise<TestServer>> = {
  'serve': (app) => serve(app, { port: 0, logLevel: 'silent' }),
  'the plugin': async (app) => {
    await app.start()
    const server = createFastify()
    await server.register(headrace, { app })
    return { url: await server.listen({ host: '127.0.0.1', port: 0 }), close: () => server.close().then(() => app.stop()) }
  },
}

class NoResponseError extends Error {}

/** Sends a request over a new connection. Resolves to the response body if the status is below 400, and rejects otherwise. */
function send(url: string, headers: Record<string, string> = {}, body?: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const fail = (cause: unknown): void => reject(new NoResponseError('no answer', { cause }))
    request(url, { agent: false, method: body === undefined ? 'GET' : 'POST', headers }, (response) => {
      let text = ''
      response.on('data', (piece) => (text += piece)).on('error', reject)
      response.on('end', () => {
        if (Number(response.statusCode) < 400) resolve(text)
        else reject(response.statusCode === 503 ? new NoResponseError(text) : new Error(text))
      })
    })
      .on('error', fail)
      .end(body)
  })
}

const json = { 'content-type': 'application/json', 'idempotency-key': 'a' }
const calls: Record<string, (url: string) => Promise<string>> = {
  'a command': (url) => send(`${url}/commands/echo.any`, json, '1'),
  'a query': (url) => send(`${url}/queries/stock.left?sku=a`),
  'a bulk request': (url) => send(`${url}/commands/echo.any`, { 'content-type': 'application/x-ndjson' }, '{"id":"a","input":1}\n'),
  'an event stream': async (url) => {
    await send(`${url}/commands/echo.any`, { ...json, prefer: 'respond-async' }, '1')
    return send(`${url}/outcomes/echo.any/a`, { accept: 'text/event-stream' })
  },
}

function sceneOf(open: (app: App) => Promise<TestServer>, call: (url: string) => Promise<string>): Scenario {
  return {
    mayThrow: (error) => error instanceof NoResponseError,
    async open() {
      const dataDir = temporaryFolder()
      // The stop timeout is so long that the test fails if `close()` waits for that timeout.
      const app = shop({ dataDir, stopTimeoutMs: 120_000 })
      const { url, close } = await open(app)
      return {
        call: () => call(url),
        close,
        async check(ending) {
          expect((await app.status()).state).toBe('stopped')
          if (ending.status === 'rejected' || !/"status":"(?:committed|pending)"/.test(String(ending.value))) return
          const next = shop({ dataDir })
          await next.start()
          const { state } = await next.link.outcome({ command: 'echo.any', tenant: 'default', id: 'a' })
          await next.stop()
          expect(state).not.toBe('unknown')
        },
      }
    },
  }
}

const cases = Object.entries(servers).flatMap(([serverName, open]) =>
  Object.entries(calls).map(([name, call]) => ({ serverName, name, open, call })),
)

test.for(cases)('$serverName can be closed at every step of $name', { timeout: 600_000 }, async ({ open, call }) => {
  expect(await injectAtEveryStep('close', sceneOf(open, call))).toBeGreaterThan(0)
})

test('close() finishes even if a Fastify close hook never does', async () => {
  const app = shop({ dataDir: temporaryFolder(), stopTimeoutMs: 200 })
  const over = new AbortController()
  afterTest(() => over.abort())
  const hang = (): Promise<void> => pause(600_000, over.signal)
  const { url, close } = await serve(app, {
    port: 0,
    logLevel: 'silent',
    register: (fastify) => fastify.addHook('preClose', hang).addHook('onClose', hang),
  })
  await close()
  expect((await app.status()).state).toBe('stopped')
  await expect(send(`${url}/livez`)).rejects.toBeInstanceOf(NoResponseError)
})
