/**
 * Additional queue benchmarks. Run with `npm run bench -- queue-more`. They measure:
 * - Headrace's queue compared with BullMQ.
 * - The throughput from publishing a message to writing its database row exactly once.
 * - Self-tuned settings compared with fixed settings.
 */
import path from 'node:path'
import { bench, type Comparison, comparison } from './harness.ts'
import { curves } from './queue/curves.ts'
import { endToEnd } from './queue/end-to-end.ts'
import { measured, onPostgres, onSqlite } from './queue/headrace.ts'
import { bullmq } from './queue/job-queues.ts'
import { consuming, onServer, publishing } from './queue/rounds.ts'
import { postgresql, syncedRedis } from './queue/servers.ts'

const bullJobs = 10_000

/**
 * Compares Headrace's queue with BullMQ. BullMQ stores its jobs in Redis, which syncs every write, while Headrace uses
 * SQLite or PostgreSQL. The ratios therefore compare whole setups, not only the libraries' code.
 */
function compareWithBull(operation: 'publish' | 'consume'): Comparison {
  const [redis, database] = [syncedRedis(), postgresql()]
  const use = (operation === 'publish' ? publishing : consuming)(bullJobs)
  return comparison({
    unit: 'messages/s',
    contenders: {
      sqlite: async ({ directory }) => {
        const queue = measured(await onSqlite(path.join(directory, 'queue.sqlite')))
        return { run: ({ quick, index }) => use(queue, { quick, warm: index < 0 }), close: async () => void (await queue.close()) }
      },
      postgres: onServer(database, async (url) => measured(await onPostgres(url)), use),
      bullmq: onServer(redis, (url) => bullmq(url, false), use),
      'bullmq in batches': onServer(redis, (url) => bullmq(url, true), use),
    },
    figures: [
      { name: `SQLite, ${operation}`, of: 'sqlite' },
      { name: `BullMQ, ${operation}`, of: 'bullmq' },
      { name: `SQLite relative to BullMQ, ${operation}`, ratio: ['sqlite', 'bullmq'] },
      { name: `PostgreSQL relative to BullMQ, ${operation}`, ratio: ['postgres', 'bullmq'] },
      ...(operation === 'publish'
        ? [{ name: 'PostgreSQL relative to BullMQ in bulk, publish', ratio: ['postgres', 'bullmq in batches'] as const }]
        : []),
    ],
  })
}

export default bench('queue-more', {
  libraries: ['bullmq'],
  comparisons: [compareWithBull('publish'), compareWithBull('consume'), endToEnd(), ...curves()],
})
