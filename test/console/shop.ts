/** A shop inside a user's Fastify server, with one problem of each common kind. The browser tests and the screenshots use it. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import Fastify from 'fastify'
import { z } from 'zod'
import { type HeadraceOptions, headrace } from '../../src/edge/index.ts'
import { sqlite, sqliteQueue, sqliteSagaLog } from '../../src/entries/sqlite.ts'
import { accept, command, defineApp, followUp, query, reject, table } from '../../src/entries/index.ts'
import { createQueue } from '../../src/components/queue/index.ts'
import { createOrchestrator, defineSaga } from '../../src/components/transaction/index.ts'

export const skus = ['sneaker-red-42', 'sneaker-red-43', 'hoodie-black-m', 'cap-navy', 'socks-3-pack', 'tote-bag']

/** While `outage.isOn` is true, everything fails that depends on another system. */
function defineShop(outage: { isOn: boolean }) {
  const failDuringOutage = (message: string): void => {
    if (outage.isOn) throw new Error(message)
  }
  const db = sqlite('shop', { schema: 'create table if not exists sale (sku text primary key not null, units integer not null)' })
  const sales = table<{ sku: string; units: number }>(db, 'sale').key('sku')
  const byOrder = { input: z.object({ order: z.string() }), key: ({ order }: { order: string }) => order, tables: { sales } }

  const expire = command('order.expire', { ...byOrder, internal: true, run: () => accept() })
  const charge = command('payment.charge', {
    ...byOrder,
    internal: true,
    performOptions: { attempts: 3, retryBaseMs: 20, retryMaxMs: 40 },
    async perform({ input }) {
      await sleep(30)
      if (input.order.endsWith('7')) failDuringOutage('The payment provider responded with 503: acquirer maintenance.')
    },
    run: () => accept(),
  })
  const pay = command('order.pay', {
    ...byOrder,
    run: ({ input }) =>
      accept(null, { send: [followUp(charge, input), followUp(expire, input, { afterMs: 1_800_000, name: `expire:${input.order}` })] }),
  })
  const buy = command('order.buy', {
    summary: 'Buy some units of an item.',
    input: z.object({
      sku: z.string().meta({ examples: [skus[0]] }),
      quantity: z.int().min(1),
      shipping: z.enum(['standard', 'express']),
      note: z.string().optional().describe('Printed on the delivery slip.'),
    }),
    key: ({ sku }) => sku,
    invalidates: ({ sku }) => [sku],
    tables: { sales },
    run({ input: { sku, quantity }, tables: { sales } }) {
      if (quantity > 5) return reject('limit-reached', 'A customer may buy at most 5 units.')
      sales.upsert({ sku, units: quantity }, { add: ['units'] })
      return accept({ sku, quantity })
    },
  })
  const refund = command('wallet.refund', {
    input: z.object({ wallet: z.string(), cents: z.int() }),
    key: ({ wallet }) => wallet,
    tables: { sales },
    onDeadLetter: 'block',
    retries: 1,
    run() {
      failDuringOutage('There is no exchange rate for CHF.')
      return accept()
    },
  })
  const restock = command('stock.restock', {
    input: z.object({ sku: z.string() }),
    key: ({ sku }) => sku,
    tables: { sales },
    retries: 100,
    run() {
      failDuringOutage('The supplier is unknown.')
      return accept()
    },
  })
  const nightly = (name: string) =>
    command(name, { input: z.object({}), key: () => name, internal: true, tables: { sales }, run: () => accept() })
  const [report, sync] = [nightly('sales.report'), nightly('stock.sync')]
  const sold = query('stock.sold', {
    input: z.object({ sku: z.string() }),
    key: ({ sku }) => sku,
    tables: { sales },
    load: async ({ sku }, { sales }) => ({ units: (await sales.get(sku))?.units ?? 0 }),
  })
  const app = defineApp({
    name: 'shop',
    commands: [buy, pay, refund, restock, charge, expire, report, sync],
    queries: [sold],
    schedules: {
      'nightly-report': { cron: '0 3 * * *', command: report, input: {} },
      'warehouse-sync': { cron: '30 */2 * * *', command: sync, input: {} },
    },
    retryBaseMs: 20,
    nodeName: 'web-1',
  })
  return { app, buy, pay, refund, restock, sold, failDuringOutage }
}

export type Shop = Awaited<ReturnType<typeof startShop>>

export async function startShop(options: Omit<HeadraceOptions, 'app'> = {}) {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-console-'))
  const outage = { isOn: true }
  const { app, failDuringOutage, ...defined } = defineShop(outage)
  const server = Fastify({ forceCloseConnections: true })
  let paused = Promise.resolve()
  server.addHook('onRequest', () => paused)
  await server.register(headrace, { app, ...options })
  await app.start({ dataDir: folder })
  const url = (await server.listen({ port: 0, host: '127.0.0.1' })) + (options.prefix ?? '')

  const queue = createQueue({ engine: sqliteQueue({ file: join(folder, 'queue.sqlite') }) })
  const steps = { final: true, retriesMax: 0, do: async () => failDuringOutage('The carrier responded with 502.') } as const
  const shipment = defineSaga('shipment', { input: z.object({}), steps: (saga) => saga.step('book-carrier', steps) })
  const sagas = createOrchestrator({ deployment: 'shop', log: sqliteSagaLog({ file: join(folder, 'sagas.sqlite') }), runs: [shipment] })

  /** Causes three dead letters, of which one blocks its key, a dead message and a parked saga. */
  async function causeProblems(): Promise<void> {
    for (const order of ['A-1047', 'A-1057']) await app.submit(defined.pay, { order }, { id: `pay-${order}` })
    await app.submit(defined.refund, { wallet: 'wallet-ann', cents: 4_990 }, { id: 'refund-2210' }).catch(() => {})
    const receipts = await queue.declare('receipts', { partitions: 1 })
    await queue.producer.publish('receipts', { to: 'ann@example.com', order: 'A-1031' }, { id: 'receipt-A-1031' })
    await queue.consumer.run('receipts', () => failDuringOutage('SMTP: 421 service not available.'), { retries: 0 })
    await (await sagas.start(shipment, 'shipment-A-1029', {})).wait()
    while ((await receipts.deadLetters()).length < 1 || (await app.deadLetters.list()).length < 3) await sleep(20)
  }

  /** Holds back all requests until the returned function is called. */
  function pause(): () => void {
    const resumed = Promise.withResolvers<void>()
    paused = resumed.promise
    return () => resumed.resolve()
  }

  async function close(): Promise<void> {
    await Promise.all([sagas.close(), queue.close(), server.close()])
    await app.stop()
    rmSync(folder, { recursive: true, force: true })
  }
  return { app, server, url, outage, causeProblems, pause, close, ...defined }
}
