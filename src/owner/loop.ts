/**
 * The loop that applies what waits, one batch after the other:
 *
 *   keep    commands whose callers are told 202, and those that do not fit in
 *           memory, go to home, in order and in appends of bounded size
 *   read    commands that are in home alone come back to memory, in order
 *   apply   what waits is one batch (batch/apply.ts); when it is committed, cached
 *           answers that are old are dropped, and then the outcomes go out
 *   parked  keys whose time has come have a batch of their own
 *   log     positions that no batch has taken along are committed alone
 *
 * No timers: an idle loop adds no wait, a busy one gathers bigger batches.
 */
import type { Definition } from '../app/definition.ts'
import type { Home } from '../home/contract.ts'
import type { BatchWatch } from '../link/contract.ts'
import { detach } from '../std/async/detach.ts'
import { tell } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { insist } from '../std/async/retry.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Permits } from '../std/async/semaphore.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { within } from '../std/async/timeout.ts'
import { type ApplyContext, applyCommands, type Origin } from './batch/apply.ts'
import { applyBatch, type BatchResult, outcomesToShow } from './batch/batch.ts'
import { BatchSigns } from './batch/heartbeat.ts'
import type { Answer } from './backlog/callers.ts'
import type { Command } from './command.ts'
import type { CostHistory } from './costs/history.ts'
import { Costs } from './costs/accounting.ts'
import { crowded } from './admission/load-shedder.ts'
import type { Impairment } from './health/write-health.ts'
import { isClosed, isOutage } from './failures/retry-policy.ts'
import type { CommandLog } from './command-log/command-log.ts'
import { Neighbours } from './failures/lock-contention.ts'
import { askHomeMs, Outage, refusalAfter } from './failures/outage.ts'
import { callerId } from './outcome.ts'
import type { Queries } from './queries/queries.ts'
import type { Queues } from './command-queue/open.ts'
import { reportBatch, reportRefusal } from './diagnostics.ts'
import type { Stalls } from './health/stalls.ts'
import { TableSchemas } from './tables/schemas.ts'
import type { TenantCounts } from './admission/tenant-counts.ts'
import { Violations } from './failures/constraint-violations.ts'
import { nextAppend, type Waiting } from './backlog/backlog.ts'

export interface LoopParts {
  readonly definition: Definition
  readonly home: Home
  readonly waiting: Waiting
  readonly queries: Queries
  readonly queues: Queues
  readonly watch: BatchWatch | null
  readonly impairment: Impairment
  readonly stalls: Stalls
  readonly tenants: TenantCounts
  readonly costHistory: CostHistory
  /** A batch has made room. */
  readonly openGates: () => void
  /** The storage failed, or another owner took over: nothing goes on. */
  readonly fail: (error: HeadraceError) => void
}

export class Loop {
  readonly #parts: LoopParts
  readonly #context: ApplyContext
  /** Over when the loop is to end: nothing is waited for any more. It keeps the loop, and batches of which nobody is told until every database shows them. */
  readonly #life = new Lifetime()
  readonly #signs: BatchSigns

  constructor(parts: LoopParts) {
    this.#parts = parts
    const { definition, home, waiting, queues, watch, impairment } = parts
    this.#signs = new BatchSigns(watch)
    this.#context = {
      definition,
      limits: definition.options,
      topics: new Set(Object.keys(definition.events?.topics ?? {})),
      home,
      waiting,
      impairment,
      signs: this.#signs,
      neighbours: new Neighbours(definition.name, definition.options.handlerTimeoutMs, parts.stalls),
      stalls: parts.stalls,
      hasQueue: queues.commands !== null || queues.log !== null,
      log: queues.log,
      violations: new Violations(),
      schemas: new TableSchemas(definition.databases),
      costs: new Costs((costs) => parts.costHistory.add(costs)),
      givenUpAt: new Map(),
      stopped: this.#life.signal,
      turn: new Permits(1),
      committed: (result, ms) => this.#committed(result, ms),
    }
    detach(this.#life.keep(this.#run()))
  }

  /** Brings to an end what only this process knows, within so many milliseconds. What is in home stays there. */
  stop(withinMs: number): Promise<void> {
    return this.#life.close(() => {
      this.#parts.waiting.wake()
      // A handler that does not come to its end is left behind, with its batch.
      return within(this.#life.settled(), withinMs)
    })
  }

  /**
   * Runs an operator's change of home and of `Waiting`, so that both get it in the same order relative to the batches.
   * Home's own lock is not enough: home shows a batch during phase 2, before `Waiting` knows of it.
   */
  async betweenBatches<T>(change: () => Promise<T>): Promise<T> {
    const { turn } = this.#context
    await turn.take()
    try {
      return await change()
    } finally {
      turn.give()
    }
  }

  async #run(): Promise<void> {
    const { waiting, impairment, queues, fail } = this.#parts
    const living = new Lifetime()
    this.#signs.repeatDuring(living)
    try {
      while (!this.#life.isOver) {
        if (queues.log?.hasNews !== true) await waiting.work()
        // Whatever else this turn of the event loop brings belongs in the batch.
        await new Promise(setImmediate)
        this.#refuseTooMany()
        await this.#keep()
        await this.#readBack()
        await this.#apply(waiting.takeBatch(), 'memory')
        await this.#applyParked()
        if (queues.log !== null) await this.#keepPositions(queues.log)
        this.#parts.stalls.ended()
        waiting.turnEnded(impairment.failure !== null)
      }
      await this.#keep()
      for (let rest = waiting.takeBatch(); rest.length > 0; rest = waiting.takeBatch()) await this.#apply(rest, 'memory')
      if (queues.log !== null) await this.#keepPositions(queues.log)
    } catch (error) {
      // What was not applied is left in its order, to the next owner and to those who send it again.
      if (this.#life.isOver && (isOutage(error) || isClosed(error))) return
      fail(HeadraceError.is(error) ? error : new HeadraceError('internal', `The owner stopped: ${errorMessage(error)}`, { cause: error }))
    } finally {
      living.end()
      this.#parts.stalls.ended()
    }
  }

  #refuseTooMany(): void {
    const { definition, waiting, impairment, tenants } = this.#parts
    const tooMany = waiting.tooMany()
    if (tooMany.length === 0) return
    // While nothing can be written, callers hear why: it is not their number.
    const why = impairment.failure === null ? crowded : refusalAfter(impairment.failure, definition.options)
    waiting.refuse(tooMany, why)
    for (const { entry } of tooMany) {
      reportRefusal(definition.name, { command: entry.command, tenant: entry.tenant, id: callerId(entry.id) }, why)
      tenants.refused(entry.tenant, why.code, true)
    }
  }

  async #keep(): Promise<void> {
    const { definition, home, waiting, impairment } = this.#parts
    let commands = waiting.takeToKeep()
    let outage: Outage | null = null
    while (commands.length > 0) {
      const step = nextAppend(commands, definition.options.batchBytesMax)
      if (outage === null) this.#parts.stalls.begins('keep', step.length)
      const startedAt = performance.now()
      try {
        const known = await this.#append(step)
        const decided = known.filter((each) => each.known === 'decided').map(({ id }) => id)
        waiting.kept(step, known, decided.length === 0 ? new Map() : await this.#patient(() => home.outcomes(decided)))
        impairment.written()
        tell('headrace:append', () => ({ app: definition.name, commands: step.length, ms: performance.now() - startedAt }))
        commands = commands.slice(step.length)
        outage = null
        // A home in files holds the thread while it writes: responses and heartbeats go out between two appends.
        if (commands.length > 0) await new Promise(setImmediate)
      } catch (error) {
        if (!isOutage(error)) throw error
        outage ??= new Outage(this.#context)
        const { refused } = await outage.after(error, { ready: [], all: commands, wasCalled: false })
        commands = commands.filter((command) => !refused.has(command))
      }
    }
  }

  async #append(commands: readonly Command[]): ReturnType<Home['append']> {
    const { home, watch } = this.#parts
    const entries = commands.map(({ entry }) => entry)
    if (home.shared || watch === null) return home.append(entries)
    // A disk that hangs holds the thread: only the sign tells then.
    watch.keeps?.()
    return home.append(entries).finally(() => watch.ended())
  }

  async #readBack(): Promise<void> {
    const { home, waiting } = this.#parts
    const wanted = waiting.toRead()
    if (wanted === null) return
    this.#parts.stalls.begins('read', 0)
    waiting.read(await this.#patient(() => home.read(wanted)))
  }

  async #applyParked(): Promise<void> {
    const { definition, home, waiting } = this.#parts
    const { keys, keyLimit } = waiting.takeDue()
    if (keys.length === 0) return
    this.#parts.stalls.begins('read', 0)
    const { batchCommandsMax, batchBytesMax } = definition.options
    const entries = await this.#patient(() => home.parked({ keys, keyLimit, limit: batchCommandsMax, bytesMax: batchBytesMax }))
    const commands = waiting.takeParked(keys, entries)
    await this.#apply(commands, await this.#recordAttempt(commands))
  }

  /**
   * Records in home what the next owner must know if these parked commands kill the process. Home does not show which
   * parked commands were in the last batch. So after a crash, those that the last owner may have run are stored as
   * suspects before their batch begins. They still run together, and the commit of the batch clears them.
   */
  async #recordAttempt(commands: readonly Command[]): Promise<Origin> {
    const { home } = this.#parts
    const [first] = commands
    if (first?.entry.suspect === true) await this.#patient(() => home.trying(first.entry.position))
    else if (first !== undefined && home.interrupted && first.entry.position < home.firstPosition) {
      await this.#patient(() => home.suspect(commands.map(({ entry }) => entry.position)))
      return 'parked-as-suspects'
    }
    return 'parked'
  }

  /** A batch of no commands, unless one with commands follows. */
  async #keepPositions(log: CommandLog): Promise<void> {
    if (!log.hasNews || this.#parts.waiting.load.ready > 0) return
    this.#parts.stalls.begins('begin', 0)
    try {
      await applyBatch(this.#context, { ready: [], held: [], aside: [], failed: [], kept: new Map(), calling: () => undefined })
    } catch (error) {
      if (!isOutage(error)) throw error
      log.rest()
    } finally {
      this.#signs.ended()
    }
  }

  /** Nothing can go on without what is asked here: a home on a server that is away is waited for. */
  #patient<T>(ask: () => Promise<T>): Promise<T> {
    const { retryBaseMs, retryMaxMs } = this.#parts.definition.options
    return insist(ask, { passes: isOutage, signal: this.#life.signal, baseMs: retryBaseMs, maxMs: Math.min(retryMaxMs, askHomeMs) })
  }

  async #apply(commands: readonly Command[], origin: Origin): Promise<void> {
    const { definition, waiting, openGates } = this.#parts
    if (commands.length === 0) return
    this.#parts.stalls.begins('begin', commands.length)
    this.#signs.begins(commands, definition.options.handlerTimeoutMs)
    try {
      await applyCommands(this.#context, commands, origin)
    } finally {
      waiting.callers.committing = []
      this.#signs.ended()
    }
    openGates()
  }

  async #committed(result: BatchResult, ms: number): Promise<void> {
    const { definition, waiting, queries, queues, impairment } = this.#parts
    const { shown } = result.committed
    this.#parts.stalls.committed(result)
    this.#parts.stalls.commitTook(result.times.commitMs)
    impairment.written()
    // All at once: from now on whoever asks for an outcome is told, or waits until it may be told.
    const dropped = queries.drop(result.invalidated)
    waiting.callers.committing = []
    const answers = waiting.committed(result, ms)
    await dropped
    if (result.events > 0) queues.relay.wake()
    reportBatch(definition.name, result, ms)
    this.#tell(answers)
    if (shown === null) return
    const told = shown.then(async () => {
      // What was loaded until now may be from before the batch.
      await queries.drop(result.invalidated)
      for (const outcome of outcomesToShow(result)) waiting.callers.show(outcome)
    })
    detach(this.#life.keep(told))
  }

  /**
   * Where home is on a server, the next batch goes there first: to tell callers,
   * and to hear what they want next, takes as long as the server needs for a batch.
   */
  #tell(answers: readonly Answer[]): void {
    const {
      home,
      waiting: { callers, load },
    } = this.#parts
    if (!home.shared || load.ready === 0) return callers.tell(answers)
    // In the first turn of the event loop the next batch is taken, in the second it is on its way.
    setImmediate(() => setImmediate(() => callers.tell(answers)))
  }
}
