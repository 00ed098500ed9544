/** Measures the resident memory of an idle node. Each round starts a new node on a new database. */
import { setTimeout } from 'node:timers/promises'
import { createClient } from 'headrace/client'
import { startHeadrace } from '../distance/contenders.ts'
import { distantPostgres, withClient } from '../distance/postgres.ts'
import { shop } from '../distance/workloads.ts'
import { endChild } from '../embedded/child.ts'
import { childrenOf, residentBytes } from '../embedded/load.ts'
import type { ContenderFactory } from '../harness.ts'

const partitions = 4
const idleMs = 30_000

const processCount = (pid: number): number => childrenOf(pid).reduce((count, child) => count + processCount(child), 1)

/** The positions of one partition differ by multiples of the count. */
async function performInEachPartition(url: string, databaseUrl: string, signal: AbortSignal): Promise<void> {
  const client = createClient({ urls: [url] })
  const skus = new Map<number, string>()
  for (let product = 1; skus.size < partitions; product++)
    skus.set((await client.product.locate({ sku: `s${product}` })).position % partitions, `s${product}`)
  for (const sku of skus.values()) await client.product.request({ sku })
  await withClient(databaseUrl, async (database) => {
    while ((await database.query('select from stock where remaining = 0')).rowCount !== partitions) await setTimeout(50, null, { signal })
  })
}

export const idleNode: ContenderFactory = async (context) => {
  const server = await distantPostgres.enter(context)
  return {
    async run({ quick, signal }) {
      const { directUrl, relayedUrl } = await server.createDatabase(shop(100).setupSql)
      const { child, url } = await startHeadrace(new URL('./perform-app.ts', import.meta.url))(relayedUrl, context.directory)
      try {
        await performInEachPartition(url, directUrl, signal)
        await setTimeout(quick ? 0 : idleMs, undefined, { signal })
        return { value: residentBytes(child.pid as number) / 1_024 ** 2, processes: processCount(child.pid as number) }
      } finally {
        await endChild(child)
      }
    },
    close: () => distantPostgres.leave(),
  }
}
