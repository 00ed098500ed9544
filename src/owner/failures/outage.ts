/**
 * What becomes of commands whose batch meets a failure of the storage that passes by
 * itself. As a rule the batch is repeated whole, with pauses: commands that nobody was
 * told of are refused when the tries are used up, and those that home keeps go on
 * being tried. While the owner stops the failure is thrown: what comes later must
 * not be applied.
 *
 * Nothing else is applied meanwhile. That is wrong where others could be:
 *
 *   one database beside   as soon as other commands wait, those that use it make way:
 *   home is away          they are refused, or set aside when home or a queue keeps them.
 *   the batch fails       it is split. A lone command that ends its session, makes its transaction read-only,
 *   again and again, and  or uses up the locks, memory or temporary files of the server, is judged.
 *   other writes do not   One that meets anything else is set aside, and not blamed.
 */
import type { Definition } from '../../app/definition.ts'
import type { Limits } from '../../app/options.ts'
import { isOfReadOnlyTransaction, isOfTemporaryFile } from '../../databases/failure-contract.ts'
import type { Home } from '../../home/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { unless, within } from '../../std/async/timeout.ts'
import { type Command, usesDatabase } from '../command.ts'
import type { Impairment } from '../health/write-health.ts'
import { awayDatabase, isFatal, mayBeItsOwn } from './retry-policy.ts'
import { reportRetry } from '../diagnostics.ts'
import type { Stalls } from '../health/stalls.ts'
import type { Waiting } from '../backlog/backlog.ts'

/** Failures in a row, with a write that went through after each, until a batch is split; and until a lone command is blamed. */
const splitFailuresMin = 3
const blameFailuresMin = 6
/** Between two looks for other commands during a pause, in milliseconds. */
const lookMs = 20
/** Between two questions to a home that is away, in milliseconds. */
export const askHomeMs = 250
/** Failures that may depend on what the commands do. */
const ofStatements: readonly ErrorCode[] = ['engine-unavailable', 'disk-full', 'sql-conflict', 'transaction-aborted']

export interface OutageContext {
  readonly home: Home
  readonly limits: Limits
  readonly definition: Pick<Definition, 'name' | 'commands'>
  readonly waiting: Pick<Waiting, 'refuse' | 'everywhere' | 'hasMore'>
  readonly impairment: Pick<Impairment, 'writeFailed'>
  readonly stalls: Stalls
  /** Whether commands come through a queue. */
  readonly hasQueue: boolean
  /** Databases that are away and have had their tries: when their commands made way last, on the monotonic clock. */
  readonly givenUpAt: Map<string, number>
  /** Aborts when the owner stops: then nothing is waited for. */
  readonly stopped: AbortSignal
}

export interface FailedTry {
  /** Those that were to be applied. */
  readonly ready: readonly Command[]
  /** With those that were to be parked or buried. */
  readonly all: readonly Command[]
  /** Whether it came as far as to a handler. */
  readonly wasCalled: boolean
}

/** What is different at the next try. */
export interface NextTry {
  readonly refused: ReadonlySet<Command>
  readonly aside: readonly Command[]
  /** The cause is one of the commands. */
  readonly isAmongThem: boolean
}

const unchanged: NextTry = { refused: new Set(), aside: [], isAmongThem: false }

/** What callers hear whose commands are given up for a failure of the storage. */
export function refusalAfter(failure: HeadraceError, { retryMaxMs }: Pick<Limits, 'retryMaxMs'>): HeadraceError {
  return new HeadraceError(failure.code, failure.message, { retryAfterMs: retryMaxMs, cause: failure })
}

export class Outage {
  readonly #context: OutageContext
  readonly #startedAt = performance.now()
  #failures = 0
  /** Failures in a row after which another write went through. */
  #lone = 0
  /** The batch was split for such failures: its halves need not show them as often. */
  #isSplit = false
  /** Home did not answer the last question, which may have been in the pause before. */
  #isHomeAway = false

  constructor(context: OutageContext) {
    this.#context = context
  }

  /** For the first half of a batch that is split. This one goes on with the second half. */
  ofPart(): Outage {
    const part = new Outage(this.#context)
    part.#isSplit = this.#isSplit
    return part
  }

  /** Resolves when it is time for the next try. Throws the error when the owner stops, and what ends the owner. */
  async after(error: HeadraceError, tried: FailedTry): Promise<NextTry> {
    const { definition, impairment, stopped } = this.#context
    impairment.writeFailed(error)
    this.#context.stalls.failed(error)
    reportRetry(definition.name, tried.all.length, 'whole', error)
    if (stopped.aborted) throw error
    const away = awayDatabase(error, this.#context.home) ?? this.#fullForSome(error, tried.ready)
    if (await this.#failsAlone(error, tried, away)) return this.#narrow(error, tried.ready)
    this.#lone = 0
    if (away !== null) return this.#without(away, error, tried)
    return this.#repeat(error, tried.all, (ms) => this.#pauseUntilBack(ms))
  }

  /** A pause that ends early when home was away, and answers again: pauses grow to seconds, and callers would wait them out. */
  async #pauseUntilBack(ms: number): Promise<void> {
    const { home, stopped } = this.#context
    const until = performance.now() + ms
    const leftMs = (): number => Math.max(0, until - performance.now())
    while (home.answers !== undefined && leftMs() > askHomeMs && !stopped.aborted) {
      const wasAway = this.#isHomeAway
      this.#isHomeAway = (await within(unless(home.answers(), stopped), leftMs())) !== true
      if (this.#isHomeAway) await pause(Math.min(askHomeMs, leftMs()), stopped)
      else if (wasAway) return
      else break
    }
    await pause(leftMs(), stopped)
  }

  /** The server beside home whose disk is full, when some of these commands do not use it; else null. */
  #fullForSome(error: HeadraceError, ready: readonly Command[]): string | null {
    if (error.code !== 'disk-full' || isOfTemporaryFile(error)) return null
    const server = this.#context.home.servers?.find(({ name }) => name === error.details?.['database'])?.name
    if (server === undefined) return null
    const users = ready.filter(({ definition }) => usesDatabase(definition, server)).length
    return users > 0 && users < ready.length ? server : null
  }

  async #repeat(error: HeadraceError, commands: readonly Command[], wait: (ms: number) => Promise<void>): Promise<NextTry> {
    const { batchRetriesMax, retryBaseMs, retryMaxMs } = this.#context.limits
    this.#failures += 1
    // A full disk does not pass in the time that a caller waits.
    if (error.code !== 'disk-full' && this.#failures <= batchRetriesMax) {
      await wait(backoffMs(this.#failures - 1, retryBaseMs, retryMaxMs))
      return unchanged
    }
    const refused = this.#refuse(error, commands)
    if (refused.size < commands.length) await wait(retryMaxMs)
    return { ...unchanged, refused }
  }

  /** Refuses those that may still be refused. */
  #refuse(error: HeadraceError, commands: readonly Command[]): Set<Command> {
    const { waiting, limits } = this.#context
    const refused = commands.filter(({ safe }) => !safe)
    waiting.refuse(refused, refusalAfter(error, limits))
    return new Set(refused)
  }

  async #without(database: string, error: HeadraceError, { ready, all }: FailedTry): Promise<NextTry> {
    const { givenUpAt, limits, stopped } = this.#context
    const users = ready.filter(({ definition }) => usesDatabase(definition, database))
    const others = users.length < ready.length ? 'yes' : this.#othersWait(database)
    // The tries count for the outage, not for each batch of a backlog. What is set aside comes again within retryMaxMs.
    const lasts = this.#startedAt - (givenUpAt.get(database) ?? Number.NEGATIVE_INFINITY) <= 2 * limits.retryMaxMs
    const hadTries = lasts || this.#failures >= limits.batchRetriesMax
    if (others === 'yes' || (others === 'perhaps' && hadTries)) {
      if (hadTries) givenUpAt.set(database, performance.now())
      return { ...unchanged, refused: this.#refuse(error, users), aside: users }
    }
    return this.#repeat(error, all, async (ms) => {
      for (let left = ms; left > 0 && !stopped.aborted && this.#othersWait(database) !== 'yes'; left -= lookMs)
        await pause(Math.min(left, lookMs), stopped)
    })
  }

  /** Whether a command that does not use this database waits in memory, or may wait where nobody sees it. */
  #othersWait(database: string): 'yes' | 'perhaps' | 'no' {
    const { definition, waiting, hasQueue } = this.#context
    const others = new Set([...definition.commands.values()].filter((each) => !usesDatabase(each, database)))
    if (others.size === 0) return 'no'
    for (const commands of waiting.everywhere)
      for (const { stage, definition: its } of commands)
        if ((stage === 'ready' || stage === 'batch') && its !== null && others.has(its)) return 'yes'
    return waiting.hasMore || hasQueue ? 'perhaps' : 'no'
  }

  /** Whether the commands may have caused a failure, since another write goes through: in home, or in the database that seems `away`. */
  async #failsAlone(error: HeadraceError, { ready, wasCalled }: FailedTry, away: string | null): Promise<boolean> {
    const { home } = this.#context
    if (away !== null && !isOfReadOnlyTransaction(error)) return false
    if (!wasCalled || !ofStatements.includes(error.code)) return false
    // The others end by themselves: they are refused.
    if (!mayBeItsOwn(error) && !ready.every(({ safe }) => safe)) return false
    try {
      await (away === null ? home.probe() : home.servers?.find(({ name }) => name === away)?.reach(true))
      return true
    } catch (trouble) {
      if (isFatal(trouble)) throw trouble
      return false
    }
  }

  async #narrow(error: HeadraceError, ready: readonly Command[]): Promise<NextTry> {
    const { limits, stopped } = this.#context
    const isBlamed = ready.length === 1 && mayBeItsOwn(error)
    // To fill a disk takes long, and harms whoever else writes to it.
    const failuresMin = isOfTemporaryFile(error) ? 1 : isBlamed ? blameFailuresMin : this.#isSplit ? 1 : splitFailuresMin
    this.#lone += 1
    if (this.#lone < failuresMin) {
      await pause(backoffMs(this.#lone - 1, limits.retryBaseMs, limits.retryMaxMs), stopped)
      return unchanged
    }
    this.#lone = 0
    this.#isSplit = true
    return isBlamed || ready.length > 1 ? { ...unchanged, isAmongThem: true } : { ...unchanged, aside: ready }
  }
}
