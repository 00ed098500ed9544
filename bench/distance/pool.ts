/**
 * The server that a careful team would write without Headrace: Fastify, a pool of connections, and one transaction for each request.
 * It runs as a child process, and its argument is the URL of the database.
 *
 * Statements are prepared, one statement covers all lines of an order, and each transaction locks its most contended row last.
 * The server stores no outcomes, and only the shop's order recognises a repeated request, so it does less work than Headrace.
 */
import Fastify from 'fastify'
import pg from 'pg'
import type { z } from 'zod'
import { newOrderInput, orderInput, paymentInput } from './inputs.ts'

const connectionsMax = 32

type Outcome = { readonly status: 'committed'; readonly result: unknown } | { readonly status: 'rejected'; readonly code: string }
type Execute = (name: string, text: string, values: unknown[]) => Promise<pg.QueryResultRow[]>

const accept = (result: unknown): Outcome => ({ status: 'committed', result })
const reject = (code: string): Outcome => ({ status: 'rejected', code })

async function order(execute: Execute, { sku, buyer, quantity }: z.infer<typeof orderInput>, id: string): Promise<Outcome> {
  const [inserted] = await execute(
    'insert-order',
    'insert into orders select $1, sku, $3, $4, price from stock where sku = $2 on conflict do nothing returning price',
    [id, sku, buyer, quantity],
  )
  if (inserted === undefined) return reject('repeated-or-unknown')
  const total = inserted.price * quantity
  const [wallet] = await execute(
    'debit-wallet',
    'update wallet set balance = balance - $2 where buyer = $1 and balance >= $2 returning balance',
    [buyer, total],
  )
  if (wallet === undefined) return reject('insufficient-funds')
  const [item] = await execute(
    'take-stock',
    'update stock set remaining = remaining - $2 where sku = $1 and remaining >= $2 returning remaining',
    [sku, quantity],
  )
  return item === undefined ? reject('sold-out') : accept({ total })
}

async function newOrder(execute: Execute, { warehouse, district, customer, lines }: z.infer<typeof newOrderInput>): Promise<Outcome> {
  const [rates] = await execute(
    'read-rates',
    'select discount, tax from customer join warehouse using (w_id) where w_id = $1 and d_id = $2 and c_id = $3',
    [warehouse, district, customer],
  )
  if (rates === undefined) return reject('customer-unknown')
  // Locking the stock rows in the order of their item ids prevents deadlocks.
  const taken = await execute(
    `take-stock-${district}`,
    `with line as (
       select i_id, ordered.quantity, number, price
       from unnest($2::integer[], $3::integer[]) with ordinality as ordered (i_id, quantity, number)
         join item using (i_id) join stock using (i_id)
       where w_id = $1 order by i_id for no key update of stock)
     update stock set
       quantity = stock.quantity - line.quantity + case when stock.quantity - line.quantity >= 10 then 0 else 91 end,
       ytd = ytd + line.quantity, order_count = order_count + 1
     from line where w_id = $1 and stock.i_id = line.i_id
     returning number, line.i_id, line.quantity, line.quantity * price as amount, dist_${district} as dist_info`,
    [warehouse, lines.map(({ item }) => item), lines.map(({ quantity }) => quantity)],
  )
  if (taken.length < lines.length) return reject('item-unknown')
  // The inserts need the district's next order number. With one statement, the district is locked for only one round trip.
  const columns = ['number', 'i_id', 'quantity', 'amount', 'dist_info'].map((column) => taken.map((line) => line[column]))
  const [placed] = await execute(
    'place-order',
    `with numbered as (
       update district set next_o_id = next_o_id + 1 where w_id = $1 and d_id = $2 returning w_id, d_id, next_o_id - 1 as o_id, tax),
     inserted_order as (insert into orders select w_id, d_id, o_id, $3, $4 from numbered),
     inserted_new_order as (insert into new_order select w_id, d_id, o_id from numbered),
     inserted_lines as (
       insert into order_line select w_id, d_id, o_id, line.*
       from numbered, unnest($5::integer[], $6::integer[], $7::integer[], $8::numeric[], $9::text[]) as line)
     select o_id, tax from numbered`,
    [warehouse, district, customer, lines.length, ...columns],
  )
  const amount = taken.reduce((sum, line) => sum + Number(line.amount), 0)
  const factor = (1 - Number(rates.discount)) * (1 + Number(rates.tax) + Number(placed?.tax))
  return accept({ order: placed?.o_id, total: (amount * factor).toFixed(2) })
}

const middleCustomerByName = `(
  select (array_agg(c_id order by first_name))[(count(*) + 1) / 2] from customer where w_id = $1 and d_id = $2 and last_name = $3)`

async function payment(execute: Execute, { warehouse, district, customer, cents }: z.infer<typeof paymentInput>): Promise<Outcome> {
  const amount = (cents / 100).toFixed(2)
  const isName = typeof customer === 'string'
  const [payer] = await execute(
    isName ? 'charge-by-name' : 'charge-by-number',
    `update customer set
       balance = balance - $4, ytd_payment = ytd_payment + $4, payment_count = payment_count + 1,
       data = case credit when 'BC' then left(concat_ws(' ', c_id, d_id, w_id, $4, data), 500) else data end
     where w_id = $1 and d_id = $2 and c_id = ${isName ? middleCustomerByName : '$3'} returning c_id, balance`,
    [warehouse, district, customer, amount],
  )
  if (payer === undefined) return reject('customer-unknown')
  await execute(
    'insert-history',
    `insert into history select w_id, d_id, $3, $4, warehouse.name || '    ' || district.name
     from warehouse join district using (w_id) where w_id = $1 and d_id = $2`,
    [warehouse, district, payer.c_id, amount],
  )
  // The warehouse is locked before the district. Otherwise the payments that wait for the warehouse would block every district's orders.
  await execute(
    'add-payment',
    `with paid as (update warehouse set ytd = ytd + $3 where w_id = $1 returning w_id)
     update district set ytd = ytd + $3 where w_id = (select w_id from paid) and d_id = $2`,
    [warehouse, district, amount],
  )
  return accept({ customer: payer.c_id, balance: payer.balance })
}

// Idle connections stay open, so that they keep their prepared statements while other contenders run.
const pool = new pg.Pool({ connectionString: process.argv[2], max: connectionsMax, idleTimeoutMillis: 0 })
const server = Fastify()

function route<Input>(
  name: string,
  schema: z.ZodType<Input>,
  handle: (execute: Execute, input: Input, id: string) => Promise<Outcome>,
): void {
  server.post(`/commands/${name}`, async ({ headers, body }) => {
    const id = String(headers['idempotency-key'])
    const input = schema.parse(body)
    const client = await pool.connect()
    try {
      await client.query('begin')
      const outcome = await handle(async (name, text, values) => (await client.query({ name, text, values })).rows, input, id)
      await client.query(outcome.status === 'committed' ? 'commit' : 'rollback')
      return { id, ...outcome }
    } catch (error) {
      await client.query('rollback')
      throw error
    } finally {
      client.release()
    }
  })
}

route('order.pool', orderInput, order)
route('tpcc.order', newOrderInput, newOrder)
route('tpcc.payment', paymentInput, payment)

process.once('disconnect', () => process.exit())
// The listen backlog is the same as Headrace's, so that a crowd waits equally long for its connections.
process.send?.({ url: await server.listen({ port: 0, host: '127.0.0.1', backlog: 16_384 }) })
