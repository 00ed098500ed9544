/**
 * The loop that applies what waits, one batch after the other:
 *
 *   keep    commands whose callers are told 202, and those that do not fit in
 *           memory, go to home
 *   read    commands that are in home alone come back to memory, in order
 *   apply   what waits is one batch (apply.ts); when it is committed, cached
 *           answers that are old are dropped, and then the outcomes go out
 *   parked  keys whose time has come have a batch of their own
 *
 * No timers: an idle loop adds no wait, a busy one gathers bigger batches.
 */
import type { Definition } from '../app/definition.ts'
import type { Home } from '../home/contract.ts'
import type { BatchWatch } from '../link/contract.ts'
import { detach } from '../std/detach.ts'
import { tell } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors.ts'
import { insist } from '../std/insist.ts'
import { Lifetime } from '../std/lifetime.ts'
import { errorMessage } from '../std/thrown.ts'
import { within } from '../std/within.ts'
import { type ApplyContext, applyCommands } from './apply.ts'
import { type BatchResult, decidedIn } from './batch.ts'
import type { Answer } from './callers.ts'
import { type Command, usesDatabase } from './command.ts'
import { crowded } from './crowd.ts'
import { isClosed, isFatal, isOfTemporaryFile, isOutage } from './judgement.ts'
import { Outage, type OutageContext } from './outage.ts'
import { callerId } from './outcome.ts'
import type { Queries } from './queries.ts'
import type { Queues } from './queue/open.ts'
import { reportBatch, reportRefusal } from './report.ts'
import type { Waiting } from './waiting.ts'

/** A sign of life is sent when the last one is as old as this, in milliseconds. */
const signEveryMs = 100

export interface LoopParts {
  readonly definition: Definition
  readonly home: Home
  readonly waiting: Waiting
  readonly queries: Queries
  readonly queues: Queues
  readonly watch: BatchWatch | null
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
  /** While the app is called: the time that it was given, in milliseconds. */
  #givenMs: number | null = null
  #signedAt = 0
  /** Why home takes no writes for now; null when it does. */
  impaired: HeadraceError | null = null

  constructor(parts: LoopParts) {
    this.#parts = parts
    this.#context = this.#makeContext()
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

  async #run(): Promise<void> {
    const { definition, waiting, watch, fail } = this.#parts
    const { name: app } = definition
    // Whoever watches ends a process that does not get here. A wait for a database is no reason.
    const living = new Lifetime()
    if (watch !== null) living.every(signEveryMs, 'busy', () => this.#givenMs !== null && watch.alive(this.#givenMs))
    try {
      while (!this.#life.isOver) {
        await waiting.work()
        // Whatever else this turn of the event loop brings belongs in the batch.
        await new Promise(setImmediate)
        const tooMany = waiting.tooMany()
        waiting.refuse(tooMany, crowded)
        for (const { entry } of tooMany)
          reportRefusal(app, { command: entry.command, tenant: entry.tenant, id: callerId(entry.id) }, crowded)
        await this.#keep()
        await this.#readBack()
        await this.#apply(waiting.takeBatch(), false)
        await this.#applyParked()
      }
      await this.#keep()
      for (let rest = waiting.takeBatch(); rest.length > 0; rest = waiting.takeBatch()) await this.#apply(rest, false)
    } catch (error) {
      // What was not applied is left in its order, to the next owner and to those who send it again.
      if (this.#life.isOver && (isOutage(error) || isClosed(error))) return
      fail(HeadraceError.is(error) ? error : new HeadraceError('internal', `The owner ended: ${errorMessage(error)}`, { cause: error }))
    } finally {
      living.end()
    }
  }

  async #keep(): Promise<void> {
    const { definition, home, waiting } = this.#parts
    let commands = waiting.takeToKeep()
    for (const outage = new Outage(this.#context); commands.length > 0; ) {
      const startedAt = performance.now()
      try {
        const known = await home.append(commands.map(({ entry }) => entry))
        const decided = known.filter((each) => each.known === 'decided').map(({ id }) => id)
        waiting.kept(commands, known, decided.length === 0 ? new Map() : await this.#patient(() => home.outcomes(decided)))
        this.impaired = null
        tell('headrace:append', () => ({ app: definition.name, commands: commands.length, ms: performance.now() - startedAt }))
        return
      } catch (error) {
        if (!isOutage(error)) throw error
        const { refused } = await outage.after(error, { ready: [], all: commands, wasCalled: false })
        commands = commands.filter((command) => !refused.has(command))
      }
    }
  }

  async #readBack(): Promise<void> {
    const { home, waiting } = this.#parts
    const wanted = waiting.toRead()
    if (wanted !== null) waiting.read(await this.#patient(() => home.read(wanted)))
  }

  async #applyParked(): Promise<void> {
    const { definition, home, waiting } = this.#parts
    const keys = waiting.takeDue()
    if (keys.length === 0) return
    const { batchCommandsMax, batchBytesMax } = definition.options
    const entries = await this.#patient(() => home.parked({ keys, limit: batchCommandsMax, bytesMax: batchBytesMax }))
    const commands = waiting.takeParked(keys, entries)
    const [first] = commands
    if (first?.entry.suspect === true) await this.#patient(() => home.trying(first.entry.position))
    await this.#apply(commands, true)
  }

  /** Nothing can go on without what is asked here: a home on a server that is away is waited for. */
  #patient<T>(ask: () => Promise<T>): Promise<T> {
    const { retryBaseMs, retryMaxMs } = this.#parts.definition.options
    return insist(ask, { passes: isOutage, signal: this.#life.signal, baseMs: retryBaseMs, maxMs: retryMaxMs })
  }

  async #apply(commands: readonly Command[], due: boolean): Promise<void> {
    const { watch, definition, waiting, openGates } = this.#parts
    if (commands.length === 0) return
    if (watch !== null) {
      const callers = commands.flatMap(({ caller }) => (caller === null ? [] : [caller]))
      const positions = commands.flatMap(({ inHome, entry }) => (inHome ? [entry.position] : []))
      this.#givenMs = definition.options.handlerTimeoutMs
      watch.begins(callers, positions, this.#givenMs)
    }
    this.#signedAt = performance.now()
    try {
      await applyCommands(this.#context, commands, due)
    } finally {
      waiting.callers.committing = []
      this.#givenMs = null
      watch?.ended()
    }
    openGates()
  }

  #makeContext(): ApplyContext {
    const { definition, home, waiting, watch } = this.#parts
    const { name: app, options: limits, events } = definition
    return {
      home,
      limits,
      topics: new Set(Object.keys(events?.topics ?? {})),
      position: () => waiting.position,
      alive: (ms) => {
        if (watch === null) return
        const now = performance.now()
        if (ms === this.#givenMs && now - this.#signedAt < signEveryMs) return
        this.#signedAt = now
        this.#givenMs = ms
        watch.alive(ms)
      },
      beginning: () => {
        // A home in files may move its log first, which holds the event loop for as long as the disk needs.
        if (home.shared) return
        this.#givenMs = null
        watch?.commits()
      },
      applied: (commands) => {
        waiting.callers.committing = commands
        this.#givenMs = null
        watch?.commits()
      },
      isBlocked: (key) => waiting.isBlocked(key),
      committed: (result, ms) => this.#committed(result, ms),
      refuse: (commands, error) => waiting.refuse(commands, error),
      retried: (commands, way, error) => {
        waiting.callers.committing = []
        if (way === 'whole' && isOutage(error)) this.impair(error)
        tell('headrace:retry', () => ({ app, commands, way, error }))
      },
      othersWait: (database) => this.#othersWait(database),
      givenUpAt: new Map(),
      stopped: this.#life.signal,
    }
  }

  #othersWait(database: string): ReturnType<OutageContext['othersWait']> {
    const { definition, waiting, queues } = this.#parts
    const others = new Set([...definition.commands.values()].filter((each) => !usesDatabase(each, database)))
    if (others.size === 0) return 'no'
    for (const commands of waiting.everywhere)
      for (const { stage, definition: its } of commands)
        if ((stage === 'ready' || stage === 'batch') && its !== null && others.has(its)) return 'yes'
    return waiting.hasMore || queues.commands !== null ? 'perhaps' : 'no'
  }

  async #committed(result: BatchResult, ms: number): Promise<void> {
    const { definition, waiting, queries, queues } = this.#parts
    const { shown } = result.committed
    this.impaired = null
    // All at once: from now on whoever asks for an outcome is told, or waits until it may be told.
    const dropped = queries.drop(result.invalidated)
    waiting.callers.committing = []
    const answers = waiting.committed(result, ms)
    await dropped
    if (result.events > 0) queues.relay?.wake()
    reportBatch(definition.name, result, ms)
    this.#tell(answers)
    if (shown === null) return
    const told = shown.then(async () => {
      // What was loaded until now may be from before the batch.
      await queries.drop(result.invalidated)
      for (const outcome of decidedIn(result)) waiting.callers.show(outcome)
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

  /** A full disk does not pass in the time that a caller waits: callers are refused at once, and the node is not ready, until a write goes through. */
  impair(error: HeadraceError): void {
    if (error.code === 'disk-full' && !isOfTemporaryFile(error))
      this.impaired = new HeadraceError(error.code, error.message, { retryAfterMs: 1_000, cause: error })
  }

  /** Whether home takes writes again. Throws what ends the owner. */
  async probe(): Promise<void> {
    if (this.impaired === null) return
    try {
      await this.#parts.home.probe()
      this.impaired = null
    } catch (error) {
      if (isFatal(error) || !HeadraceError.is(error)) throw error
      this.impair(error)
    }
  }
}
