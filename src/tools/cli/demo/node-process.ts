/**
 * Runs a node as a child process (`headrace start app.ts`), on the same port across restarts. The node never outlives
 * this process. When this process exits for any reason, the IPC channel closes and the node stops itself.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { mainFile } from '../../../process/package-info.ts'

const startTimeoutMs = 60_000
const stopTimeoutMs = 30_000
/** The number of recent log lines that are kept for the error message if a node exits unexpectedly. */
const logLinesMax = 20

export interface NodeOptions {
  readonly name: string
  readonly port: number
  readonly app: string
  readonly dataDir: string
  readonly extraArgs?: readonly string[]
  readonly environment?: Readonly<Record<string, string>>
  /** Called when the node exits without a call to `stop` or `kill`. */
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

  /** False before the node's first start, and from a call to `stop` or `kill` until the next call to `start`. */
  get running(): boolean {
    return this.#url !== '' && !this.#isStopping
  }

  get url(): string {
    return this.#url
  }

  get pid(): number {
    return this.#child?.pid ?? 0
  }

  /** Starts the node. Resolves when the node accepts commands, with the startup time in milliseconds. */
  async start(): Promise<number> {
    const startedAt = performance.now()
    const { name, port, app, dataDir, extraArgs = [], environment = {} } = this.#options
    const child = spawn(
      process.execPath,
      [mainFile(), 'start', app, '--port', String(port), '--data', dataDir, '--json', '--log-level', 'warn', ...extraArgs],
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

  async kill(): Promise<void> {
    await this.#terminate('SIGKILL')
  }

  /** Stops the node with SIGTERM, and sends SIGKILL if the node does not exit in time. */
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
