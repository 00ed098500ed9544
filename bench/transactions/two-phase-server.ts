/**
 * The server that a careful team would write without Headrace for an order across PostgreSQL and MariaDB: Fastify, a
 * pool for each database, and one distributed transaction for each request. It runs as a child process.
 *
 *   order.two-phases      Both databases prepare, the decision is written to PostgreSQL, and both databases commit.
 *   order.last-resource   Only MariaDB prepares. PostgreSQL then commits, and the order's row is the decision.
 *
 * Statements are prepared, and the two databases work in parallel wherever that is safe. The server stores no outcomes
 * and has no recovery, so it does less work than Headrace.
 */
import Fastify from 'fastify'
import { createPool, type PoolConnection, type ResultSetHeader } from 'mysql2/promise'
import pg from 'pg'
import type { z } from 'zod'
import { orderInput } from '../distance/inputs.ts'

const connectionsMax = 32

interface Transaction {
  readonly gid: string
  readonly shop: pg.PoolClient
  readonly bank: PoolConnection
}

type Order = z.infer<typeof orderInput> & { readonly id: string }

/**
 * Begins both branches, inserts the order and debits the wallet. Returns the total. The wallet is locked before the
 * product and not in parallel, because neither server could detect a deadlock that spans both servers.
 */
async function charge({ gid, shop, bank }: Transaction, { id, sku, buyer, quantity }: Order): Promise<number> {
  const insertOrder = async (): Promise<number> => {
    await shop.query('begin')
    const text = 'insert into orders select $1, sku, $3, $4, price from stock where sku = $2 on conflict do nothing returning price'
    const [inserted] = (await shop.query({ name: 'insert-order', text, values: [id, sku, buyer, quantity] })).rows
    if (inserted === undefined) throw new Error('repeated-or-unknown')
    return inserted.price * quantity
  }
  const [total] = await Promise.all([insertOrder(), bank.query(`xa start '${gid}'`)])
  const debit = 'update wallet set balance = balance - ? where buyer = ? and balance >= ?'
  const [{ affectedRows }] = await bank.execute<ResultSetHeader>(debit, [total, buyer, total])
  if (affectedRows === 0) throw new Error('insufficient-funds')
  return total
}

async function takeStock({ shop }: Transaction, { sku, quantity }: Order): Promise<void> {
  const text = 'update stock set remaining = remaining - $2 where sku = $1 and remaining >= $2'
  const { rowCount } = await shop.query({ name: 'take-stock', text, values: [sku, quantity] })
  if (rowCount === 0) throw new Error('sold-out')
}

async function prepareBank({ gid, bank }: Transaction): Promise<void> {
  await bank.query(`xa end '${gid}'`)
  await bank.query(`xa prepare '${gid}'`)
}

async function commitInTwoPhases(transaction: Transaction, order: Order): Promise<void> {
  const { gid, shop, bank } = transaction
  await Promise.all([prepareBank(transaction), takeStock(transaction, order).then(() => shop.query(`prepare transaction '${gid}'`))])
  await shop.query({ name: 'decide', text: 'insert into decision values ($1)', values: [gid] })
  await Promise.all([shop.query(`commit prepared '${gid}'`), bank.query(`xa commit '${gid}'`)])
}

async function commitWithLastResource(transaction: Transaction, order: Order): Promise<void> {
  const { gid, shop, bank } = transaction
  await Promise.all([prepareBank(transaction), takeStock(transaction, order)])
  await shop.query('commit')
  await bank.query(`xa commit '${gid}'`)
}

// Idle connections stay open, so that they keep their prepared statements while other contenders run.
const shops = new pg.Pool({ connectionString: process.env['BENCH_URL'], max: connectionsMax, idleTimeoutMillis: 0 })
const banks = createPool({ uri: process.env['BENCH_BANK_URL'] as string, connectionLimit: connectionsMax })
const server = Fastify()

// No order of the benchmark is rejected. An error response ends the benchmark, so the server needs no rollback.
function route(name: string, commit: (transaction: Transaction, order: Order) => Promise<void>): void {
  server.post(`/commands/${name}`, async ({ headers, body }) => {
    const order = { ...orderInput.parse(body), id: String(headers['idempotency-key']) }
    const [shop, bank] = [await shops.connect(), await banks.getConnection()]
    const transaction = { gid: Buffer.from(order.id).toString('base64url'), shop, bank }
    const total = await charge(transaction, order)
    await commit(transaction, order)
    shop.release()
    bank.release()
    return { id: order.id, status: 'committed', result: { total } }
  })
}

route('order.two-phases', commitInTwoPhases)
route('order.last-resource', commitWithLastResource)

process.once('disconnect', () => process.exit())
process.send?.({ url: await server.listen({ port: 0, host: '127.0.0.1' }) })
