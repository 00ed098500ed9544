/** The shop of the distance benchmark, with a query for the stock of one product. A result has about 200 bytes. */
import { defineApp, query } from 'headrace'
import { z } from 'zod'
import { orderWithTables, stock } from '../distance/shop-app.ts'

const description = 'x'.repeat(160)

const left = query('stock.left', {
  input: z.object({ sku: z.string() }),
  key: ({ sku }) => sku,
  tables: { stock },
  load: async ({ sku }, { stock }) => ({ description, left: Number((await stock.get(sku))?.remaining) }),
})

export default defineApp({ name: 'shop', commands: [orderWithTables(({ sku }) => [sku])], queries: [left] })
