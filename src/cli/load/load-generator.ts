/**
 * Drives commands, queries, or both in a fixed mix over HTTP and reports every
 * answer. What is said of commands here goes for queries too, but they are never
 * repeated on purpose.
 *
 * Closed loop (no `rate`): every connection sends its next command when it has
 * the answer to the one before. Open loop (`rate`): command i is due at
 * i / rate seconds, whether or not earlier ones are answered, and its latency
 * counts from then; a server that stalls cannot hide the commands that it made
 * wait ("coordinated omission").
 *
 * A command without an answer, or answered 429 or 503, is sent again with the
 * same id until `retryForMs` have passed: that is safe, since ids make it once.
 */
import { setMaxListeners } from 'node:events'
import type { Random } from '../../std/random.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { JobResponse, CompletedJob, Job, JobKind } from './response.ts'
import { IdempotencyCheck, type ResponseDifference, type RepeatCounts } from './idempotency-check.ts'
import type { Sender } from './sender.ts'

export interface LoadOptions {
  readonly sender: Sender
  /** The input of command `index` as JSON text; null when there are no more. */
  readonly next: (index: number) => string | null | Promise<string | null>
  /** The Idempotency-Key of command `index`; not asked for of queries. */
  readonly idOf: (index: number) => string
  /** What stands at `index`. Default: commands only. */
  readonly kindOf?: ((index: number) => JobKind) | undefined
  /** Most commands to send. Default: until `next` gives null or the time is up. */
  readonly commandsMax?: number | undefined
  /** Stop sending new commands after this time. Default: never. */
  readonly durationMs?: number | undefined
  /** Requests at once. */
  readonly connections: number
  /** Commands per second; absent for the closed loop. */
  readonly rate?: number | undefined
  /** Share of commands that are sent a second time, from 0 to 1. */
  readonly repeat: number
  readonly random: Random
  /** How long a command is sent again after transport errors and 429/503. */
  readonly retryForMs: number
  /** Stops sending; what is in flight is still awaited, without further tries. */
  readonly signal?: AbortSignal | undefined
  /** Called once per command with its last answer, and once more for its repeat. */
  readonly onResponse: (completed: CompletedJob) => void
  /** Called for every try that will be made again. */
  readonly onRetry?: ((response: JobResponse, job: Job) => void) | undefined
}

export interface LoadResult {
  /** Commands sent, repeats not counted. */
  readonly commands: number
  readonly queries: number
  readonly elapsedMs: number
  readonly repeats: Readonly<RepeatCounts>
  readonly differences: readonly ResponseDifference[]
}

/** How finely the open loop keeps its times, in milliseconds. */
const tickMs = 1
/** How long the input of a command that is due is waited for at the end of the time, in milliseconds. */
const inputWaitMsMin = 250
/** The longest that a timer can wait, in milliseconds. */
const timerMsMax = 2 ** 31 - 1

/** Resolves when every command that was sent has its last answer. Rejects only when `next`, `idOf` or `onResponse` throws. */
export function runLoad(options: LoadOptions): Promise<LoadResult> {
  return new LoadGenerator(options).run()
}

class LoadGenerator {
  readonly #options: LoadOptions
  readonly #idempotencyCheck: IdempotencyCheck
  readonly #startedAt = performance.now()
  #freeConnections: number
  #issued = 0
  #queries = 0
  #exhausted = false
  /** True while `next` is awaited. */
  #isAwaitingInput = false
  /** What an awaited `next` gave. */
  #awaitedJob: Job | undefined
  #timer: NodeJS.Timeout | null = null
  #resolve: ((result: LoadResult) => void) | null = null
  #reject: ((error: unknown) => void) | null = null

  constructor(options: LoadOptions) {
    this.#options = options
    this.#idempotencyCheck = new IdempotencyCheck(options.repeat, options.random.fork('repeats'))
    this.#freeConnections = options.connections
  }

  run(): Promise<LoadResult> {
    const { signal, connections } = this.#options
    // Every connection may wait for its next try, and listens for the end meanwhile.
    if (signal !== undefined) setMaxListeners(connections + 10, signal)
    return new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
      signal?.addEventListener('abort', this.#pump, { once: true })
      this.#pump()
    })
  }

  /** Fills the free connections with what is due; ends the run when nothing is left. */
  readonly #pump = (): void => {
    try {
      while (this.#freeConnections > 0) {
        const jobs = this.#takeDueJobs()
        if (jobs.length === 0) break
        this.#freeConnections -= 1
        this.#send(jobs).then(() => {
          this.#freeConnections += 1
          this.#pump()
        }, this.#fail)
      }
      if (this.#exhausted && this.#freeConnections === this.#options.connections) this.#finish()
    } catch (error) {
      this.#fail(error)
    }
  }

  readonly #fail = (error: unknown): void => {
    this.#exhausted = true
    this.#stopTimer()
    this.#reject?.(error)
  }

  #finish(): void {
    this.#stopTimer()
    this.#options.signal?.removeEventListener('abort', this.#pump)
    this.#resolve?.({
      commands: this.#issued - this.#queries,
      queries: this.#queries,
      elapsedMs: performance.now() - this.#startedAt,
      repeats: this.#idempotencyCheck.counts,
      differences: this.#idempotencyCheck.differences,
    })
  }

  /** The commands of the next request: repeats that are ready, then new ones that are due. */
  #takeDueJobs(): Job[] {
    const jobs: Job[] = []
    const max = this.#options.sender.commandsMax
    const stopped = this.#options.signal?.aborted === true
    while (jobs.length < max && !stopped) {
      const job = this.#idempotencyCheck.next(performance.now()) ?? this.#nextNewJob()
      if (job === undefined) break
      jobs.push(job)
    }
    if (stopped) this.#exhausted = true
    return jobs
  }

  #nextNewJob(): Job | undefined {
    const awaitedJob = this.#awaitedJob
    this.#awaitedJob = undefined
    if (awaitedJob !== undefined || this.#exhausted || this.#isAwaitingInput) return awaitedJob
    const { commandsMax = Number.POSITIVE_INFINITY, durationMs = Number.POSITIVE_INFINITY, rate } = this.#options
    const index = this.#issued
    const now = performance.now()
    const dueMs = rate === undefined ? now - this.#startedAt : (index * 1000) / rate
    if (index >= commandsMax || dueMs >= durationMs) return this.#endAndTakeRepeat()
    const dueAt = this.#startedAt + dueMs
    if (dueAt > now) {
      this.#timer ??= setTimeout(this.#wake, Math.max(tickMs, dueAt - now))
      return undefined
    }
    const input = this.#options.next(index)
    if (input === null) return this.#endAndTakeRepeat()
    if (typeof input === 'string') return this.#issue(index, input, dueAt)
    this.#isAwaitingInput = true
    // Whoever gives the input may say nothing for long: then the time ends the run.
    const remainingMs = Math.max(this.#startedAt + durationMs - now, inputWaitMsMin)
    const bounded = remainingMs > timerMsMax ? input : withTimeout(input, remainingMs, () => null)
    bounded
      .then((text) => {
        this.#isAwaitingInput = false
        if (this.#exhausted) return
        if (text === null) this.#markExhausted()
        else this.#awaitedJob = this.#issue(index, text, dueAt)
        this.#pump()
      })
      .catch(this.#fail)
    return undefined
  }

  readonly #wake = (): void => {
    this.#timer = null
    this.#pump()
  }

  #stopTimer(): void {
    if (this.#timer !== null) clearTimeout(this.#timer)
    this.#timer = null
  }

  #endAndTakeRepeat(): Job | undefined {
    this.#markExhausted()
    return this.#idempotencyCheck.next(performance.now())
  }

  #markExhausted(): void {
    this.#exhausted = true
    this.#idempotencyCheck.releaseAll()
  }

  #issue(index: number, input: string, dueAt: number): Job {
    this.#issued += 1
    this.#idempotencyCheck.releaseDue(index)
    if (this.#options.kindOf?.(index) === 'query') {
      this.#queries += 1
      return { kind: 'query', index, id: '', input, dueAt, repeat: false }
    }
    const job: Job = { kind: 'command', index, id: this.#options.idOf(index), input, dueAt, repeat: false }
    this.#idempotencyCheck.planRepeat(job)
    return job
  }

  /** Sends the commands of one request until each has its last answer. */
  #send(jobs: readonly Job[]): Promise<void> {
    const { sender, retryForMs, signal, onResponse, onRetry = () => {} } = this.#options
    const sentAt = performance.now()
    return sender.send(jobs, {
      timeoutMs: retryForMs,
      signal,
      onRetry,
      onResponse: (response, job) => {
        const completed: CompletedJob = { job, response, sentAt, completedAt: performance.now() }
        this.#idempotencyCheck.onCompleted(completed)
        onResponse(completed)
      },
    })
  }
}
