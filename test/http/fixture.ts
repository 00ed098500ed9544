/**
 * The shop app that the HTTP tests use. It runs on real SQLite files in a temporary folder, and is served on a free
 * port of the loopback address.
 */
import { z } from 'zod'
import { sqlite } from '../../src/entries/sqlite.ts'
import {
  type App,
  type AppOptions,
  accept,
  command,
  defineApp,
  type IdentifyOptions,
  query,
  type Rates,
  reject,
} from '../../src/entries/index.ts'
import type { CreateServerOptions, RunningServer } from '../../src/edge/index.ts'
import { freePort } from '../../src/std/net/free-port.ts'
import { afterTest, Gates, temporaryFolder } from '../support/apps.ts'
import { serve } from '../../src/edge/server/serve.ts'

const stockSchema = `create table if not exists stock (sku text primary key, left integer not null check (left >= 0));
create table if not exists sale (sku text not null, id text not null, number integer not null, primary key (sku, id));`

export type ShopOptions = AppOptions & { readonly gates?: Gates; readonly rates?: Rates; readonly identify?: IdentifyOptions }

export function shop(options: ShopOptions): App {
  const { gates = new Gates(), ...limits } = options
  const stock = sqlite('stock', { schema: stockSchema })
  const buy = command('stock.buy', {
    summary: 'Buys one piece',
    input: z.object({ sku: z.string().min(1).max(64), quantity: z.int().min(1).max(5).default(1) }),
    key: ({ sku }) => sku,
    databases: { stock },
    load: async (batch, db) =>
      new Map(
        (await db.stock.selectIn('stock', 'sku', [...new Set(batch.map(({ input }) => input.sku))])).map((row) => [
          String(row['sku']),
          Number(row['left']),
        ]),
      ),
    decide: (left, { sku, quantity }) => {
      const now = left.get(sku)
      if (now === undefined) return reject('sku-unknown', `There is no ${sku}.`)
      if (now < quantity) return reject('sold-out')
      left.set(sku, now - quantity)
      return accept({ left: now - quantity })
    },
    save: async (left, accepted, db) => {
      const touched = new Set(accepted.map(({ input }) => input.sku))
      await db.stock.updateMany(
        'stock',
        'sku',
        [...touched].map((sku) => ({ sku, left: left.get(sku) ?? 0 })),
      )
      await db.stock.insertMany(
        'sale',
        accepted.map(({ id, input, position }) => ({ sku: input.sku, id, number: position })),
      )
    },
  })
  const fill = command('stock.fill', {
    input: z.object({ sku: z.string(), left: z.int() }),
    key: ({ sku }) => sku,
    databases: { stock },
    run: async ({ input, databases }) => {
      await databases.stock.upsertMany('stock', 'sku', [input])
      return accept()
    },
  })
  const pass = command('gate.pass', {
    input: z.object({ gate: z.string() }),
    key: ({ gate }) => gate,
    databases: { stock },
    timeoutMs: 60_000,
    run: async ({ input }) => {
      await gates.pass(input.gate)
      return accept({ passed: input.gate })
    },
  })
  const boom = command('boom.now', {
    input: z.object({ secret: z.string() }),
    key: ({ secret }) => secret,
    databases: { stock },
    retries: 0,
    run: ({ input }) => {
      throw new Error(`the ${input.secret} is out`)
    },
  })
  const echo = command('echo.any', { input: z.unknown(), key: () => 'echo', run: ({ input }) => accept(input) })
  const jam = command('echo.jam', {
    input: z.unknown(),
    key: () => 'echo',
    retries: 0,
    onDeadLetter: 'block',
    run: () => {
      throw new Error('jammed')
    },
  })
  const left = query('stock.left', {
    input: z.object({ sku: z.string(), least: z.coerce.number().optional() }),
    databases: { stock },
    load: async ({ sku }, db) => (await db.stock.selectIn('stock', 'sku', [sku]))[0]?.['left'] ?? null,
  })
  const many = query('stock.many', { input: z.object({ sku: z.array(z.string()) }), load: ({ sku }) => sku.length })
  const broken = query('query.broken', {
    input: z.object({}),
    load: () => {
      throw new Error('password=hunter2')
    },
  })
  return defineApp({ name: 'shop', commands: [buy, fill, pass, boom, echo, jam], queries: [left, many, broken], ...limits })
}

export interface Shop {
  readonly app: App
  readonly server: RunningServer
  readonly url: string
  readonly gates: Gates
}

export async function startShop({
  app: appOptions = {},
  server: serverOptions = {},
}: {
  readonly app?: ShopOptions
  readonly server?: CreateServerOptions
} = {}): Promise<Shop> {
  const gates = new Gates()
  const app = shop({ dataDir: temporaryFolder(), gates, ...appOptions })
  const server = await serve(app, { port: await freePort(), logLevel: 'silent', statusTimeoutMs: 30_000, ...serverOptions })
  afterTest(() => server.close())
  return { app, server, url: server.url, gates }
}

/**
 * Blocks the key of `echo.any` with a dead letter until the returned function is called. Commands that are sent in the
 * meantime are stored, but get no outcome.
 */
export async function blockEcho({ url, app }: Pick<Shop, 'url' | 'app'>): Promise<() => Promise<void>> {
  const { json } = await post(`${url}/commands/echo.jam`, 1, { 'idempotency-key': 'jam' })
  return () => app.deadLetters.drop(Number(json['position']))
}

export interface TestResponse {
  readonly status: number
  readonly headers: Headers
  readonly text: string
  readonly json: Record<string, unknown>
}

export async function call(url: string, init: RequestInit = {}): Promise<TestResponse> {
  const response = await fetch(url, init)
  const text = await response.text()
  let json: Record<string, unknown> = {}
  if (response.headers.get('content-type')?.includes('json') === true && text !== '' && !text.includes('\n{'))
    json = JSON.parse(text) as Record<string, unknown>
  return { status: response.status, headers: response.headers, text, json }
}

export function post(url: string, body: unknown, headers: Record<string, string> = {}): Promise<TestResponse> {
  return call(url, {
    method: 'POST',
    headers: { 'content-type': 'application/json', ...headers },
    body: typeof body === 'string' ? body : JSON.stringify(body),
  })
}
