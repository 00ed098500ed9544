/**
 * The *ceiling* is the least that a server can do for the shop's orders. It batches them, validates their inputs, stores
 * their outcomes and advances a fence. It handles no failure, and does not recognise a repeated request. It has its own minimal
 * HTTP parser and PostgreSQL client, and knows both keys of an order without running a handler. BENCH_CEILING selects a mode:
 *
 *   serial   One batch runs at a time: locking reads, and then the writes with COMMIT. This is Headrace's protocol.
 *   ahead    A second connection reads rows without locks as the orders arrive. The writes check the values that were
 *            read, and two commits are in flight. This is correct only while no other program writes.
 */
import { hash } from 'node:crypto'
import net from 'node:net'
import { orderInput } from '../../shop/input.ts'
import { connect, type Rows, type Statement } from './connection.ts'

const ordersMax = 1_024
const commitsInFlightMax = 2

interface Order {
  readonly socket: net.Socket
  readonly id: string
  readonly digest: string
  readonly sku: string
  readonly buyer: string
  readonly quantity: number
  price: number
  position: number
  body: string
}

/** A product with its remaining units, or a wallet with its balance. */
interface CachedRow {
  readonly key: string
  readonly price: number
  value: number
}

type RowCache = Map<string, CachedRow>

const url = new URL(process.env['BENCH_URL'] as string)
const [send, sendAside] = await Promise.all([connect(url), connect(url)])
await send([
  ['create table outcome (id text primary key, status text, digest text, body text, position bigint, at bigint)'],
  ['create table home as select 0::bigint as batch'],
])
let [batch, position] = [0, 0]

function reads(orders: readonly Order[], lock: string): Statement[] {
  return [
    [`select sku, remaining, price from stock where sku = any($1::text[]) ${lock}`, [...new Set(orders.map(({ sku }) => sku))]],
    [`select buyer, balance from wallet where buyer = any($1::text[]) ${lock}`, [...new Set(orders.map(({ buyer }) => buyer))]],
  ]
}

function remember(cache: RowCache, results: readonly Rows[]): RowCache {
  for (const rows of results)
    for (const [key = '', value, price] of rows) if (!cache.has(key)) cache.set(key, { key, price: Number(price), value: Number(value) })
  return cache
}

/** Writes the rows' new values, and divides by zero unless every row still has its value from `before`. */
function update(table: string, key: string, column: string, before: ReadonlyMap<CachedRow, number>): Statement {
  const rows = [...before.keys()]
  return [
    `with changed as (
       update ${table} t set ${column} = s.after from unnest($1::text[], $2::bigint[], $3::bigint[]) s (k, after, before)
       where t.${key} = s.k and t.${column} = s.before returning 1)
     select 1 / (count(*) = cardinality($1))::int from changed`,
    rows.map((row) => row.key),
    rows.map((row) => row.value),
    [...before.values()],
  ]
}

/** Applies the orders to the cache, and returns the statements that commit them. */
function decide(orders: readonly Order[], cache: RowCache): Statement[] {
  const [items, wallets] = [new Map<CachedRow, number>(), new Map<CachedRow, number>()]
  for (const order of orders) {
    const [item, wallet] = [cache.get(order.sku) as CachedRow, cache.get(order.buyer) as CachedRow]
    const total = item.price * order.quantity
    if (!items.has(item)) items.set(item, item.value)
    if (!wallets.has(wallet)) wallets.set(wallet, wallet.value)
    item.value -= order.quantity
    wallet.value -= total
    order.price = item.price
    order.position = ++position
    order.body = JSON.stringify({ id: order.id, command: 'order.buy', status: 'committed', position, result: { total } })
  }
  const columns = (...names: Exclude<keyof Order, 'socket'>[]) => names.map((name) => orders.map((order) => order[name]))
  return [
    update('stock', 'sku', 'remaining', items),
    update('wallet', 'buyer', 'balance', wallets),
    [
      'insert into orders select * from unnest($1::text[], $2::text[], $3::text[], $4::int[], $5::int[])',
      ...columns('id', 'sku', 'buyer', 'quantity', 'price'),
    ],
    [
      `insert into outcome select i, 'committed', d, b, p, $5 from unnest($1::text[], $2::text[], $3::text[], $4::bigint[]) s (i, d, b, p)`,
      ...columns('id', 'digest', 'body', 'position'),
      Date.now(),
    ],
    ['with held as (update home set batch = batch + 1 where batch = $1 returning 1) select 1 / count(*) from held', batch++],
    ['commit'],
  ]
}

function respond(orders: readonly Order[]): void {
  for (const { socket, body } of orders)
    socket.write(`HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: ${body.length}\r\n\r\n${body}`)
}

const arrived: Order[] = []
let wake = (): void => {}

async function take(): Promise<Order[]> {
  while (arrived.length === 0) await new Promise<void>((resolve) => (wake = resolve))
  await new Promise(setImmediate)
  return arrived.splice(0, ordersMax)
}

async function runSerial(): Promise<void> {
  for (;;) {
    const orders = await take()
    const results = await send([['begin'], ...reads(orders, 'order by 1 for no key update')])
    await send(decide(orders, remember(new Map(), results)))
    respond(orders)
  }
}

async function runAhead(): Promise<void> {
  // The cache never forgets a row. Every order reads its rows anyway, as if they were not cached.
  const cache: RowCache = new Map()
  const ready: Order[] = []
  let commitsInFlight = 0
  const commit = async (): Promise<void> => {
    if (ready.length === 0 || commitsInFlight >= commitsInFlightMax) return
    const orders = ready.splice(0, ordersMax)
    commitsInFlight += 1
    await send([['begin'], ...decide(orders, cache)])
    commitsInFlight -= 1
    void commit()
    process.nextTick(respond, orders)
  }
  for (;;) {
    const orders = await take()
    remember(cache, await sendAside(reads(orders, '')))
    ready.push(...orders)
    void commit()
  }
}

/** Assumes that each chunk is one whole request, which holds for wrk on the loopback interface. */
function receive(socket: net.Socket, chunk: Buffer): void {
  const request = chunk.toString('latin1')
  const body = request.slice(request.indexOf('\r\n\r\n') + 4)
  const { sku, buyer, quantity } = orderInput.parse(JSON.parse(body))
  const id = /idempotency-key: (.*)\r/i.exec(request)?.[1] as string
  arrived.push({ socket, id, digest: hash('sha1', body, 'base64'), sku, buyer, quantity, price: 0, position: 0, body: '' })
  wake()
}

void (process.env['BENCH_CEILING'] === 'ahead' ? runAhead() : runSerial())
const server = net.createServer({ noDelay: true }, (socket) =>
  socket.on('error', () => {}).on('data', (chunk: Buffer) => receive(socket, chunk)),
)
server.listen(0, '127.0.0.1', () => process.send?.(`http://127.0.0.1:${(server.address() as net.AddressInfo).port}`))
process.once('disconnect', () => process.exit())
