/**
 * TPC-C's NewOrder and Payment as a careful team would write them without Headrace. One statement covers all lines of an
 * order, and each transaction locks its most contended row last.
 */
import type { z } from 'zod'
import { type Execute, openPool, transaction } from '../baselines/postgres.ts'
import { accept, type Outcome, reject, serve } from '../baselines/serve.ts'
import { newOrderInput, paymentInput } from './inputs.ts'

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

const pool = openPool(process.env['BENCH_URL'] as string)

await serve({
  'tpcc.order': ({ body }) => transaction(pool, newOrder, newOrderInput.parse(body)),
  'tpcc.payment': ({ body }) => transaction(pool, payment, paymentInput.parse(body)),
})
