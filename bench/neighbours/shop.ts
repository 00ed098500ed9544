/** A shop in which a legacy endpoint and a Headrace command lock the same rows in opposite order. */
import { setTimeout as sleep } from 'node:timers/promises'
import { accept, command, defineApp } from 'headrace'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { z } from 'zod'

export interface Shape {
  readonly form: 'fast' | 'plain'
  readonly products: number
  readonly customers: number
  /** The number of database connections of the legacy endpoint. `pauseMs` is how long the endpoint pauses between its two updates. */
  readonly connections: number
  readonly pauseMs: number
  /** The number of concurrent callers that submit the Headrace command. */
  readonly callers: number
  /**
   * The rows that the legacy endpoint locks. 'checkout' locks a product and then a customer. 'transfer' locks two
   * customers in random order.
   */
  readonly old: 'checkout' | 'transfer'
}

/** The results of either the legacy endpoint or the Headrace command in one round. */
export interface Side {
  commits: number
  /** The number of transactions that the database aborted because of a deadlock, or of commands that were refused or failed. */
  failures: number
  longestMs: number
}

const schema = `create table if not exists product (id int primary key, sold int not null);
  create table if not exists customer (id int primary key, bought int not null)`
const isPostgres = (url: string): boolean => url.startsWith('postgres')
const below = (count: number): number => Math.floor(Math.random() * count)

async function connect(url: string): Promise<{ query(text: string): Promise<unknown>; end(): Promise<void> }> {
  if (!isPostgres(url)) return createConnection(url)
  const client = new pg.Client(url)
  await client.connect()
  return client
}

function buyIn(form: Shape['form'], shop: ReturnType<typeof postgres<'shop'>>) {
  const input = z.object({ product: z.number(), customer: z.number() })
  const common = { input, key: ({ customer }: z.infer<typeof input>) => String(customer), databases: { shop } }
  if (form === 'plain')
    return command('buy', {
      ...common,
      async run({ input: { product, customer }, databases }) {
        await databases.shop.sql`update customer set bought = bought + 1 where id = ${customer}`
        await databases.shop.sql`update product set sold = sold + 1 where id = ${product}`
        return accept()
      },
    })
  return command('buy', {
    ...common,
    async load(orders, databases) {
      await databases.shop.selectIn('customer', 'id', [...new Set(orders.map((order) => order.input.customer))])
      await databases.shop.selectIn('product', 'id', [...new Set(orders.map((order) => order.input.product))])
    },
    decide: () => accept(),
    async save(_state, orders, databases) {
      const customers = orders.map((order) => ({ id: order.input.customer, bought: 1 }))
      const products = orders.map((order) => ({ id: order.input.product, sold: 1 }))
      await databases.shop.addMany('customer', 'id', customers)
      await databases.shop.addMany('product', 'id', products)
    },
  })
}

/**
 * Runs one loop for each element of `lanes`, concurrently, for `ms` milliseconds. Each loop repeatedly calls the
 * function `one`, which returns true if its transaction committed.
 */
async function load<Lane>(lanes: readonly Lane[], ms: number, one: (lane: Lane) => Promise<boolean>): Promise<Side> {
  const side: Side = { commits: 0, failures: 0, longestMs: 0 }
  const until = performance.now() + ms
  const run = async (lane: Lane): Promise<void> => {
    for (let from = performance.now(); from < until; from = performance.now()) {
      const isCommitted = await one(lane)
      // Commits after the deadline are not counted, because they no longer competed for the rows.
      if (!isCommitted) side.failures += 1
      else if (performance.now() <= until) side.commits += 1
      side.longestMs = Math.max(side.longestMs, performance.now() - from)
    }
  }
  await Promise.all(lanes.map(run))
  return side
}

/** Creates the shop's tables and starts the app. `url` must point to an empty PostgreSQL or MariaDB database. */
export async function openShop(url: string, dataDir: string, shape: Shape) {
  const shop = (isPostgres(url) ? postgres : mysql)('shop', { url, schema })
  const participant = await shop.connect()
  await participant.migrate()
  await participant.close()
  const clients = await Promise.all(Array.from({ length: shape.connections }, () => connect(url)))
  const rows = (count: number): string => Array.from({ length: count }, (_, id) => `(${id}, 0)`).join()
  await clients[0]?.query(`insert into product values ${rows(shape.products)}`)
  await clients[0]?.query(`insert into customer values ${rows(shape.customers)}`)
  const buy = buyIn(shape.form, shop)
  const app = defineApp({ name: 'shop', commands: [buy], dataDir })
  await app.start()

  const toCustomer = (): string => `update customer set bought = bought + 1 where id = ${below(shape.customers)}`
  const toProduct = (): string => `update product set sold = sold + 1 where id = ${below(shape.products)}`
  return {
    old: (ms: number) =>
      load(clients, ms, async (client) => {
        try {
          await client.query('begin')
          await client.query(shape.old === 'checkout' ? toProduct() : toCustomer())
          await sleep(shape.pauseMs)
          await client.query(toCustomer())
          await client.query('commit')
          return true
        } catch {
          await client.query('rollback')
          return false
        }
      }),
    moved: (ms: number) =>
      load(Array.from({ length: shape.callers }), ms, () =>
        app.submit(buy, { product: below(shape.products), customer: below(shape.customers) }).then(
          ({ status }) => status === 'committed',
          () => false,
        ),
      ),
    async close() {
      await app.stop()
      await Promise.all(clients.map((client) => client.end()))
    },
  }
}
