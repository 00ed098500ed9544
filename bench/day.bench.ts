/**
 * Compares homes that are filled with outcomes under random ids with empty homes, and measures a backup. BENCH_OUTCOMES
 * sets another size than five million. On each engine, a million take about 300 MB and 20 seconds to fill.
 *
 * Each turn starts a node. On SQLite, the previous node was killed and the file is not in the page cache. The orders have
 * long ids, because PostgreSQL would put smaller outcomes into the gaps of old pages.
 */
import { execFile } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { statSync } from 'node:fs'
import path from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { fill, withHome } from './day/fill.ts'
import { waitsAround } from './driver/loops.ts'
import { sendLoad } from './driver/wrk.ts'
import { type Bench, type Contender, type Context, group } from './harness.ts'
import { postgresAt, type Store, storeInPostgres, storeInSqlite, verified } from './servers/databases.ts'
import { childrenOf, cliOf, residentBytes, signalNode, startNode, type Target, thisCheckout } from './servers/processes.ts'
import { ordersOf, shop } from './shop/workload.ts'

const homeOutcomes = Number(process.env['BENCH_OUTCOMES'] ?? 5_000_000)
if (!(Number.isSafeInteger(homeOutcomes) && homeOutcomes >= 1_000))
  throw new Error('BENCH_OUTCOMES must be a whole number of at least 1000.')
const backupOutcomes = homeOutcomes / 5
/** A stored page of ids has this size when real batches are small. */
const outcomesPerBatch = 4_096
/** Between two queries for ids, the owner needs less time than this to index the ids that it has read. */
const readPauseMs = 2_000

const run = promisify(execFile)
const fileOf = ({ environment }: Store): string => path.join(environment['BENCH_DATA'] as string, 'shop.sqlite')
const numberOf = async ({ query }: Store, sql: string): Promise<number> => Number(Object.values((await query(sql))[0] ?? {})[0])

function addOutcomes(context: Context, { environment }: Store, count: number, perBatch: number): Promise<void> {
  const settings = { BENCH_DATA: context.directory(), ...environment }
  return withHome(settings, (home) => fill(home, home.firstPosition - 1, count, perBatch, () => randomUUID()))
}

/** Starts a node, and returns how many seconds that took. */
async function timedStart(turn: Context, store: Store) {
  const startedAt = performance.now()
  const node = await startNode(turn, store)
  return { node, startedAt, readySeconds: (performance.now() - startedAt) / 1_000 }
}

async function order(turn: Context, node: Target) {
  const { value } = await sendLoad(turn, node, { requests: ordersOf(1), connections: 64, warmUpSeconds: 3, hasLongIds: true })
  return { value, ownerMiB: residentBytes(childrenOf(node.pid)[0] as number) / 2 ** 20 }
}

async function onSqlite(context: Context, outcomes: number): Promise<Contender> {
  const store = storeInSqlite(context, shop)
  const emptyBytes = statSync(fileOf(store)).size
  await addOutcomes(context, store, outcomes, outcomesPerBatch)
  const diskBytes = (statSync(fileOf(store)).size - emptyBytes) / outcomes
  return verified(store, async (turn) => {
    await run('dd', [`if=${fileOf(store)}`, 'iflag=nocache', 'count=0', 'status=none'])
    const { node, readySeconds } = await timedStart(turn, store)
    const sample = await order(turn, node)
    signalNode(node, 'SIGKILL')
    return { ...sample, readySeconds, loadedSeconds: readySeconds, diskBytes }
  })
}

/** Waits until no session is loading ids any more, and returns the time of the last such query. */
async function untilIdsAreLoaded({ query }: Store): Promise<number> {
  const sql = `select max(case state when 'active' then clock_timestamp() else state_change end)::text as at from pg_stat_activity
    where datname = current_database() and query ~ 'int8send|join .*headrace_id_page' and pid <> pg_backend_pid()`
  let [last, at]: [unknown, number] = [null, performance.now()]
  for (; performance.now() - at < readPauseMs; await sleep(100)) {
    const latest = (await query(sql))[0]?.['at']
    if (latest !== null && latest !== last) [last, at] = [latest, performance.now()]
  }
  return at
}

/** Returns the bytes of WAL for each of the 50,000 outcomes after a checkpoint, when every page is logged in full again. */
async function walBytesOf(turn: Context, store: Store): Promise<number> {
  const count = turn.quick ? 1_000 : 50_000
  const position = () => numberOf(store, "select pg_current_wal_insert_lsn() - '0/0'")
  await store.query('checkpoint')
  const before = await position()
  await addOutcomes(turn, store, count, 64)
  return ((await position()) - before) / count
}

async function onPostgres(context: Context, store: Store, outcomes: number): Promise<Contender> {
  await addOutcomes(context, store, outcomes, 2 * outcomesPerBatch)
  // Otherwise autovacuum would do this work while a contender is being measured.
  if (outcomes > 0) await store.query('vacuum (freeze, analyze)')
  const sizeSql = "select sum(pg_total_relation_size(oid)) from pg_class where relkind = 'r' and relname like 'headrace_outcome%'"
  const diskBytes = (await numberOf(store, sizeSql)) / outcomes
  return verified(store, async (turn) => {
    const walBytes = outcomes > 0 ? await walBytesOf(turn, store) : 0
    const { node, startedAt, readySeconds } = await timedStart(turn, store)
    const loadedSeconds = ((await untilIdsAreLoaded(store)) - startedAt) / 1_000
    return { ...(await order(turn, node)), readySeconds, loadedSeconds, diskBytes, walBytes }
  })
}

const homes = group({
  warmUp: false,
  async open(context) {
    const postgres = await postgresAt(context, 1)
    const outcomes = context.quick ? 20_000 : homeOutcomes
    return {
      'sqlite': await onSqlite(context, outcomes),
      'sqlite-empty': await onSqlite(context, 0),
      'postgres': await onPostgres(context, await storeInPostgres(postgres, shop), outcomes),
      'postgres-empty': await onPostgres(context, await storeInPostgres(postgres, shop), 0),
    }
  },
  report: ({ of, median, ratio }) => [
    [
      [`${homeOutcomes.toLocaleString('en-US')} outcomes`, 'SQLite', 'PostgreSQL'],
      ['rate of orders, relative to an empty home', ratio('sqlite', 'sqlite-empty'), ratio('postgres', 'postgres-empty')],
      ['seconds until a node is ready', of('sqlite', 'readySeconds'), of('postgres', 'readySeconds')],
      ['… and has loaded the ids', of('sqlite', 'loadedSeconds'), of('postgres', 'loadedSeconds')],
      ['memory of the owner, MiB', of('sqlite', 'ownerMiB'), of('postgres', 'ownerMiB')],
      ['disk per outcome, bytes', median('sqlite', 'diskBytes'), median('postgres', 'diskBytes')],
      ['WAL per outcome after a checkpoint, bytes', '', of('postgres', 'walBytes')],
    ],
  ],
})

const backup = group({
  warmUp: false,
  async open(context) {
    const store = storeInSqlite(context, shop)
    const file = fileOf(store)
    await addOutcomes(context, store, context.quick ? 4_000 : backupOutcomes, outcomesPerBatch)
    const node = await startNode(context, store)
    await sendLoad(context, node, { requests: ordersOf(1), connections: 64 })
    /** Measures the megabytes per second of `copy`, and the waits of 1,000 orders per second meanwhile. */
    const during = (copy: (to: string, turn: Context) => Promise<unknown>): Contender =>
      verified(store, async (turn) => {
        // Otherwise the disk would free the previous copy during this turn.
        await run('sync', ['--file-system', file])
        let value = 0
        const { p99Ms } = await waitsAround(turn, [node], 1_000, async () => {
          const [{ size }, startedAt] = [statSync(file), performance.now()]
          await copy(path.join(turn.directory(), 'copy'), turn)
          value = size / 1_000 / (performance.now() - startedAt)
        })
        return { value, p99Ms }
      })
    return {
      none: during((_, turn) => sleep(turn.seconds(4) * 1_000)),
      backup: during((to, { signal }) => run(process.execPath, [cliOf(thisCheckout), 'backup', to, '--data', file], { signal })),
      cp: during((to) => run('cp', ['--reflink=never', file, to]).then(() => run('sync', [to]))),
    }
  },
  report: ({ of, ratio }) => [
    [
      [`a backup of ${backupOutcomes.toLocaleString('en-US')} outcomes on SQLite`, 'result'],
      ['MB per second', of('backup')],
      ['… relative to `cp` and `sync`', ratio('backup', 'cp')],
      ['p99 of 1,000 orders per second, relative to no backup', ratio('backup', 'none', 'p99Ms')],
    ],
  ],
})

export default { libraries: ['pg'], groups: { homes, backup } } satisfies Bench
