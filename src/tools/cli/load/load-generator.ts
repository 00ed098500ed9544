/**
 * Sends commands, queries, or a fixed mix of both over HTTP, and reports every response. The comments in this file that
 * mention commands also apply to queries, except that queries are never repeated to check idempotency.
 *
 * Without `rate`, the load test is a closed loop: each connection sends its next command when it has received the
 * previous response.
 *
 * With `rate`, the load test is an open loop: command i is scheduled at i / rate seconds, whether or not earlier
 * commands have completed. Its latency is measured from that scheduled time, so the commands that a stalled server
 * delays still show up in the results. This avoids "coordinated omission".
 *
 * A command that gets no response, a 429 or a 503 is resent with the same id until `retryForMs` has elapsed. Resending
 * is safe, because the server applies each id only once.
 */
import { setMaxListeners } from 'node:events'
import type { Random } from '../../../std/random.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import type { JobResponse, CompletedJob, Job, JobKind } from './response.ts'
import { IdempotencyCheck, type ResponseDifference, type RepeatCounts } from './idempotency-check.ts'
import type { Sender } from './request-senders.ts'

export interface LoadOptions {
  readonly sender: Sender
  /** Returns the input of command `index` as JSON text, or null if there are no more inputs. */
  readonly next: (index: number) => string | null | Promise<string | null>
  /** Returns the Idempotency-Key of command `index`. Not called for queries. */
  readonly idOf: (index: number) => string
  /** By default, all requests are commands. */
  readonly kindOf?: ((index: number) => JobKind) | undefined
  /** By default, the test continues until `next` returns null or `durationMs` has elapsed. */
  readonly commandsMax?: number | undefined
  /** The time after which no new commands are sent. By default, there is no time limit. */
  readonly durationMs?: number | undefined
  readonly connections: number
  /** The target rate in commands per second. Omit it for a closed loop. */
  readonly rate?: number | undefined
  /** The fraction of commands that are sent a second time to check idempotency, from 0 to 1. */
  readonly repeat: number
  readonly random: Random
  /** How long a command is retried after transport errors and after responses with status 429 or 503. */
  readonly retryForMs: number
  /** Aborting this signal stops the sending of commands. Requests in flight are still awaited, but are not retried. */
  readonly signal?: AbortSignal | undefined
  /** Called with the final response of each command, and of each repeat. */
  readonly onResponse: (completed: CompletedJob) => void
  readonly onRetry?: ((response: JobResponse, job: Job) => void) | undefined
}

export interface LoadResult {
  /** The number of commands that were sent. A command that was sent twice counts once. */
  readonly commands: number
  readonly queries: number
  readonly elapsedMs: number
  readonly repeats: Readonly<RepeatCounts>
  readonly differences: readonly ResponseDifference[]
}

/** The resolution of the timer that schedules commands in an open loop. */
const tickMs = 1
/** The next input is awaited at least this long, even if the test is due to end sooner. */
const inputWaitMsMin = 250
const timerMsMax = 2 ** 31 - 1

/** Resolves when every command that was sent has its final response. Rejects only if `next`, `idOf` or `onResponse` throws. */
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
  #isAwaitingInput = false
  /** A job that has not been sent yet, and whose input had to be awaited. */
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
    // Each connection adds an abort listener to the signal while it waits to retry, and all connections may be waiting at once.
    if (signal !== undefined) setMaxListeners(connections + 10, signal)
    return new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
      signal?.addEventListener('abort', this.#pump, { once: true })
      this.#pump()
    })
  }

  /** Sends the due commands on the free connections. Finishes the test when nothing is left to send or in flight. */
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

  /** Returns the commands for the next request: first the repeats that are ready, then the new commands that are due. */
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
    // The source of the inputs may stay silent for a long time, but the test must still end after its duration.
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
