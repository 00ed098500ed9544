/** The partitioned shop of `app.ts`, with four partitions and a command that has `perform`. */
import { accept, command, defineApp, followUp } from 'headrace'
import { z } from 'zod'
import { stock, withDatabases, withTables } from '../distance/shop-app.ts'

const common = { input: z.object({ sku: z.string() }), key: ({ sku }: { sku: string }) => sku }

const check = command('product.check', {
  ...common,
  tables: { stock },
  perform: () => null,
  run({ input: { sku }, tables: { stock } }) {
    stock.update(sku, { remaining: 0 })
    return accept()
  },
})
const request = command('product.request', { ...common, run: ({ input }) => accept(null, { send: [followUp(check, input)] }) })
/** Tells the benchmark the partition of a product. */
const locate = command('product.locate', { ...common, run: () => accept() })

export default defineApp({ name: 'shop', partitions: 4, partitionBy: 'sku', commands: [withTables, withDatabases, check, request, locate] })
