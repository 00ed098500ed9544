/**
 * The steady load: each connection of `wrk` sends its next command as soon as it has a response. wrk leaves most of the
 * CPU to the server. Unlike a plain run of wrk, a run with requests.lua waits for the response to every request.
 */
import { spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import path from 'node:path'
import { createInterface } from 'node:readline'
import type { Contender, Context } from '../harness.ts'
import { verified } from '../servers/databases.ts'
import type { Target } from '../servers/processes.ts'

/** The variables from which requests.lua makes its requests. */
export type Requests = { readonly WORKLOAD: string; readonly COMMAND: string } & Readonly<Record<string, string | number>>

export interface Load {
  readonly requests: Requests
  readonly connections: number
  /** Default: 2. */
  readonly seconds?: number
  /** V8 discards a server's compiled code while other contenders run, so every turn warms up again. Default: 1. */
  readonly warmUpSeconds?: number
  /** Makes the ids at least as long as a UUID. By default, they have about 18 characters. */
  readonly hasLongIds?: boolean
}

export type LoadResult = {
  /** Responses per second in the measured period. */
  readonly value: number
  /** The share of these responses that report a commit, and not a rejection. */
  readonly committedPercent: number
  /** The commands that were acknowledged as committed, including those before and after the measured period. */
  readonly committed: number
  readonly p50Ms: number
}

const responseSecondsMax = 20

/** Returns a contender that sends a steady load, and verifies the store afterwards. */
export const steady = (target: Target, requests: Requests, connections: number): Contender =>
  verified(target.store, (turn) => sendLoad(turn, target, { requests, connections }))

export async function sendLoad(context: Context, { url, store }: Target, load: Load): Promise<LoadResult> {
  const result = await runWrk(context, url, load)
  store.acknowledged += result.committed
  return result
}

/** Sends several loads at once. They are measured in the same period, so that their rates can be added up. */
export function sendTogether(context: Context, warmUpSeconds: number, loads: readonly (readonly [Target, Load])[]): Promise<LoadResult[]> {
  const MEASURE_FROM = Number(process.hrtime.bigint()) / 1e9 + (context.quick ? 0 : warmUpSeconds)
  return Promise.all(
    loads.map(([target, load]) => sendLoad(context, target, { ...load, warmUpSeconds, requests: { ...load.requests, MEASURE_FROM } })),
  )
}

/** Like `sendLoad`, for a route that writes nothing. */
export async function runWrk(context: Context, url: string, load: Load): Promise<LoadResult> {
  const { requests, connections } = load
  const seconds = context.seconds(load.seconds ?? 2)
  const warmUpSeconds = context.quick ? 0 : (load.warmUpSeconds ?? 1)
  const variables = Object.entries({
    ...requests,
    RUN_ID: randomUUID().slice(0, load.hasLongIds ? 34 : 13),
    CONNECTIONS: connections,
    WARM_UP_SECONDS: warmUpSeconds,
    MEASURED_SECONDS: seconds,
  })
  const limits = [`-d${Math.ceil(warmUpSeconds + seconds + responseSecondsMax)}s`, `-T${responseSecondsMax}s`]
  const wrk = spawn('wrk', ['-t1', `-c${connections}`, ...limits, '-s', path.join(import.meta.dirname, 'requests.lua'), url], {
    env: { ...process.env, ...Object.fromEntries(variables.map(([name, value]) => [name, String(value)])) },
    stdio: ['ignore', 'pipe', 'inherit'],
    signal: context.signal,
  })
  const reported: Partial<LoadResult & { socketErrors: number }> = {}
  createInterface(wrk.stdout).on('line', (line) => {
    if (!line.startsWith('{')) return
    // A Lua script cannot end wrk, so wrk is interrupted when the script has reported its counts.
    if (reported.committed === undefined) wrk.kill('SIGINT')
    Object.assign(reported, JSON.parse(line))
  })
  await once(wrk, 'close').catch((error: NodeJS.ErrnoException) => {
    throw error.code === 'ENOENT' ? new Error('This benchmark needs wrk on PATH. On Debian, run: apt-get install wrk') : error
  })
  if (reported.committed === undefined || reported.socketErrors !== 0)
    throw new Error(`${requests.COMMAND} did not respond to all requests as expected. wrk reported ${JSON.stringify(reported)}.`)
  return reported as LoadResult
}
