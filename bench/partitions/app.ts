/** The shop of the `distance` benchmark, partitioned by product. BENCH_PARTITIONS is the number of partitions. */
import { accept, command, defineApp } from 'headrace'
import { z } from 'zod'
import { withDatabases, withTables } from '../distance/shop-app.ts'

/** Tells the benchmark which process to kill. */
const ownerPid = command('owner.pid', {
  input: z.object({ sku: z.string() }),
  key: ({ sku }) => sku,
  run: () => accept(process.pid),
})

export default defineApp({
  name: 'shop',
  partitions: Number(process.env['BENCH_PARTITIONS']),
  partitionBy: 'sku',
  commands: [withTables, withDatabases, ownerPid],
})
