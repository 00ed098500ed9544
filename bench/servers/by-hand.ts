/**
 * The baseline that a user would write on PostgreSQL without Headrace: a Fastify server with one transaction per
 * request, over 20 connections. Orders use the plain driver, and transfers use Drizzle. A primary key rejects duplicate
 * ids. Rows are always locked in the same order.
 *
 * An order uses prepared statements and takes four round trips, as it does in the Headrace shop app. Its reads are sent
 * together, and so are its writes. With the argument `plain`, each statement is parsed and awaited separately.
 */
import { eq, inArray, sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { integer, pgTable, text } from 'drizzle-orm/pg-core'
import { fastify } from 'fastify'
import pg from 'pg'
import { price } from '../embedded/shop.ts'

type Statement = readonly [name: string, text: string, values: unknown[]]

const isPlain = process.argv[3] === 'plain'
const pool = new pg.Pool({ connectionString: process.argv[2] as string, max: 20, pipeline: !isPlain })

async function send(client: pg.PoolClient, ...statements: readonly Statement[]): Promise<pg.QueryResult[]> {
  if (!isPlain) return Promise.all(statements.map(([name, text, values]) => client.query({ name, text, values })))
  const results: pg.QueryResult[] = []
  for (const [, text, values] of statements) results.push(await client.query(text, values))
  return results
}

const server = fastify()
server.post('/commands/order.buy', async (request, reply) => {
  const id = request.headers['idempotency-key'] as string
  const { sku, buyer, quantity } = request.body as { readonly sku: string; readonly buyer: string; readonly quantity: number }
  const body = JSON.stringify({ id, command: 'order.buy', status: 'committed', result: { order: id } })
  const client = await pool.connect()
  try {
    await client.query('begin')
    const [stock, wallet] = await send(
      client,
      ['stock', 'select remaining from stock where sku = $1 for update', [sku]],
      ['wallet', 'select balance from wallet where buyer = $1 for update', [buyer]],
    )
    if (stock?.rows[0].remaining < quantity || wallet?.rows[0].balance < quantity * price) throw new Error('the floor expects plenty')
    await send(
      client,
      ['take', 'update stock set remaining = remaining - $1 where sku = $2', [quantity, sku]],
      ['pay', 'update wallet set balance = balance - $1 where buyer = $2', [quantity * price, buyer]],
      ['order', 'insert into orders (id, sku, buyer, quantity) values ($1, $2, $3, $4)', [id, sku, buyer, quantity]],
      ['outcome', 'insert into outcome values ($1, $2)', [id, body]],
    )
    await client.query('commit')
  } catch (error) {
    await client.query('rollback')
    throw error
  } finally {
    client.release()
  }
  return reply.type('application/json').send(body)
})

const accounts = pgTable('account', { number: integer().primaryKey(), balance: integer().notNull() })
const outcomes = pgTable('outcome', { id: text().primaryKey(), body: text().notNull() })
const db = drizzle(pool)
server.post('/commands/money.transfer', async (request, reply) => {
  const id = request.headers['idempotency-key'] as string
  const { from, to, amount } = request.body as { readonly from: number; readonly to: number; readonly amount: number }
  const body = JSON.stringify({ id, command: 'money.transfer', status: 'committed', result: {} })
  await db.transaction(async (transaction) => {
    const rows = await transaction
      .select()
      .from(accounts)
      .where(inArray(accounts.number, [from, to]))
      .orderBy(accounts.number)
      .for('update')
    if ((rows.find(({ number }) => number === from)?.balance ?? 0) < amount) throw new Error('the floor expects plenty')
    await transaction
      .update(accounts)
      .set({ balance: sql`${accounts.balance} - ${amount}` })
      .where(eq(accounts.number, from))
    await transaction
      .update(accounts)
      .set({ balance: sql`${accounts.balance} + ${amount}` })
      .where(eq(accounts.number, to))
    await transaction.insert(outcomes).values({ id, body })
  })
  return reply.type('application/json').send(body)
})
const url = await server.listen({ host: '127.0.0.1', port: 0 })
process.on('SIGTERM', () => process.exit(0))
process.send?.({ url })
