/**
 * Works on runs: sagas, TCCs, three-phase commits.
 *
 *   const orchestrator = createOrchestrator({ deployment: 'shop', log, runs: [trip] })
 *   const started = await orchestrator.start(trip, 'trip-1', { person: 'ann' })
 *   const end = await started.wait()
 *
 * A run belongs to one process at a time, which it is told by the log. When the
 * process dies, another one takes the run over and goes on from its journal.
 *
 * What must hold:
 * - whatever a lost answer of the log leaves unknown is found out by claiming: a
 *   run that the log gives to this process, and this process does not know of, is
 *   claimed again;
 * - no more runs are worked on, wait in line, or are waited for than the limits say.
 */
import { type DiagnosticEvents, tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { runOwnerPattern, type NewRun, type SagaLog, type StoredRun } from './log-contract.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { clientName } from '../../std/os/client-name.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { unless } from '../../std/async/timeout.ts'
import { ClosingTime, processClock, type TransactionClock } from '../clock.ts'
import { checkNames, checkWhole } from '../../std/options/bounds.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { Permits } from '../../std/async/semaphore.ts'
import { linked } from '../combine-signals.ts'
import { Census } from './run-counts.ts'
import { Claims } from './run-claims.ts'
import { checkDefinition, type RunDefinition } from './definition.ts'
import { redriveRun } from './inspect.ts'
import { newRun } from './new-run.ts'
import { checkOrchestratorOptions, type OrchestratorLimits } from './options.ts'
import type { Orchestrator, OrchestratorOptions, RunEnd, RunView, StartedRun, WaitOptions } from './orchestrator-contract.ts'
import { Ownership } from './ownership.ts'
import { errorOf, namesOf, viewOf } from './run-view.ts'
import { ParkRun, type RunError, runError, RunLeft, RunState } from './journal.ts'
import { OwnedRun, type RunParts } from './run.ts'
import { Waiters } from './waiters.ts'

const listMax = 1_000

const closed = (): HeadraceError => new HeadraceError('stopping', 'The orchestrator is closed.')

/** Starts to work at once, unless `work` is false. The log stays open when it closes. Throws 'option-unknown', 'option-invalid'. */
export function createOrchestrator(options: OrchestratorOptions): Orchestrator {
  const limits = checkOrchestratorOptions(options)
  return new LogOrchestrator(options, limits)
}

/** A run that this process works on, or that waits here for its turn. */
interface Entry {
  readonly epoch: number
  run: OwnedRun | null
  readonly leave: AbortController
}

class LogOrchestrator implements Orchestrator {
  readonly #deployment: string
  readonly #log: SagaLog
  readonly #definitions: ReadonlyMap<string, RunDefinition>
  readonly #limits: OrchestratorLimits
  readonly #clock: TransactionClock
  readonly #random: () => number
  readonly #works: boolean
  readonly #ownership: Ownership
  readonly #waiters: Waiters
  readonly #permits: Permits
  readonly #census: Census
  readonly #entries = new Map<string, Entry>()
  readonly #claims: Claims
  readonly #wakeup = new Wakeup()
  /** Until `close()`: then no call is begun any more. */
  readonly #life = new Lifetime(closed)
  /** Until the runs are left: so long their ends are waited for. */
  readonly #lastRuns = new Lifetime(closed)
  #starting = 0

  constructor(options: OrchestratorOptions, limits: OrchestratorLimits) {
    const { deployment, log, runs, node, work = true, clock = processClock, random = Math.random } = options
    this.#deployment = deployment
    this.#log = log
    this.#definitions = new Map(runs.map((each) => [each.storedName, each as RunDefinition]))
    this.#limits = limits
    this.#clock = clock
    this.#random = random
    this.#works = work
    const earlier = node === undefined ? null : `${node}:`
    const owner = earlier === null ? clientName() : `${earlier}${clientName().split(':').at(-1)}`
    if (!runOwnerPattern.test(owner)) throw new HeadraceError('internal', `'${owner}' is not a valid owner name.`)
    this.#ownership = new Ownership({ owner, earlier, log, limits, clock, random, onFree: () => this.wake() })
    this.#waiters = new Waiters(log)
    this.#permits = new Permits(limits.runsMax)
    const names = [...this.#definitions.keys()]
    this.#census = new Census(deployment, names, limits.censusMs)
    const onClaimed = (run: StoredRun): void => {
      this.#tell(run, 'claimed', null)
      this.#take(run)
    }
    this.#claims = new Claims({ owner, names, log, limits, clock, random, known: this.#entries, closing: this.#life.signal, onClaimed })
    if (work) this.#ownership.start()
    detach(this.#life.keep(this.#watch()))
    if (work) detach(this.#life.keep(this.#pruneNowAndThen()))
  }

  get counts(): Orchestrator['counts'] {
    return { working: this.#permits.taken, waiting: this.#permits.waiting, waiters: this.#waiters.count }
  }

  async start<Input, Results>(definition: RunDefinition<string, Input, Results>, id: string, input: unknown): Promise<StartedRun<Results>> {
    this.#life.check()
    checkDefinition('start()', definition)
    if (!this.#definitions.has(definition.storedName))
      throw new HeadraceError('saga-invalid', `This orchestrator does not run '${definition.storedName}'. Add it to the option 'runs'.`)
    const { runsMax, startsMax, inputBytesMax } = this.#limits
    if (this.#works && this.#entries.size + this.#starting >= runsMax + startsMax)
      throw new HeadraceError(
        'overloaded',
        `${this.#entries.size} runs are running or queued in this process; runsMax is ${runsMax}, startsMax ${startsMax}.`,
      )
    this.#starting += 1
    try {
      const owner = this.#works ? this.#ownership.owner : ''
      const wanted = await newRun(definition as RunDefinition, this.#deployment, id, input, owner, inputBytesMax)
      const { created, run } = await this.#life.call(() => this.#store(wanted))
      if (run.name !== wanted.name || run.input !== wanted.input)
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
    this.#life.check()
    if (this.#waiters.count >= this.#limits.waitersMax)
      throw new HeadraceError(
        'overloaded',
        `${this.#waiters.count} callers are waiting for runs; waitersMax is ${this.#limits.waitersMax}.`,
      )
    const { controller: end, unlink } = linked([options.signal, this.#lastRuns.signal])
    const unknown = () => new HeadraceError('saga-unknown', `There is no ${definition.kind} '${definition.name}' with the id '${id}'.`)
    try {
      const run = await this.#waiters.wait(id, end.signal)
      if (run === null || run.name !== definition.storedName) throw unknown()
      if (run.status !== 'completed') return { status: run.status as 'undone' | 'parked', error: errorOf(run) }
      const records = await unless(this.#log.records(id), options.signal, () => Promise.reject<never>(options.signal?.reason))
      // It was pruned meanwhile.
      if (records.length === 0) throw unknown()
      return { status: 'completed', results: definition.results(RunState.of(records)) }
    } finally {
      unlink()
    }
  }

  async get(id: string): Promise<RunView | null> {
    const [run] = await this.#log.read([id])
    return run === undefined ? null : viewOf(run)
  }

  async list(request: Parameters<Orchestrator['list']>[0] = {}): Promise<RunView[]> {
    checkNames('list', request, ['status', 'after', 'limit'])
    const { limit = 100, ...rest } = request
    checkWhole('limit', limit, 1, listMax)
    return (await this.#log.list({ ...rest, limit })).map(viewOf)
  }

  parked(request: { readonly after?: string; readonly limit?: number } = {}): Promise<RunView[]> {
    return this.list({ ...request, status: 'parked' })
  }

  async history(id: string): Promise<unknown[]> {
    return (await this.#log.records(id)).map((text) => JSON.parse(text) as unknown)
  }

  async redrive(id: string): Promise<boolean> {
    if (!(await this.#life.call(() => redriveRun(this.#log, id)))) return false
    // It is redriven, whether or not its name can be read.
    const [run] = await this.#log.read([id]).catch(() => [])
    if (run !== undefined) this.#tell(run, 'redriven', null)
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
      if (count < pruneBatchMax || this.#life.isOver) return pruned
    }
  }

  close(): Promise<void> {
    return this.#life.close(() => this.#close())
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #close(): Promise<void> {
    const time = new ClosingTime(this.#clock, this.#limits.closeTimeoutMs)
    for (const entry of this.#entries.values()) if (entry.run === null) entry.leave.abort()
    await time.wait(this.#life.settled())
    for (const entry of this.#entries.values()) this.#leaveEntry(entry, new RunLeft('closing'))
    this.#lastRuns.end()
    // Starts and claims under way may yet give runs to this process, which its last sign must free.
    await time.waitWithGrace(this.#life.settled())
    await time.waitWithGrace(this.#ownership.leave())
  }

  async #store(wanted: NewRun): ReturnType<SagaLog['start']> {
    crashPoint('saga.before-start')
    const { created, run } = await this.#log.start(wanted).catch((error: unknown) => {
      this.#doubt()
      throw error
    })
    crashPoint('saga.after-start')
    if (created) this.#tell(run, 'started', null)
    if (created && this.#works) this.#take(run)
    return { created, run }
  }

  /** Looks for runs to work on, and for the ends that callers wait for. */
  async #watch(): Promise<void> {
    const { pollMs, logRetryBaseMs, logRetryMaxMs } = this.#limits
    const { signal } = this.#life
    const pause = (ms: number, until: AbortSignal): Promise<void> => this.#clock.pause(ms, until)
    for (let failures = 0; !signal.aborted; ) {
      // Side by side: a log that refuses writes may still tell who has ended.
      const looks = await Promise.allSettled([
        this.#works && this.#claims.look(),
        this.#waiters.ask((id) => this.#entries.has(id)),
        this.#census.tellWhenDue(this.#log, this.#clock.now()),
      ])
      failures = looks.some(({ status }) => status === 'rejected') ? failures + 1 : 0
      const more = looks[0].status === 'fulfilled' && looks[0].value
      const idleMs = Math.min(pollMs * (0.75 + this.#random() / 2), this.#claims.untilSweepMs)
      if (failures > 0) await pause(backoffMs(failures - 1, logRetryBaseMs, logRetryMaxMs, this.#random), signal)
      else await this.#wakeup.wait({ signal, ms: more ? 0 : idleMs, pause })
    }
  }

  /** In a loop of its own: it may take long, and no run must wait for it. */
  async #pruneNowAndThen(): Promise<void> {
    for (;;) {
      await this.#clock.pause(this.#limits.pruneEveryMs, this.#life.signal)
      if (this.#life.isOver) return
      // What is left goes with the next round.
      await this.prune().catch(() => undefined)
    }
  }

  #doubt(): void {
    if (!this.#works) return
    this.#claims.doubt()
    this.wake()
  }

  #take(stored: StoredRun): void {
    // The last sign of this process frees it.
    if (this.#life.isOver) return
    const known = this.#entries.get(stored.id)
    if (known !== undefined) {
      if (known.epoch >= stored.epoch) return
      this.#leaveEntry(known, new RunLeft('taken'))
    }
    const entry: Entry = { epoch: stored.epoch, run: null, leave: new AbortController() }
    this.#entries.set(stored.id, entry)
    detach(this.#life.keep(this.#work(stored, entry)))
  }

  #leaveEntry(entry: Entry, why: RunLeft): void {
    entry.leave.abort()
    entry.run?.leave(why)
  }

  /** Never throws. */
  async #work(stored: StoredRun, entry: Entry): Promise<void> {
    const hasTurn = await this.#permits.take(entry.leave.signal)
    try {
      if (hasTurn) await this.#drive(stored, entry)
    } catch (error) {
      const left = error instanceof RunLeft ? error : null
      // Whoever has taken it may be this process, by a claim whose answer was lost.
      if (left?.why !== 'closing') this.#doubt()
      if (left?.why === 'log') this.#tell(stored, 'lost', runError(left.cause).code)
      if (left?.why === 'taken') this.#tell(stored, 'lost', 'saga-taken')
    } finally {
      // In the turn of the doubt: a sweep leaves out the runs that are known here.
      if (this.#entries.get(stored.id) === entry) this.#entries.delete(stored.id)
      if (hasTurn) this.#permits.give()
      if (this.#claims.isBehind) this.wake()
    }
  }

  async #drive(stored: StoredRun, entry: Entry): Promise<void> {
    const definition = this.#definitions.get(stored.name)
    if (definition === undefined) return
    // A sweep that finds it would take it away in the middle of its first call.
    if (this.#claims.sweeping !== null) await unless(this.#claims.sweeping, entry.leave.signal)
    const records = stored.records === 0 ? [] : await this.#log.records(stored.id)
    if (entry.leave.signal.aborted) throw new RunLeft('closing')
    let run: OwnedRun
    try {
      run = new OwnedRun(stored, records, this.#parts())
    } catch (error) {
      const why = runError(error)
      await this.#log.append({
        id: stored.id,
        epoch: stored.epoch,
        after: stored.records,
        records: [],
        end: { status: 'parked', error: JSON.stringify(why) },
      })
      this.#ended(stored, 'parked', why)
      return
    }
    entry.run = run
    try {
      const { status, error } = await definition.drive(run)
      await run.end(status, error)
      this.#ended(stored, status, error)
    } catch (error) {
      if (isInstance(error, RunLeft)) {
        // What is known already need not be done again by the next owner.
        if (error.why === 'closing' && !run.left.aborted) await run.flush()
        throw error
      }
      const why = isInstance(error, ParkRun) ? error.error : { ...runError(error), code: 'internal' }
      await run.end('parked', why)
      this.#ended(stored, 'parked', why)
    }
  }

  #ended(stored: StoredRun, status: 'completed' | 'undone' | 'parked', error: RunError | null): void {
    this.#claims.ended()
    this.#waiters.tell({ ...stored, status, owner: '', error: error === null ? null : JSON.stringify(error) })
    this.#tell(stored, status, error?.code ?? null, Math.max(0, Date.now() - stored.startedAt))
    if (status !== 'parked' || error === null) return
    const { branch, operation, code, message } = error
    tell('headrace:saga-parked', () => ({ ...namesOf(stored), branch, operation, code, message }))
  }

  #parts(): RunParts {
    const { recordsMax, resultBytesMax } = this.#limits
    return { log: this.#log, clock: this.#clock, random: this.#random, recordsMax, resultBytesMax, closing: this.#life.signal }
  }

  #tell(run: StoredRun, event: DiagnosticEvents['headrace:saga']['event'], code: string | null, ms = 0): void {
    tell('headrace:saga', () => ({ ...namesOf(run), event, branch: '', operation: '', attempt: 0, code, ms }))
  }
}
