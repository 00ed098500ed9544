/**
 * A child process that is kept running, and watched by its signs (`heartbeat-file.ts`).
 *
 *   started ──'ready'──> running ──ends, or is late and killed──> started anew
 *      │                      └──gives up──> the node has failed
 *      └──error──> the first start: the node has failed; later ones: tried again, `startAttemptsMax` times
 *
 * Parent and child speak over the channel of `fork`: the child is told what to
 * do ('start', 'stop'), and tells that it is ready, why it cannot start, that it
 * has failed, and what the log should hold. A child whose parent has gone ends.
 */
import { type ChildProcess, fork } from 'node:child_process'
import { join } from 'node:path'
import { deserializeError } from '../link/protocol.ts'
import type { Logger } from '../observe/log.ts'
import { backoffMs, pause } from '../std/async/backoff.ts'
import { type Deferred, deferred } from '../std/async/deferred.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { timedOut, withTimeout } from '../std/async/timeout.ts'
import { packageRoot } from './package.ts'
import type { ReaderRole } from './paths.ts'
import { type Heartbeat, HeartbeatReader } from './heartbeat-file.ts'

/** How often signs are looked at, in milliseconds. */
const pollMs = 50
/** How late a sign may be, in milliseconds: a busy machine gives a process its turn late. */
const lateMsMax = 100
/** Starts in a row that may fail, after one that went well: about 20 seconds. */
const startAttemptsMax = 8
/** Lives in a row that may end within `shortRunMs` before the next start is delayed: a command that kills is tried a few times. */
const shortRunsMax = 5
const shortRunMs = 10_000
/** Time of a later process to read the app: so many milliseconds, or so many times what the first one took. */
const loadMsMin = 30_000
const loadTimeFactorMax = 4
const pauseBaseMs = 100
const pauseMaxMs = 5_000

/** Signals by which a process ends itself: it aborts, or does what no process may. */
const crashSignals: ReadonlySet<string> = new Set(['SIGABRT', 'SIGBUS', 'SIGFPE', 'SIGILL', 'SIGSEGV', 'SIGSYS', 'SIGTRAP'])

/** How a life ended. */
export interface ExitInfo {
  /** By a signal from outside; else by itself, or by us because it hung. */
  readonly killed: boolean
  /** What it said last, in each of its files. */
  readonly heartbeats: readonly Heartbeat[]
}

/** One life, from its start to its end. */
interface ProcessRun {
  readonly ran: boolean
  /** Why it could not start, or had to give up. */
  readonly error: HeadraceError | null
  readonly exit: ExitInfo
}

export type ToParent =
  /** It listens: what is sent before is lost in a process of `node:cluster`. */
  | { readonly kind: 'here' }
  | { readonly kind: 'loaded'; readonly roles: readonly ReaderRole[] }
  | { readonly kind: 'ready'; readonly listening: Listening }
  | { readonly kind: 'failed'; readonly error: string }
  | { readonly kind: 'log'; readonly level: 'debug' | 'info' | 'warn' | 'error'; readonly fields: object; readonly message: string }

/** Where a child listens for callers and for operators, if it does. */
export interface Listening {
  readonly url?: string | undefined
  readonly operationsUrl?: string | undefined
}

export type ToChild<StartConfig> =
  | { readonly kind: 'start'; readonly order: StartConfig }
  | { readonly kind: 'stop'; readonly failing?: boolean }

export interface ChildOptions<Config> {
  /** For the log. */
  readonly name: string
  /** Starts its process, which calls `runAsChild`. */
  readonly fork: () => ChildProcess
  /** The files of its signs. The work of a later one takes the thread from that of those before it. */
  readonly heartbeatFiles: readonly string[]
  /** It runs the file of the app, which may await what never comes. Nobody sees that of a later process, so those have a time for it. */
  readonly loadsApp?: boolean
  readonly log: Logger
  /** What it is told at its start, and how the last life ended; null for the first. */
  readonly launchConfig: (lastExit: ExitInfo | null) => Config
  /** It cannot be kept running. */
  readonly onFailure: (error: HeadraceError) => void
}

/** Processes that must not outlive this one when it ends in a hurry. What was acknowledged is on disk. */
const runningChildren = new Set<ChildProcess>()
process.on('exit', () => {
  for (const child of runningChildren) child.kill('SIGKILL')
})

export class ChildSupervisor<ChildConfig> {
  /** Resolves when the first process has read the app, with the processes that the app needs besides the owner; rejects with why it cannot start. */
  readonly loaded: Promise<readonly ReaderRole[]>
  /** Resolves when it runs for the first time, with the url where it listens if it does; rejects with why it cannot start. */
  readonly ready: Promise<Listening>
  readonly #options: ChildOptions<ChildConfig>
  readonly #heartbeatReaders: readonly HeartbeatReader[]
  readonly #loaded: Deferred<readonly ReaderRole[]> = deferred()
  readonly #ready: Deferred<Listening> = deferred()
  readonly #lifetime = new Lifetime()
  readonly #running: Promise<void>
  #process: ChildProcess | null = null
  #killedByUs = false
  /** How long its first process took to read the app; null until then, and nothing is opened. */
  #loadMs: number | null = null

  constructor(options: ChildOptions<ChildConfig>) {
    this.#options = options
    this.#heartbeatReaders = options.heartbeatFiles.map((path) => new HeartbeatReader(path))
    this.loaded = this.#loaded.promise
    this.ready = this.#ready.promise
    // Whoever starts it hears it.
    for (const promise of [this.loaded, this.ready]) promise.catch(() => undefined)
    this.#running = this.#run()
  }

  /** Asks it to end, and ends it after `ms`; at once while the app is read for the first time. */
  stop(ms: number, failing = false): Promise<void> {
    return this.#lifetime.close(async () => {
      if (this.#process?.connected === true) this.#process.send({ kind: 'stop', failing } satisfies ToChild<ChildConfig>)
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
      // One that ran and gave up has a reason that a start would not see: its files were taken away, or another owner is there.
      if (error !== null && (ran || !everRan || failures > startAttemptsMax || error.code === 'fenced')) {
        this.#loaded.reject(error)
        this.#ready.reject(error)
        this.#options.onFailure(error)
        break
      }
      if (error !== null) this.#options.log.error({}, `The ${this.#options.name} failed and is being restarted: ${error.message}`)
      const delay = error === null ? shortRuns - shortRunsMax : failures
      if (delay > 0) await pause(backoffMs(delay, pauseBaseMs, pauseMaxMs), this.#lifetime.signal)
    }
    for (const reader of this.#heartbeatReaders) reader.close()
    const stopped = new HeadraceError('stopping', `The ${this.#options.name} was stopped before it was ready.`)
    this.#loaded.reject(stopped)
    this.#ready.reject(stopped)
  }

  async #runOnce(config: ChildConfig): Promise<ProcessRun> {
    const { log, name } = this.#options
    for (const reader of this.#heartbeatReaders) reader.reset()
    let child: ChildProcess
    try {
      child = this.#options.fork()
    } catch (cause) {
      // Node.js throws when there is no memory for a process, and tells of most other reasons by an event.
      const error = new HeadraceError('app-failed', `The ${name} cannot be started: ${errorMessage(cause)}`, { cause })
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
    const sendConfig = (): void => void child.send({ kind: 'start', order: config } satisfies ToChild<ChildConfig>)
    // This process may be busy loading the server when the child begins to listen. If the order is lost, 'here' repeats it.
    if (child.connected) sendConfig()
    child.on('message', (message: ToParent) => {
      if (message.kind === 'here') {
        if (this.#lifetime.isClosed) child.kill('SIGKILL')
        else sendConfig()
      } else if (message.kind === 'loaded') {
        markLoaded()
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
      // Other errors are of the channel, and the exit comes after them.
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
    const exitText = this.#killedByUs ? 'hung and was killed' : signal === null ? `exited with code ${code}` : `was terminated by ${signal}`
    // It may have begun with what waited in home, and ended by that: no reason not to start.
    if (error === null && exit.heartbeats.some(({ sequence }) => sequence > 0)) ran = true
    if (!ran) error ??= new HeadraceError('app-failed', `The ${name} ${exitText} before it was ready.`)
    if (error === null && !this.#lifetime.isClosed) log.error({ pid: child.pid }, `The ${name} ${exitText}. It is being restarted.`)
    return { ran, error, exit }
  }

  #watch(): Lifetime {
    const watching = new Lifetime()
    watching.every(pollMs, 'busy', () => {
      const now = performance.now()
      // When this process did not get its turn, the other one may not have got its own either.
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
 * Starts the process of the owner or of the reader. It runs the bundle (`scripts/bundle.mjs`), also when this file runs as
 * source. The export condition makes Node.js resolve the app's imports of `headrace` to the same bundle.
 */
export function forkBundled(name: 'owner-main' | 'reader-main'): ChildProcess {
  // The flag takes the place of the module, because `fork` removes an inherited `--eval` only from its default `execArgv`.
  return fork('--conditions=headrace-bundle', [join(packageRoot, 'dist/bundle/process', `${name}.js`)])
}
