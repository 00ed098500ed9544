/**
 * The queue beside BullMQ; from a message to a row, exactly once; and settings
 * that are found by measurement beside fixed ones. `npm run bench -- queue-more`.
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

/** BullMQ keeps its jobs in Redis, which syncs each write; ours are on their own engines, so these are ratios of ways, not of code. */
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
      { name: `SQLite over BullMQ, ${operation}`, ratio: ['sqlite', 'bullmq'] },
      { name: `PostgreSQL over BullMQ, ${operation}`, ratio: ['postgres', 'bullmq'] },
      ...(operation === 'publish'
        ? [{ name: 'PostgreSQL over BullMQ in bulk, publish', ratio: ['postgres', 'bullmq in batches'] as const }]
        : []),
    ],
  })
}

export default bench('queue-more', {
  libraries: ['bullmq'],
  comparisons: [compareWithBull('publish'), compareWithBull('consume'), endToEnd(), ...curves()],
})
