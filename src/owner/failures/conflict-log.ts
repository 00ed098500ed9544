/** Tells of conflicts with other transactions: each one to the metrics, and to the log once a minute at most, with tables and commands. */
import { isOfSnapshot } from '../../databases/failure-contract.ts'
import { tell } from '../../std/diagnostics.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command.ts'

/** Between two lines, in milliseconds; and the conflicts within that time that are worth one. */
const lineEveryMs = 60_000
const conflictsMin = 5
/** Tables, and commands, that one line names. */
const namesMax = 10

const nothing = (since: number) => ({ since, conflicts: 0, tables: new Set<string>(), commands: new Set<string>(), ofSnapshot: false })

export class ConflictLog {
  readonly #app: string
  #seen = nothing(0)
  #notedAt = Number.NEGATIVE_INFINITY
  #toldAt = Number.NEGATIVE_INFINITY

  constructor(app: string) {
    this.#app = app
  }

  /** `table`: that of the statement. The server knows better, where it says which one it waited for. */
  note(conflict: HeadraceError, table: string | null, commands: readonly Command[]): void {
    const app = this.#app
    const now = performance.now()
    if (now - this.#notedAt > lineEveryMs) this.#seen = nothing(now)
    this.#notedAt = now
    const seen = this.#seen
    const { database, lockedTable = table } = conflict.details ?? {}
    seen.conflicts += 1
    seen.ofSnapshot ||= isOfSnapshot(conflict)
    if (lockedTable !== null && seen.tables.size < namesMax) seen.tables.add(`'${String(lockedTable)}' of '${String(database)}'`)
    for (const command of new Set(commands.map(({ entry }) => entry.command))) {
      if (seen.commands.size < namesMax) seen.commands.add(command)
      tell('headrace:conflict', () => ({ app, command }))
    }
    if (seen.conflicts < conflictsMin || now - this.#toldAt < lineEveryMs) return
    this.#toldAt = now
    this.#seen = nothing(now)
    const details = { conflicts: seen.conflicts, tables: [...seen.tables], commands: [...seen.commands] }
    const where = details.tables.length === 0 ? '' : `, on the tables ${details.tables.join(', ')}`
    const remedy = seen.ofSnapshot
      ? "Under 'repeatable read' and 'serializable' a batch cannot wait for a row that other transactions change. Use the isolation level 'read committed'."
      : "Lock tables in the same order as the rest of the app, and keep the app's transactions short."
    const message = `Other transactions hold rows that commands need: ${details.commands.join(', ')} backed off ${seen.conflicts} times in ${Math.ceil((now - seen.since) / 1_000)} s${where}. These commands, and later commands of their keys, wait until the rows are free. ${remedy}`
    tell('headrace:notice', () => ({ app, level: 'warn', message, details }))
  }
}
