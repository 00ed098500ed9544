/**
 * Forgets the outcomes of a home in PostgreSQL, a table at a time (table-rotation.ts):
 *
 *   1 the outcomes of dead letters in the table are written anew
 *   2 a commit makes the table spent: from now on nobody reads it
 *   3 the table is emptied, beside the batches: to free gigabytes takes seconds, and a reader may hold it for hours
 *   4 a commit says that it is empty, and may have its turn again
 *
 * Step 3 has no fence. It looks whether the table is spent once it has the lock of the table, so
 * an owner that was followed, or a message that comes late, cannot empty one that is in use again.
 */
import { deadlineGraceMs } from '../../connections/postgres/connection.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { outcomeTables } from '../../databases/postgres/system-tables/home-tables.ts'
import { uncachedPart, cachedPart } from '../../databases/postgres/system-tables/statements.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { lockErrorCodes } from '../../databases/sql/migration-lock-retry.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isRetryable } from '../../std/async/retry.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import type { BlockedCleanup, StoredOutcome } from '../contract.ts'
import { timeoutAsUnavailable } from '../batch-failures.ts'
import type { WriteRotation } from './commit-changes.ts'
import type { FencedWriter } from './fenced-writer.ts'
import * as sql from './outcome-statements.ts'
import type { RunQuery, PostgresOutcomes } from './outcomes.ts'
import { outcomeCountOf, withTruncated, expiredTable, rotateIfDue, type TableRotation, withSpent } from './table-rotation.ts'

/** Dead letters that are looked at in one read, and whose outcomes are written in one commit. */
const deadLettersPerStep = 500
/** A table counts as held for so long after the last try, in milliseconds: a queue in front may pause the tries. */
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
  /** Of the table that is due: up to which dead letter it was looked at. */
  #cursor = { table: -1, position: 0 }
  /** Outcomes of dead letters that count twice, since their old table is not spent yet. */
  #copied = 0
  #blocked: { readonly table: number; readonly since: number; readonly attemptedAt: number } | null = null

  constructor(dependencies: ExpiryDependencies) {
    this.#dependencies = dependencies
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

  /** As `Home.prune`. */
  async step(): Promise<number> {
    // What the caller has allowed to be forgotten: a step may take minutes.
    const { openMs } = this.#dependencies.writer
    await this.#oneAtATime.acquire()
    return this.#step(openMs).finally(() => this.#oneAtATime.release())
  }

  async #step(openMs: number): Promise<number> {
    const { writer, outcomes, retentionMs, write } = this.#dependencies
    writer.throwIfFailed()
    outcomes.compact()
    await this.#truncateSpent()
    // Asked again in the turn to write: the batch that is waited for writes outcomes too.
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

  /** There may be very many letters, so they are read beside the batches. A letter that comes later has its outcome in a later table. */
  async #copyDeadLetterOutcomes(table: number): Promise<void> {
    const { writer, outcomes, read, write } = this.#dependencies
    if (this.#cursor.table !== table) this.#cursor = { table, position: Number.MIN_SAFE_INTEGER }
    while (writer.counts.dead > 0) {
      const [rows = []] = await read([sql.deadLetterIds(this.#cursor.position, deadLettersPerStep)])
      if (rows.length === 0) return
      const deadLetters = rows.map(({ id, position }) => ({ id: JSON.parse(String(id)) as string, position: Number(position) }))
      const found = await this.#outcomesIn(table, deadLetters)
      let copied = 0
      if (found.length > 0)
        await write(async (changes) => {
          // A redrive may have forgotten some of them meanwhile.
          const remaining = await this.#outcomesIn(table, found)
          const { parts, rotation } = outcomes.insert(writer.row.rotation, remaining, writer.openMs)
          changes.add(...parts)
          copied = remaining.length
          return rotation
        })
      this.#copied += copied
      this.#cursor.position = deadLetters.at(-1)?.position as number
    }
  }

  /** The outcomes of these letters that are in the table, and in no later one. */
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

  /** Pages that stay are not believed, and go after the next turn of their table. So this never fails: the next commit tells if home is away. */
  async #deletePages(table: number): Promise<void> {
    try {
      await this.#commitIfSpent(table, sql.deletePages(table))
    } catch (error) {
      if (isRetryable(error) || this.#dependencies.writer.hasFailed) return
      const message = `The fingerprints of expired ids stay in headrace_id_page, where they only take up space: ${errorMessage(error)}`
      publish('headrace:notice', () => ({ app: this.#dependencies.app, level: 'warn', message }))
    }
  }

  /** Commits the statements if the table is spent. False when somebody holds what they need. */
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
    // Home is not as this owner knows it, and the fence says why.
    await write(() => writer.row.rotation)
    throw new HeadraceError('engine-unavailable', failure.message, { cause: failure })
  }
}
