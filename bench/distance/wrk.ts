/** Runs wrk with requests.lua. Unlike a plain run of wrk, this run waits for the response to every request that it has sent. */
import { spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'

const responseSecondsMax = 20

export interface LoadOptions {
  readonly url: string
  readonly route: string
  readonly connections: number
  readonly seconds: number
  /** Default: 1. With 0, the measured period begins with the first response. */
  readonly warmUpSeconds?: number
  /** The workload's settings for requests.lua. */
  readonly settings: Readonly<Record<string, string | number>>
  readonly signal: AbortSignal
}

export interface LoadResult {
  /** Responses per second in the measured period. */
  readonly perSecond: number
  /** The share of these responses that report a commit, and not a rejection. */
  readonly committedPercent: number
  /** The number of commands that were acknowledged as committed, including those before and after the measured period. */
  readonly committed: number
  readonly p50Ms: number
  readonly p99Ms: number
}

export async function runWrk(options: LoadOptions): Promise<LoadResult> {
  const { url, route, connections, seconds, warmUpSeconds = 1, settings, signal } = options
  const script = fileURLToPath(new URL('./requests.lua', import.meta.url))
  const secondsMax = Math.ceil(warmUpSeconds + seconds + responseSecondsMax)
  const variables = Object.entries({
    ...settings,
    RUN_ID: randomUUID().slice(0, 13),
    ROUTE: route,
    CONNECTIONS: connections,
    WARM_UP_SECONDS: warmUpSeconds,
    MEASURED_SECONDS: seconds,
  })
  const wrk = spawn('wrk', ['-t1', `-c${connections}`, `-d${secondsMax}s`, `-T${responseSecondsMax}s`, '-s', script, url], {
    env: { ...process.env, ...Object.fromEntries(variables.map(([name, value]) => [name, String(value)])) },
    stdio: ['ignore', 'pipe', 'inherit'],
    signal,
  })
  const reported: Partial<LoadResult & { socketErrors: number }> = {}
  createInterface(wrk.stdout).on('line', (line) => {
    if (!line.startsWith('{')) return
    const isFirst = Object.keys(reported).length === 0
    Object.assign(reported, JSON.parse(line))
    // A Lua script cannot terminate wrk, so send SIGINT when the script has reported its result.
    if (isFirst) wrk.kill('SIGINT')
  })
  await once(wrk, 'close')
  if (reported.committed === undefined || reported.socketErrors !== 0) {
    throw new Error(`${route} did not respond to all requests as expected. wrk reported ${JSON.stringify(reported)}.`)
  }
  return reported as LoadResult
}
