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
import { isReadOnlyTransactionError, isTemporaryFileError } from '../../databases/failure-contract.ts'
import type { Home } from '../../home/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import { type Command, usesDatabase } from '../command.ts'
import type { WriteHealth } from '../health/write-health.ts'
import { unavailableDatabase, isFatal, mayBeCausedByCommand } from './retry-policy.ts'
import { reportRetry } from '../diagnostics.ts'
import type { Stalls } from '../health/stall-tracker.ts'
import type { Backlog } from '../backlog/backlog.ts'

/** Failures in a row, with a write that went through after each, until a batch is split; and until a lone command is blamed. */
const splitFailuresMin = 3
const blameFailuresMin = 6
/** Between two looks for other commands during a pause, in milliseconds. */
const pollMs = 20
/** Between two questions to a home that is away, in milliseconds. */
export const homeProbeMs = 250
/** Failures that may depend on what the commands do. */
const statementErrorCodes: readonly ErrorCode[] = ['engine-unavailable', 'disk-full', 'sql-conflict', 'transaction-aborted']

export interface OutageContext {
  readonly home: Home
  readonly limits: Limits
  readonly definition: Pick<Definition, 'name' | 'commands'>
  readonly backlog: Pick<Backlog, 'refuse' | 'commandLists' | 'hasMore'>
  readonly writeHealth: Pick<WriteHealth, 'recordFailure'>
  readonly stalls: Stalls
  /** Whether commands come through a queue. */
  readonly hasQueue: boolean
  /** Databases that are away and have had their tries: when their commands made way last, on the monotonic clock. */
  readonly retriesExhaustedAt: Map<string, number>
  /** Aborts when the owner stops: then nothing is waited for. */
  readonly stopped: AbortSignal
}

export interface FailedAttempt {
  /** Those that were to be applied. */
  readonly ready: readonly Command[]
  /** With those that were to be parked or buried. */
  readonly all: readonly Command[]
  /** Whether it came as far as to a handler. */
  readonly wasCalled: boolean
}

/** What is different at the next try. */
export interface NextAttempt {
  readonly refused: ReadonlySet<Command>
  readonly toPostpone: readonly Command[]
  /** The cause is one of the commands. */
  readonly mustIsolate: boolean
}

const unchanged: NextAttempt = { refused: new Set(), toPostpone: [], mustIsolate: false }

/** What callers hear whose commands are given up for a failure of the storage. */
export function refusalAfter(failure: HeadraceError, { retryMaxMs }: Pick<Limits, 'retryMaxMs'>): HeadraceError {
  return new HeadraceError(failure.code, failure.message, { retryAfterMs: retryMaxMs, cause: failure })
}

export class Outage {
  readonly #context: OutageContext
  readonly #startedAt = performance.now()
  #failures = 0
  /** Failures in a row after which another write went through. */
  #isolatedFailures = 0
  /** The batch was split for such failures: its halves need not show them as often. */
  #isSplit = false
  /** Home did not answer the last question, which may have been in the pause before. */
  #isHomeUnavailable = false

  constructor(context: OutageContext) {
    this.#context = context
  }

  /** For the first half of a batch that is split. This one goes on with the second half. */
  forFirstHalf(): Outage {
    const part = new Outage(this.#context)
    part.#isSplit = this.#isSplit
    return part
  }

  /** Resolves when it is time for the next try. Throws the error when the owner stops, and what ends the owner. */
  async handleFailure(error: HeadraceError, attempt: FailedAttempt): Promise<NextAttempt> {
    const { definition, writeHealth, stopped } = this.#context
    writeHealth.recordFailure(error)
    this.#context.stalls.recordFailure(error)
    reportRetry(definition.name, attempt.all.length, 'whole', error)
    if (stopped.aborted) throw error
    const unavailable = unavailableDatabase(error, this.#context.home) ?? this.#fullDatabaseOfSome(error, attempt.ready)
    if (await this.#failsAlone(error, attempt, unavailable)) return this.#isolateCause(error, attempt.ready)
    this.#isolatedFailures = 0
    if (unavailable !== null) return this.#continueWithout(unavailable, error, attempt)
    return this.#retryOrRefuse(error, attempt.all, (ms) => this.#pauseUntilAvailable(ms))
  }

  /** A pause that ends early when home was away, and answers again: pauses grow to seconds, and callers would wait them out. */
  async #pauseUntilAvailable(ms: number): Promise<void> {
    const { home, stopped } = this.#context
    const until = performance.now() + ms
    const leftMs = (): number => Math.max(0, until - performance.now())
    while (home.isResponsive !== undefined && leftMs() > homeProbeMs && !stopped.aborted) {
      const wasUnavailable = this.#isHomeUnavailable
      this.#isHomeUnavailable = (await withTimeout(withAbort(home.isResponsive(), stopped), leftMs())) !== true
      if (this.#isHomeUnavailable) await pause(Math.min(homeProbeMs, leftMs()), stopped)
      else if (wasUnavailable) return
      else break
    }
    await pause(leftMs(), stopped)
  }

  /** The server beside home whose disk is full, when some of these commands do not use it; else null. */
  #fullDatabaseOfSome(error: HeadraceError, ready: readonly Command[]): string | null {
    if (error.code !== 'disk-full' || isTemporaryFileError(error)) return null
    const server = this.#context.home.servers?.find(({ name }) => name === error.details?.['database'])?.name
    if (server === undefined) return null
    const users = ready.filter(({ definition }) => usesDatabase(definition, server)).length
    return users > 0 && users < ready.length ? server : null
  }

  async #retryOrRefuse(error: HeadraceError, commands: readonly Command[], wait: (ms: number) => Promise<void>): Promise<NextAttempt> {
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
    const { backlog, limits } = this.#context
    const refused = commands.filter(({ isDurable }) => !isDurable)
    backlog.refuse(refused, refusalAfter(error, limits))
    return new Set(refused)
  }

  async #continueWithout(database: string, error: HeadraceError, { ready, all }: FailedAttempt): Promise<NextAttempt> {
    const { retriesExhaustedAt, limits, stopped } = this.#context
    const users = ready.filter(({ definition }) => usesDatabase(definition, database))
    const others = users.length < ready.length ? 'yes' : this.#areOthersWaiting(database)
    // The tries count for the outage, not for each batch of a backlog. What is set aside comes again within retryMaxMs.
    const isSameOutage = this.#startedAt - (retriesExhaustedAt.get(database) ?? Number.NEGATIVE_INFINITY) <= 2 * limits.retryMaxMs
    const isExhausted = isSameOutage || this.#failures >= limits.batchRetriesMax
    if (others === 'yes' || (others === 'perhaps' && isExhausted)) {
      if (isExhausted) retriesExhaustedAt.set(database, performance.now())
      return { ...unchanged, refused: this.#refuse(error, users), toPostpone: users }
    }
    return this.#retryOrRefuse(error, all, async (ms) => {
      for (let left = ms; left > 0 && !stopped.aborted && this.#areOthersWaiting(database) !== 'yes'; left -= pollMs)
        await pause(Math.min(left, pollMs), stopped)
    })
  }

  /** Whether a command that does not use this database waits in memory, or may wait where nobody sees it. */
  #areOthersWaiting(database: string): 'yes' | 'perhaps' | 'no' {
    const { definition, backlog, hasQueue } = this.#context
    const others = new Set([...definition.commands.values()].filter((each) => !usesDatabase(each, database)))
    if (others.size === 0) return 'no'
    for (const commands of backlog.commandLists)
      for (const { stage, definition: commandDefinition } of commands)
        if ((stage === 'ready' || stage === 'batch') && commandDefinition !== null && others.has(commandDefinition)) return 'yes'
    return backlog.hasMore || hasQueue ? 'perhaps' : 'no'
  }

  /** Whether the commands may have caused a failure, since another write goes through: in home, or in the database that seems `unavailable`. */
  async #failsAlone(error: HeadraceError, { ready, wasCalled }: FailedAttempt, unavailable: string | null): Promise<boolean> {
    const { home } = this.#context
    if (unavailable !== null && !isReadOnlyTransactionError(error)) return false
    if (!wasCalled || !statementErrorCodes.includes(error.code)) return false
    // The others end by themselves: they are refused.
    if (!mayBeCausedByCommand(error) && !ready.every(({ isDurable }) => isDurable)) return false
    try {
      await (unavailable === null ? home.probe() : home.servers?.find(({ name }) => name === unavailable)?.probeOnce(true))
      return true
    } catch (probeError) {
      if (isFatal(probeError)) throw probeError
      return false
    }
  }

  async #isolateCause(error: HeadraceError, ready: readonly Command[]): Promise<NextAttempt> {
    const { limits, stopped } = this.#context
    const isBlamed = ready.length === 1 && mayBeCausedByCommand(error)
    // To fill a disk takes long, and harms whoever else writes to it.
    const failuresMin = isTemporaryFileError(error) ? 1 : isBlamed ? blameFailuresMin : this.#isSplit ? 1 : splitFailuresMin
    this.#isolatedFailures += 1
    if (this.#isolatedFailures < failuresMin) {
      await pause(backoffMs(this.#isolatedFailures - 1, limits.retryBaseMs, limits.retryMaxMs), stopped)
      return unchanged
    }
    this.#isolatedFailures = 0
    this.#isSplit = true
    return isBlamed || ready.length > 1 ? { ...unchanged, mustIsolate: true } : { ...unchanged, toPostpone: ready }
  }
}
