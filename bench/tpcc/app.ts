/**
 * Implements TPC-C's NewOrder and Payment transactions as commands with `tables`, on the PostgreSQL database at
 * BENCH_URL. Decimal columns are represented as strings.
 */
import { accept, command, defineApp, reject, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { newOrderInput, paymentInput } from './inputs.ts'

type Warehouse = { w_id: number; name: string; tax: string; ytd: string }
type District = Warehouse & { d_id: number; next_o_id: number }
type CustomerKey = { w_id: number; d_id: number; c_id: number }
type Customer = CustomerKey & {
  first_name: string
  last_name: string
  credit: string
  discount: string
  balance: string
  ytd_payment: string
  payment_count: number
  data: string
}
type Item = { i_id: number; price: string }
type Stock = { w_id: number; i_id: number; quantity: number; ytd: number; order_count: number; [info: `dist_${number}`]: string }
type OrderKey = { w_id: number; d_id: number; o_id: number }
type Order = OrderKey & { c_id: number; line_count: number }
type OrderLine = OrderKey & { number: number; i_id: number; quantity: number; amount: string; dist_info: string }
type History = CustomerKey & { amount: string; data: string }

const tpcc = postgres('tpcc', { url: process.env['BENCH_URL'] as string })

const warehouses = table<Warehouse>(tpcc, 'warehouse').key('w_id')
const districts = table<District>(tpcc, 'district').key('w_id', 'd_id')
const customers = table<Customer>(tpcc, 'customer').key('w_id', 'd_id', 'c_id')
const items = table<Item>(tpcc, 'item', { readOnly: true }).key('i_id')
const stock = table<Stock>(tpcc, 'stock').key('w_id', 'i_id')
const orders = table<Order>(tpcc, 'orders')
const newOrders = table<OrderKey>(tpcc, 'new_order')
const orderLines = table<OrderLine>(tpcc, 'order_line')
const history = table<History>(tpcc, 'history')

const toCents = (decimal: string): number => Math.round(Number(decimal) * 100)
const toDecimal = (cents: number): string => (cents / 100).toFixed(2)

const newOrder = command('tpcc.order', {
  input: newOrderInput,
  key: ({ warehouse, district }) => `${warehouse}/${district}`,
  tables: { warehouses, districts, customers, items, stock, orders, newOrders, orderLines },
  async run({ input: { warehouse: w_id, district: d_id, customer: c_id, lines }, tables }) {
    const [warehouse, district, customer, lineItems, lineStock] = await Promise.all([
      tables.warehouses.get(w_id),
      tables.districts.get({ w_id, d_id }),
      tables.customers.get({ w_id, d_id, c_id }),
      Promise.all(lines.map(({ item }) => tables.items.get(item))),
      Promise.all(lines.map(({ item }) => tables.stock.get({ w_id, i_id: item }))),
    ])
    if (warehouse === null || district === null || customer === null) return reject('customer-unknown')
    const o_id = district.next_o_id
    tables.districts.update({ w_id, d_id }, { next_o_id: o_id + 1 })
    tables.orders.insert({ w_id, d_id, o_id, c_id, line_count: lines.length })
    tables.newOrders.insert({ w_id, d_id, o_id })
    let cents = 0
    for (const [index, { item: i_id, quantity }] of lines.entries()) {
      const [item, level] = [lineItems[index], lineStock[index]]
      if (!item || !level) return reject('item-unknown')
      const left = level.quantity - quantity
      tables.stock.update(
        { w_id, i_id },
        { quantity: left >= 10 ? left : left + 91, ytd: level.ytd + quantity, order_count: level.order_count + 1 },
      )
      const lineCents = toCents(item.price) * quantity
      const dist_info = level[`dist_${d_id}`] as string
      tables.orderLines.insert({ w_id, d_id, o_id, number: index + 1, i_id, quantity, amount: toDecimal(lineCents), dist_info })
      cents += lineCents
    }
    const factor = (1 - Number(customer.discount)) * (1 + Number(warehouse.tax) + Number(district.tax))
    return accept({ order: o_id, total: toDecimal(cents * factor) })
  },
})

const payment = command('tpcc.payment', {
  input: paymentInput,
  key: ({ warehouse, district }) => `${warehouse}/${district}`,
  tables: { warehouses, districts, customers, history },
  async run({ input: { warehouse: w_id, district: d_id, customer: named, cents }, tables }) {
    const [warehouse, district, matches] = await Promise.all([
      tables.warehouses.get(w_id),
      tables.districts.get({ w_id, d_id }),
      typeof named === 'string'
        ? tables.customers.find({ w_id, d_id, last_name: named })
        : tables.customers.get({ w_id, d_id, c_id: named }).then((customer) => (customer === null ? [] : [customer])),
    ])
    // If several customers have the same last name, TPC-C sorts them by first name and selects the middle customer.
    const customer = matches.toSorted((a, b) => (a.first_name < b.first_name ? -1 : 1))[(matches.length - 1) >> 1]
    if (warehouse === null || district === null || customer === undefined) return reject('customer-unknown')
    const { c_id } = customer
    const amount = toDecimal(cents)
    const balance = toDecimal(toCents(customer.balance) - cents)
    tables.warehouses.add(w_id, { ytd: amount })
    tables.districts.add({ w_id, d_id }, { ytd: amount })
    tables.customers.add({ w_id, d_id, c_id }, { balance: `-${amount}`, ytd_payment: amount, payment_count: 1 })
    if (customer.credit === 'BC') {
      tables.customers.update({ w_id, d_id, c_id }, { data: `${c_id} ${d_id} ${w_id} ${amount} ${customer.data}`.slice(0, 500) })
    }
    tables.history.insert({ w_id, d_id, c_id, amount, data: `${warehouse.name}    ${district.name}` })
    return accept({ customer: c_id, balance })
  },
})

export default defineApp({ name: 'tpcc', commands: [newOrder, payment] })
