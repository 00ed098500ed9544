/**
 * Reports conflicts with other transactions. Every conflict is counted in the metrics. The log gets a summary with the
 * tables and commands at most once a minute.
 */
import { isSnapshotConflict } from '../../databases/failure-contract.ts'
import { notify, publish } from '../../std/diagnostics.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command-state.ts'

/**
 * The minimum interval between two log lines, and the minimum number of conflicts that justifies a line. The count
 * restarts whenever that interval passes without a conflict.
 */
const logEveryMs = 60_000
const conflictsMin = 5
const namesMax = 10

const emptySummary = (since: number) => ({
  since,
  conflicts: 0,
  tables: new Set<string>(),
  commands: new Set<string>(),
  hasSnapshotConflict: false,
})

export class ConflictLog {
  readonly #app: string
  #summary = emptySummary(0)
  #lastConflictAt = Number.NEGATIVE_INFINITY
  #loggedAt = Number.NEGATIVE_INFINITY

  constructor(app: string) {
    this.#app = app
  }

  /** `table` is the table of the failed statement. If the server reports which table was locked, that table is used instead. */
  record(conflict: HeadraceError, table: string | null, commands: readonly Command[]): void {
    const app = this.#app
    const now = performance.now()
    if (now - this.#lastConflictAt > logEveryMs) this.#summary = emptySummary(now)
    this.#lastConflictAt = now
    const summary = this.#summary
    const { database, lockedTable = table } = conflict.details ?? {}
    summary.conflicts += 1
    summary.hasSnapshotConflict ||= isSnapshotConflict(conflict)
    if (lockedTable !== null && summary.tables.size < namesMax) summary.tables.add(`'${String(lockedTable)}' of '${String(database)}'`)
    for (const command of new Set(commands.map(({ entry }) => entry.command))) {
      if (summary.commands.size < namesMax) summary.commands.add(command)
      publish('headrace:conflict', () => ({ app, command }))
    }
    if (summary.conflicts < conflictsMin || now - this.#loggedAt < logEveryMs) return
    this.#loggedAt = now
    this.#summary = emptySummary(now)
    const details = { conflicts: summary.conflicts, tables: [...summary.tables], commands: [...summary.commands] }
    const where = details.tables.length === 0 ? '' : `, on the tables ${details.tables.join(', ')}`
    const remedy = summary.hasSnapshotConflict
      ? "Under 'repeatable read' and 'serializable' a batch cannot wait for a row that other transactions change. Use the isolation level 'read committed'."
      : "Lock tables in the same order as the rest of the app, and keep the app's transactions short."
    const message = `Other transactions hold rows that commands need: ${details.commands.join(', ')} backed off ${summary.conflicts} times in ${Math.ceil((now - summary.since) / 1_000)} s${where}. These commands, and later commands of their keys, wait until the rows are free. ${remedy}`
    notify(app, 'warn', message, details)
  }
}
