/**
 * Runs a real server as a child process, for tests. The server listens on a free port of the loopback address, and has
 * its own temporary folder. It counts as ready when its log contains the expected line. A test can kill, pause, resume
 * and restart the server at any time.
 *
 *   running ──pause──> paused ──resume──> running
 *   running ──kill──> exited ──restart──> running
 *
 * `stop` is final. It terminates the server and deletes its folder.
 */
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chownSync, existsSync, mkdtempSync, realpathSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { freePort } from '../../std/net/free-port.ts'
import { descendants, signalIfRunning, suspend } from './signals.ts'
import { cancelKillAtExit, removeAtExit, killAtExit } from './reaper.ts'

const startTimeoutMs = 30_000
const stopTimeoutMs = 10_000
const startAttemptsMax = 3
const logBytesMax = 256 * 1024

export interface Server {
  /** The connection URL for clients, including the credentials. */
  readonly url: string
  readonly host: '127.0.0.1'
  readonly port: number
  /** The id of the current server process. The id changes on every restart. */
  readonly pid: number
  /** The server's data folder. */
  readonly directory: string
  /** Returns the server's most recent output, for diagnosing a failure. */
  log(): string
  /**
   * Sends a signal to the server, and waits until the server has exited. The default is SIGKILL, which is also sent to
   * the server's child processes.
   */
  kill(signal?: 'SIGKILL' | 'SIGTERM' | 'SIGINT'): Promise<void>
  /** Suspends all processes of the server with SIGSTOP. Connections stay open, but the server does not respond. */
  pause(): void
  resume(): void
  /**
   * Stops the server if it is running, and starts it again on the same port. The stop is graceful, unless `hard`
   * selects SIGKILL. With `empty`, the server restarts without its data.
   */
  restart(options?: { readonly hard?: boolean | undefined; readonly empty?: boolean | undefined }): Promise<void>
  /** Stops the server gracefully, and deletes its folder. */
  stop(): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

export interface ServerSpec {
  readonly name: string
  /** The system user that runs the server when the tests run as root. Set this for a server that refuses to run as root. */
  readonly runAs?: string
  /** Where the temporary folder of the server is created. Default: the system's folder for temporary files. */
  readonly parentFolder?: string | undefined
  /** Initialises an empty data folder before the server first starts in it. */
  prepare?(directory: string, osUser: OsUser): Promise<void> | void
  command(directory: string, port: number): { readonly program: string; readonly args: readonly string[] }
  /** Matches the line that the server prints when it accepts connections. If null, `probe` is polled to detect readiness instead. */
  readonly readyLine: RegExp | null
  probe?(port: number): Promise<boolean>
  readonly stopSignal: 'SIGTERM' | 'SIGINT'
  /** The maximum time to wait for the server to become ready. Default: 30000. */
  readonly startTimeoutMs?: number
  /** The maximum time to wait for the server to exit after a signal. Default: 10000. */
  readonly stopTimeoutMs?: number
  url(port: number): string
}

export interface OsUser {
  readonly uid?: number
  readonly gid?: number
}

export async function startServer(spec: ServerSpec): Promise<Server> {
  for (let attempt = 1; ; attempt++) {
    const server = new ServerProcess(spec, await freePort())
    try {
      await server.start()
      return server
    } catch (error) {
      await server.stop()
      // Other programs do not know that the port is reserved. If one of them has taken it, retry with a new port.
      const isPortInUse = /address already in use|bind on unix|could not bind/i.test(server.log())
      if (!isPortInUse || attempt >= startAttemptsMax) throw error
    }
  }
}

class ServerProcess implements Server {
  readonly host = '127.0.0.1'
  readonly port: number
  readonly #spec: ServerSpec
  readonly #osUser: OsUser
  readonly #root: string
  #folderCount = 0
  #directory = ''
  #child: ChildProcess | null = null
  #exited: Promise<unknown> = Promise.resolve()
  #output = ''

  constructor(spec: ServerSpec, port: number) {
    this.#spec = spec
    this.port = port
    this.#osUser = lookupOsUser(spec.runAs)
    this.#root = mkdtempSync(join(realpathSync(spec.parentFolder ?? tmpdir()), `headrace-test-${spec.name}-`))
    removeAtExit(this.#root)
    changeOwner(this.#root, this.#osUser)
  }

  get url(): string {
    return this.#spec.url(this.port)
  }

  get directory(): string {
    return this.#directory
  }

  get pid(): number {
    const pid = this.#child?.pid
    if (pid === undefined) throw new Error(`${this.#spec.name} is not running`)
    return pid
  }

  log(): string {
    return this.#output
  }

  async start(): Promise<void> {
    if (this.#directory === '') this.#directory = await this.#newDirectory()
    if (!existsSync(this.#directory)) throw new Error(`${this.#spec.name} was stopped permanently`)
    const { program, args } = this.#spec.command(this.#directory, this.port)
    this.#output = ''
    const child = spawn(program, args, {
      ...this.#osUser,
      cwd: this.#directory,
      stdio: ['ignore', 'pipe', 'pipe'],
      env: { ...process.env, LC_ALL: 'C' },
    })
    this.#child = child
    this.#exited = once(child, 'close').catch(() => {})
    const failed = new Promise<never>((_, reject) => {
      child.once('error', (error) => reject(error))
      child.once('exit', (code, signal) =>
        reject(new Error(`${this.#spec.name} ended with ${signal ?? code} before it was ready:\n${this.#output}`)),
      )
    })
    failed.catch(() => {})
    if (child.pid !== undefined) killAtExit(child.pid)
    const ready = new Promise<void>((resolve) => {
      const read = (chunk: Buffer): void => {
        this.#output = (this.#output + chunk.toString()).slice(-logBytesMax)
        if (this.#spec.readyLine?.test(this.#output)) resolve()
      }
      child.stdout?.on('data', read)
      child.stderr?.on('data', read)
      if (this.#spec.readyLine === null) void this.#pollUntilReady(child).then(resolve)
    })
    const timeoutMs = this.#spec.startTimeoutMs ?? startTimeoutMs
    await withTimeout(
      Promise.race([ready, failed]),
      timeoutMs,
      () => `${this.#spec.name} was not ready after ${timeoutMs} ms:\n${this.#output}`,
    )
  }

  async #pollUntilReady(child: ChildProcess): Promise<void> {
    while (child.exitCode === null && child.signalCode === null) {
      if (await this.#spec.probe?.(this.port)) return
      await new Promise((resolve) => setTimeout(resolve, 10))
    }
  }

  async kill(signal: 'SIGKILL' | 'SIGTERM' | 'SIGINT' = 'SIGKILL'): Promise<void> {
    const child = this.#child
    if (child?.pid === undefined) return
    const pids = signal === 'SIGKILL' ? [child.pid, ...descendants(child.pid)] : [child.pid]
    for (const pid of pids) signalIfRunning(pid, signal)
    const timeoutMs = this.#spec.stopTimeoutMs ?? stopTimeoutMs
    await withTimeout(this.#exited, timeoutMs, () => `${this.#spec.name} did not end within ${timeoutMs} ms of ${signal}:\n${this.#output}`)
    cancelKillAtExit(child.pid)
    this.#child = null
  }

  pause(): void {
    // Suspend the parent process first, so that it cannot fork a new child while its children are being suspended.
    suspend([this.pid])
    suspend(descendants(this.pid))
  }

  resume(): void {
    for (const pid of descendants(this.pid)) signalIfRunning(pid, 'SIGCONT')
    signalIfRunning(this.pid, 'SIGCONT')
  }

  async restart(options: { readonly hard?: boolean; readonly empty?: boolean } = {}): Promise<void> {
    if (this.#child !== null) await this.kill(options.hard === true ? 'SIGKILL' : this.#spec.stopSignal)
    if (options.empty === true) this.#directory = await this.#newDirectory()
    await this.start()
  }

  async stop(): Promise<void> {
    if (this.#child !== null) {
      this.resume()
      await this.kill(this.#spec.stopSignal).catch(() => this.kill('SIGKILL'))
    }
    await rm(this.#root, { recursive: true, force: true, maxRetries: 5 })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop()
  }

  async #newDirectory(): Promise<string> {
    this.#folderCount += 1
    const directory = mkdtempSync(join(this.#root, `${this.#folderCount}-`))
    changeOwner(directory, this.#osUser)
    await this.#spec.prepare?.(directory, this.#osUser)
    return directory
  }
}

function lookupOsUser(user: string | undefined): OsUser {
  if (user === undefined || process.getuid?.() !== 0) return {}
  const id = (flag: string): number => Number(execFileSync('id', [flag, user], { encoding: 'utf8' }).trim())
  return { uid: id('-u'), gid: id('-g') }
}

function changeOwner(path: string, osUser: OsUser): void {
  if (osUser.uid !== undefined && osUser.gid !== undefined) chownSync(path, osUser.uid, osUser.gid)
}

async function withTimeout<T>(work: Promise<T>, timeoutMs: number, message: () => string): Promise<T> {
  let timer: NodeJS.Timeout | undefined
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new Error(message())), timeoutMs)
  })
  try {
    return await Promise.race([work, timeout])
  } finally {
    clearTimeout(timer)
  }
}
