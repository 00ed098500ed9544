/**
 * A run in the hands of its owner: its state, its journal, and how something of
 * it is called.
 *
 * What must hold:
 * - A record of a call is in the log before the call is made. `note` puts records
 *   in line, `flush` writes what stands there; side by side, one append carries
 *   the records of all.
 * - When an append keeps failing, nobody of this process goes on with the run: what is
 *   in the log is not known, so it is claimed anew, under a higher epoch, and read.
 */
import { setMaxListeners } from 'node:events'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { RunWrite, SagaLog, StoredRun } from './log-contract.ts'
import { publish } from '../../std/diagnostics.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { retry, isRetryable } from '../../std/async/retry.ts'
import { withAbort } from '../../std/async/timeout.ts'
import { withClockTimeout, startTimeout, type TransactionClock } from '../clock.ts'
import { combineSignals, pauseUnlessAborted } from '../combine-signals.ts'
import type { CallLimits } from './call-limits.ts'
import { ParkRun, type RunError, runError, RunLeft, type RunRecord, RunState, StepRefused } from './journal.ts'

/** What every call is told. */
export interface CallContext {
  /** The id of the run. */
  readonly id: string
  /** The name of the run to the outside: the same for all of its calls, for ever. */
  readonly gid: string
  /** The name of the step or participant. */
  readonly branch: string
  readonly operation: string
  /** From 1; grows with each call, over restarts too. */
  readonly attempt: number
  /** The same for all attempts of this call, and for no other call. */
  readonly idempotencyKey: string
  /** Aborts when the time of the call is up, or its result is not needed any more. */
  readonly signal: AbortSignal
}

export interface CallSpec {
  readonly branch: string
  readonly operation: string
  readonly limits: CallLimits
  run(context: CallContext): unknown
  /** Ends the attempts; the one under way is told, and waited for within its time. */
  readonly signal?: AbortSignal
}

export type CallResult =
  | { readonly kind: 'done'; readonly result: unknown }
  | { readonly kind: 'failed'; readonly error: RunError; readonly certain: boolean }

export interface RunDependencies {
  readonly log: SagaLog
  readonly clock: TransactionClock
  readonly random: () => number
  readonly recordsMax: number
  readonly resultBytesMax: number
  /** Aborts when no call may be begun any more. */
  readonly closing: AbortSignal
}

/** How a write to the log is repeated before the run is left. Leaving forgets results, so their calls are made again. */
const appendRetries = { max: 3, baseMs: 20, maxMs: 200 }

export class OwnedRun {
  readonly id: string
  readonly gid: string
  readonly kind: string
  readonly name: string
  readonly input: unknown
  /** Milliseconds since 1970. */
  readonly startedAt: number
  readonly state: RunState
  readonly #dependencies: RunDependencies
  readonly #epoch: number
  readonly #abandonController = new AbortController()
  #recordCount: number
  #pending: string[] = []
  #appendInFlight: Promise<void> | null = null

  /** Throws 'data-corrupt' when the journal cannot be read. */
  constructor(run: StoredRun, records: readonly string[], dependencies: RunDependencies) {
    const [kind = '', name = ''] = run.name.split('/')
    this.id = run.id
    this.gid = run.gid
    this.kind = kind
    this.name = name
    this.input = JSON.parse(run.input)
    this.startedAt = run.startedAt
    // Each call of a group listens.
    setMaxListeners(0, this.#abandonController.signal)
    this.state = RunState.of(records)
    this.#dependencies = dependencies
    this.#epoch = run.epoch
    this.#recordCount = records.length
  }

  /** Aborts when this process does not own the run any more. */
  get left(): AbortSignal {
    return this.#abandonController.signal
  }

  /** Gives the run up: its calls are aborted, and nothing is written any more. */
  leave(why: RunLeft): void {
    this.#abandonController.abort(why)
  }

  /** Calls back after `ms`, unless it is cancelled; at once when there is no time to wait. */
  after(ms: number, callback: () => void): { cancel(): void } {
    if (ms > 0) return { cancel: startTimeout(this.#dependencies.clock, ms, callback) }
    callback()
    return { cancel: () => undefined }
  }

  /** Puts a record in line; it counts at once for this process, and is durable after `flush`. */
  note(record: RunRecord): void {
    this.state.apply(record)
    this.#pending.push(JSON.stringify(record))
    if (record.kind !== 'decided' || record.decision !== 'back') return
    const { branch, operation, code } = record.error ?? { branch: '', operation: '', code: null }
    this.#publishEvent('turned', { branch, operation }, 0, code, 0)
  }

  /** Resolves when everything noted is in the log. Throws RunLeft. */
  async flush(): Promise<void> {
    // Those who note in the same turn go together.
    await Promise.resolve()
    while (this.#pending.length > 0 || this.#appendInFlight !== null) {
      this.left.throwIfAborted()
      this.#appendInFlight ??= this.#append().finally(() => {
        this.#appendInFlight = null
      })
      await this.#appendInFlight
    }
    this.left.throwIfAborted()
  }

  /** Writes what is in line, and the end. */
  async end(status: 'completed' | 'undone' | 'parked', error: RunError | null): Promise<void> {
    if (this.#appendInFlight !== null) await this.#appendInFlight
    this.left.throwIfAborted()
    if (status === 'parked' && error !== null) this.note({ kind: 'parked', error })
    crashPoint('saga.before-end')
    await this.#append({ status, error: error === null ? null : JSON.stringify(error) })
    crashPoint('saga.after-end')
  }

  /** Calls until it is done, refused, or out of bounds. What the log already knows is not called again. */
  async call(spec: CallSpec): Promise<CallResult> {
    const { branch, operation, limits } = spec
    let lastError: unknown = new HeadraceError(
      'saga-failed',
      `The process died in each of the attempts to call ${operation} of '${branch}'.`,
    )
    for (;;) {
      const { attempts, tries: attemptsSinceRedrive, done, result, failed } = this.state.call(branch, operation)
      if (done) return { kind: 'done', result }
      if (failed !== null) return { kind: 'failed', ...failed }
      if (isAborted(spec)) return this.#failedResult(spec, spec.signal?.reason ?? lastError, false)
      if (attemptsSinceRedrive > limits.retriesMax) return this.#failedResult(spec, lastError, false)
      this.left.throwIfAborted()
      if (this.#dependencies.closing.aborted) throw new RunLeft('closing')
      const attempt = attempts + 1
      this.#checkJournalCapacity(branch, operation)
      this.note({ kind: 'call', branch, operation, attempt })
      await this.flush()
      this.#publishEvent('call', spec, attempt, null, 0)
      crashPoint('saga.before-call')
      const begunAt = this.#dependencies.clock.now()
      const end = await this.#attempt(spec, attempt)
      const ms = this.#dependencies.clock.now() - begunAt
      crashPoint('saga.after-call')
      if ('value' in end) {
        this.note({ kind: 'done', branch, operation, ...(end.value === undefined ? {} : { result: end.value }) })
        this.#publishEvent('called', spec, attempt, null, ms)
        return { kind: 'done', result: end.value }
      }
      lastError = end.error
      const refused = StepRefused.is(lastError)
      const isFinal =
        refused || (HeadraceError.is(lastError) && !lastError.retryable) || attemptsSinceRedrive >= limits.retriesMax || isAborted(spec)
      this.#publishEvent(isFinal ? 'failed' : 'retry', spec, attempt, runError(lastError).code, ms)
      // A refusal proves that nothing was done only if no earlier attempt may have done it.
      if (isFinal) return this.#failedResult(spec, lastError, refused && attempt === 1)
      await this.#pause(spec, attemptsSinceRedrive, lastError)
    }
  }

  async #attempt(spec: CallSpec, attempt: number): Promise<{ readonly value: unknown } | { readonly error: unknown }> {
    const { branch, operation, limits } = spec
    this.left.throwIfAborted()
    const combined = combineSignals([this.left, spec.signal])
    try {
      const idempotencyKey = `${this.gid}:${branch}:${operation}`
      const work = (async () =>
        spec.run({ id: this.id, gid: this.gid, branch, operation, attempt, idempotencyKey, signal: combined.controller.signal }))().then(
        (value) => this.#checkResult(value, branch),
        (error: unknown) => ({ error: error ?? new Error('nothing was thrown') }),
      )
      const owned = withAbort(work, this.left, () => Promise.reject<never>(this.left.reason))
      const end = await withClockTimeout(this.#dependencies.clock, owned, limits.timeoutMs, null)
      if (end !== null) return end
      const error = new HeadraceError('saga-step-timeout', `${operation} of '${branch}' did not finish within ${limits.timeoutMs} ms.`)
      combined.controller.abort(error)
      return { error }
    } finally {
      combined.unlink()
    }
  }

  /** A result as it will be read from the log. */
  #checkResult(value: unknown, branch: string): { readonly value: unknown } | { readonly error: unknown } {
    if (value === undefined) return { value }
    try {
      const text = JSON.stringify(value) as string | undefined
      if (text !== undefined && Buffer.byteLength(text) <= this.#dependencies.resultBytesMax) return { value: JSON.parse(text) as unknown }
    } catch (error) {
      return { error: new HeadraceError('result-invalid', `The result of '${branch}' cannot be stored as JSON.`, { cause: error }) }
    }
    const limit = this.#dependencies.resultBytesMax
    return {
      error: new HeadraceError('result-invalid', `The result of '${branch}' must be JSON of at most ${limit} bytes (resultBytesMax).`),
    }
  }

  async #pause(spec: CallSpec, attemptsSinceRedrive: number, error: unknown): Promise<void> {
    const { retryBaseMs, retryMaxMs } = spec.limits
    const retryAfterMs = HeadraceError.is(error) ? (error.retryAfterMs ?? 0) : 0
    const ms = Math.max(
      backoffMs(attemptsSinceRedrive, retryBaseMs, retryMaxMs, this.#dependencies.random),
      Math.min(retryAfterMs, retryMaxMs),
    )
    await pauseUnlessAborted(this.#dependencies.clock, ms, [this.left, this.#dependencies.closing, spec.signal])
  }

  #failedResult({ branch, operation }: CallSpec, error: unknown, certain: boolean): CallResult {
    return { kind: 'failed', error: runError(error, branch, operation), certain }
  }

  #checkJournalCapacity(branch: string, operation: string): void {
    const { recordsMax } = this.#dependencies
    if (this.#recordCount + this.#pending.length < recordsMax) return
    const full = new HeadraceError('saga-journal-full', `The run '${this.id}' has ${recordsMax} records (recordsMax).`)
    throw new ParkRun(runError(full, branch, operation))
  }

  async #append(end?: NonNullable<RunWrite['end']>): Promise<void> {
    const records = this.#pending.splice(0)
    crashPoint('saga.before-append')
    try {
      await this.#write({
        id: this.id,
        epoch: this.#epoch,
        after: this.#recordCount,
        records,
        ...(end === undefined ? {} : { end }),
      })
    } catch (error) {
      const left = new RunLeft(isTakenOver(error) ? 'taken' : 'log', error)
      this.leave(left)
      throw left
    }
    this.#recordCount += records.length
    crashPoint('saga.after-append')
  }

  /** Safe to repeat: the log refuses a write whose first try has arrived, since the run has more records then. */
  async #write(write: RunWrite): Promise<void> {
    const { log, clock, random } = this.#dependencies
    const { max, baseMs, maxMs } = appendRetries
    let mayHaveArrived = false
    const shouldRetry = (error: unknown, attempt: number): boolean => {
      if (isTakenOver(error) || !isRetryable(error)) return false
      mayHaveArrived = true
      return attempt <= max
    }
    try {
      await retry(() => log.append(write), {
        shouldRetry,
        signal: this.left,
        baseMs,
        maxMs,
        random,
        pause: (ms, signal) => clock.pause(ms, signal),
      })
    } catch (error) {
      if (!mayHaveArrived || !isTakenOver(error)) throw error
      // Under this epoch nobody else writes.
      const [run] = await log.read([write.id])
      const { epoch, after, records, end } = write
      if (run?.epoch !== epoch || run.records !== after + records.length || run.status !== (end?.status ?? 'running')) throw error
    }
  }

  #publishEvent(
    event: 'call' | 'called' | 'retry' | 'failed' | 'turned',
    { branch, operation }: Pick<CallSpec, 'branch' | 'operation'>,
    attempt: number,
    code: string | null,
    ms: number,
  ): void {
    publish('headrace:saga', () => ({ kind: this.kind, name: this.name, id: this.id, event, branch, operation, attempt, code, ms }))
  }
}

const isTakenOver = (error: unknown): boolean => HeadraceError.is(error) && error.code === 'saga-taken'

const isAborted = ({ signal }: CallSpec): boolean => signal?.aborted === true

/** Waits for all, then throws what the first one threw: nobody is left calling behind the back of the others. */
export async function settleAllOrThrow<T>(promises: readonly Promise<T>[]): Promise<T[]> {
  const ends = await Promise.allSettled(promises)
  return ends.map((end) => {
    if (end.status === 'rejected') throw end.reason
    return end.value
  })
}

/** Notes that a call is not made again, unless that is known. */
export function recordFailure(run: OwnedRun, { error, certain }: CallResult & { readonly kind: 'failed' }): void {
  const { branch, operation } = error
  if (run.state.call(branch, operation).failed === null) run.note({ kind: 'failed', branch, operation, error, certain })
}
