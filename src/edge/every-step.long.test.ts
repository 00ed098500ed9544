/** A server that is closed at each step of a request: who is answered has the truth, and nothing of the server stays. */
import { request } from 'node:http'
import { fastify as createFastify } from 'fastify'
import { expect, test } from 'vitest'
import { shop } from '../../test/http/fixture.ts'
import { afterTest, temporaryFolder } from '../../test/support/apps.ts'
import { sampled } from '../../test/support/sample.ts'
import type { App } from '../app/contract.ts'
import { pause } from '../std/async/backoff.ts'
import { atEveryStep, type Scene } from '../../test/support/every-step.ts'
import { headrace } from './plugin.ts'
import { serve, serveShort } from './server/serve.ts'

interface Door {
  readonly url: string
  close(): Promise<unknown>
}

const doors: Record<string, (app: App) => Promise<Door>> = {
  'serve': (app) => serve(app, { port: 0, logLevel: 'silent' }),
  'the short way': (app) => serveShort(app, { port: 0, logLevel: 'silent' }),
  'the plugin': async (app) => {
    await app.start()
    const server = createFastify()
    await server.register(headrace, { app })
    return { url: await server.listen({ host: '127.0.0.1', port: 0 }), close: () => server.close().then(() => app.stop()) }
  },
}

class Unanswered extends Error {}

/** The text of an answer below 400, over a connection of its own. */
function ask(url: string, headers: Record<string, string> = {}, body?: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const fail = (cause: unknown): void => reject(new Unanswered('no answer', { cause }))
    request(url, { agent: false, method: body === undefined ? 'GET' : 'POST', headers }, (answer) => {
      let text = ''
      answer.on('data', (piece) => (text += piece)).on('error', reject)
      answer.on('end', () => {
        if (Number(answer.statusCode) < 400) resolve(text)
        else reject(answer.statusCode === 503 ? new Unanswered(text) : new Error(text))
      })
    })
      .on('error', fail)
      .end(body)
  })
}

const json = { 'content-type': 'application/json', 'idempotency-key': 'a' }
const calls: Record<string, (url: string) => Promise<string>> = {
  'a command': (url) => ask(`${url}/commands/echo.any`, json, '1'),
  'a query': (url) => ask(`${url}/queries/stock.left?sku=a`),
  'a bulk request': (url) => ask(`${url}/commands/echo.any`, { 'content-type': 'application/x-ndjson' }, '{"id":"a","input":1}\n'),
  'an event stream': async (url) => {
    await ask(`${url}/commands/echo.any`, { ...json, prefer: 'respond-async' }, '1')
    return ask(`${url}/outcomes/echo.any/a`, { accept: 'text/event-stream' })
  },
}

function sceneOf(open: (app: App) => Promise<Door>, call: (url: string) => Promise<string>): Scene {
  return {
    mayThrow: (error) => error instanceof Unanswered,
    async open() {
      const dataDir = temporaryFolder()
      // A close that waits for its time limit does not end in time.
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

const cases = Object.entries(doors).flatMap(([door, open]) => Object.entries(calls).map(([name, call]) => ({ door, name, open, call })))

test.for(sampled(cases, 2))('$door is closed at every step of $name', { timeout: 600_000 }, async ({ open, call }) => {
  expect(await atEveryStep('close', sceneOf(open, call))).toBeGreaterThan(0)
})

test('close() ends beside a hook that never does', async () => {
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
  await expect(ask(`${url}/livez`)).rejects.toBeInstanceOf(Unanswered)
})
