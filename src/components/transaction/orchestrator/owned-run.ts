/**
 * A run that this process is executing. `OwnedRun` holds the run's state, writes its journal to the saga log, and calls
 * its steps and participants.
 *
 * Invariants:
 * - The record of a call is in the saga log before the call is made. `note` buffers records, and `flush` writes the
 *   buffer. The records of concurrent calls share one append.
 * - If an append keeps failing, this process stops working on the run, because the content of the saga log is then
 *   unknown. The run must be claimed again under a higher epoch, and its journal must be reread.
 */
import { setMaxListeners } from 'node:events'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { RunWrite, SagaLog, StoredRun } from './log-contract.ts'
import { publish } from '../../../std/diagnostics.ts'
import { backoffMs } from '../../../std/async/backoff.ts'
import { crashPoint } from '../../../std/crash-point.ts'
import { retry, isRetryable } from '../../../std/async/retry.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import { pauseUnlessAborted, withClockTimeout, startTimeout, type TransactionClock } from '../clock.ts'
import type { CallLimits } from './call-retry-limits.ts'
import { ParkRun, type RunError, runError, RunLeft, type RunRecord, RunState, StepRefused, withRetriedError } from './journal.ts'

/** The context that is passed to every call of a step or participant. */
export interface CallContext {
  /** The id of the run. */
  readonly id: string
  /** The permanent id by which other services identify the run. It is the same for all calls of the run. */
  readonly gid: string
  /** The name of the step or participant. */
  readonly branch: string
  readonly operation: string
  /** The attempt number, starting at 1. It increases with each attempt of this call, even across restarts. */
  readonly attempt: number
  /** A key that is the same for all attempts of this call, and different for every other call. */
  readonly idempotencyKey: string
  /** Aborts when the attempt times out, or when its result is no longer needed. */
  readonly signal: AbortSignal
}

export interface CallSpec {
  readonly branch: string
  readonly operation: string
  readonly limits: CallLimits
  run(context: CallContext): unknown
  /**
   * When this signal aborts, no further attempts of the call are made. The attempt in flight is notified through its
   * own signal, and is awaited until its timeout.
   */
  readonly signal?: AbortSignal
}

export type CallResult =
  { readonly kind: 'done'; readonly result: unknown } | { readonly kind: 'failed'; readonly error: RunError; readonly certain: boolean }

export interface RunDependencies {
  readonly log: SagaLog
  readonly clock: TransactionClock
  readonly random: () => number
  readonly recordsMax: number
  readonly resultBytesMax: number
  /** Aborts when the orchestrator starts closing. No new call may start after that. */
  readonly closing: AbortSignal
}

/** If all retries fail, this process abandons the run. The unwritten results are lost, so their calls are repeated. */
const appendRetries = { max: 3, baseMs: 20, maxMs: 200 }

export class OwnedRun {
  readonly id: string
  readonly gid: string
  readonly kind: string
  readonly name: string
  readonly input: unknown
  /** The start time of the run, in milliseconds since 1970. */
  readonly startedAt: number
  readonly state: RunState
  readonly #dependencies: RunDependencies
  readonly #epoch: number
  readonly #abandonController = new AbortController()
  #recordCount: number
  #pending: string[] = []
  #appendInFlight: Promise<void> | null = null

  /** Throws 'data-corrupt' if the journal cannot be parsed. */
  constructor(run: StoredRun, records: readonly string[], dependencies: RunDependencies) {
    const [kind = '', name = ''] = run.name.split('/')
    this.id = run.id
    this.gid = run.gid
    this.kind = kind
    this.name = name
    this.input = JSON.parse(run.input)
    this.startedAt = run.startedAt
    // Remove the listener limit, because each of the run's concurrent calls adds a listener to this signal.
    setMaxListeners(0, this.#abandonController.signal)
    this.state = RunState.of(records)
    this.#dependencies = dependencies
    this.#epoch = run.epoch
    this.#recordCount = records.length
  }

  /** A signal that aborts when this process no longer owns the run. */
  get left(): AbortSignal {
    return this.#abandonController.signal
  }

  /** Abandons the run. Its calls are aborted, and this process writes no more records for it. */
  leave(why: RunLeft): void {
    this.#abandonController.abort(why)
  }

  /** If `ms` is zero or negative, calls `callback` synchronously. */
  after(ms: number, callback: () => void): { cancel(): void } {
    if (ms > 0) return { cancel: startTimeout(this.#dependencies.clock, ms, callback) }
    callback()
    return { cancel: () => undefined }
  }

  /** The record changes the in-memory state immediately, and becomes durable with the next `flush`. */
  note(record: RunRecord): void {
    this.state.apply(record)
    this.#pending.push(JSON.stringify(record))
    if (record.kind !== 'decided' || record.decision !== 'back') return
    const { branch, operation, code } = record.error ?? { branch: '', operation: '', code: null }
    this.#publishEvent('turned', { branch, operation }, 0, code, 0)
  }

  /** Throws `RunLeft` if this process has abandoned the run, or if the write fails. */
  async flush(): Promise<void> {
    // Wait for one microtask, so that the records of concurrent calls share this append.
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

  /** Writes the buffered records together with the final status. */
  async end(status: 'completed' | 'undone' | 'parked', error: RunError | null): Promise<void> {
    if (this.#appendInFlight !== null) await this.#appendInFlight
    this.left.throwIfAborted()
    if (status === 'parked' && error !== null) this.note({ kind: 'parked', error })
    crashPoint('saga.before-end')
    await this.#append({ status, error: error === null ? null : JSON.stringify(error) })
    crashPoint('saga.after-end')
  }

  /**
   * Makes a call, and retries it until it succeeds, is refused, or reaches its limits. If the journal already has the
   * call's result, returns that result without calling again.
   */
  async call(spec: CallSpec): Promise<CallResult> {
    const { branch, operation, limits } = spec
    let lastError: unknown = new HeadraceError(
      'saga-failed',
      `The process died in each of the attempts to call ${operation} of '${branch}'.`,
    )
    let retried: RunError | undefined
    let recordedMessage: string | undefined
    for (;;) {
      const { attempts, tries: attemptsSinceRedrive, done, result, failed } = this.state.call(branch, operation)
      if (done) return { kind: 'done', result }
      if (failed !== null) return { kind: 'failed', ...failed }
      if (isAborted(spec)) return this.#failedResult(spec, spec.signal?.reason ?? lastError, false, retried)
      if (attemptsSinceRedrive > limits.retriesMax) return this.#failedResult(spec, lastError, false)
      this.left.throwIfAborted()
      if (this.#dependencies.closing.aborted) throw new RunLeft('closing')
      const attempt = attempts + 1
      this.#checkJournalCapacity(branch, operation)
      const isNewError = retried?.message !== recordedMessage
      this.note({ kind: 'call', branch, operation, attempt, ...(isNewError && retried && { previousError: retried }) })
      recordedMessage = retried?.message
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
      // Only a refusal of the first attempt proves that the call had no effect. If a retry is refused, an earlier attempt may
      // have had an effect.
      if (isFinal) return this.#failedResult(spec, lastError, refused && attempt === 1, isAborted(spec) ? retried : undefined)
      retried = runError(lastError, branch, operation)
      await this.#pause(spec, attemptsSinceRedrive, lastError)
    }
  }

  async #attempt(spec: CallSpec, attempt: number): Promise<{ readonly value: unknown } | { readonly error: unknown }> {
    const { branch, operation, limits } = spec
    this.left.throwIfAborted()
    const stop = spec.signal === undefined ? this.left : AbortSignal.any([this.left, spec.signal])
    // The call gets a signal of its own, which must not abort once the call has ended.
    const controller = new AbortController()
    const abort = (): void => controller.abort(stop.reason)
    if (stop.aborted) abort()
    stop.addEventListener('abort', abort)
    try {
      const idempotencyKey = `${this.gid}:${branch}:${operation}`
      const work = (async () =>
        spec.run({ id: this.id, gid: this.gid, branch, operation, attempt, idempotencyKey, signal: controller.signal }))().then(
        (value) => this.#checkResult(value, branch),
        (error: unknown) => ({ error: error ?? new Error('nothing was thrown') }),
      )
      const owned = withAbort(work, this.left, () => Promise.reject<never>(this.left.reason))
      const end = await withClockTimeout(this.#dependencies.clock, owned, limits.timeoutMs, null)
      if (end !== null) return end
      const error = new HeadraceError('saga-step-timeout', `${operation} of '${branch}' did not finish within ${limits.timeoutMs} ms.`)
      controller.abort(error)
      return { error }
    } finally {
      stop.removeEventListener('abort', abort)
    }
  }

  /** Gives a result the form that it has when it is read back from the log. It must be JSON, and not too large. */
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

  #failedResult({ branch, operation }: CallSpec, error: unknown, certain: boolean, retried?: RunError): CallResult {
    return { kind: 'failed', error: withRetriedError(runError(error, branch, operation), retried), certain }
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

  /**
   * Retrying is safe: if an earlier attempt was applied, the run has more records than the write expects, and the log
   * refuses the duplicate.
   */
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
      // Check whether an earlier attempt of this write was applied. No other process writes under this epoch, so the write was
      // applied if the stored run has the expected record count and status.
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

/** Unlike `Promise.all`, this leaves no call running after a failure. Throws the first rejection in the list. */
export async function settleAllOrThrow<T>(promises: readonly Promise<T>[]): Promise<T[]> {
  const ends = await Promise.allSettled(promises)
  return ends.map((end) => {
    if (end.status === 'rejected') throw end.reason
    return end.value
  })
}

/** Records in the journal that a call has failed and will not be retried, unless the journal already has that record. */
export function recordFailure(run: OwnedRun, { error, certain }: CallResult & { readonly kind: 'failed' }): void {
  const { branch, operation } = error
  if (run.state.call(branch, operation).failed === null) run.note({ kind: 'failed', branch, operation, error, certain })
}
