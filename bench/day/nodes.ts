/**
 * Compares `headrace start` on home databases that store millions of ids with an empty home database. Measures the
 * order throughput with `wrk`, the startup time after a kill, the growth of the write-ahead log, and the deletion of
 * expired ids. Runs only on Linux.
 */
import { execFileSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { endChild, type Node, startNode } from '../embedded/child.ts'
import { childrenOf, load } from '../embedded/load.ts'
import { type Comparison, comparison, type FigureOptions, type ContenderFactory, type Sample } from '../harness.ts'
import { closing, fill, homeAt, orderOf, type Place } from './fill.ts'
import { queryValue, fileWith, idsOf, serverWith, stopServer } from './homes.ts'

/**
 * Sends orders with long ids, so that their outcomes are as large as the outcomes that home was filled with. PostgreSQL
 * would store smaller outcomes in the free space of old pages.
 */
const ordersFor = ({ url, child }: Node, seconds: number): Promise<Sample> =>
  load({ url, route: '/commands/order.buy', connections: 64, seconds, pid: child.pid as number, longIds: true })

/** Reads a number from /proc for the owner process of a node. */
function ofOwner({ child }: Node, file: 'status' | 'io', name: string): number {
  const [owner] = childrenOf(child.pid as number)
  return Number(new RegExp(`^${name}:\\s+(\\d+)`, 'm').exec(readFileSync(`/proc/${owner}/${file}`, 'utf8'))?.[1])
}

const memoryOf = (node: Node) => ({ memoryMiB: ofOwner(node, 'status', 'VmRSS') / 1024, peakMiB: ofOwner(node, 'status', 'VmHWM') / 1024 })

async function kill({ child }: Node): Promise<void> {
  if (child.exitCode !== null || child.signalCode !== null) return
  const ended = once(child, 'exit')
  for (const pid of [child.pid as number, ...childrenOf(child.pid as number)]) process.kill(pid, 'SIGKILL')
  await ended
}

async function outcomesOf({ url }: Node): Promise<number> {
  const text = await (await fetch(`${url}/metrics`)).text()
  return Number(/^headrace_outcomes_total\{.*status="committed".*\} (\S+)/m.exec(text)?.[1])
}

async function order({ url }: Node): Promise<void> {
  const headers = { 'content-type': 'application/json', 'idempotency-key': randomUUID() }
  const response = await fetch(`${url}/commands/order.buy`, { method: 'POST', headers, body: JSON.stringify(orderOf(0)) })
  if (response.status !== 200) throw new Error(`an order was answered with ${response.status}: ${await response.text()}`)
}

/** Returns a contender whose node stays up between rounds, and processes orders for one second in each round. */
function running(homeWith: (ids: number) => Promise<Place>, size: number): ContenderFactory {
  return async (workplace) => {
    const { dataDir, url } = await homeWith(idsOf(size, workplace))
    const node = await startNode(dataDir, url === undefined ? {} : { BENCH_URL: url })
    const startedAt = performance.now()
    const readMs = url === undefined ? 0 : (await untilRead(url)) - startedAt
    await ordersFor(node, workplace.quick ? 1 : 3)
    return {
      async run() {
        const [written, outcomes] = [ofOwner(node, 'io', 'write_bytes'), await outcomesOf(node)]
        const sample = await ordersFor(node, 1)
        const diskBytes = (ofOwner(node, 'io', 'write_bytes') - written) / ((await outcomesOf(node)) - outcomes)
        return { ...sample, ...memoryOf(node), diskBytes, readMs }
      },
      close: () => endChild(node.child),
    }
  }
}

function startsInFile(size: number): ContenderFactory {
  return async (workplace) => {
    const ids = idsOf(size, workplace)
    const { dataDir } = await fileWith(ids)
    const file = join(dataDir, 'shop.sqlite')
    const startMs = async (): Promise<number> => {
      const node = await startNode(dataDir)
      await closing(order(node), () => kill(node))
      return node.startMs
    }
    return {
      async run() {
        // Drop the database file from the kernel's page cache, to measure a cold start.
        execFileSync('dd', [`if=${file}`, 'iflag=nocache', 'count=0', 'status=none'])
        return { coldMs: await startMs(), value: await startMs(), diskBytes: statSync(file).size / ids }
      },
    }
  }
}

/** Returns how many bytes PostgreSQL writes to its write-ahead log per outcome with a random id, directly after a checkpoint. */
async function logOfOutcome(place: { readonly dataDir: string; readonly url: string }, count: number): Promise<number> {
  const home = await homeAt(place)
  await queryValue(place.url, 'checkpoint')
  const before = await queryValue(place.url, 'select pg_current_wal_insert_lsn()')
  await closing(
    fill(home, home.firstPosition - 1, count, 64, () => randomUUID()),
    () => home.close(),
  )
  return Number(await queryValue(place.url, `select pg_current_wal_insert_lsn() - '${before}'`)) / count
}

/**
 * The time without a query after which the owner is assumed to have loaded all ids, in milliseconds. Between two
 * queries, the owner needs less time than this to index the ids that it has read.
 */
const readPauseMs = 3_000

/** Waits until no database session is loading ids any more. Returns the time of the last such query, as a value of `performance.now()`. */
async function untilRead(url: string): Promise<number> {
  const reads = `select max(case state when 'active' then clock_timestamp() else state_change end)::text from pg_stat_activity
    where datname = current_database() and query ~ 'int8send|join .*headrace_id_page' and pid <> pg_backend_pid()`
  let [last, at] = [await queryValue(url, reads), performance.now()]
  while (performance.now() - at < readPauseMs) {
    await sleep(200)
    const now = await queryValue(url, reads)
    if (now !== last) [last, at] = [now, performance.now()]
  }
  return at
}

function startsOnServer(size: number): ContenderFactory {
  return async (workplace) => {
    const ids = idsOf(size, workplace)
    const place = await serverWith(ids)
    const { dataDir, url } = place
    const tables = "from pg_class where relkind = 'r' and relname like 'headrace_outcome%'"
    const diskBytes = Number(await queryValue(url, `select sum(pg_total_relation_size(oid)) ${tables}`)) / ids
    const indexBytes = Number(await queryValue(url, `select sum(pg_indexes_size(oid)) ${tables}`)) / ids
    return {
      async run({ quick }) {
        const logBytes = await logOfOutcome(place, quick ? 1_000 : 50_000)
        const nodes = [await startNode(dataDir, { BENCH_URL: url })]
        try {
          nodes.push(await startNode(dataDir, { BENCH_URL: url }))
          const [first, second] = nodes as [Node, Node]
          await order(second)
          const killedAt = performance.now()
          await kill(first)
          await order(second)
          const tookAt = performance.now()
          const meanwhile = await ordersFor(second, 1)
          const [takeOverMs, readMs] = [tookAt - killedAt, (await untilRead(url)) - tookAt]
          return { value: first.startMs, takeOverMs, meanwhile: meanwhile.value, readMs, logBytes, diskBytes, indexBytes }
        } finally {
          await Promise.all(nodes.map(({ child }) => endChild(child)))
        }
      },
      close: stopServer,
    }
  }
}

const nameOf = (size: number): string => (size === 0 ? 'empty' : `${size / 1e6} million ids`)
const contendersOf = (sizes: readonly number[], open: (size: number) => ContenderFactory) =>
  Object.fromEntries(sizes.map((size) => [nameOf(size), open(size)]))

function rates(
  engine: string,
  homeWith: (ids: number) => Promise<Place>,
  sizes: readonly number[],
  more: Omit<FigureOptions<string> & { unit: string }, 'of'>,
): Comparison {
  return comparison({
    unit: 'orders/s',
    rounds: 31,
    contenders: contendersOf(sizes, (size) => running(homeWith, size)),
    figures: sizes
      .map(nameOf)
      .flatMap((of) => [
        { name: `${engine}, ${of}`, of },
        ...(of === 'empty' ? [] : [{ name: '… relative to an empty home', ratio: [of, 'empty'] as const, goal: { atLeast: 0.9 } }]),
        { name: '… CPU of the owner per order', of, take: 'ownerUs', unit: 'µs' },
        { name: '… memory of the owner', of, take: 'memoryMiB', unit: 'MiB' },
        { name: '… peak memory of the owner', of, take: 'peakMiB', unit: 'MiB' },
        { ...more, of },
      ]),
  })
}

const goal = { atMost: 5_000 }

export function onSqlite(): Comparison[] {
  const sizes = [0, 1e6, 50e6]
  const figures = sizes.map(nameOf).flatMap((of) => [
    { name: `SQLite, ${of}, startup after a kill`, of, goal },
    { name: '… with a cold page cache', of, take: 'coldMs', goal },
  ])
  const disk = { name: '… disk space per outcome', of: nameOf(50e6), take: 'diskBytes', unit: 'bytes' }
  return [
    rates('SQLite', fileWith, sizes, { name: '… bytes written per order, WAL and database file', take: 'diskBytes', unit: 'bytes' }),
    comparison({ unit: 'ms', rounds: 3, contenders: contendersOf(sizes, startsInFile), figures: [...figures, disk] }),
  ]
}

/** Returns the two comparisons on PostgreSQL. The second comparison stops the shared PostgreSQL server. */
export function onPostgres(): Comparison[] {
  const sizes = [0, 1e6, 30e6]
  const figures = sizes.map(nameOf).flatMap((of) => [
    { name: `PostgreSQL, ${of}, startup`, of, goal },
    { name: '… from killing the owner to the first response of the new owner', of, take: 'takeOverMs', goal },
    { name: '… orders in the first second of the new owner', of, take: 'meanwhile', unit: 'orders/s' },
    { name: '… from then until the new owner has loaded the ids (at least one second)', of, take: 'readMs' },
    { name: '… WAL per outcome, for the 50,000 outcomes after a checkpoint', of, take: 'logBytes', unit: 'bytes' },
  ])
  const disk = [
    { name: '… disk space per outcome', of: nameOf(30e6), take: 'diskBytes', unit: 'bytes' },
    { name: '… index space per outcome', of: nameOf(30e6), take: 'indexBytes', unit: 'bytes' },
  ]
  return [
    rates('PostgreSQL', serverWith, sizes, { name: '… time until the owner has loaded the ids', take: 'readMs', unit: 'ms' }),
    comparison({ unit: 'ms', rounds: 3, contenders: contendersOf(sizes, startsOnServer), figures: [...figures, ...disk] }),
  ]
}

/**
 * Measures the throughput while all ids in the largest SQLite home expire at once. This comparison deletes those ids,
 * so it must be the last to use that file.
 */
export function cleanUp(): Comparison {
  const withRetention =
    (ms: number): ContenderFactory =>
    async (workplace) => {
      const { dataDir } = await fileWith(idsOf(50e6, workplace))
      return {
        async run({ quick }) {
          const node = await startNode(dataDir, { HEADRACE_OUTCOME_RETENTION_MS: String(ms) })
          return closing(ordersFor(node, quick ? 1 : 5), () => endChild(node.child))
        },
      }
    }
  return comparison({
    unit: 'orders/s',
    contenders: { expired: withRetention(1_000), none: withRetention(86_400_000) },
    figures: [
      { name: 'SQLite, while 50 million expired ids are deleted', of: 'expired' },
      { name: '… relative to the same home while no ids expire', ratio: ['expired', 'none'] },
      { name: '… p99', ratio: ['expired', 'none'], take: 'p99Ms' },
    ],
  })
}
