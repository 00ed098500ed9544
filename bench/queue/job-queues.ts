/**
 * Adapters for popular job queues on PostgreSQL, configured for speed as their documentation recommends. Each
 * queue is measured with one job per call, and in its batch mode.
 */
import { Logger, makeWorkerUtils, run } from 'graphile-worker'
import pg from 'pg'
import { PgBoss } from 'pg-boss'
import { inParallel } from '../driver/loops.ts'
import { type BenchQueue, Meter, type Order, orderOf } from './contender.ts'

const name = 'orders'
/** The number of concurrent single-job calls, which is also the number of database connections. */
const callsAtOnce = 20
/** The number of jobs per call in the batch modes. `batchesAtOnce` is the number of such calls that run concurrently. */
const batchJobs = 1_000
const batchesAtOnce = 2

/** Consumers commit without waiting for the disk, as Headrace's consumers do. A lost acknowledgement only repeats a message. */
const withoutSync = (url: string): string => `${url}?options=-c%20synchronous_commit%3Doff`

const orders = (batch: number): Order[] => Array.from({ length: batchJobs }, (_, index) => orderOf(batch * batchJobs + index))
const batchesOf = (count: number): number => Math.ceil(count / batchJobs)

export async function pgBoss(url: string, batched: boolean): Promise<BenchQueue> {
  const quiet = { supervise: false, schedule: false, max: callsAtOnce }
  const producer = await new PgBoss({ connectionString: url, ...quiet }).start()
  const consumer = await new PgBoss({ connectionString: withoutSync(url), ...quiet }).start()
  for (const boss of [producer, consumer]) boss.on('error', (error) => process.emitWarning(error))
  await producer.createQueue(name)
  const insert = (count: number): Promise<void> =>
    inParallel(batchesOf(count), batchesAtOnce, (batch) =>
      producer.insert(
        name,
        orders(batch).map((data) => ({ data })),
      ),
    )
  return {
    publish: (count) => (batched ? insert(count) : inParallel(count, callsAtOnce, (number) => producer.send(name, orderOf(number)))),
    fill: insert,
    // The workers of pg-boss poll for jobs at most twice per second. This loop avoids that limit by calling `fetch` and
    // `complete` directly, as the workers do.
    async consume(count) {
      const meter = new Meter(count)
      const batchSize = batched ? batchJobs : 1
      const workers = batched ? batchesAtOnce : callsAtOnce
      const work = async (): Promise<void> => {
        for (;;) {
          const jobs = await consumer.fetch<Order>(name, { batchSize })
          if (jobs.length === 0) return
          for (const { data } of jobs) if (data.quantity === 1) meter.handle()
          await consumer.complete(
            name,
            jobs.map(({ id }) => id),
          )
        }
      }
      await Promise.all(Array.from({ length: workers }, work))
      return meter.rate()
    },
    async empty() {
      const client = new pg.Client({ connectionString: url })
      await client.connect()
      // Truncate the table to also delete the completed jobs, which pg-boss retains for half a day.
      await client.query('truncate pgboss.job')
      await client.end()
    },
    close: () => Promise.all([producer.stop({ graceful: false }), consumer.stop({ graceful: false })]),
  }
}

export async function graphileWorker(url: string, batched: boolean): Promise<BenchQueue> {
  const logger = new Logger(() => () => {})
  const producing = new pg.Pool({ connectionString: url, max: callsAtOnce })
  const consuming = new pg.Pool({ connectionString: withoutSync(url), max: callsAtOnce + 6 })
  const warn = (error: Error): void => process.emitWarning(error)
  for (const pool of [producing, consuming]) pool.on('error', warn).on('connect', (client) => client.on('error', warn))
  const utils = await makeWorkerUtils({ pgPool: producing, logger })
  await utils.migrate()
  const addAll = (count: number): Promise<void> =>
    inParallel(batchesOf(count), batchesAtOnce, (batch) => utils.addJobs(orders(batch).map((payload) => ({ identifier: name, payload }))))
  return {
    publish: (count) => (batched ? addAll(count) : inParallel(count, callsAtOnce, (number) => utils.addJob(name, orderOf(number)))),
    fill: addAll,
    async consume(count) {
      const meter = new Meter(count)
      const runner = await run({
        pgPool: consuming,
        logger,
        noHandleSignals: true,
        taskList: { [name]: () => meter.handle() },
        preset: {
          worker: {
            concurrentJobs: batched ? 24 : callsAtOnce,
            ...(batched ? { localQueue: { size: 500 }, completeJobBatchDelay: 0, failJobBatchDelay: 0 } : {}),
          },
        },
      })
      await meter.done
      // graphile-worker acknowledges a job by deleting its row, so wait until the job table is empty.
      for (;;) {
        const { rows } = await consuming.query<{ left: boolean }>('select exists (select from graphile_worker._private_jobs) as left')
        if (rows[0]?.left === false) break
      }
      const rate = meter.rate()
      await runner.stop()
      return rate
    },
    empty: () => producing.query('truncate graphile_worker._private_jobs'),
    async close() {
      await utils.release()
      await Promise.all([producing.end(), consuming.end()])
    },
  }
}
