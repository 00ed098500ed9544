/**
 * Deletes the expired outcomes of a home in PostgreSQL, one whole table at a time (see table-rotation.ts):
 *
 *   1 Copy the outcomes of dead letters from the expired table to the current table.
 *   2 Commit that the table is *spent*, which means that it is no longer read.
 *   3 Truncate the table, concurrently with batches. Freeing gigabytes takes seconds, and a reader may lock the table for hours.
 *   4 Commit that the table is empty and can be reused.
 *
 * Step 3 is not protected by the fence. Instead, it checks that the table is still spent while it holds the table's
 * lock. So a replaced owner or a delayed message cannot truncate a table that is in use again.
 */
import { deadlineGraceMs } from '../../connections/postgres/connection.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { outcomeTables } from '../../databases/postgres/system-tables/home-tables.ts'
import { uncachedPart, cachedPart } from '../../databases/postgres/system-tables/statements.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { lockErrorCodes } from '../../databases/sql/migration-lock-retry.ts'
import { notify } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isRetryable } from '../../std/async/retry.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import type { BlockedCleanup, StoredOutcome } from '../contract.ts'
import { timeoutAsUnavailable } from '../batch-failures.ts'
import type { WriteRotation } from './commit-changes.ts'
import type { FencedWriter } from './fenced-writer.ts'
import * as sql from './outcome-statements.ts'
import type { RunQuery, PostgresOutcomes } from './outcomes.ts'
import { outcomeCountOf, withTruncated, expiredTable, rotateIfDue, type TableRotation, withSpent } from './table-rotation.ts'

/** This many dead letters are read in one query, and their outcomes are copied in one commit. */
const deadLettersPerStep = 500
/** How long a blocked truncation is reported after the last attempt. The attempts may pause if the app has a command queue. */
const blockedMsMax = 10_000
const truncateMsMax = 120_000

export interface ExpiryDependencies {
  readonly app: string
  readonly participant: PostgresParticipant
  readonly writer: FencedWriter
  readonly outcomes: PostgresOutcomes
  readonly retentionMs: number
  readonly read: RunQuery
  readonly write: WriteRotation
}

export class OutcomeExpiry {
  readonly #dependencies: ExpiryDependencies
  readonly #oneAtATime = new Semaphore(1)
  /** The expired table that is being copied from, and the position of the last dead letter that was checked. */
  #cursor = { table: -1, position: 0 }
  /** The outcomes that this owner has copied to the current table. Both tables count them until the expired one is spent. */
  #copied = 0
  /** The copies in the commit that follows the batch `after`. */
  #copying: { readonly after: number; readonly count: number } | null = null
  #blocked: { readonly table: number; readonly since: number; readonly attemptedAt: number } | null = null

  constructor(dependencies: ExpiryDependencies) {
    this.#dependencies = dependencies
  }

  /** The number of stored outcomes, without this owner's copies. */
  get outcomeCount(): number {
    const { rotation, batch } = this.#dependencies.writer.row
    const justCopied = this.#copying !== null && batch > this.#copying.after ? this.#copying.count : 0
    return outcomeCountOf(rotation) - (rotation.spent.includes(this.#cursor.table) ? 0 : this.#copied + justCopied)
  }

  get blocked(): BlockedCleanup | null {
    if (this.#blocked === null || performance.now() - this.#blocked.attemptedAt > blockedMsMax) return null
    const { name, systemSchema } = this.#dependencies.participant
    return {
      database: name,
      table: `${systemSchema.schema}.${outcomeTables[this.#blocked.table]}`,
      ms: performance.now() - this.#blocked.since,
    }
  }

  /** Implements `Home.prune`. */
  async step(): Promise<number> {
    // Read the clock before waiting for the previous step, which may take minutes. The caller has only permitted
    // deleting outcomes that were expired at the time of the call.
    const { openMs } = this.#dependencies.writer
    await this.#oneAtATime.acquire()
    return this.#step(openMs).finally(() => this.#oneAtATime.release())
  }

  async #step(openMs: number): Promise<number> {
    const { writer, outcomes, retentionMs, write } = this.#dependencies
    writer.throwIfFailed()
    outcomes.compact()
    await this.#truncateSpent()
    // Decide again under the write lock, because the batch that currently holds the lock also writes outcomes.
    const next = (): TableRotation | null => rotateIfDue(writer.row.rotation, writer.openMs, retentionMs)
    if (next() !== null) await write(() => next() ?? writer.row.rotation)
    const table = expiredTable(writer.row.rotation, openMs, retentionMs)
    if (table === null) return 0
    await this.#copyDeadLetterOutcomes(table)
    let count = 0
    await write(() => {
      const rotation = withSpent(writer.row.rotation, table)
      count = outcomeCountOf(writer.row.rotation) - outcomeCountOf(rotation)
      return rotation
    })
    outcomes.drop(table)
    const dropped = count - this.#copied
    this.#copied = 0
    this.#cursor = { table: -1, position: 0 }
    return dropped
  }

  /**
   * There may be very many dead letters, so they are read concurrently with batches. A dead letter that is created in
   * the meantime has its outcome in a newer table.
   */
  async #copyDeadLetterOutcomes(table: number): Promise<void> {
    const { writer, outcomes, read, write } = this.#dependencies
    if (this.#cursor.table !== table) this.#cursor = { table, position: Number.MIN_SAFE_INTEGER }
    while (writer.counts.dead > 0) {
      const [rows = []] = await read([sql.deadLetterIds(this.#cursor.position, deadLettersPerStep)])
      if (rows.length === 0) return
      const deadLetters = rows.map(({ id, position }) => ({ id: JSON.parse(String(id)) as string, position: Number(position) }))
      const found = await this.#outcomesIn(table, deadLetters)
      if (found.length > 0)
        await write(async (changes) => {
          // Look up the outcomes again under the write lock, because a redrive may have deleted some of them in the meantime.
          const remaining = await this.#outcomesIn(table, found)
          const { parts, rotation } = outcomes.insert(writer.row.rotation, remaining, writer.openMs)
          changes.add(...parts)
          this.#copying = { after: writer.row.batch, count: remaining.length }
          return rotation
        }).catch((error: unknown) => {
          this.#copying = null
          throw error
        })
      this.#copied += this.#copying?.count ?? 0
      this.#copying = null
      this.#cursor.position = deadLetters.at(-1)?.position as number
    }
  }

  /** Includes an outcome only if it is stored in `table`, and no newer table has its id. */
  async #outcomesIn(table: number, deadLetters: readonly Pick<StoredOutcome, 'id' | 'position'>[]): Promise<StoredOutcome[]> {
    const { outcomes, read } = this.#dependencies
    const ids = deadLetters.map(({ id }) => id)
    const newest = new Map((await outcomes.findHits(ids, read)).map((hit) => [hit.outcome.id, hit]))
    return deadLetters.flatMap(({ id, position }) => {
      const hit = newest.get(id)
      return hit?.table === table && hit.outcome.position === position ? [hit.outcome] : []
    })
  }

  async #truncateSpent(): Promise<void> {
    const { writer, write } = this.#dependencies
    let blockedTable: number | null = null
    for (const table of writer.row.rotation.spent) {
      if (await this.#commitIfSpent(table, [sql.lockTableNoWait(table), sql.truncate(table)])) {
        await this.#deletePages(table)
        await write(() => withTruncated(writer.row.rotation, table))
      } else blockedTable ??= table
    }
    const now = performance.now()
    this.#blocked =
      blockedTable === null
        ? null
        : { table: blockedTable, since: this.#blocked?.table === blockedTable ? this.#blocked.since : now, attemptedAt: now }
  }

  /**
   * Deletes the saved fingerprints of a truncated table. Never throws, because leftover pages are ignored and are
   * deleted after the table's next rotation. If home is unavailable, the next commit reports that.
   */
  async #deletePages(table: number): Promise<void> {
    try {
      await this.#commitIfSpent(table, sql.deletePages(table))
    } catch (error) {
      if (isRetryable(error) || this.#dependencies.writer.hasFailed) return
      const message = `The fingerprints of expired ids stay in headrace_id_page, where they only take up space: ${errorMessage(error)}`
      notify(this.#dependencies.app, 'warn', message)
    }
  }

  /** Returns false if another session holds a lock that the statements need. */
  async #commitIfSpent(table: number, statements: readonly PipelineStatement[]): Promise<boolean> {
    const { participant, write, writer } = this.#dependencies
    const connection = await participant.acquireConnection()
    const parts = [
      uncachedPart('begin isolation level read committed'),
      cachedPart(`set local statement_timeout = ${truncateMsMax}`),
      ...statements,
      sql.mustBeSpent(table),
      cachedPart('commit'),
    ]
    let failure: unknown
    try {
      await connection.sendPipeline(participant.systemSchema.qualifyParts(parts), 'call', truncateMsMax + deadlineGraceMs)
      return true
    } catch (error) {
      failure = participant.systemSchema.mapError(error)
      await connection.rollBack(deadlineGraceMs)
    } finally {
      connection.release()
    }
    if (!HeadraceError.is(failure)) throw failure
    if (lockErrorCodes.has(failure.code)) return false
    if (failure.details?.['sqlState'] !== '22012') throw timeoutAsUnavailable(failure)
    // Home's state of the tables differs from this owner's copy. An empty commit throws a specific error if this node
    // no longer owns home.
    await write(() => writer.row.rotation)
    throw new HeadraceError('engine-unavailable', failure.message, { cause: failure })
  }
}
