/**
 * Holds the owner's copy of home's state, and commits only if home still matches that copy.
 *
 * Every commit includes the fence statement (`advanceHome`). The fence advances home from the last batch that this
 * owner knows to the next batch. So the commit fails if another owner has taken over, if the server has lost batches in
 * a failover to a lagging standby, or if the message arrives late.
 *
 * If the connection is lost during a commit, the writer raises the epoch in home. That update either waits for the
 * commit or prevents it. The number of home's last batch then shows whether the commit happened. Callers get no result
 * until home has responded.
 *
 * If the response to raising the epoch is also lost, no transaction begins until home has confirmed an epoch. Otherwise
 * the fence would refuse the old epoch, and the commands would be blamed for that failure.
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

/** How long to query home for the result of an unconfirmed commit. Then the owner stops, and the next owner finds it out. */
const resolveMsMax = 30_000
const retryBaseMs = 20
const retryMsMax = 1_000
/** After an outage, the backlog is large and must be read from disk, so counting it takes long. */
const longReadMsMax = 60_000
const longReadProbeMs = 1_000
/** How long to wait for a commit that may still be in progress. After that, its session is terminated. */
const lockTimeoutMs = 2_000
/** These codes mean that home's row, which every commit updates, stayed locked for longer than the timeout. */
const lockedCodes: ReadonlySet<string> = new Set(['sql-busy', 'engine-timeout'])
/** The name of home's transactions in error messages. */
const gid = 'home'

export interface FencedWriterDependencies {
  readonly participant: PostgresParticipant
  readonly initialRow: sql.HomeRow
  /** The id that distinguishes this home's advisory locks from the other locks in the database. */
  readonly lock: number
  readonly statementTimeoutMs: number
  /** Called with the number of each committed batch, before any caller receives an outcome of that batch. */
  readonly committed?: ((batch: number) => void) | undefined
}

export class FencedWriter {
  readonly counts: Counts
  readonly #dependencies: FencedWriterDependencies
  readonly #openedAt = performance.now()
  #row: sql.HomeRow
  /** The highest epoch that this owner has tried to write. It exceeds `row.epoch` until home has confirmed it. */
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

  /** How long home has been open in total. Outcomes expire by this clock, so a jump of the wall clock expires no id early. */
  get openMs(): number {
    return Math.floor(this.#dependencies.initialRow.openMs + performance.now() - this.#openedAt)
  }

  /** Throws 'engine-unavailable' while home has not confirmed a raised epoch. That blames no command, and is safe to retry. */
  async begin(lockTimeoutMs?: number): Promise<PostgresBranch> {
    try {
      if (this.#epochRequested > this.#row.epoch) await this.#raiseEpoch()
    } catch (error) {
      this.throwIfFailed()
      throw unavailableError(error as HeadraceError)
    }
    return this.#open(lockTimeoutMs)
  }

  /**
   * Commits `changes` together with the work that was already done in `branch`. If this throws, nothing was committed,
   * except after 'storage-failed' and 'fenced', where the result is unknown.
   */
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

  /** Makes the next transaction raise home's epoch above this number. */
  requestEpochAbove(epoch: number): void {
    this.#epochRequested = Math.max(this.#epochRequested, epoch, this.#row.epoch + 1)
  }

  /** Puts the writer into a permanent failed state. Returns the first error that was recorded. */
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

  /** Finds out if a failed commit took effect anyway. Throws 'fenced' or 'storage-failed', after which this owner must stop. */
  async #isCommitted(batch: number, error: HeadraceError): Promise<boolean> {
    const { participant } = this.#dependencies
    const unknown = error.code === 'transaction-unknown'
    // Either the fence has deliberately divided by zero (22012) to refuse the commit, or the app's own SQL has.
    const refused = error.details?.['sqlState'] === '22012'
    if (!unknown && !refused && error.code !== 'engine-unavailable') return false
    const startedAt = performance.now()
    for (let attempt = 0; ; attempt++) {
      try {
        const committed = (await this.#raiseEpoch(batch)) === batch
        // The counters are normally updated from the row counts in the commit's response, which was lost.
        if (committed) await this.#recount()
        return committed
      } catch (cause) {
        // If the commit's result is unknown, throw only a code that says so. Any other code implies that nothing was written.
        const hidesUnknownResult = this.#failure !== null && this.#failure.code !== 'fenced'
        if (unknown && hidesUnknownResult) throw commitUnknownError(participant.name, 'before home was closed', cause)
        this.throwIfFailed()
        // Nothing was committed. The division by zero may come from the fence or from the app's SQL, so blame no command.
        if (!unknown) throw unavailableError(error)
        if (performance.now() - startedAt > resolveMsMax)
          throw this.fail(commitUnknownError(participant.name, `within ${resolveMsMax} ms`, cause))
        await pause(backoffMs(attempt, retryBaseMs, retryMsMax))
      }
    }
  }

  /** `lastEvent` never decreases, because published events are deleted from home and their numbers must not be reused. */
  async #recount(): Promise<void> {
    const { lastEvent } = this.counts
    const counts = await countWaiting(this.#dependencies.participant)
    Object.assign(this.counts, counts, { lastEvent: Math.max(lastEvent, counts.lastEvent) })
  }

  /**
   * Raises the epoch, so that unconfirmed writes that this owner has sent to home can no longer commit. Returns the
   * number of home's last batch, which is either the last confirmed batch or `inDoubtBatch`.
   */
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
      // The server may have received only part of this owner's message, and may wait for the rest while home's row is locked.
      if (HeadraceError.is(error) && lockedCodes.has(error.code)) await participant.terminateOlderSessions(lock, last + 1)
      throw error
    } finally {
      await branch.abort()
    }
  }
}

/** Makes 'transaction-unknown' retryable. Use this only when the unconfirmed commit is known to have changed nothing. */
function unknownAsUnavailable(error: HeadraceError): HeadraceError {
  return error.code === 'transaction-unknown' ? unavailableError(error) : error
}

function commitUnknownError(name: string, when: string, cause: unknown): HeadraceError {
  return new HeadraceError('storage-failed', `PostgreSQL '${name}' did not report ${when} whether a batch is committed.`, { cause })
}

function unavailableError(error: HeadraceError): HeadraceError {
  return new HeadraceError('engine-unavailable', error.message, { cause: error })
}

export async function countWaiting(participant: PostgresParticipant): Promise<Counts> {
  const [counted = {}] = await runLongRead(participant, sql.counts())
  return Object.fromEntries(Object.entries(counted).map(([name, value]) => [name, Number(value)])) as unknown as Counts
}

/** Runs a statement that scans the whole backlog, with a longer timeout than other statements have. */
export async function runLongRead(participant: PostgresParticipant, statement: PipelineStatement): Promise<Row[]> {
  const connection = await participant.acquireConnection()
  try {
    const parts = [cachedPart('begin'), cachedPart(`set local statement_timeout = ${longReadMsMax}`), statement, cachedPart('commit')]
    const counting = connection.sendPipeline(participant.systemSchema.qualifyParts(parts), 'call', longReadMsMax + deadlineGraceMs)
    // Probe the server while waiting, so that only a responsive server gets the full timeout.
    while ((await withTimeout(counting, longReadProbeMs)) === timedOut)
      if (!(await isResponsive(participant)) && connection.pending > 0)
        throw new HeadraceError('engine-unavailable', `PostgreSQL '${participant.name}' has stopped responding.`)
    return (await counting)[2]?.rows ?? []
  } catch (error) {
    // Destroy the connection, because its transaction may still be open.
    connection.destroy()
    throw error
  } finally {
    connection.release()
  }
}

function supersededError(name: string): HeadraceError {
  return new HeadraceError('fenced', `Another owner has taken over in PostgreSQL '${name}'.`)
}

export function lostBatchesError(name: string, known: number, found: number): HeadraceError {
  return new HeadraceError(
    'fenced',
    `PostgreSQL '${name}' ends at batch ${found}, but batch ${known} was committed and acknowledged. The database was restored, or a standby that was behind took over. All batches after batch ${found} are lost, and the next owner continues from that batch.`,
    { details: { database: name, known, found } },
  )
}
