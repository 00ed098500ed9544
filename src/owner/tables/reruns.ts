/**
 * Settles the doubts (`missing-rows.ts`) of a command that has run alone.
 *
 * A row that was read as missing and has been written since is locked now. If another connection sees that row, another
 * transaction has committed it, and the run is invalid. Otherwise the handler has created it. An invalid run is rolled
 * back, and the next run first locks the stored rows in question, which then cannot be the missing rows.
 *
 * A doubt is *unchecked* if no other connection can see the table as the handler does. The run is then invalid too, and the
 * next run sends the upserts in question as trials.
 */
import type { Row } from '../../databases/contract.ts'
import { failedCalls, type Violation } from '../../databases/failure-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isOutage, runAgain, runLater } from '../failures/retry-policy.ts'
import type { BoundTable } from './bound-table.ts'
import { nameOf } from './bound-tables.ts'
import type { Doubt } from './missing-rows.ts'
import type { IdHistory } from './reserved-ids.ts'
import { keyOf, select, sentTrials } from './row-writes.ts'

const rerunsMax = 16
/** If the other connection does not respond, a command is postponed until it has waited this many times its timeout. */
const waitsMax = 4

const mayBeForeign = "changes a row that get() has not found, and that may be another program's"
const getAgain = 'get() again after the row has been created.'
const losesRow = 'upserts a row that it cannot lock, and then misses that row. Await get() before the upsert.'

export interface CheckContext {
  readonly batch: Batch
  /** True if no other command has run in the batch. */
  readonly isFirst: boolean
  readonly timeoutMs: number
  readonly acceptedAt: number
}

/** What the earlier runs of one command in this transaction have shown. */
export class Reruns {
  readonly ids: IdHistory = { collisions: 0, passed: new Map() }
  /** By the id of a table, and the name of a key. */
  readonly #keysToLock = new Map<string, Map<string, Row>>()
  /** The tables whose rows can be locked before the handler starts, because it needs no tenant or role to see them. */
  readonly #lockedEarly = new Set<string>()
  /** These sets have the id of a table, followed by the name of a key. */
  readonly #unchecked = new Set<string>()
  readonly #refusedTrials: ReadonlySet<string>
  #count = 0

  /** `refusedTrials` outlasts the transaction, because a refusal ends a transaction above `read committed`. */
  constructor(refusedTrials: ReadonlySet<string>) {
    this.#refusedTrials = refusedTrials
  }

  get mustRunAlone(): boolean {
    return this.#count > 0
  }

  locksEarly({ id }: BoundTable): boolean {
    return this.#lockedEarly.has(id)
  }

  keysToLock({ id }: BoundTable): Iterable<Row> {
    return this.#keysToLock.get(id)?.values() ?? []
  }

  readonly isTrial = ({ id }: BoundTable, name: string, wasMissing: boolean): boolean =>
    this.#count + this.#refusedTrials.size < rerunsMax &&
    (this.#unchecked.has(id + name) ? !this.#refusedTrials.has(id + name) : wasMissing && this.#refusedTrials.size === 0)

  /** Throws if the run is invalid. */
  async settle(doubts: readonly Doubt[], context: CheckContext): Promise<void> {
    for (const doubt of doubts) {
      const { table, missing, isRowLost, blindWrites } = doubt
      const isChecked = await canCheck(table, context.batch)
      const verdict = isRowLost ? 'lost' : isChecked ? await verdictOn(doubt, context) : 'unchecked'
      if (verdict === 'valid') continue
      if (isChecked && table.schema.isLockable !== false) this.#lockedEarly.add(table.id)
      const keys = this.#keysToLock.getOrInsertComputed(table.id, () => new Map<string, Row>())
      const known = keys.size + this.#unchecked.size
      for (const row of [...missing, ...blindWrites.map(({ values }) => values)]) {
        keys.set(nameOf(table, row), keyOf(table, row))
        if (verdict === 'unchecked') this.#unchecked.add(table.id + nameOf(table, row))
      }
      const hasLearned = keys.size + this.#unchecked.size > known
      // The other connection still sees a row that an earlier command of the batch has deleted.
      if (verdict === 'committed' && !hasLearned && !context.isFirst) throw runLater
      if ((hasLearned || verdict !== 'unchecked') && this.#count++ < rerunsMax) throw runAgain
      throw refusal(table, isRowLost ? losesRow : `${mayBeForeign}. Await ${getAgain}`)
    }
  }
}

/** Returns the table's id and the name of the key, if the violation has refused a trial. */
export function refusedTrialOf({ error }: Violation): string | null {
  const call = failedCalls.get(error)
  const trial = call?.method === 'insertMany' ? sentTrials.get(call.args[1] as object) : undefined
  return trial === undefined ? null : trial.table.id + nameOf(trial.table, trial.row)
}

const searchPathsOf = ({ databaseName, schema }: BoundTable, batch: Batch): string[] =>
  schema.name.includes('.') ? [] : (batch.searchPathsOf?.(databaseName, schema.name) ?? [])

/** What a run knows about a key is wrong if the table's name has meant several tables. */
export function refuseSeveralPaths(table: BoundTable, batch: Batch): void {
  if (searchPathsOf(table, batch).length < 2) return
  throw refusal(table, 'reads a missing row and changes rows, under several search paths. Name the schema in table().')
}

/** Two declarations of one table share their statements, which is wrong if a search path has made them two tables. */
export const ambiguousNameError = (table: BoundTable): HeadraceError =>
  refusal(table, `uses a search path that hides '${table.qualifiedName}', which it declares too. Use SQL for one of the two tables.`)

async function canCheck(table: BoundTable, batch: Batch): Promise<boolean> {
  const { catalog, database, schema } = table
  if (schema.hidesRows === true || searchPathsOf(table, batch).some((path) => path !== '')) return false
  return (await catalog.isOpenToOthers?.(database, schema)) !== false
}

async function verdictOn({ table, missing }: Doubt, context: CheckContext): Promise<'valid' | 'committed'> {
  const { batch, timeoutMs, acceptedAt } = context
  const giveUp = (): never => {
    if (Date.now() - acceptedAt < waitsMax * timeoutMs) throw runLater
    throw refusal(table, `${mayBeForeign}. No second connection was available to check that. Allow more connections, or await ${getAgain}`)
  }
  const database = batch.committed?.(table.databaseName) ?? giveUp()
  const read = select({ ...table, database, isWritable: false }, missing, 1)
  // The read may be queued behind an ALTER TABLE that waits for this batch.
  const rows = await withTimeout(read, timeoutMs, giveUp).catch((error: unknown) => (isOutage(error) ? giveUp() : Promise.reject(error)))
  return rows.length === 0 ? 'valid' : 'committed'
}

const refusal = ({ schema }: BoundTable, problem: string): HeadraceError =>
  new HeadraceError('handler-failed', `On the table '${schema.name}', the handler ${problem}`)
