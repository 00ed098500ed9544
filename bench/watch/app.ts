/**
 * The shop of the distance benchmark, with a query for the stock of one product. A result has about 200 bytes. BENCH_QUERY
 * selects how the query is cached.
 */
import { defineApp, query, table } from 'headrace'
import { z } from 'zod'
import { orderWithTables, stock } from '../distance/shop-app.ts'

/** With 'other', the only live query reads a table that no order writes. */
export type Caching = 'live' | 'key' | 'other' | 'none'

const caching = (process.env['BENCH_QUERY'] ?? 'live') as Caching
const description = 'x'.repeat(160)
const input = z.object({ sku: z.string() })

const left = query('stock.left', {
  input,
  live: caching === 'live' && 'public',
  key: caching === 'key' ? ({ sku }) => sku : undefined,
  tables: { stock },
  load: async ({ sku }, { stock }) => ({ description, left: Number((await stock.get(sku))?.remaining) }),
})

const banner = query('banner.get', {
  input,
  live: caching === 'other',
  tables: { banners: table<{ sku: string }>(stock.database, 'banner').key('sku') },
  load: ({ sku }, { banners }) => banners.get(sku),
})

const order = orderWithTables(caching === 'key' ? ({ sku }) => [sku] : undefined)

export default defineApp({ name: 'shop', commands: [order], queries: [left, banner] })
