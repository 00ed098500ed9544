/**
 * Reports when SQLite gives a reserved id to a row that is inserted without an id. Without AUTOINCREMENT, SQLite continues
 * from the highest stored id, so nothing can make it skip one.
 *
 * Two temporary triggers per table observe the inserts until the batch ends. They run before the table's own triggers.
 * An insert is *open* from its BEFORE trigger, in which a missing id reads as -1, until its AFTER trigger.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import type { IdColumn } from '../../databases/sql/id-reservation.ts'
import { quoteIdentifier } from '../../std/text/sql-names.ts'

interface WatchedTable extends IdColumn {
  readonly database: DatabaseSyncInstance
  readonly listeners: Map<bigint, () => void>
  /** For each open insert, whether it has no id. A row that is skipped stays open until the end of the call. */
  readonly open: boolean[]
}

const timings = ['before', 'after'] as const

/** The watched tables of the current batch on each connection. */
const watchedOn = new WeakMap<DatabaseSyncInstance, readonly WatchedTable[]>()

export class IdWatcher {
  readonly #tables: WatchedTable[] = []

  watch(database: DatabaseSyncInstance, { table, column }: IdColumn, id: bigint, onTaken: () => void): void {
    let watched = this.#tables.find((each) => each.database === database && each.table.identity === table.identity)
    if (watched === undefined) {
      watched = { database, table, column, listeners: new Map(), open: [] }
      if (!watchedOn.has(database)) defineFunction(database)
      watchedOn.set(database, this.#tables)
      createTriggers(watched, this.#tables.push(watched) - 1)
    }
    watched.listeners.set(id, onTaken)
  }

  beforeCall(): void {
    for (const { open } of this.#tables) open.length = 0
  }

  /** Creates the triggers again, in case a rollback to a savepoint has removed them. */
  restore(database: DatabaseSyncInstance): void {
    for (const [index, watched] of this.#tables.entries()) if (watched.database === database) createTriggers(watched, index)
  }

  /** Call this before the commit. A rollback removes the triggers by itself. */
  dropTriggers(): void {
    for (const [index, { database }] of this.#tables.splice(0).entries())
      for (const timing of timings) database.exec(`drop trigger temp.headrace_id_${timing}_${index}`)
  }
}

function createTriggers({ database, table, column }: WatchedTable, index: number): void {
  for (const timing of timings)
    database.exec(`create temp trigger if not exists headrace_id_${timing}_${index} ${timing} insert on main.${quoteIdentifier(table.name)}
      begin select headrace_note_insert(${index}, '${timing}', new.${quoteIdentifier(column)}); end`)
}

function defineFunction(database: DatabaseSyncInstance): void {
  database.function('headrace_note_insert', { useBigIntArguments: true, directOnly: true }, (index: bigint, timing: string, id: bigint) => {
    const tables = watchedOn.get(database) as readonly WatchedTable[]
    const { table, listeners, open } = tables[Number(index)] as WatchedTable
    if (timing === 'before') {
      // Only the table's own triggers can nest inserts.
      if (table.sideEffects === null) open.length = 0
      open.push(id === -1n)
    } else {
      if (listeners.has(id) && open.includes(true)) listeners.get(id)?.()
      open.pop()
    }
    return null
  })
}
