/** The baseline on PostgreSQL, which the benchmarks page calls the *pool*. All statements are prepared. */
import pg from 'pg'
import { type Baseline, decide, type Item, keysOf, type Order, type Wallet } from './contract.ts'
import { accept, type Outcome, reject } from './serve.ts'

export const connectionsMax = 32

export type Execute = <Row = pg.QueryResultRow>(name: string, text: string, values: unknown[]) => Promise<Row[]>

/** Idle connections stay open, so that they keep their prepared statements while other contenders run. */
export const openPool = (connectionString: string, pipeline = false): pg.Pool =>
  new pg.Pool({ connectionString, max: connectionsMax, idleTimeoutMillis: 0, pipeline })

export const executeOn =
  (client: pg.PoolClient): Execute =>
  async (name, text, values) =>
    (await client.query({ name, text, values })).rows

export async function transaction<Input>(
  pool: pg.Pool,
  handle: (execute: Execute, input: Input) => Promise<Outcome>,
  input: Input,
): Promise<Outcome> {
  const client = await pool.connect()
  try {
    await client.query('begin')
    const outcome = await handle(executeOn(client), input)
    await client.query(outcome.status === 'committed' ? 'commit' : 'rollback')
    return outcome
  } catch (error) {
    await client.query('rollback')
    throw error
  } finally {
    client.release()
  }
}

/** Returns the total, or null if the id is repeated or the product is unknown. */
export async function insertOrder(execute: Execute, { id, sku, buyer, quantity }: Order): Promise<number | null> {
  const text = 'insert into orders select $1, sku, $3, $4, price from stock where sku = $2 on conflict do nothing returning price'
  const [inserted] = await execute('insert-order', text, [id, sku, buyer, quantity])
  return inserted === undefined ? null : inserted.price * quantity
}

export async function takeStock(execute: Execute, { sku, quantity }: Order): Promise<boolean> {
  const text = 'update stock set remaining = remaining - $2 where sku = $1 and remaining >= $2 returning remaining'
  return (await execute('take-stock', text, [sku, quantity])).length > 0
}

/** The product is locked last, so that a hot product is locked for only one round trip and the commit. */
async function applyOrder(execute: Execute, order: Order): Promise<Outcome> {
  const total = await insertOrder(execute, order)
  if (total === null) return reject('repeated-or-unknown')
  const debit = 'update wallet set balance = balance - $2 where buyer = $1 and balance >= $2 returning balance'
  if ((await execute('debit-wallet', debit, [order.buyer, total])).length === 0) return reject('insufficient-funds')
  return (await takeStock(execute, order)) ? accept({ total }) : reject('sold-out')
}

export const lockItems = (execute: Execute, skus: readonly string[]): Promise<Item[]> =>
  execute('lock-items', 'select * from stock where sku = any($1) order by sku for update', [skus])

export function saveOrders(execute: Execute, orders: readonly Order[], { stock, prices }: ReturnType<typeof decide>): Promise<unknown> {
  const columns = (['id', 'sku', 'buyer', 'quantity'] as const).map((column) => orders.map((order) => order[column]))
  return Promise.all([
    execute(
      'save-stock',
      'update stock set remaining = n.remaining from unnest($1::text[], $2::bigint[]) as n (sku, remaining) where stock.sku = n.sku',
      [[...stock.keys()], [...stock.values()]],
    ),
    execute('save-orders', 'insert into orders select * from unnest($1::text[], $2::text[], $3::text[], $4::int[], $5::int[])', [
      ...columns,
      prices,
    ]),
  ])
}

/** The reads are sent together, and so are the writes. With BEGIN and COMMIT, a batch takes four round trips. */
async function applyBatch(execute: Execute, orders: readonly Order[]): Promise<Outcome> {
  const { skus, buyers } = keysOf(orders)
  const [items, wallets] = await Promise.all([
    lockItems(execute, skus),
    execute<Wallet>('lock-wallets', 'select * from wallet where buyer = any($1) order by buyer for update', [buyers]),
  ])
  const decided = decide(orders, items, wallets)
  await Promise.all([
    saveOrders(execute, orders, decided),
    execute(
      'save-wallets',
      'update wallet set balance = n.balance from unnest($1::text[], $2::bigint[]) as n (buyer, balance) where wallet.buyer = n.buyer',
      [[...decided.balances.keys()], [...decided.balances.values()]],
    ),
  ])
  return accept(null)
}

export function openPostgres(url: string): Baseline {
  const [pool, pipelined] = [openPool(url), openPool(url, true)]
  return {
    order: (order) => transaction(pool, applyOrder, order),
    batch: async (orders) => void (await transaction(pipelined, applyBatch, orders)),
    close: () => Promise.all([pool.end(), pipelined.end()]),
  }
}
