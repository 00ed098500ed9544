import { setTimeout as sleep } from 'node:timers/promises'
import { withClient } from '../distance/postgres.ts'

const pollMs = 20
const waitMsMax = 120_000

/** Polls a query until it returns no rows. */
export function waitUntilEmpty(databaseUrl: string, sql: string, signal: AbortSignal): Promise<void> {
  return withClient(databaseUrl, async (client) => {
    const deadline = performance.now() + waitMsMax
    while ((await client.query(sql)).rows.length > 0) {
      if (performance.now() > deadline) throw new Error(`This query still returns rows after ${waitMsMax} ms: ${sql}`)
      await sleep(pollMs, undefined, { signal })
    }
  })
}
