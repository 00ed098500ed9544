/**
 * The bids of examples/auction, which runs unchanged.
 *
 * Each bid comes from one of 100,000 users, so nobody reaches the hourly limit. No lot is about to close, so no bid moves
 * a timer. Concurrent bids overtake each other, and with ever higher amounts, many would be too low. So the lots have a
 * step of zero, and the maximum rises only after every 512 bids. A bid that equals the price makes the same reads and
 * writes as any other bid. A rate includes the bids that are too low, which write no rows.
 */
import { readFileSync } from 'node:fs'
import type { Requests } from '../driver/wrk.ts'
import type { Workload } from '../servers/databases.ts'

const app = new URL('../../examples/auction/app.ts', import.meta.url)
const bidders = 100_000

/** The same uuids as in requests.lua. User 0 sells all lots. */
const uuidSql = (number: string): string => `('00000000-0000-4000-8000-' || lpad(${number}::text, 12, '0'))::uuid`

export const bidsOn = (lots: number): Requests => ({ WORKLOAD: 'auction', COMMAND: 'lot.bid', PRODUCTS: lots, BUYERS: bidders })

export const auction: Workload = {
  app,
  baseline: new URL('./pool.ts', import.meta.url),
  urlVariable: 'DATABASE_URL',
  setupSql: `
    ${readFileSync(new URL('schema.sql', app), 'utf8')}
    insert into users (id, name) select ${uuidSql('n')}, 'user ' || n from generate_series(0, ${bidders}) as n;
    insert into lots (id, seller_id, title, details, price, step, closes_at)
      select ${uuidSql('n')}, ${uuidSql('0')}, 'lot ' || n, '{"condition": "used", "tags": ["oak", "chair"]}', 0, 0, now() + interval '7 days'
      from generate_series(1, 10000) as n`,
  // With a step of zero, the price is the second-highest of the bidders' maximums.
  verificationSql: `
    with counted as (select lot_id as id, count(*), count(distinct number) as numbers from bids group by lot_id),
      best as (select lot_id as id, max(maximum) as maximum from bids group by lot_id, bidder_id),
      priced as (select id, (array_agg(maximum order by maximum desc))[2] as second from best group by id)
    select coalesce(sum(count), 0) as commands,
      count(*) filter (where bid_count <> coalesce(numbers, 0) or count <> numbers) as wrong_counts,
      count(*) filter (where price <> coalesce(second, 0)) as wrong_prices
    from lots left join counted using (id) left join priced using (id)`,
}
