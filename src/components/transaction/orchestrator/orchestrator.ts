/**
 * The orchestrator executes runs: sagas, TCC transactions and three-phase commits.
 *
 * The saga log assigns each run to one process at a time. If that process dies, another process takes the run over and
 * continues from its journal.
 *
 * Invariants:
 * - If a response from the log is lost, the log may have assigned a run to this process without the process knowing. A
 *   *sweep* (`run-claim-scheduler.ts`) finds such runs and claims them again.
 * - The numbers of executing runs, queued runs and waiting callers never exceed their limits.
 */
import { type DiagnosticEvents, publish } from '../../../std/diagnostics.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { runOwnerPattern, type NewRun, type SagaLog, type StoredRun } from './log-contract.ts'
import { backoffMs } from '../../../std/async/backoff.ts'
import { offerAttention } from '../../../std/attention-sources.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { crashPoint } from '../../../std/crash-point.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import { CloseDeadline, processClock, type TransactionClock } from '../clock.ts'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { isInstance } from '../../../std/errors/thrown-values.ts'
import { Semaphore } from '../../../std/async/semaphore.ts'
import { RunCountPublisher } from './run-count-publisher.ts'
import { RunClaimScheduler } from './run-claim-scheduler.ts'
import { checkDefinition, type RunDefinition } from './definition.ts'
import { parkedRunSource, redriveRun } from './inspect.ts'
import { newRun } from './new-run.ts'
import { checkOrchestratorOptions, type OrchestratorLimits } from './options.ts'
import type { Orchestrator, OrchestratorOptions, RunEnd, RunView, StartedRun, WaitOptions } from './orchestrator-contract.ts'
import { Ownership } from './ownership.ts'
import { errorOf, namesOf, viewOf } from './run-view.ts'
import { ParkRun, type RunError, runError, RunLeft, RunState } from './journal.ts'
import { OwnedRun, type RunDependencies } from './owned-run.ts'
import { Waiters } from './waiters.ts'

const listMax = 1_000

const closedError = (): HeadraceError => new HeadraceError('stopping', 'The orchestrator is closed.')

/**
 * Creates an orchestrator, which starts executing runs immediately unless `work` is false.
 *
 * ```ts
 * const log = sqliteSagaLog({ file: './data/sagas.sqlite' })
 * await using orchestrator = createOrchestrator({ deployment: 'shop', log, runs: [checkout] })
 *
 * const run = await orchestrator.start(checkout, 'order-1', { sku: 'tea', buyer: 'ann' })
 * const { status } = await run.wait() // 'completed', 'undone' or 'parked'
 * ```
 *
 * Closing the orchestrator does not close the log. Throws 'option-unknown' or 'option-invalid' for bad options.
 */
export function createOrchestrator(options: OrchestratorOptions): Orchestrator {
  const limits = checkOrchestratorOptions(options)
  return new LogOrchestrator(options, limits)
}

/** A run that this process is executing, or has queued for execution. */
interface RunEntry {
  readonly epoch: number
  run: OwnedRun | null
  readonly abortController: AbortController
}

class LogOrchestrator implements Orchestrator {
  readonly #deployment: string
  readonly #log: SagaLog
  readonly #definitions: ReadonlyMap<string, RunDefinition>
  readonly #limits: OrchestratorLimits
  readonly #clock: TransactionClock
  readonly #random: () => number
  readonly #isWorker: boolean
  readonly #ownership: Ownership
  readonly #waiters: Waiters
  readonly #slots: Semaphore
  readonly #runCounts: RunCountPublisher
  readonly #entries = new Map<string, RunEntry>()
  readonly #claimScheduler: RunClaimScheduler
  readonly #wakeup = new Wakeup()
  /** Ends when `close()` is called. No new call is started after that. */
  readonly #lifetime = new Lifetime(closedError)
  /** Stays open until `close()` has abandoned the remaining runs, so that `wait()` calls can receive their results. */
  readonly #waitersLifetime = new Lifetime(closedError)
  #starting = 0

  constructor(options: OrchestratorOptions, limits: OrchestratorLimits) {
    const { deployment, log, runs, node, work = true, clock = processClock, random = Math.random } = options
    this.#deployment = deployment
    this.#log = log
    this.#definitions = new Map(runs.map((each) => [each.storedName, each as RunDefinition]))
    this.#limits = limits
    this.#clock = clock
    this.#random = random
    this.#isWorker = work
    const nodePrefix = node === undefined ? null : `${node}:`
    const owner = nodePrefix === null ? clientName() : `${nodePrefix}${clientName().split(':').at(-1)}`
    if (!runOwnerPattern.test(owner)) throw new HeadraceError('internal', `'${owner}' is not a valid owner name.`)
    this.#ownership = new Ownership({ owner, nodePrefix, log, limits, clock, random, onRunsReleased: () => this.wake() })
    this.#waiters = new Waiters(log)
    this.#slots = new Semaphore(limits.runsMax)
    const names = [...this.#definitions.keys()]
    this.#runCounts = new RunCountPublisher(deployment, names, limits.censusMs)
    const onClaimed = (run: StoredRun): void => {
      this.#publishEvent(run, 'claimed', null)
      this.#acceptRun(run)
    }
    this.#claimScheduler = new RunClaimScheduler({
      owner,
      names,
      log,
      limits,
      clock,
      random,
      localRuns: this.#entries,
      closing: this.#lifetime.signal,
      onClaimed,
    })
    const source = parkedRunSource({ deployment, log, names, redrive: (id) => this.redrive(id) })
    offerAttention(this.#lifetime, () => [source])
    if (work) this.#ownership.start()
    detach(this.#lifetime.track(this.#pollLoop()))
    if (work) detach(this.#lifetime.track(this.#pruneLoop()))
  }

  get counts(): Orchestrator['counts'] {
    return { working: this.#slots.acquired, waiting: this.#slots.waiting, waiters: this.#waiters.count }
  }

  async start<Input, Results>(definition: RunDefinition<string, Input, Results>, id: string, input: unknown): Promise<StartedRun<Results>> {
    this.#lifetime.throwIfClosed()
    checkDefinition('start()', definition)
    if (!this.#definitions.has(definition.storedName))
      throw new HeadraceError('saga-invalid', `This orchestrator does not run '${definition.storedName}'. Add it to the option 'runs'.`)
    const { runsMax, startsMax, inputBytesMax } = this.#limits
    if (this.#isWorker && this.#entries.size + this.#starting >= runsMax + startsMax)
      throw new HeadraceError(
        'overloaded',
        `${this.#entries.size} runs are running or queued in this process; runsMax is ${runsMax}, startsMax ${startsMax}.`,
      )
    this.#starting += 1
    try {
      const owner = this.#isWorker ? this.#ownership.owner : ''
      const requested = await newRun(definition as RunDefinition, this.#deployment, id, input, owner, inputBytesMax)
      const { created, run } = await this.#lifetime.call(() => this.#persistRun(requested))
      if (run.name !== requested.name || run.input !== requested.input)
        throw new HeadraceError(
          'id-reused',
          `The id '${id}' is already used by a run of ${run.name}. That run has a different definition or a different input.`,
        )
      return { id, created, wait: (waitOptions) => this.wait(definition, id, waitOptions) }
    } finally {
      this.#starting -= 1
    }
  }

  async wait<Input, Results>(
    definition: RunDefinition<string, Input, Results>,
    id: string,
    options: WaitOptions = {},
  ): Promise<RunEnd<Results>> {
    checkDefinition('wait()', definition)
    checkNames('wait', options, ['signal'])
    this.#lifetime.throwIfClosed()
    if (this.#waiters.count >= this.#limits.waitersMax)
      throw new HeadraceError(
        'overloaded',
        `${this.#waiters.count} callers are waiting for runs; waitersMax is ${this.#limits.waitersMax}.`,
      )
    const end = AbortSignal.any([options.signal, this.#waitersLifetime.signal].filter((signal) => signal !== undefined))
    const unknownRunError = () =>
      new HeadraceError('saga-unknown', `There is no ${definition.kind} '${definition.name}' with the id '${id}'.`)
    const run = await this.#waiters.wait(id, end)
    if (run === null || run.name !== definition.storedName) throw unknownRunError()
    if (run.status !== 'completed') return { status: run.status as 'undone' | 'parked', error: errorOf(run) }
    const records = await withAbort(this.#log.records(id), options.signal, () => Promise.reject<never>(options.signal?.reason))
    // The run was deleted from the log after it completed.
    if (records.length === 0) throw unknownRunError()
    return { status: 'completed', results: definition.results(RunState.of(records)) }
  }

  async get(id: string): Promise<RunView | null> {
    const [run] = await this.#log.read([id])
    return run === undefined ? null : viewOf(run)
  }

  async list(request: Parameters<Orchestrator['list']>[0] = {}): Promise<RunView[]> {
    checkNames('list', request, ['status', 'after', 'limit'])
    const { limit = 100, ...rest } = request
    checkInteger('limit', limit, 1, listMax)
    return (await this.#log.list({ ...rest, limit })).map(viewOf)
  }

  parked(request: { readonly after?: string; readonly limit?: number } = {}): Promise<RunView[]> {
    return this.list({ ...request, status: 'parked' })
  }

  async history(id: string): Promise<unknown[]> {
    return (await this.#log.records(id)).map((text) => JSON.parse(text) as unknown)
  }

  async redrive(id: string): Promise<boolean> {
    if (!(await this.#lifetime.call(() => redriveRun(this.#log, id)))) return false
    // The redrive has already succeeded. This read only provides the run's name for the event, so ignore a failure.
    const [run] = await this.#log.read([id]).catch(() => [])
    if (run !== undefined) this.#publishEvent(run, 'redriven', null)
    this.wake()
    return true
  }

  wake(): void {
    this.#wakeup.wake()
  }

  async prune(): Promise<number> {
    const { retentionMs, pruneBatchMax } = this.#limits
    let pruned = 0
    for (;;) {
      const count = await this.#log.prune(Date.now() - retentionMs, pruneBatchMax, [...this.#definitions.keys()])
      pruned += count
      if (count < pruneBatchMax || this.#lifetime.isClosed) return pruned
    }
  }

  close(): Promise<void> {
    return this.#lifetime.close(() => this.#close())
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #close(): Promise<void> {
    const deadline = new CloseDeadline(this.#clock, this.#limits.closeTimeoutMs)
    for (const entry of this.#entries.values()) if (entry.run === null) entry.abortController.abort()
    await deadline.wait(this.#lifetime.settled())
    for (const entry of this.#entries.values()) this.#abandonEntry(entry, new RunLeft('closing'))
    this.#waitersLifetime.end()
    // Calls in flight may assign more runs to this process. Wait for them, so that `leave()` releases those runs too.
    await deadline.waitWithGrace(this.#lifetime.settled())
    await deadline.waitWithGrace(this.#ownership.leave())
  }

  async #persistRun(requested: NewRun): ReturnType<SagaLog['start']> {
    crashPoint('saga.before-start')
    const { created, run } = await this.#log.start(requested).catch((error: unknown) => {
      this.#scheduleSweep()
      throw error
    })
    crashPoint('saga.after-start')
    if (created) this.#publishEvent(run, 'started', null)
    if (created && this.#isWorker) this.#acceptRun(run)
    return { created, run }
  }

  /** Polls the saga log for runs that this process can take on, and for the results of the runs that callers are waiting for. */
  async #pollLoop(): Promise<void> {
    const { pollMs, logRetryBaseMs, logRetryMaxMs } = this.#limits
    const { signal } = this.#lifetime
    const pause = (ms: number, until: AbortSignal): Promise<void> => this.#clock.pause(ms, until)
    for (let failures = 0; !signal.aborted;) {
      // The polls are independent. A log that refuses writes may still be able to report which runs have ended.
      const polls = await Promise.allSettled([
        this.#isWorker && this.#claimScheduler.poll(),
        this.#waiters.poll((id) => this.#entries.has(id)),
        this.#runCounts.publishIfDue(this.#log, this.#clock.now()),
      ])
      failures = polls.some(({ status }) => status === 'rejected') ? failures + 1 : 0
      const mayHaveMore = polls[0].status === 'fulfilled' && polls[0].value
      const idleMs = Math.min(pollMs * (0.75 + this.#random() / 2), this.#claimScheduler.untilSweepMs)
      if (failures > 0) await pause(backoffMs(failures - 1, logRetryBaseMs, logRetryMaxMs, this.#random), signal)
      else await this.#wakeup.wait({ signal, ms: mayHaveMore ? 0 : idleMs, pause })
    }
  }

  /** This is a separate loop, because pruning can take a long time and must not delay any run. */
  async #pruneLoop(): Promise<void> {
    for (;;) {
      await this.#clock.pause(this.#limits.pruneEveryMs, this.#lifetime.signal)
      if (this.#lifetime.isClosed) return
      // Ignore a failure. The next round deletes the remaining old runs.
      await this.prune().catch(() => undefined)
    }
  }

  #scheduleSweep(): void {
    if (!this.#isWorker) return
    this.#claimScheduler.scheduleSweep()
    this.wake()
  }

  #acceptRun(stored: StoredRun): void {
    // The orchestrator is closing, so do not execute the run. `Ownership.leave` releases it to other processes.
    if (this.#lifetime.isClosed) return
    const existing = this.#entries.get(stored.id)
    if (existing !== undefined) {
      if (existing.epoch >= stored.epoch) return
      this.#abandonEntry(existing, new RunLeft('taken'))
    }
    const entry: RunEntry = { epoch: stored.epoch, run: null, abortController: new AbortController() }
    this.#entries.set(stored.id, entry)
    detach(this.#lifetime.track(this.#executeRun(stored, entry)))
  }

  #abandonEntry(entry: RunEntry, reason: RunLeft): void {
    entry.abortController.abort()
    entry.run?.leave(reason)
  }

  /** Waits for a slot first. Never throws. */
  async #executeRun(stored: StoredRun, entry: RunEntry): Promise<void> {
    const hasSlot = await this.#slots.acquire(entry.abortController.signal)
    try {
      if (hasSlot) await this.#drive(stored, entry)
    } catch (error) {
      const abandoned = error instanceof RunLeft ? error : null
      // The log may still assign the run to this process, so schedule a sweep. Do so even if the run was taken over:
      // this process may itself have taken it over, through a request whose response was lost.
      if (abandoned?.why !== 'closing') this.#scheduleSweep()
      if (abandoned?.why === 'log') this.#publishEvent(stored, 'lost', runError(abandoned.cause).code)
      if (abandoned?.why === 'taken') this.#publishEvent(stored, 'lost', 'saga-taken')
    } finally {
      // Remove the entry in the same turn that scheduled the sweep, because a sweep skips the runs in `#entries`.
      if (this.#entries.get(stored.id) === entry) this.#entries.delete(stored.id)
      if (hasSlot) this.#slots.release()
      if (this.#claimScheduler.canClaimMore) this.wake()
    }
  }

  async #drive(stored: StoredRun, entry: RunEntry): Promise<void> {
    const definition = this.#definitions.get(stored.name)
    if (definition === undefined) return
    // A sweep in flight could claim this run again under a higher epoch, which would abort the run during its first call.
    if (this.#claimScheduler.sweeping !== null) await withAbort(this.#claimScheduler.sweeping, entry.abortController.signal)
    const records = stored.records === 0 ? [] : await this.#log.records(stored.id)
    if (entry.abortController.signal.aborted) throw new RunLeft('closing')
    let run: OwnedRun
    try {
      run = new OwnedRun(stored, records, this.#runDependencies())
    } catch (error) {
      const reason = runError(error)
      await this.#log.append({
        id: stored.id,
        epoch: stored.epoch,
        after: stored.records,
        records: [],
        end: { status: 'parked', error: JSON.stringify(reason) },
      })
      this.#onRunEnded(stored, 'parked', reason)
      return
    }
    entry.run = run
    try {
      const { status, error } = await definition.drive(run)
      await run.end(status, error)
      this.#onRunEnded(stored, status, error)
    } catch (error) {
      if (isInstance(error, RunLeft)) {
        // Persist the results that are already known, so that the process that takes over the run does not repeat those calls.
        if (error.why === 'closing' && !run.left.aborted) await run.flush()
        throw error
      }
      const reason = isInstance(error, ParkRun) ? error.error : { ...runError(error), code: 'internal' }
      await run.end('parked', reason)
      this.#onRunEnded(stored, 'parked', reason)
    }
  }

  #onRunEnded(stored: StoredRun, status: 'completed' | 'undone' | 'parked', error: RunError | null): void {
    this.#claimScheduler.recordRunEnded()
    this.#waiters.notify({ ...stored, status, owner: '', error: error === null ? null : JSON.stringify(error) })
    this.#publishEvent(stored, status, error?.code ?? null, Math.max(0, Date.now() - stored.startedAt))
    if (status !== 'parked' || error === null) return
    const { branch, operation, code, message } = error
    publish('headrace:saga-parked', () => ({ ...namesOf(stored), branch, operation, code, message }))
  }

  #runDependencies(): RunDependencies {
    const { recordsMax, resultBytesMax } = this.#limits
    return { log: this.#log, clock: this.#clock, random: this.#random, recordsMax, resultBytesMax, closing: this.#lifetime.signal }
  }

  #publishEvent(run: StoredRun, event: DiagnosticEvents['headrace:saga']['event'], code: string | null, ms = 0): void {
    publish('headrace:saga', () => ({ ...namesOf(run), event, branch: '', operation: '', attempt: 0, code, ms }))
  }
}
