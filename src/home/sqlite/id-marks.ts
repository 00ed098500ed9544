/** Stores the high-water marks of `nextId` (`databases/sql/id-reservation.ts`) in the file of their table, for one batch. */
import { sqliteError } from '../../connections/sqlite/errors.ts'
import {
  autoIncrementOf,
  type IdColumn,
  type IdRequest,
  type InsertCall,
  markAfter,
  withIdsAfter,
} from '../../databases/sql/id-reservation.ts'
import { hasAutoincrement } from '../../databases/sqlite/catalog/declared-tables.ts'
import type { PackedCall } from '../../databases/sqlite/methods/database-methods.ts'
import { type PackedRows, packRows, unpackRows } from '../../databases/sqlite/methods/flattened-row-values.ts'
import { quotedOrComment } from '../../databases/sqlite/methods/large-numbers.ts'
import { asciiLowerCase, quoteIdentifier } from '../../std/text/sql-names.ts'
import type { AppFile } from './app-file.ts'
import { setLastWrite } from './last-write.ts'

/**
 * Runs at every start, and not as a migration step, so a home of any version may lack the table.
 * A mark is text, because it may exceed the range of an integer.
 */
export const createIdMarksSql = `create table if not exists headrace_next_id (
  table_name text not null,
  column_name text not null,
  mark text not null,
  primary key (table_name, column_name)
) without rowid`

interface Mark {
  readonly file: AppFile
  readonly request: IdRequest
  readonly value: bigint
}

/** A mark is stored just before the next write, so that `nextId` does not come between a handler's write and its `changes()`. */
export class IdMarks {
  readonly #raised = new Map<string, Mark>()
  /** The files that may lack one of the raised marks. */
  readonly #unstored = new Set<AppFile>()

  /** Returns the last of the reserved ids. */
  reserve(file: AppFile, request: IdRequest): bigint {
    const key = JSON.stringify([file.name, request.table.identity, request.column])
    return translatingErrors(file, () => {
      const used = [this.#raised.get(key)?.value, storedMarkOf(file, request), highestIdOf(file, request)]
      const value = markAfter(used, request.count)
      this.#raised.set(key, { file, request, value })
      this.#unstored.add(file)
      if (request.onTaken !== undefined && counterNameOf(file, request) === undefined) file.idWatcher.watch(request, value)
      return value
    })
  }

  beforeCall(file: AppFile, call: PackedCall): void {
    file.idWatcher.beforeCall()
    if (!this.#unstored.has(file)) return
    const sql = call.method === 'sql' ? call.parts.join('?').replace(quotedOrComment, ' ') : null
    if (sql === null ? call.method.startsWith('select') : !writeKeyword.test(sql)) return
    translatingErrors(file, () => keepingLastWrite(file, sql ?? '', () => this.store(file)))
  }

  /** Call this after a rollback to a savepoint, which may have lowered the marks. */
  afterRollback(): void {
    for (const { file } of this.#raised.values()) {
      this.#unstored.add(file)
      translatingErrors(file, () => file.idWatcher.createTriggers())
    }
  }

  store(file: AppFile): void {
    if (!this.#unstored.has(file)) return
    for (const mark of this.#raised.values()) if (mark.file === file) translatingErrors(file, () => store(mark))
    this.#unstored.delete(file)
  }
}

const writeKeyword = /\b(insert|replace\s+into|update|delete)\b/i

function translatingErrors<T>(file: AppFile, action: () => T): T {
  try {
    return action()
  } catch (error) {
    throw sqliteError(file.name, error)
  }
}

/**
 * Runs `write`, and then gives `last_insert_rowid()` and `changes()` their earlier values. That takes a row for each
 * change, so `changes()` is restored only if `nextSql` or the schema may read it.
 */
function keepingLastWrite(file: AppFile, nextSql: string, write: () => void): void {
  const last = file.statement('select changes() as count, cast(last_insert_rowid() as text) as id').get() as { count: number; id: string }
  write()
  const isRead = (): boolean =>
    /\bchanges\s*\(/i.test(nextSql) || selectText(file, "select name from sqlite_master where sql like '%changes%()%'") !== undefined
  setLastWrite(file, last.id, last.count > 1 && !isRead() ? 1 : last.count)
}

/** Returns the call with ids for its new rows, if SQLite would give them reserved ids. */
export function skippingReservedIds(file: AppFile, call: PackedCall): PackedCall {
  const ids = autoIncrementOf(call)
  if (ids === undefined) return call
  const insert = call as InsertCall<PackedRows>
  const { columns, values } = insert.rows
  if (columns.includes(ids.column) && !values.includes(null)) return call
  return translatingErrors(file, () => {
    const mark = markAfter([storedMarkOf(file, ids)], 0)
    if (mark === 0n || mark <= highestIdOf(file, ids)) return call
    const numbered = withIdsAfter(mark, { ...insert, rows: unpackRows(insert.rows) }, ids.column, (id) => (id ?? null) === null)
    return { ...numbered, rows: packRows(numbered.rows) }
  })
}

const storedMarkOf = (file: AppFile, { table, column }: IdColumn): string | undefined =>
  selectText(file, 'select mark from headrace_next_id where table_name = ? and column_name = ?', table.identity, asciiLowerCase(column))

/** Returns the id after which SQLite itself continues. */
function highestIdOf(file: AppFile, ids: IdColumn): bigint {
  const { table, column } = ids
  const stored = selectText(file, `select cast(max(${quoteIdentifier(column)}) as text) from ${quoteIdentifier(table.name)}`)
  const counter =
    counterNameOf(file, ids) && selectText(file, 'select cast(seq as text) from sqlite_sequence where name = ? collate nocase', table.name)
  return markAfter([stored, counter], 0)
}

function store({ file, request, value }: Mark): void {
  const mark = String(value)
  file
    .statement('insert into headrace_next_id values (?, ?, ?) on conflict do update set mark = excluded.mark')
    .run(request.table.identity, asciiLowerCase(request.column), mark)
  // Also raise the AUTOINCREMENT counter, so that an insert without an id cannot take a reserved id.
  const name = counterNameOf(file, request)
  if (name === undefined) return
  const { changes } = file.statement('update sqlite_sequence set seq = max(seq, cast(? as integer)) where name = ?').run(mark, name)
  if (Number(changes) === 0) file.statement('insert into sqlite_sequence values (?, cast(? as integer))').run(name, mark)
}

/** Returns the table's name in `sqlite_sequence` if the column is declared with AUTOINCREMENT. */
function counterNameOf(file: AppFile, { table, column }: IdColumn): string | undefined {
  if (table.autoIncrement !== column) return undefined
  const query = "select name, sql from sqlite_master where type = 'table' and name = ? collate nocase and sql like '%autoincrement%'"
  const row = file.statement(query).get(table.name)
  return row !== undefined && hasAutoincrement(String(row['sql'])) ? String(row['name']) : undefined
}

function selectText(file: AppFile, query: string, ...parameters: string[]): string | undefined {
  return Object.values(file.statement(query).get(...parameters) ?? {})[0] as string | undefined
}
