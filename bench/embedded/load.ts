/** Load from `wrk`, which leaves the cores to the server; and what the processes of the server cost. */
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
  /** Of the process that answers. */
  readonly pid: number
  /** Of the node that it sends requests on to, whose first child is `behindUs`. */
  readonly behind?: number
  /** Each request has so many orders, as NDJSON. Default: one, as JSON. */
  readonly lines?: number
  /** All are to be refused. Default: all are to be answered with 2xx. */
  readonly refused?: boolean
  /** Ids are no shorter than a UUID. Default: about 14 characters. */
  readonly longIds?: boolean
  /** An answer that takes longer fails the run. Default: 2. */
  readonly responseSecondsMax?: number
}

/** Load before what is measured, in seconds: while the others had their turn, V8 has forgotten what it had compiled. */
const warmSeconds = 2

/** Requests a second, their latencies, and the CPU that a request costs the process that answers and its first child, in microseconds. */
export async function load(options: LoadOptions): Promise<Sample> {
  if (options.seconds > 1) await measured({ ...options, seconds: warmSeconds })
  return measured(options)
}

async function measured(options: LoadOptions): Promise<Sample> {
  const { url, route, connections, seconds, pid, behind, lines, refused = false, longIds, responseSecondsMax = 2 } = options
  const script = fileURLToPath(new URL(lines === undefined ? './requests.lua' : './lines.lua', import.meta.url))
  const processes = [pid, ...[pid, ...(behind === undefined ? [] : [behind])].flatMap((each) => childrenOf(each).slice(0, 1))]
  const before = processes.map(cpuMsOf)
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
  // The first may have been taken.
  if (/Socket errors/.test(stdout) || (refused ? refusals < requests - 1 : refusals > 0))
    throw new Error(`${route} did not answer all as expected:\n${stdout}`)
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

function cpuMsOf(pid: number): number {
  const fields = readFileSync(`/proc/${pid}/stat`, 'utf8')
    .replace(/^.*\) /s, '')
    .split(' ')
  return ((Number(fields[11]) + Number(fields[12])) * 1_000) / ticksPerSecond
}

export function childrenOf(pid: number): number[] {
  const text = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim()
  return text === '' ? [] : text.split(' ').map(Number)
}
