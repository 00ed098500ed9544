/** Starts the measured programs, which are nodes under `headrace start` and baseline servers, and reads their use of Linux's resources. */
import { type ChildProcess, fork, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import path from 'node:path'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { cancelKillAtExit, killAtExit } from '../../src/tools/dev-servers/reaper.ts'
import type { Context } from '../harness.ts'
import type { Environment, Store } from './databases.ts'

/** A server that the driver can send commands to. */
export interface Target {
  readonly url: string
  readonly pid: number
  readonly store: Store
}

export interface NodeOptions {
  /** Settings of the app, and Headrace's own HEADRACE_… options. */
  readonly environment?: Environment
  /** The checkout whose build runs, and an app that imports this build. Default: this checkout, and the workload's app. */
  readonly build?: { readonly checkout: string; readonly app: string }
}

export const thisCheckout = path.join(import.meta.dirname, '../..')
export const cliOf = (checkout: string): string => path.join(checkout, 'dist/cli/main.js')

const startMsMax = 120_000
const stopMsMax = 20_000
const ticksPerSecond = 100

/** Ends the child when the context ends, or else when this process ends. */
function adopt<Child extends ChildProcess>(context: Context, child: Child): Child {
  const pid = child.pid as number
  killAtExit(pid)
  const exited = once(child, 'exit').then(() => cancelKillAtExit(pid))
  context.defer(async () => {
    const timer = setTimeout(() => child.kill('SIGKILL'), stopMsMax)
    child.kill('SIGTERM')
    await exited.finally(() => clearTimeout(timer))
  })
  return child
}

/** Runs `headrace start` with the default options, and waits until the node is ready. */
export async function startNode(context: Context, store: Store, { environment, build }: NodeOptions = {}): Promise<Target> {
  const { checkout = thisCheckout, app = fileURLToPath(store.workload.app) } = build ?? {}
  const data = store.environment['BENCH_DATA'] ?? context.directory()
  const args = [cliOf(checkout), 'start', app, '--port', '0', '--data', data, '--log-level', 'error', '--json']
  const env = { ...process.env, ...store.environment, ...environment }
  const child = adopt(context, spawn(process.execPath, args, { env, stdio: ['ignore', 'pipe', 'inherit'] }))
  const ready = Promise.withResolvers<string>()
  const timer = setTimeout(() => ready.reject(new Error(`The node was not ready after ${startMsMax} ms.`)), startMsMax)
  createInterface(child.stdout)
    .on('line', (line) => {
      if (line.includes('"event":"ready"')) ready.resolve((JSON.parse(line) as { readonly url: string }).url)
      else if (line.includes('"error"')) process.stderr.write(`${line}\n`)
    })
    .on('close', () => ready.reject(new Error('The node ended before it was ready.')))
  const url = await ready.promise.finally(() => clearTimeout(timer))
  const response = await fetch(`${url}/readyz`)
  if (!response.ok) throw new Error(`The node is not ready: ${await response.text()}`)
  return { url, pid: child.pid as number, store }
}

/** Starts the workload's baseline, or another server that sends its URL as its first message. */
export async function startBaseline(context: Context, store: Store, file = store.workload.baseline, environment = {}): Promise<Target> {
  const child = startChild(context, file, { ...store.environment, ...environment })
  return { url: await nextMessage<string>(child), pid: child.pid as number, store }
}

export function startChild(context: Context, file: URL, environment: Environment): ChildProcess {
  return adopt(context, fork(file, { execArgv: [], env: { ...process.env, ...environment }, stdio: ['ignore', 2, 2, 'ipc'] }))
}

export async function nextMessage<Message>(child: ChildProcess): Promise<Message> {
  const over = new AbortController()
  const ended = once(child, 'exit', over).then(([code, signal]) => {
    throw new Error(`A child process ended with ${code ?? signal}.`)
  })
  const [message] = (await Promise.race([once(child, 'message', over), ended]).finally(() => over.abort())) as [Message]
  return message
}

export function childrenOf(pid: number): number[] {
  return (readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').match(/\d+/g) ?? []).map(Number)
}

/** Sends a signal to all processes of a node. */
export function signalNode({ pid }: Target, signal: NodeJS.Signals): void {
  for (const each of [pid, ...childrenOf(pid)]) process.kill(each, signal)
}

/** Returns the resident memory of a process and its descendants. */
export function residentBytes(pid: number): number {
  const own = Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) * 1_024
  return childrenOf(pid).reduce((sum, child) => sum + residentBytes(child), own)
}

/** Returns the CPU time of a process and its descendants, including the descendants that have ended. */
export function cpuMsOf(pid: number): number {
  for (let attempt = 1; ; attempt++) {
    try {
      const fields = readFileSync(`/proc/${pid}/stat`, 'utf8')
        .replace(/^.*\) /s, '')
        .split(' ')
      const ticks = fields.slice(11, 15).reduce((sum, field) => sum + Number(field), 0)
      return childrenOf(pid).reduce((sum, child) => sum + cpuMsOf(child), (ticks * 1_000) / ticksPerSecond)
    } catch (error) {
      // A child that has just ended is part of its parent's time in the next attempt.
      if (attempt === 3) throw error
    }
  }
}
