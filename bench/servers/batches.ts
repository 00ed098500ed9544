/**
 * A carefully hand-written baseline that applies batches of orders for one SKU on PostgreSQL. Each batch takes four
 * round trips. Its statements read and write many rows at once, including the ids and outcomes.
 */
import pg from 'pg'
import { price } from '../embedded/shop.ts'

export async function openBatches(url: string) {
  const client = new pg.Client({ connectionString: url, pipeline: true })
  await client.connect()
  return {
    async apply(batch: readonly { readonly id: string; readonly buyer: string }[]): Promise<void> {
      const ids = batch.map(({ id }) => id)
      const buyers = batch.map(({ buyer }) => buyer)
      await client.query('begin')
      const [known, stock, wallets] = await Promise.all([
        client.query('select id, body from outcome where id = any($1)', [ids]),
        client.query(`select remaining from stock where sku = 'hot' for update`),
        client.query('select buyer, balance from wallet where buyer = any($1) order by buyer for update', [buyers]),
      ])
      const balances = new Map<string, number>(wallets.rows.map(({ buyer, balance }) => [buyer, balance]))
      if (known.rows.length > 0 || stock.rows[0].remaining < batch.length) throw new Error('the floor expects plenty')
      for (const buyer of buyers) balances.set(buyer, (balances.get(buyer) ?? 0) - price)
      const bodies = ids.map((id) => JSON.stringify({ id, command: 'order.buy', status: 'committed', result: { order: id } }))
      await Promise.all([
        client.query(`update stock set remaining = $1 where sku = 'hot'`, [stock.rows[0].remaining - batch.length]),
        client.query(
          'update wallet as w set balance = n.balance from unnest($1::text[], $2::int[]) as n (buyer, balance) where w.buyer = n.buyer',
          [[...balances.keys()], [...balances.values()]],
        ),
        client.query(
          `insert into orders (id, sku, buyer, quantity) select id, 'hot', buyer, 1 from unnest($1::text[], $2::text[]) as n (id, buyer)`,
          [ids, buyers],
        ),
        client.query('insert into outcome select * from unnest($1::text[], $2::text[])', [ids, bodies]),
      ])
      await client.query('commit')
    },
    close: () => client.end(),
  }
}
