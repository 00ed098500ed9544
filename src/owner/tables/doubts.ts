/**
 * Settles the doubts (`missing-rows.ts`) of a command that has run alone.
 *
 * A row that was read as missing and has been written since is locked now. If another connection sees that row, another
 * transaction has committed it, and the run is invalid. Otherwise the handler has created it. An invalid run is rolled
 * back, and the next run first reads the keys in question, so that it finds or locks their rows.
 */
import type { ReadDatabase } from '../../databases/contract.ts'
import { failedCalls, type Violation } from '../../databases/failure-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isOutage, runAgain, runLater } from '../failures/retry-policy.ts'
import { type BoundTable, nameOf } from './declared-table-registry.ts'
import type { Doubt } from './missing-rows.ts'
import { keyOf, select, sentTrials, type TableKey } from './row-writes.ts'

const rerunsMax = 16

/** What the earlier runs of one command in this transaction have shown. */
export class Reruns {
  /** The keys that the next run reads first. */
  readonly keys = new Map<string, TableKey>()
  readonly #refusedTrials = new Set<string>()
  #count = 0

  get mustRunAlone(): boolean {
    return this.#count > 0
  }

  /** No other connection can vouch for a table with policies, so only its refused keys go without a trial. */
  readonly mayTry = (table: BoundTable, name: string): boolean =>
    table.schema.hidesRows === true ? !this.#refusedTrials.has(table.id + name) : this.#refusedTrials.size === 0

  /** Returns true if the violation has refused a trial, and the command must run again. */
  recordViolation({ error }: Violation): boolean {
    const call = failedCalls.get(error)
    const trial = call?.method === 'insertMany' ? sentTrials.get(call.args[1] as object) : undefined
    if (trial === undefined) return false
    this.#refusedTrials.add(trial.table.id + nameOf(trial.table, trial.key))
    return this.#count++ < rerunsMax
  }

  /** Throws if the run is invalid. `committed` returns another connection to a table's database. */
  async settle(doubts: readonly Doubt[], committed: (table: BoundTable) => ReadDatabase): Promise<void> {
    const verdicts = await Promise.all(doubts.map((doubt) => isValid(doubt, committed)))
    const invalid = doubts.filter((_, index) => !verdicts[index])
    if (invalid.length === 0) return
    const { size } = this.keys
    for (const { table, missing, blindWrites } of invalid)
      for (const row of [...missing, ...blindWrites.map(({ values }) => values)])
        this.keys.set(table.id + nameOf(table, row), { table, key: keyOf(table, row) })
    const hasNewKeys = this.keys.size > size
    if (hasNewKeys && this.#count++ < rerunsMax) throw runAgain
    const lasting = invalid.find(({ table, isRowLost }) => hasNewKeys || isRowLost || table.schema.hidesRows === true)
    // An earlier command of the batch may have deleted the row that the other connection sees.
    throw lasting === undefined ? runLater : refusalOf(lasting)
  }
}

async function isValid({ table, missing, isRowLost, hasDeleted }: Doubt, committed: (table: BoundTable) => ReadDatabase): Promise<boolean> {
  if (isRowLost) return false
  if (!hasDeleted && (await select(table, missing, 1)).length === 0) return true
  if (table.schema.hidesRows === true) return false
  const rows = await select({ ...table, database: committed(table), isWritable: false }, missing, 1).catch((error: unknown) => {
    throw isOutage(error) ? runLater : error
  })
  return rows.length === 0
}

function refusalOf({ table, isRowLost }: Doubt): HeadraceError {
  const problem = isRowLost
    ? 'upserts a row that it cannot lock, and then misses that row. Await get() before the upsert.'
    : "changes a row that get() has not found, and that may be another program's. Await get() again after the row has been created."
  return new HeadraceError('handler-failed', `On the table '${table.schema.name}', the handler ${problem}`)
}
