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
import { type BoundTable, nameOf } from './declared-table-registry.ts'
import type { Doubt } from './missing-rows.ts'
import { keyOf, select, sentTrials } from './row-writes.ts'
import { entryOf } from './write-buffer.ts'

const rerunsMax = 16

type Verdict = 'valid' | 'committed' | 'lost' | 'unchecked'

export interface CheckContext {
  readonly batch: Batch
  /** True if no other command has run in the batch. */
  readonly isFirst: boolean
  readonly timeoutMs: number
}

/** What the earlier runs of one command in this transaction have shown. */
export class Reruns {
  /** By the id of a table, and the name of a key. */
  readonly #keysToLock = new Map<string, Map<string, Row>>()
  /** These sets have the id of a table, followed by the name of a key. */
  readonly #unchecked = new Set<string>()
  readonly #refusedTrials = new Set<string>()
  #count = 0

  get mustRunAlone(): boolean {
    return this.#count > 0
  }

  keysToLock({ id }: BoundTable): Iterable<Row> {
    return this.#keysToLock.get(id)?.values() ?? []
  }

  readonly isTrial = ({ id }: BoundTable, name: string, wasMissing: boolean): boolean =>
    this.#count < rerunsMax &&
    (this.#unchecked.has(id + name) ? !this.#refusedTrials.has(id + name) : wasMissing && this.#refusedTrials.size === 0)

  /** Returns true if the violation has refused a trial, and the command must run again. */
  recordViolation({ error }: Violation): boolean {
    const call = failedCalls.get(error)
    const trial = call?.method === 'insertMany' ? sentTrials.get(call.args[1] as object) : undefined
    if (trial === undefined) return false
    this.#refusedTrials.add(trial.table.id + nameOf(trial.table, trial.row))
    this.#count += 1
    return true
  }

  /** Throws if the run is invalid. */
  async settle(doubts: readonly Doubt[], context: CheckContext): Promise<void> {
    for (const doubt of doubts) {
      const verdict = await verdictOn(doubt, context)
      if (verdict === 'valid') continue
      const { table, missing, blindWrites } = doubt
      const keys = entryOf(this.#keysToLock, table.id, () => new Map<string, Row>())
      const known = keys.size + this.#unchecked.size
      for (const row of [...missing, ...blindWrites.map(({ values }) => values)]) {
        keys.set(nameOf(table, row), keyOf(table, row))
        if (verdict === 'unchecked') this.#unchecked.add(table.id + nameOf(table, row))
      }
      const hasLearned = keys.size + this.#unchecked.size > known
      // The other connection still sees a row that an earlier command of the batch has deleted.
      if (verdict === 'committed' && !hasLearned && !context.isFirst) throw runLater
      throw (hasLearned || verdict !== 'unchecked') && this.#count++ < rerunsMax ? runAgain : refusal(table, verdict)
    }
  }
}

async function verdictOn({ table, missing, isRowLost }: Doubt, { batch, timeoutMs }: CheckContext): Promise<Verdict> {
  if (isRowLost) return 'lost'
  const { catalog, schema, key } = table
  const name = catalog.nameForOthers === undefined ? schema.name : await catalog.nameForOthers(table.database, schema)
  const database = batch.committed?.(table.databaseName)
  if (name === null || database === undefined) return 'unchecked'
  const read = select({ database, schema: { name }, key, isWritable: false }, missing, 1).catch((error: unknown) => {
    throw isOutage(error) ? runLater : error
  })
  // The read may be queued behind an ALTER TABLE that waits for this batch.
  const rows = await withTimeout(read, timeoutMs, () => {
    throw runLater
  })
  return rows.length === 0 ? 'valid' : 'committed'
}

function refusal({ schema }: BoundTable, verdict: Verdict): HeadraceError {
  const problem =
    verdict === 'lost'
      ? 'upserts a row that it cannot lock, and then misses that row. Await get() before the upsert.'
      : "changes a row that get() has not found, and that may be another program's. Await get() again after the row has been created."
  return new HeadraceError('handler-failed', `On the table '${schema.name}', the handler ${problem}`)
}
