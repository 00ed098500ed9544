/**
 * What an owner knows of home, and the commits that it makes under that.
 *
 * The fence (`advanceHome`) is in every message that commits. It moves home from the
 * last batch that this owner knows to the next one. So it refuses an owner after
 * whom another one has come, a server that went back in time, since its standby
 * was behind, and a message that comes late.
 *
 * When the connection is lost during a commit, home is asked: raising the epoch
 * waits for the commit or shuts it out, and then the number of the last batch
 * tells. Until home answers nobody is told anything. When the answer about the
 * epoch is lost too, nothing begins before home has told it: the fence refuses
 * an owner under an old epoch, and that would look like a fault of the commands.
 */
import type { PostgresBranch } from '../../databases/postgres/branch.ts'
import { deadlineGraceMs } from '../../connections/postgres/connection.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import { holdEpochLock } from '../../databases/postgres/epoch-locks.ts'
import { cachedPart } from '../../databases/postgres/system-tables/statements.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { isResponsive } from '../batch-failures.ts'
import type { CommitChanges, Counts } from './commit-changes.ts'
import * as sql from './statements.ts'

/** How long home is asked what became of a commit, in milliseconds; then the owner ends, and the next one finds out. */
const resolveMsMax = 30_000
const retryBaseMs = 20
const retryMsMax = 1_000
/** How long it may take to count what waits, in milliseconds: after an outage it is much, and comes from the disk. */
const countMsMax = 60_000
/** How often the server is asked meanwhile whether it is there, in milliseconds. */
const countProbeMs = 1_000
/** Longest wait for a commit that may be under way still, in milliseconds; then its session is ended. */
const lockTimeoutMs = 2_000
/** Errors by which home is locked for longer. */
const lockedCodes: ReadonlySet<string> = new Set(['sql-busy', 'engine-timeout'])
/** The name of home's transactions in messages. */
const gid = 'home'

export interface FencedWriterDependencies {
  readonly participant: PostgresParticipant
  readonly initialRow: sql.HomeRow
  /** Names the locks of this home among those of the database. */
  readonly lock: number
  readonly statementTimeoutMs: number
  /** Hears of each batch before any caller does. */
  readonly committed?: ((batch: number) => void) | undefined
}

export class FencedWriter {
  readonly counts: Counts
  readonly #dependencies: FencedWriterDependencies
  readonly #openedAt = performance.now()
  #row: sql.HomeRow
  /** The highest epoch that home was asked to have: above that of `now` until it is known whether home has it. */
  #epochRequested: number
  #failure: HeadraceError | null = null

  constructor(dependencies: FencedWriterDependencies, counts: Counts) {
    this.#dependencies = dependencies
    this.#row = dependencies.initialRow
    this.#epochRequested = dependencies.initialRow.epoch
    this.counts = counts
  }

  get row(): sql.HomeRow {
    return this.#row
  }

  /** The clock that outcomes expire by: no wall clock that jumps makes home forget an id. */
  get openMs(): number {
    return Math.floor(this.#dependencies.initialRow.openMs + performance.now() - this.#openedAt)
  }

  /** Throws 'engine-unavailable' while home does not tell its epoch: nobody is blamed for that, and asking again is safe. */
  async begin(lockTimeoutMs?: number): Promise<PostgresBranch> {
    try {
      if (this.#epochRequested > this.#row.epoch) await this.#raiseEpoch()
    } catch (error) {
      this.throwIfFailed()
      throw unavailableError(error as HeadraceError)
    }
    return this.#open(lockTimeoutMs)
  }

  /** Commits the changes with what the branch has done. After an error nothing of it is true, but for 'storage-failed'. */
  async commit(branch: PostgresBranch, changes: CommitChanges, change: Partial<sql.HomeRow>): Promise<void> {
    const before = this.#row
    const position = Math.max(before.position, change.position ?? 0)
    const next = { ...before, ...change, position, batch: before.batch + 1, openMs: this.openMs }
    try {
      const results = await branch.commitWith([...changes.parts, sql.advanceHome(before, next)])
      this.#row = next
      changes.applyResults(results)
    } catch (error) {
      await branch.abort()
      if (!(await this.#isCommitted(next.batch, error as HeadraceError))) throw unknownAsUnavailable(error as HeadraceError)
      this.#row = { ...next, epoch: this.#row.epoch }
    }
    this.#dependencies.committed?.(next.batch)
  }

  /** Nothing goes on after this; returns the first reason. */
  fail(error: HeadraceError): HeadraceError {
    this.#failure ??= error
    return this.#failure
  }

  get hasFailed(): boolean {
    return this.#failure !== null
  }

  throwIfFailed(): void {
    if (this.#failure !== null) throw this.#failure
  }

  #open(lockTimeoutMs?: number): Promise<PostgresBranch> {
    const { participant, statementTimeoutMs } = this.#dependencies
    return participant.begin({ gid, statementTimeoutMs, lockTimeoutMs })
  }

  /** Whether a commit that ended with an error is true. Throws 'fenced' and 'storage-failed', after which this owner must not go on. */
  async #isCommitted(batch: number, error: HeadraceError): Promise<boolean> {
    const { participant } = this.#dependencies
    const unknown = error.code === 'transaction-unknown'
    // A division by zero is the fence's, or one of the app's own.
    const refused = error.details?.['sqlState'] === '22012'
    if (!unknown && !refused && error.code !== 'engine-unavailable') return false
    const startedAt = performance.now()
    for (let attempt = 0; ; attempt++) {
      try {
        const committed = (await this.#raiseEpoch(batch)) === batch
        // What the statements changed was in the lost answer.
        if (committed) await this.#recount()
        return committed
      } catch (cause) {
        // 'stopping' would tell that nothing was written.
        const isClosed = this.#failure?.code === 'stopping'
        if (unknown && isClosed) throw commitUnknownError(participant.name, 'before home was closed', cause)
        this.throwIfFailed()
        // Nothing is kept. Whose division it was is not known, and nobody is blamed for it.
        if (!unknown) throw unavailableError(error)
        if (performance.now() - startedAt > resolveMsMax)
          throw this.fail(commitUnknownError(participant.name, `within ${resolveMsMax} ms`, cause))
        await pause(backoffMs(attempt, retryBaseMs, retryMsMax))
      }
    }
  }

  /** Events that are published are gone from home, and their numbers must not be given again. */
  async #recount(): Promise<void> {
    const { lastEvent } = this.counts
    const counts = await countWaiting(this.#dependencies.participant)
    Object.assign(this.counts, counts, { lastEvent: Math.max(lastEvent, counts.lastEvent) })
  }

  /** Shuts out what this owner has sent and not heard of, and returns the last batch of home: the one that is known, or the one that may be committed. */
  async #raiseEpoch(inDoubtBatch?: number): Promise<number> {
    const { participant, lock } = this.#dependencies
    const { owner, batch: known, epoch: last } = this.#row
    const epoch = ++this.#epochRequested
    const branch = await this.#open(lockTimeoutMs)
    try {
      const [, raised] = await branch.commitWith([holdEpochLock(lock, last), sql.raiseEpoch(owner, epoch)])
      const row = raised?.rows[0]
      if (row === undefined) throw this.fail(supersededError(participant.name))
      const batch = Number(row['batch'])
      if (batch !== known && batch !== inDoubtBatch) throw this.fail(lostBatchesError(participant.name, known, batch))
      await participant.terminateOlderSessions(lock, epoch)
      this.#row = { ...this.#row, epoch }
      return batch
    } catch (error) {
      // A message of this owner may have arrived in part: the server waits for the rest, with home locked.
      if (HeadraceError.is(error) && lockedCodes.has(error.code)) await participant.terminateOlderSessions(lock, last + 1)
      throw error
    } finally {
      await branch.abort()
    }
  }
}

/** A commit that was lost, and is known to have changed nothing, may be tried again. */
function unknownAsUnavailable(error: HeadraceError): HeadraceError {
  return error.code === 'transaction-unknown' ? unavailableError(error) : error
}

function commitUnknownError(name: string, when: string, cause: unknown): HeadraceError {
  return new HeadraceError('storage-failed', `PostgreSQL '${name}' did not report ${when} whether a batch is committed.`, { cause })
}

function unavailableError(error: HeadraceError): HeadraceError {
  return new HeadraceError('engine-unavailable', error.message, { cause: error })
}

/** The numbers that are kept in memory. */
export async function countWaiting(participant: PostgresParticipant): Promise<Counts> {
  const [counted = {}] = await runLongRead(participant, sql.counts())
  return Object.fromEntries(Object.entries(counted).map(([name, value]) => [name, Number(value)])) as unknown as Counts
}

/** Runs a statement that reads all that waits, which may take longer than other statements may. */
export async function runLongRead(participant: PostgresParticipant, statement: PipelineStatement): Promise<Row[]> {
  const connection = await participant.acquireConnection()
  try {
    const parts = [cachedPart('begin'), cachedPart(`set local statement_timeout = ${countMsMax}`), statement, cachedPart('commit')]
    const counting = connection.sendPipeline(participant.systemSchema.qualifyParts(parts), 'call', countMsMax + deadlineGraceMs)
    // Only a server that is there gets all that time.
    while ((await withTimeout(counting, countProbeMs)) === timedOut)
      if (!(await isResponsive(participant)) && connection.pending > 0)
        throw new HeadraceError('engine-unavailable', `PostgreSQL '${participant.name}' has stopped responding.`)
    return (await counting)[2]?.rows ?? []
  } catch (error) {
    // Its transaction may be open still.
    connection.destroy()
    throw error
  } finally {
    connection.release()
  }
}

function supersededError(name: string): HeadraceError {
  return new HeadraceError('fenced', `Another node has started on PostgreSQL '${name}' and applies the commands now. This node must stop.`)
}

export function lostBatchesError(name: string, known: number, found: number): HeadraceError {
  return new HeadraceError(
    'fenced',
    `PostgreSQL '${name}' ends at batch ${found}, but batch ${known} was committed and acknowledged. The database was restored, or a standby that was behind took over. All batches after batch ${found} are lost, and the next owner continues from that batch.`,
    { details: { database: name, known, found } },
  )
}
