/** Benchmarks `headrace backup` of a large home database while the node processes 1,000 orders per second. Runs only on Linux. */
import { execFile } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { rm, stat } from 'node:fs/promises'
import path from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { Pool } from 'undici'
import { endChild, startNode } from '../embedded/child.ts'
import { buyerOf } from '../embedded/shop.ts'
import {
  type Comparison,
  comparison,
  type Latencies,
  type ContenderFactory,
  recordLatencies,
  type Sample,
  shared,
  type BenchContext,
} from '../harness.ts'
import { spread } from '../statistics.ts'

export interface BackupOptions {
  /**
   * Returns a data directory of `embedded/app.ts` and the path of that app file. `shop.fill` must have been applied,
   * and no node may be running on the directory. The benchmark adds more orders to the directory.
   */
  home(workplace: BenchContext): Promise<{ readonly dataDir: string; readonly appFile: string }>
}

const ordersPerSecond = 1_000
const connections = 256
/**
 * How long the load runs before and after each measured operation, in milliseconds. The time after a copy is measured
 * too, because a copy can leave work for the node.
 */
const marginMs = 1_000
const aloneMs = 30_000
/** The pause after deleting a copy of the database, because the deletion can keep the disk busy for a while. */
const settleMs = 10_000
/**
 * The length of the intervals for which a separate p99 latency is computed. Occasional disk stalls do not affect the
 * median of these p99 values.
 */
const spanMs = 5_000

const main = fileURLToPath(new URL('../../dist/cli/main.js', import.meta.url))
/**
 * A module for `--import` that makes a Node.js process print its status, which includes its peak memory usage, on
 * standard error. `maxRSS` would be wrong, because a process inherits that value from the process that starts it.
 */
const memoryReporter = `data:text/javascript,import { readFileSync } from 'node:fs';
process.on('exit', () => console.error(readFileSync('/proc/self/status', 'utf8')))`
const run = promisify(execFile)

/** Copies the database file `home` to the path `to`, which must not exist yet. Returns any measurements other than the duration. */
type Copy = (home: string, to: string, signal: AbortSignal) => Promise<Readonly<Record<string, number>>>

const byBackup: Copy = async (home, to, signal) => {
  const { stderr } = await run(process.execPath, ['--import', memoryReporter, main, 'backup', to, '--data', home], { signal })
  return { memoryMiB: Number([...stderr.matchAll(/^VmHWM:\s+(\d+)/gm)].at(-1)?.[1]) / 1024 }
}

const byCp: Copy = async (home, to, signal) => {
  await run('cp', ['--reflink=never', home, to], { signal })
  await run('sync', [to], { signal })
  return {}
}

export function backupComparison({ home }: BackupOptions): Comparison {
  const node = shared(async (workplace) => {
    const { dataDir, appFile } = await home(workplace)
    const { child, url } = await startNode(dataDir, {}, pathToFileURL(appFile))
    return { url, file: path.join(dataDir, 'shop.sqlite'), close: () => endChild(child) }
  })
  const alone: ContenderFactory = async (workplace) => {
    const { url } = await node.enter(workplace)
    return {
      run: ({ quick }) => underLoad(url, () => sleep(quick ? 0 : aloneMs, { value: 0 })),
      close: () => node.leave(),
    }
  }
  const copying =
    (copy: Copy): ContenderFactory =>
    async (workplace) => {
      const { url, file } = await node.enter(workplace)
      const to = path.join(workplace.directory, 'copy')
      return {
        async run({ index, quick, signal }) {
          // Skip the warm-up round, because a copy takes long and gains nothing from a warm-up.
          if (index < 0) return 0
          const sample = await underLoad(url, async () => {
            const [{ size }, started] = [await stat(file), performance.now()]
            const measured = await copy(file, to, signal)
            return { ...measured, value: size / 1_000 / (performance.now() - started) }
          })
          await rm(to, { recursive: true })
          // Sync the file system, so that the disk does not free the deleted file's space while the next contender is being measured.
          await run('sync', ['--file-system', workplace.directory])
          if (!quick) await sleep(settleMs)
          return sample
        },
        close: () => node.leave(),
      }
    }
  return comparison({
    unit: 'MB/s',
    rounds: 3,
    contenders: { alone, backup: copying(byBackup), cp: copying(byCp) },
    figures: [
      { name: 'a backup during 1,000 writes per second, with verification and checksums', of: 'backup' },
      { name: '… relative to cp and sync of the same file', ratio: ['backup', 'cp'] },
      { name: '… p99 of callers, relative to no backup', ratio: ['backup', 'alone'], take: 'p99Ms', goal: { atMost: 2 } },
      { name: '… the same for cp and sync', ratio: ['cp', 'alone'], take: 'p99Ms' },
      { name: '… the same for a backup, in its median five seconds', ratio: ['backup', 'alone'], take: 'usualP99Ms' },
      { name: '… p99 without a backup', of: 'alone', take: 'p99Ms', unit: 'ms' },
      { name: '… the longest wait of a caller', of: 'backup', take: 'longestMs', unit: 'ms' },
      { name: '… peak memory of the backup process', of: 'backup', take: 'memoryMiB', unit: 'MiB' },
    ],
  })
}

/**
 * Runs `work` while sending orders, and returns its measurements together with the latencies of the orders. Orders are
 * sent at a constant rate, without waiting for earlier responses.
 */
async function underLoad(url: string, work: () => Promise<Sample>): Promise<Sample> {
  const pool = new Pool(url, { connections })
  const latencies = recordLatencies()
  const spans = new Map<number, Latencies>()
  const started = performance.now()
  const failures: unknown[] = []
  let [sent, longestMs] = [0, 0]
  const order = async (number: number): Promise<void> => {
    const sentAt = performance.now()
    const { statusCode, body } = await pool.request({
      path: '/commands/order.buy',
      method: 'POST',
      headers: { 'content-type': 'application/json', 'idempotency-key': randomUUID() },
      body: JSON.stringify({ sku: 'hot', buyer: buyerOf(number), quantity: 1 }),
    })
    const responseText = await body.text()
    if (statusCode !== 200) throw new Error(`an order was answered with ${statusCode}: ${responseText}`)
    if (sentAt < started + marginMs) return
    const ms = performance.now() - sentAt
    const span = Math.floor((sentAt - started - marginMs) / spanMs)
    spans.set(span, spans.get(span) ?? recordLatencies())
    for (const each of [latencies, spans.get(span)]) each?.record(ms)
    longestMs = Math.max(longestMs, ms)
  }
  const timer = setInterval(() => {
    while (sent < ((performance.now() - started) * ordersPerSecond) / 1_000) order(sent++).catch((error) => failures.push(error))
  }, 1)
  let sample: Sample
  try {
    await sleep(marginMs)
    sample = await work()
    await sleep(marginMs)
  } finally {
    clearInterval(timer)
    await pool.close()
  }
  if (failures.length > 0) throw failures[0]
  const usualP99Ms = spread([...spans.values()].map((each) => each.percentiles().p99Ms)).median
  return { ...sample, ...latencies.percentiles(), usualP99Ms, longestMs }
}
