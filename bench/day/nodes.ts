/** `headrace start` on homes that remember much, against an empty one: orders by `wrk`, starts after a kill, the log, clean-up. Linux only. */
import { execFileSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { endChild, type Node, startNode } from '../embedded/child.ts'
import { childrenOf, load } from '../embedded/load.ts'
import { type Comparison, comparison, type FigureOptions, type Opening, type Sample } from '../harness.ts'
import { closing, fill, homeAt, orderOf } from './fill.ts'
import { ask, fileWith, idsOf, serverWith } from './homes.ts'

const ordersFor = ({ url, child }: Node, seconds: number): Promise<Sample> =>
  load({ url, route: '/commands/order.buy', connections: 64, seconds, pid: child.pid as number })
const ordersTo = (node: Node, quick: boolean): Promise<Sample> => ordersFor(node, quick ? 1 : 5)

/** A number of /proc about the owner of a node. */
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
  const answer = await fetch(`${url}/commands/order.buy`, { method: 'POST', headers, body: JSON.stringify(orderOf(0)) })
  if (answer.status !== 200) throw new Error(`an order was answered with ${answer.status}: ${await answer.text()}`)
}

function inFile(size: number): Opening {
  return async (workplace) => {
    const ids = idsOf(size, workplace)
    const { dataDir } = await fileWith(ids)
    const file = join(dataDir, 'shop.sqlite')
    const diskBytes = statSync(file).size / ids
    return {
      async run({ quick }) {
        // The kernel forgets what it has cached of the file.
        execFileSync('dd', [`if=${file}`, 'iflag=nocache', 'count=0', 'status=none'])
        const cold = await startNode(dataDir)
        await kill(cold)
        const node = await startNode(dataDir)
        try {
          const written = ofOwner(node, 'io', 'write_bytes')
          const sample = await ordersTo(node, quick)
          const logBytes = (ofOwner(node, 'io', 'write_bytes') - written) / (await outcomesOf(node))
          return { ...sample, ...memoryOf(node), startMs: node.startMs, coldMs: cold.startMs, logBytes, diskBytes }
        } finally {
          await kill(node)
        }
      },
    }
  }
}

/** What the server logs for an outcome with a random id, right after a checkpoint. */
async function logOfOutcome(place: { readonly dataDir: string; readonly url: string }, count: number): Promise<number> {
  const home = await homeAt(place)
  await ask(place.url, 'checkpoint')
  const before = await ask(place.url, 'select pg_current_wal_insert_lsn()')
  await closing(
    fill(home, home.firstPosition - 1, count, 64, () => randomUUID()),
    () => home.close(),
  )
  return Number(await ask(place.url, `select pg_current_wal_insert_lsn() - '${before}'`)) / count
}

/** An owner sorts in what it has read for less than this, in milliseconds. */
const readPauseMs = 3_000

/** Returns when, by `performance.now()`, a session read ids for the last time. */
async function untilRead(url: string): Promise<number> {
  const reads = `select max(case state when 'active' then clock_timestamp() else state_change end)::text from pg_stat_activity
    where query like '%int8send%' and pid <> pg_backend_pid()`
  let [last, at] = [await ask(url, reads), performance.now()]
  while (performance.now() - at < readPauseMs) {
    await sleep(200)
    const now = await ask(url, reads)
    if (now !== last) [last, at] = [now, performance.now()]
  }
  return at
}

function onServer(size: number): Opening {
  return async (workplace) => {
    const ids = idsOf(size, workplace)
    const place = await serverWith(ids)
    const { dataDir, url, server } = place
    const tables = "from pg_class where relkind = 'r' and relname like 'headrace_outcome%'"
    const diskBytes = Number(await ask(url, `select sum(pg_total_relation_size(oid)) ${tables}`)) / ids
    const indexBytes = Number(await ask(url, `select sum(pg_indexes_size(oid)) ${tables}`)) / ids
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
          const readMs = (await untilRead(url)) - tookAt
          // A process on a small home has had far more orders by now, and V8 has compiled more of it.
          await ordersFor(second, quick ? 1 : 2)
          const sample = await ordersTo(second, quick)
          const times = { startMs: first.startMs, takeOverMs: tookAt - killedAt, readMs, meanwhile: meanwhile.value }
          return { ...sample, ...memoryOf(second), ...times, logBytes, diskBytes, indexBytes }
        } finally {
          await Promise.all(nodes.map(({ child }) => endChild(child)))
        }
      },
      close: () => server.stop(),
    }
  }
}

const fiveSeconds = { unit: 'ms', goal: { atMost: 5_000 } }

function figuresOf(
  engine: string,
  of: string,
  more: readonly Omit<FigureOptions<string> & { unit: string }, 'of'>[],
): FigureOptions<string>[] {
  return [
    { name: `${engine}, ${of}`, of },
    ...(of === 'empty' ? [] : [{ name: '… over an empty home', ratio: [of, 'empty'] as const, goal: { atLeast: 0.9 } }]),
    { name: '… CPU of the owner for an order', of, take: 'ownerUs', unit: 'µs' },
    { name: '… memory of the owner', of, take: 'memoryMiB', unit: 'MiB' },
    { name: '… the same at its peak', of, take: 'peakMiB', unit: 'MiB' },
    { name: '… a start', of, take: 'startMs', ...fiveSeconds },
    ...more.map((figure) => ({ ...figure, of })),
  ]
}

export function onSqlite(): Comparison {
  const contenders = { 'empty': inFile(0), '1 million ids': inFile(1e6), '50 million ids': inFile(50e6) }
  const more = [
    { name: '… a start with nothing of the file cached', take: 'coldMs', ...fiveSeconds },
    { name: '… written to the disk for an order', take: 'logBytes', unit: 'bytes' },
  ]
  const figures = Object.keys(contenders).flatMap((of) => figuresOf('SQLite', of, more))
  return comparison<string>({
    unit: 'orders/s',
    contenders,
    figures: [...figures, { name: '… disk for an outcome', of: '50 million ids', take: 'diskBytes', unit: 'bytes' }],
  })
}

export function onPostgres(): Comparison {
  const contenders = { 'empty': onServer(0), '1 million ids': onServer(1e6), '30 million ids': onServer(30e6) }
  const more = [
    { name: '… from a kill of the owner to an answer of the next', take: 'takeOverMs', ...fiveSeconds },
    { name: '… log for an outcome, of the 50,000 after a checkpoint', take: 'logBytes', unit: 'bytes' },
  ]
  const of = '30 million ids'
  return comparison<string>({
    unit: 'orders/s',
    contenders,
    figures: [
      ...Object.keys(contenders).flatMap((each) => figuresOf('PostgreSQL', each, more)),
      { name: '… until the next owner has read the ids', of, take: 'readMs', unit: 'ms' },
      { name: '… orders in its first second', of, take: 'meanwhile' },
      { name: '… disk for an outcome', of, take: 'diskBytes', unit: 'bytes' },
      { name: '… of that, the index', of, take: 'indexBytes', unit: 'bytes' },
    ],
  })
}

/** All ids of the largest file have expired at once. It loses them, so this comes last. */
export function cleanUp(): Comparison {
  const withRetention =
    (ms: number): Opening =>
    async (workplace) => {
      const { dataDir } = await fileWith(idsOf(50e6, workplace))
      return {
        async run({ quick }) {
          const node = await startNode(dataDir, { HEADRACE_OUTCOME_RETENTION_MS: String(ms) })
          return closing(ordersTo(node, quick), () => endChild(node.child))
        },
      }
    }
  return comparison({
    unit: 'orders/s',
    contenders: { expired: withRetention(1_000), none: withRetention(86_400_000) },
    figures: [
      { name: 'SQLite, while 50 million expired ids are forgotten', of: 'expired' },
      { name: '… over the same home while none expires', ratio: ['expired', 'none'] },
      { name: '… p99', ratio: ['expired', 'none'], take: 'p99Ms' },
    ],
  })
}
