/**
 * Supervises a child process: restarts it when it exits, and monitors its heartbeats (see `heartbeat-file.ts`).
 *
 *   started ──'ready'──> running ──exits, or is killed for a late heartbeat──> restarted
 *      │                      └──reports a fatal error──> the node fails
 *      └──error──> first start: the node fails; restart: retried up to `startAttemptsMax` times
 *
 * Parent and child communicate over the IPC channel of `fork`. The parent sends 'start', 'leave' when the node begins to
 * stop, and 'stop'. The child reports that it is ready, why it cannot start, or that it has failed, and it sends its log
 * entries. After 'stop', the exit code says whether the stop was graceful. A child exits when its parent has exited.
 */
import { type ChildProcess, fork } from 'node:child_process'
import { join } from 'node:path'
import { deserializeError } from '../link/protocol.ts'
import type { StopDeadline } from '../link/stop-deadline.ts'
import type { Logger } from '../operate/observe/log.ts'
import { backoffMs, pause } from '../std/async/backoff.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../std/async/timeout.ts'
import { packageRoot } from './package-info.ts'
import type { ReaderRole } from './paths.ts'
import { type Heartbeat, HeartbeatReader } from './heartbeat-file.ts'

const pollMs = 50
/** The grace period for a late heartbeat. A busy machine may be slow to schedule the child process. */
const lateMsMax = 100
/** The number of consecutive restarts that may fail after a successful start. These attempts take about 20 seconds. */
const startAttemptsMax = 8
/**
 * The number of consecutive times that the child may exit within `shortRunMs` before restarts are delayed. A command
 * that crashes the process does so up to seven times with the default `retries`, and those restarts should be fast.
 */
const shortRunsMax = 7
const shortRunMs = 10_000
/**
 * A restarted process must load the app within `loadMsMin`, or `loadTimeFactorMax` times the first load time if that is
 * longer.
 */
const loadMsMin = 30_000
const loadTimeFactorMax = 4
const pauseBaseMs = 100
const pauseMaxMs = 5_000

/** The signals that show that a process crashed by itself, by aborting or by performing an illegal operation. */
const crashSignals: ReadonlySet<string> = new Set(['SIGABRT', 'SIGBUS', 'SIGFPE', 'SIGILL', 'SIGSEGV', 'SIGSYS', 'SIGTRAP'])

export interface ExitInfo {
  /**
   * True if an external signal killed the process. False if it exited or crashed by itself, or was killed here because
   * it hung.
   */
  readonly killed: boolean
  readonly heartbeats: readonly Heartbeat[]
}

interface ProcessRun {
  readonly ran: boolean
  /** The error that prevented the child from starting or forced it to exit, or null if there was none. */
  readonly error: HeadraceError | null
  readonly exit: ExitInfo
}

export type ToParent =
  /** The child has started to listen for messages. In a `node:cluster` worker, messages sent before this point are lost. */
  | { readonly kind: 'here' }
  | { readonly kind: 'loaded'; readonly roles: readonly ReaderRole[]; readonly name?: string | undefined }
  | { readonly kind: 'ready'; readonly listening: Listening }
  | { readonly kind: 'failed'; readonly error: string }
  | { readonly kind: 'log'; readonly level: 'debug' | 'info' | 'warn' | 'error'; readonly fields: object; readonly message: string }

/** The URLs on which a child listens for clients and for operators, if it serves HTTP. */
export interface Listening {
  readonly url?: string | undefined
  readonly operationsUrl?: string | undefined
}

/** A child exits with this code to be restarted after `headrace partitions set`. */
export const layoutChangeExitCode = 75

export type ToChild<StartConfig> =
  | { readonly kind: 'start'; readonly config: StartConfig }
  | { readonly kind: 'leave'; readonly delayMs: number }
  | { readonly kind: 'stop'; readonly failing?: boolean }

export interface ChildOptions<Config> {
  readonly name: string
  /** Starts the child process, which must call `runAsChild`. */
  readonly fork: () => ChildProcess
  /**
   * Each file tracks one kind of work, and later kinds can interrupt earlier kinds. So while a later kind of work runs,
   * the timeouts of the earlier files are suspended.
   */
  readonly heartbeatFiles: readonly string[]
  /**
   * True if the child loads the app's file, which could await a promise that never settles. Restarts then have a load
   * timeout.
   */
  readonly loadsApp?: boolean
  readonly log: Logger
  /** The child gets a copy of this deadline when the node begins to stop. A child that has no work to finish needs none. */
  readonly stopDeadline?: StopDeadline
  /** `lastExit` is null for the first start. */
  readonly launchConfig: (lastExit: ExitInfo | null) => Config
  /** Called when the child has failed permanently and will not be restarted. */
  readonly onFailure: (error: HeadraceError) => void
}

/** Killed if this process exits abruptly. That is safe, because every acknowledged write is already on disk. */
const runningChildren = new Set<ChildProcess>()
process.on('exit', () => {
  for (const child of runningChildren) child.kill('SIGKILL')
})

export class ChildSupervisor<ChildConfig> {
  /**
   * Resolves at the first load with the processes that the app needs in addition to the owner. Rejects if the child
   * cannot start.
   */
  readonly loaded: Promise<readonly ReaderRole[]>
  /** Resolves when the child is ready for the first time. Rejects if the child cannot start. */
  readonly ready: Promise<Listening>
  readonly #options: ChildOptions<ChildConfig>
  readonly #heartbeatReaders: readonly HeartbeatReader[]
  readonly #loaded: PromiseWithResolvers<readonly ReaderRole[]> = Promise.withResolvers()
  readonly #ready: PromiseWithResolvers<Listening> = Promise.withResolvers()
  readonly #lifetime = new Lifetime()
  readonly #running: Promise<void>
  #name: string
  #process: ChildProcess | null = null
  #killedByUs = false
  /** How long the first child took to load the app. While it is null, the child has opened no database. */
  #loadMs: number | null = null

  constructor(options: ChildOptions<ChildConfig>) {
    this.#options = options
    this.#name = options.name
    this.#heartbeatReaders = options.heartbeatFiles.map((path) => new HeartbeatReader(path))
    this.loaded = this.#loaded.promise
    this.ready = this.#ready.promise
    // Prevents unhandled rejections. The code that awaits these promises still receives the error.
    for (const promise of [this.loaded, this.ready]) promise.catch(() => undefined)
    this.#running = this.#run()
    if (options.stopDeadline !== undefined) this.#lifetime.onClose(options.stopDeadline.onBegin(() => this.#sendDeadline()))
  }

  #sendDeadline(): void {
    const { stopDeadline } = this.#options
    if (stopDeadline?.hasBegun === true) this.#send({ kind: 'leave', delayMs: stopDeadline.delayMs })
  }

  #send(message: ToChild<ChildConfig>): void {
    if (this.#process?.connected === true) this.#process.send(message)
  }

  /** Asks the child to stop, and kills it after `ms`, or immediately if it is still loading the app for the first time. */
  stop(ms: number, failing = false): Promise<void> {
    return this.#lifetime.close(async () => {
      // The child may have been restarted since the stop began.
      this.#sendDeadline()
      this.#send({ kind: 'stop', failing })
      if ((await withTimeout(this.#running, this.#loadMs === null ? 0 : ms)) === timedOut) this.#kill()
      await this.#running
    })
  }

  async #run(): Promise<void> {
    let lastExit: ExitInfo | null = null
    let failures = 0
    let shortRuns = 0
    while (!this.#lifetime.isClosed) {
      const startedAt = performance.now()
      const { ran, error, exit }: ProcessRun = await this.#runOnce(this.#options.launchConfig(lastExit))
      if (this.#lifetime.isClosed) break
      const everRan = ran || lastExit !== null
      if (ran) lastExit = exit
      failures = error === null ? 0 : failures + 1
      shortRuns = performance.now() - startedAt < shortRunMs ? shortRuns + 1 : 0
      // Don't restart a running child that reported a fatal error. Its files were removed or another owner has taken over, and a
      // restarted process would not detect that.
      if (error !== null && (ran || !everRan || failures > startAttemptsMax || error.code === 'fenced')) {
        this.#loaded.reject(error)
        this.#ready.reject(error)
        this.#options.onFailure(error)
        break
      }
      if (error !== null) this.#options.log.error({}, `The ${this.#name} failed and is being restarted: ${error.message}`)
      const delay = error === null ? shortRuns - shortRunsMax : failures
      if (delay > 0) await pause(backoffMs(delay, pauseBaseMs, pauseMaxMs), this.#lifetime.signal)
    }
    for (const reader of this.#heartbeatReaders) reader.close()
    const stopped = new HeadraceError('stopping', `The ${this.#name} was stopped before it was ready.`)
    this.#loaded.reject(stopped)
    this.#ready.reject(stopped)
  }

  async #runOnce(config: ChildConfig): Promise<ProcessRun> {
    const { log, stopDeadline } = this.#options
    for (const reader of this.#heartbeatReaders) reader.reset()
    let child: ChildProcess
    try {
      child = this.#options.fork()
    } catch (cause) {
      // `fork` throws if there is not enough memory for a new process. Node.js reports most other failures through the 'error' event.
      const error = new HeadraceError('app-failed', `The ${this.#name} cannot be started: ${errorMessage(cause)}`, { cause })
      return { ran: false, error, exit: { killed: false, heartbeats: [] } }
    }
    this.#process = child
    this.#killedByUs = false
    let ran = false
    let error: HeadraceError | null = null
    const watching = this.#watch()
    const startedAt = performance.now()
    const cancelLoadTimeout =
      this.#options.loadsApp === true && this.#loadMs !== null
        ? watching.after(Math.max(loadMsMin, loadTimeFactorMax * this.#loadMs), 'busy', () => this.#kill())
        : null
    const markLoaded = (): void => {
      cancelLoadTimeout?.()
      this.#loadMs ??= performance.now() - startedAt
    }
    const sendConfig = (): void => void child.send({ kind: 'start', config } satisfies ToChild<ChildConfig>)
    // Send the configuration now, because this process may be busy loading the HTTP server when the child starts to listen for
    // messages. If this message is lost, it is resent when the child announces itself with 'here'.
    if (child.connected) sendConfig()
    child.on('message', (message: ToParent) => {
      if (message.kind === 'here') {
        if (this.#lifetime.isClosed) child.kill('SIGKILL')
        else sendConfig()
      } else if (message.kind === 'loaded') {
        markLoaded()
        this.#name = message.name ?? this.#options.name
        this.#loaded.resolve(message.roles)
      } else if (message.kind === 'ready') {
        markLoaded()
        ran = true
        this.#ready.resolve(message.listening)
      } else if (message.kind === 'failed') error = deserializeError(message.error)
      else log[message.level](message.fields, message.message)
    })
    const exited = new Promise<readonly [number | null, string | null]>((resolve) => {
      child.on('exit', (code, signal) => resolve([code, signal]))
      // Without a pid, the process never started. Any other error comes from the IPC channel, and is followed by 'exit'.
      child.on('error', () => child.pid === undefined && resolve([1, null]))
    })
    runningChildren.add(child)
    const [code, signal] = await exited
    runningChildren.delete(child)
    watching.end()
    this.#process = null
    const exit = {
      killed: signal !== null && !this.#killedByUs && !crashSignals.has(signal),
      heartbeats: this.#heartbeatReaders.map((reader) => reader.read()),
    }
    const name = this.#name
    const exitText = this.#killedByUs ? 'hung and was killed' : signal === null ? `exited with code ${code}` : `was terminated by ${signal}`
    // A child that wrote a heartbeat and reported no error counts as having started successfully. It may have crashed
    // on a command that was waiting in home, which is no reason to stop restarting the process.
    if (error === null && exit.heartbeats.some(({ sequence }) => sequence > 0)) ran = true
    if (!ran) error ??= new HeadraceError('app-failed', `The ${name} ${exitText} before it was ready.`)
    if (code === layoutChangeExitCode) log.info({}, `The number of partitions has changed, so the ${name} restarts.`)
    else if (error === null && !this.#lifetime.isClosed)
      log.error({ childPid: child.pid }, `The ${name} ${exitText}. It is being restarted.`)
    if (this.#lifetime.isClosed && stopDeadline !== undefined && code !== 0 && (ran || (this.#killedByUs && this.#loadMs !== null))) {
      if (stopDeadline.hasBegun) stopDeadline.isGraceful = false
      const how = this.#killedByUs ? 'did not stop in time and was killed' : exitText
      if (signal !== null) log.warn({ childPid: child.pid }, `The ${name} ${how}. Nothing that was acknowledged is lost.`)
    }
    return { ran, error, exit }
  }

  #watch(): Lifetime {
    const watching = new Lifetime()
    watching.every(pollMs, 'busy', () => {
      const now = performance.now()
      // Limit the time that counts between two polls. If this process was not scheduled for a while, the child may not
      // have been either.
      let gapMsMax = 2 * pollMs
      for (const reader of this.#heartbeatReaders.toReversed()) {
        if (reader.isLate(now, lateMsMax, gapMsMax)) this.#kill()
        if (reader.isBusy) gapMsMax = 0
      }
    })
    return watching
  }

  #kill(): void {
    this.#killedByUs = true
    this.#process?.kill('SIGKILL')
  }
}

/**
 * Starts an owner, a reader or a performer. The child always runs the bundle (`scripts/bundle.mjs`), even if this file
 * runs from source. The app's imports of `headrace` resolve to the same bundle.
 *
 * The child gets no V8 flags. Neither other thresholds for compilation nor a larger young generation makes a new owner
 * faster. Only batches that run before the node is ready would, and they would call the app's handlers.
 */
export function forkBundled(name: 'owner-main' | 'reader-main' | 'performer-main'): ChildProcess {
  return fork(join(packageRoot(), 'dist/bundle/process', `${name}.js`))
}
