/** Generates HTTP load with `wrk`, which leaves most of the CPU to the server. Also measures the CPU time of the server's processes. */
import { execFile } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import type { Sample } from '../harness.ts'

export interface LoadOptions {
  readonly url: string
  readonly route: string
  readonly connections: number
  readonly seconds: number
  /** The id of the process that serves the HTTP requests. */
  readonly pid: number
  /**
   * The process id of the node to which the server forwards requests. The CPU time of that node's first child process
   * is reported as `behindUs`.
   */
  readonly behind?: number
  /** The number of orders in each request, sent as NDJSON. Default: one order, sent as JSON. */
  readonly lines?: number
  /** If true, command ids are at least as long as a UUID. By default, they have about 14 characters. */
  readonly longIds?: boolean
  /** The response timeout in seconds. A slower response fails the run. Default: 2. */
  readonly responseSecondsMax?: number
}

/**
 * The duration of the warm-up load before each measurement, in seconds. V8 discards a server's compiled code while the
 * other contenders run.
 */
const warmSeconds = 2

/**
 * Runs the load, and returns the requests per second and their latencies. Also returns the CPU time per request, in
 * microseconds, of the HTTP server process and of its first child process.
 */
export async function load(options: LoadOptions): Promise<Sample> {
  if (options.seconds > 1) await measured({ ...options, seconds: warmSeconds })
  return measured(options)
}

async function measured(options: LoadOptions): Promise<Sample> {
  const { url, route, connections, seconds, pid, behind, lines, longIds, responseSecondsMax = 2 } = options
  const script = fileURLToPath(new URL(lines === undefined ? './requests.lua' : './lines.lua', import.meta.url))
  const processes = [pid, ...[pid, ...(behind === undefined ? [] : [behind])].flatMap((each) => childrenOf(each).slice(0, 1))]
  const before = processes.map((each) => cpuMsOf(each))
  const args = ['-t1', `-c${connections}`, `-d${seconds}s`, `-T${responseSecondsMax}s`, '--latency', '-s', script, url]
  const { stdout } = await promisify(execFile)('wrk', args, {
    env: { ...process.env, SEED: randomUUID().slice(0, longIds ? 34 : 8), ROUTE: route, LINES: String(lines) },
  }).catch((error: NodeJS.ErrnoException) => {
    throw error.code === 'ENOENT'
      ? new Error('This bench needs wrk on PATH: a client in JavaScript would take the cores of the server.')
      : error
  })
  const [edge = 0, owner = 0, other = 0] = processes.map((each, index) => cpuMsOf(each) - (before[index] as number))
  const requests = Number(/(\d+) requests in/.exec(stdout)?.[1])
  const refusals = Number(/Non-2xx or 3xx responses: (\d+)/.exec(stdout)?.[1] ?? 0)
  if (/Socket errors/.test(stdout) || refusals > 0) throw new Error(`${route} did not answer all as expected:\n${stdout}`)
  return {
    value: Number(/Requests\/sec:\s+([\d.]+)/.exec(stdout)?.[1]),
    p50Ms: millisecondsIn(stdout, '50%'),
    p99Ms: millisecondsIn(stdout, '99%'),
    edgeUs: (edge * 1_000) / requests,
    ownerUs: (owner * 1_000) / requests,
    behindUs: (other * 1_000) / requests,
  }
}

function millisecondsIn(output: string, percentile: string): number {
  const [, number, unit] = new RegExp(`${percentile}\\s+([\\d.]+)(us|ms|s)`).exec(output) ?? []
  return Number(number) * (unit === 's' ? 1_000 : unit === 'us' ? 0.001 : 1)
}

const ticksPerSecond = 100

/** Returns the CPU time that a process has used. With `withEnded`, adds the time of its children that have ended. */
export function cpuMsOf(pid: number, withEnded = false): number {
  const fields = readFileSync(`/proc/${pid}/stat`, 'utf8')
    .replace(/^.*\) /s, '')
    .split(' ')
  return (fields.slice(11, withEnded ? 15 : 13).reduce((sum, ticks) => sum + Number(ticks), 0) * 1_000) / ticksPerSecond
}

export function childrenOf(pid: number): number[] {
  const text = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim()
  return text === '' ? [] : text.split(' ').map(Number)
}

/** Returns the resident memory of a process and its descendants, in bytes. */
export function residentBytes(pid: number): number {
  const own = Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) * 1_024
  return childrenOf(pid).reduce((sum, child) => sum + residentBytes(child), own)
}
