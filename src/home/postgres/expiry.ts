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
import type { Part } from '../../connections/postgres/pipeline.ts'
import { outcomeTables } from '../../databases/postgres/system-tables/home-tables.ts'
import { once, plain } from '../../databases/postgres/system-tables/statements.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { lockedOut } from '../../databases/sql/migration-lock-retry.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPassing } from '../../std/async/retry.ts'
import { Permits } from '../../std/async/semaphore.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import type { HeldCleanUp, StoredOutcome } from '../contract.ts'
import { orAway } from '../batch-failures.ts'
import type { WriteTurns } from './commit-changes.ts'
import type { Hold } from './fenced-writer.ts'
import * as sql from './outcome-statements.ts'
import type { Ask, PostgresOutcomes } from './outcomes.ts'
import { countOf, emptied, expired, turned, type Turns, withSpent } from './table-rotation.ts'

/** Dead letters that are looked at in one read, and whose outcomes are written in one commit. */
const lettersPerStep = 500
/** A table counts as held for so long after the last try, in milliseconds: a queue in front may pause the tries. */
const heldMsMax = 10_000
const emptyMsMax = 120_000

export interface ExpiryParts {
  readonly app: string
  readonly participant: PostgresParticipant
  readonly hold: Hold
  readonly outcomes: PostgresOutcomes
  readonly retentionMs: number
  readonly read: Ask
  readonly write: WriteTurns
}

export class Expiry {
  readonly #parts: ExpiryParts
  readonly #oneAtATime = new Permits(1)
  /** Of the table that is due: up to which dead letter it was looked at. */
  #looked = { table: -1, letter: 0 }
  /** Outcomes of dead letters that count twice, since their old table is not spent yet. */
  #kept = 0
  #held: { readonly table: number; readonly since: number; readonly triedAt: number } | null = null

  constructor(parts: ExpiryParts) {
    this.#parts = parts
  }

  get held(): HeldCleanUp | null {
    if (this.#held === null || performance.now() - this.#held.triedAt > heldMsMax) return null
    const { name, own } = this.#parts.participant
    return { database: name, table: `${own.schema}.${outcomeTables[this.#held.table]}`, ms: performance.now() - this.#held.since }
  }

  /** As `Home.prune`. */
  async step(): Promise<number> {
    // What the caller has allowed to be forgotten: a step may take minutes.
    const { openMs } = this.#parts.hold
    await this.#oneAtATime.take()
    return this.#step(openMs).finally(() => this.#oneAtATime.give())
  }

  async #step(openMs: number): Promise<number> {
    const { hold, outcomes, retentionMs, write } = this.#parts
    hold.mustWork()
    outcomes.tidy()
    await this.#emptySpent()
    // Asked again in the turn to write: the batch that is waited for writes outcomes too.
    const next = (): Turns | null => turned(hold.now.turns, hold.openMs, retentionMs)
    if (next() !== null) await write(() => next() ?? hold.now.turns)
    const table = expired(hold.now.turns, openMs, retentionMs)
    if (table === null) return 0
    await this.#keepOutcomesOfDead(table)
    let count = 0
    await write(() => {
      const turns = withSpent(hold.now.turns, table)
      count = countOf(hold.now.turns) - countOf(turns)
      return turns
    })
    outcomes.drop(table)
    const dropped = count - this.#kept
    this.#kept = 0
    this.#looked = { table: -1, letter: 0 }
    return dropped
  }

  /** There may be very many letters, so they are read beside the batches. A letter that comes later has its outcome in a later table. */
  async #keepOutcomesOfDead(table: number): Promise<void> {
    const { hold, outcomes, read, write } = this.#parts
    if (this.#looked.table !== table) this.#looked = { table, letter: Number.MIN_SAFE_INTEGER }
    while (hold.counts.dead > 0) {
      const [rows = []] = await read([sql.letterIds(this.#looked.letter, lettersPerStep)])
      if (rows.length === 0) return
      const letters = rows.map(({ id, position }) => ({ id: JSON.parse(String(id)) as string, position: Number(position) }))
      const found = await this.#outcomesIn(table, letters)
      let kept = 0
      if (found.length > 0)
        await write(async (changes) => {
          // A redrive may have forgotten some of them meanwhile.
          const still = await this.#outcomesIn(table, found)
          const { parts, turns } = outcomes.insert(hold.now.turns, still, hold.openMs)
          changes.add(...parts)
          kept = still.length
          return turns
        })
      this.#kept += kept
      this.#looked.letter = letters.at(-1)?.position as number
    }
  }

  /** The outcomes of these letters that are in the table, and in no later one. */
  async #outcomesIn(table: number, letters: readonly Pick<StoredOutcome, 'id' | 'position'>[]): Promise<StoredOutcome[]> {
    const { outcomes, read } = this.#parts
    const ids = letters.map(({ id }) => id)
    const newest = new Map((await outcomes.hits(ids, read)).map((hit) => [hit.outcome.id, hit]))
    return letters.flatMap(({ id, position }) => {
      const hit = newest.get(id)
      return hit?.table === table && hit.outcome.position === position ? [hit.outcome] : []
    })
  }

  async #emptySpent(): Promise<void> {
    const { hold, write } = this.#parts
    let held: number | null = null
    for (const table of hold.now.turns.spent) {
      if (await this.#whileSpent(table, [sql.takeTable(table), sql.truncate(table)])) {
        await this.#deletePages(table)
        await write(() => emptied(hold.now.turns, table))
      } else held ??= table
    }
    const now = performance.now()
    this.#held = held === null ? null : { table: held, since: this.#held?.table === held ? this.#held.since : now, triedAt: now }
  }

  /** Pages that stay are not believed, and go after the next turn of their table. So this never fails: the next commit tells if home is away. */
  async #deletePages(table: number): Promise<void> {
    try {
      await this.#whileSpent(table, sql.deletePages(table))
    } catch (error) {
      if (isPassing(error) || this.#parts.hold.hasFailed) return
      const message = `The fingerprints of expired ids stay in headrace_id_page, where they only take up space: ${errorMessage(error)}`
      tell('headrace:notice', () => ({ app: this.#parts.app, level: 'warn', message }))
    }
  }

  /** Commits the statements if the table is spent. False when somebody holds what they need. */
  async #whileSpent(table: number, statements: readonly Part[]): Promise<boolean> {
    const { participant, write, hold } = this.#parts
    const connection = await participant.keep()
    const parts = [
      once('begin isolation level read committed'),
      plain(`set local statement_timeout = ${emptyMsMax}`),
      ...statements,
      sql.mustBeSpent(table),
      plain('commit'),
    ]
    let failure: unknown
    try {
      await connection.flight(participant.own.placed(parts), 'call', emptyMsMax + deadlineGraceMs)
      return true
    } catch (error) {
      failure = participant.own.judged(error)
      await connection.rollBack(deadlineGraceMs)
    } finally {
      connection.release()
    }
    if (!HeadraceError.is(failure)) throw failure
    if (lockedOut.has(failure.code)) return false
    if (failure.details?.['sqlState'] !== '22012') throw orAway(failure)
    // Home is not as this owner knows it, and the fence says why.
    await write(() => hold.now.turns)
    throw new HeadraceError('engine-unavailable', failure.message, { cause: failure })
  }
}
