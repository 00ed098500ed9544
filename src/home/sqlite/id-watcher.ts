/**
 * Reports when SQLite may have given a reserved id to a row that is inserted without an id. Without AUTOINCREMENT, SQLite
 * continues from the highest stored id, so nothing can make it skip one.
 *
 * An id is *in reach* once the id below it may have been stored. It counts as taken if it is stored while in reach, by a
 * call that has started to insert a row without an id. That may be a false alarm, which a gap before the id ends.
 *
 * Temporary triggers, which run before the table's own, observe the rows. They stay until the file's schema changes,
 * because in a transaction that creates one, each rollback to a savepoint reads the whole schema again.
 */
import type { DatabaseSync } from 'node:sqlite'
import type { IdColumn, IdRequest } from '../../databases/sql/id-reservation.ts'
import { quoteIdentifier } from '../../std/text/sql-names.ts'
import { dropTemporaryTriggers } from './temporary-triggers.ts'

interface WatchedTable extends IdColumn {
  readonly ids: Map<bigint, { isInReach: boolean; readonly onTaken: IdRequest['onTaken'] }>
  generatesIds: boolean
}

export class IdWatcher {
  readonly #database: DatabaseSync
  readonly #currentVersion: () => number
  #tables: WatchedTable[] = []
  #schemaVersion = 0

  constructor(database: DatabaseSync, schemaVersion: () => number) {
    this.#database = database
    this.#currentVersion = schemaVersion
    database.function('headrace_note_id', { useBigIntArguments: true, directOnly: true }, (index, id) => {
      const table = this.#tables[Number(index)] as WatchedTable
      if (id === null) table.generatesIds = true
      else noteStored(table, id as bigint)
      return null
    })
  }

  /** True if the triggers may no longer fit their tables. */
  get isOutdated(): boolean {
    return this.#tables.length > 0 && this.#currentVersion() !== this.#schemaVersion
  }

  /** Watches the last id of the request until `forgetIds` is called. */
  watch({ table, column, count, onTaken }: IdRequest, id: bigint): void {
    let watched = this.#tables.find((each) => each.table.identity === table.identity)
    if (watched === undefined) {
      watched = { table, column, ids: new Map(), generatesIds: false }
      this.#schemaVersion = this.#currentVersion()
      this.#tables.push(watched)
    }
    watched.ids.set(id, { isInReach: count === 1, onTaken })
    if (watched.ids.size === 1) this.createTriggers()
  }

  beforeCall(): void {
    for (const table of this.#tables) table.generatesIds = false
  }

  forgetIds(): void {
    for (const { ids } of this.#tables) ids.clear()
  }

  /** Call this after a rollback to a savepoint, which may have removed the triggers. */
  createTriggers(): void {
    for (const [index, table] of this.#tables.entries()) if (table.ids.size > 0) this.#database.exec(triggersOf(table, index))
  }

  /** No transaction may be open. */
  dropTriggers(): void {
    dropTemporaryTriggers(this.#database, 'headrace_id_')
    this.#tables = []
  }
}

function noteStored({ ids, generatesIds }: WatchedTable, id: bigint): void {
  const [stored, next] = [ids.get(id), ids.get(id + 1n)]
  if (generatesIds && stored?.isInReach === true) stored.onTaken?.()
  if (next !== undefined) next.isInReach = true
}

function triggersOf({ table, column }: IdColumn, index: number): string {
  const id = quoteIdentifier(column)
  const trigger = (event: string, when: string, noted: string): string =>
    `create temp trigger if not exists "headrace_id_${index} ${event}" ${event} on main.${quoteIdentifier(table.name)}
      when ${when} begin select headrace_note_id(${index}, ${noted}); end;`
  return [
    // In a BEFORE trigger, a missing id reads as -1.
    trigger('before insert', `new.${id} = -1`, 'null'),
    trigger('after insert', '1', `new.${id}`),
    trigger('after update', `new.${id} <> old.${id}`, `new.${id}`),
  ].join('\n')
}
