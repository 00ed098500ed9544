/** The shop of the distance benchmark, with a query. If BENCH_LOGINS is set, each caller names its tenant in a bearer token. */
import { command, defineApp, query } from 'headrace'
import { z } from 'zod'
import { stock, withTables } from '../distance/shop-app.ts'

const product = z.object({ sku: z.string() })

/** This query has no `key`, so each call reads the database. */
const left = query('stock.left', {
  input: product,
  tables: { stock },
  load: async ({ sku }, { stock }) => ({ remaining: (await stock.get(sku))?.remaining ?? 0 }),
})

/** Blocks the key of a product, so that its orders are stored until the dead letter is dropped. */
const block = command('product.block', {
  input: product,
  key: ({ sku }) => sku,
  retries: 0,
  onDeadLetter: 'block',
  run: () => {
    throw new Error('The benchmark blocks this product on purpose.')
  },
})

export default defineApp({
  name: 'shop',
  commands: [withTables, block],
  queries: [left],
  ...(process.env['BENCH_LOGINS'] === undefined
    ? {}
    : {
        identify: {
          headers: ['authorization'],
          check({ headers }) {
            const tenant = /^Bearer tenant-(\w+)$/.exec(headers['authorization'] ?? '')?.[1]
            return tenant === undefined ? null : { tenant }
          },
        },
      }),
})
