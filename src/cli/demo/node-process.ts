/**
 * A node as a process of its own: `headrace start app.ts`, on one port for all
 * of its lives. It ends with this process, however this one ends: the channel
 * between them breaks, and the node stops by itself.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { mainFile } from '../../process/package.ts'

/** Longest time until a start answers, in milliseconds. */
const startTimeoutMs = 60_000
/** Longest time for a graceful stop, in milliseconds; then SIGKILL. */
const stopTimeoutMs = 30_000
/** Lines of the log kept for the message about a node that ended by itself. */
const logLinesMax = 20

export interface NodeOptions {
  /** What tells it from other nodes on the same home. */
  readonly name: string
  readonly app: string
  readonly dataDir: string
  /** More arguments of `headrace start`. */
  readonly extraArgs?: readonly string[]
  /** More environment: where the databases of the app are. */
  readonly environment?: Readonly<Record<string, string>>
  /** Called when the node ends without having been told to. */
  readonly onCrash: (error: CliError) => void
}

export class NodeProcess {
  readonly #options: NodeOptions
  #child: ChildProcess | null = null
  #url = ''
  #isStopping = false
  readonly #log: string[] = []

  constructor(options: NodeOptions) {
    this.#options = options
  }

  get name(): string {
    return this.#options.name
  }

  /** False before it was started, and since it was told to end. */
  get running(): boolean {
    return this.#url !== '' && !this.#isStopping
  }

  /** Such as http://127.0.0.1:40123; the same after every restart. */
  get url(): string {
    return this.#url
  }

  get pid(): number {
    return this.#child?.pid ?? 0
  }

  /** Starts the node and resolves when it takes commands; gives the milliseconds that took. */
  async start(): Promise<number> {
    const startedAt = performance.now()
    const port = this.#url === '' ? '0' : new URL(this.#url).port
    const { name, app, dataDir, extraArgs = [], environment = {} } = this.#options
    const child = spawn(
      process.execPath,
      [mainFile, 'start', app, '--port', port, '--data', dataDir, '--json', '--log-level', 'warn', ...extraArgs],
      { stdio: ['ignore', 'pipe', 'pipe', 'ipc'], env: { ...process.env, ...environment, HEADRACE_NODE_NAME: name } },
    )
    this.#child = child
    this.#isStopping = false
    const ready = new Promise<string>((resolve, reject) => {
      const timer = setTimeout(() => reject(this.#failureError(`did not start within ${startTimeoutMs / 1000} s`)), startTimeoutMs)
      const clearStartTimer = (): void => clearTimeout(timer)
      child.once('error', (error) => reject(this.#failureError(`cannot be started: ${error.message}`)))
      child.once('exit', (code, signal) => {
        clearStartTimer()
        const error = this.#failureError(`exited unexpectedly (${signal ?? `exit code ${code}`})`)
        reject(error)
        if (!this.#isStopping) this.#options.onCrash(error)
      })
      this.#readLines(child.stdout, (line) => {
        const url = parseReadyUrl(line)
        if (url === null) return
        clearStartTimer()
        resolve(url)
      })
      this.#readLines(child.stderr, () => {})
    })
    this.#url = await ready
    return performance.now() - startedAt
  }

  /** SIGKILL: the process has no chance to do anything more. Resolves when it is gone. */
  async kill(): Promise<void> {
    await this.#terminate('SIGKILL')
  }

  /** SIGTERM, and SIGKILL when that takes too long. */
  async stop(): Promise<void> {
    const timer = setTimeout(() => this.#child?.kill('SIGKILL'), stopTimeoutMs)
    try {
      await this.#terminate('SIGTERM')
    } finally {
      clearTimeout(timer)
    }
  }

  async #terminate(signal: 'SIGKILL' | 'SIGTERM'): Promise<void> {
    const child = this.#child
    this.#isStopping = true
    if (child === null || child.exitCode !== null || child.signalCode !== null) return
    const exited = once(child, 'exit')
    child.kill(signal)
    await exited
  }

  #readLines(stream: NodeJS.ReadableStream | null, onLine: (line: string) => void): void {
    if (stream === null) return
    createInterface({ input: stream }).on('line', (line) => {
      this.#log.push(line)
      if (this.#log.length > logLinesMax) this.#log.shift()
      onLine(line)
    })
  }

  #failureError(description: string): CliError {
    return new CliError(exitCodes.unavailable, 'node-failed', [`The server ${description}.`, ...this.#log].join('\n'))
  }
}

function parseReadyUrl(line: string): string | null {
  if (!line.startsWith('{"event":"ready"')) return null
  const { url } = JSON.parse(line) as { url: string }
  return url
}
