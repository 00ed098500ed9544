/** The database methods of the in-memory database, both inside a branch and for reading committed data. */
import type { Database, ReadDatabase, Row, SqlParameter, SqlValue } from '../contract.ts'
import { checkInsertOptions, checkSelectOptions, checkUpsertOptions } from '../sql/database-method-options.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { InternalInsertOptions, InternalUpsertOptions } from '../sql/method-call.ts'
import { templateOf } from '../sql/compiled-queries.ts'
import { keyText } from '../sql/row-key-string.ts'
import { expandLists } from '../sql/list-parameters.ts'
import { changedColumns, nonKeyColumns } from '../sql/validate-sql-input.ts'
import { keyOf, type MemoryStore, type Session, type StoredTable } from './store.ts'

/**
 * A function that emulates SQL for the in-memory database. It receives the statement's text with a `?` for each value,
 * including each element of a list.
 */
export type MemorySql = (text: string, values: readonly SqlValue[], database: MemoryTables) => readonly Row[]

/** The table access that a `MemorySql` function receives. `put` and `remove` throw in a read outside a transaction. */
export interface MemoryTables {
  rows(table: string): Row[]
  put(table: string, row: Row): void
  remove(table: string, row: Row): void
}

/** Runs a database method inside a branch. The `lock` function resolves when the branch holds the lock on the row. */
export interface OperationRunner {
  run<T>(operation: (session: Session, lock: (table: string, key: string) => Promise<void>) => Promise<T>): Promise<T>
}

const runMethodOf =
  (sql: ReadDatabase['sql']): ReadDatabase['run'] =>
  async (query) => {
    const { parts, values } = templateOf(query)
    return (await sql(parts as unknown as TemplateStringsArray, ...values)) as never
  }

function matchesAnyKey(
  column: string | readonly string[],
  values: readonly SqlValue[] | readonly (readonly SqlValue[])[],
): (row: Row) => boolean {
  const columns = typeof column === 'string' ? [column] : column
  const keys = (typeof column === 'string' ? values.map((value) => [value]) : values) as readonly (readonly SqlValue[])[]
  // As in SQL, a key that contains null matches no row.
  const wanted = new Set(keys.filter((key) => !key.includes(null)).map(keyText))
  return (row) => wanted.has(keyOf(columns, row))
}

export function committedReader(store: MemoryStore, sql: MemorySql | undefined, beforeRead: () => Promise<void>): ReadDatabase {
  const read: ReadDatabase['sql'] = async (text, ...values) => {
    await beforeRead()
    return runSql(sql, text, values, {
      rows: (table) => store.rows(table),
      put: refuseWrite,
      remove: refuseWrite,
    }) as never
  }
  return {
    sql: read,
    run: runMethodOf(read),
    async selectIn(table, column, values, options = {}) {
      await beforeRead()
      return store
        .rows(table)
        .filter(matchesAnyKey(column, values))
        .map((row) => projectRow(row, options.columns)) as never
    },
  }
}

export function branchDatabase(store: MemoryStore, sql: MemorySql | undefined, baseRunner: OperationRunner): Database {
  const runner: OperationRunner = {
    run: (operation) => {
      const running = baseRunner.run(operation)
      // The caller might not await this call. A failure still fails the branch, but must not be an unhandled rejection.
      running.catch(() => undefined)
      return running
    },
  }
  const keyColumnsOf = (key: string | readonly string[]): readonly string[] => (typeof key === 'string' ? [key] : key)
  /** `applyChange` returns the new version of each matching row. */
  const changeRows = (
    table: string,
    key: string | readonly string[],
    rows: readonly Row[],
    applyChange: (old: Row, row: Row) => Row,
  ): Promise<number> =>
    runner.run(async (session, lock) => {
      const stored = store.table(table)
      const columns = keyColumnsOf(key)
      let changed = 0
      for (const row of rows) {
        for (const old of await findAndLockRows(stored, table, columns, row, session, lock)) {
          if (old === null) continue
          const next = applyChange(old, row)
          // A row keeps the key values that it was inserted with: the key 7 stays 7 when the row is updated by the key 7n.
          store.write(session, table, keyOf(stored.key, next), { ...next, ...selectColumns(old, columns) })
          changed += 1
        }
      }
      return changed
    })
  const findAndLockRows = async (
    stored: StoredTable,
    table: string,
    columns: readonly string[],
    row: Row,
    session: Session,
    lock: (table: string, key: string) => Promise<void>,
  ): Promise<(Row | null)[]> => {
    if (isPrimaryKey(stored, columns)) {
      const key = keyOf(stored.key, row)
      await lock(table, key)
      return [store.read(session, table, key)]
    }
    return lockMatchingRows(table, matchesAnyKey(columns, [columns.map((column) => row[column] ?? null)]), session, lock)
  }
  /** Returns the rows that still match once they are locked. The previous holder may have changed or deleted a row. */
  const lockMatchingRows = async (
    table: string,
    matches: (row: Row) => boolean,
    session: Session,
    lock: (table: string, key: string) => Promise<void>,
  ): Promise<Row[]> => {
    const { key } = store.table(table)
    const keys = visibleRows(store, session, table)
      .filter(matches)
      .map((row) => keyOf(key, row))
    for (const each of keys) await lock(table, each)
    return keys.map((each) => store.read(session, table, each)).filter((row): row is Row => row !== null && matches(row))
  }

  const insert = async (
    table: string,
    inputRow: Row,
    session: Session,
    lock: (table: string, key: string) => Promise<void>,
  ): Promise<string | null> => {
    const { key: columns } = store.table(table)
    const [id = ''] = columns
    const row = columns.length === 1 && !(id in inputRow) ? { [id]: store.nextId(session, table), ...inputRow } : inputRow
    const key = keyOf(columns, row)
    await lock(table, key)
    if (store.read(session, table, key) !== null) return null
    store.write(session, table, key, row)
    return key
  }
  const duplicateKeyError = (table: string): HeadraceError =>
    new HeadraceError('sql-failed', `Table '${table}' of memory '${store.name}' has a row with this key.`, {
      details: { violated: [`${table}_pkey`] },
    })
  const returnedRows = (table: string, keys: readonly (string | null)[], columns: readonly string[], session: Session): (Row | null)[] =>
    keys.map((key) => (key === null ? null : selectColumns(store.read(session, table, key) ?? {}, columns)))

  const sqlMethod: Database['sql'] = (text, ...values) =>
    runner.run(async (session) => {
      const stored = (table: string): StoredTable => store.table(table)
      return runSql(sql, text, values, {
        rows: (table) => visibleRows(store, session, table),
        put: (table, row) => store.write(session, table, keyOf(stored(table).key, row), row),
        remove: (table, row) => store.write(session, table, keyOf(stored(table).key, row), null),
      }) as never
    })
  return {
    sql: sqlMethod,
    run: runMethodOf(sqlMethod),
    selectIn: (table, column, values, options = {}) =>
      runner.run(async (session, lock) => {
        checkSelectOptions(options)
        const matches = matchesAnyKey(column, values)
        // A locking read counts as a write, because the branch must hold its locks until the transaction ends.
        if (options.lock !== false) session.wrote = true
        const hits =
          options.lock === false
            ? visibleRows(store, session, table).filter(matches)
            : await lockMatchingRows(table, matches, session, lock)
        return hits.map((row) => projectRow(row, options.columns)) as never
      }),
    insertMany: (table: string, rows: readonly Row[], options: InternalInsertOptions = {}) =>
      runner.run(async (session, lock) => {
        checkInsertOptions(options)
        const { onConflict, returning } = options
        store.table(table)
        const keys: (string | null)[] = []
        for (const row of rows) {
          keys.push(await insert(table, row, session, lock))
          if (keys.at(-1) === null && onConflict !== 'ignore') throw duplicateKeyError(table)
        }
        return returning === undefined ? keys.filter((key) => key !== null).length : returnedRows(table, keys, returning, session)
      }) as Promise<never>,
    updateMany: (table, key, rows) => changeRows(table, key, rows, (old, row) => ({ ...old, ...row })),
    addMany: (table, key, rows) => changeRows(table, key, rows, (old, row) => addColumns(old, row, keyColumnsOf(key), null)),
    upsertMany: (table: string, key: string | readonly string[], rows: readonly Row[], options: InternalUpsertOptions = {}) =>
      runner.run(async (session, lock) => {
        checkUpsertOptions(options)
        const { add = [], returning } = options
        const stored = store.table(table)
        const keyColumns = keyColumnsOf(key)
        const isPrimary = (column: string): boolean => stored.key.includes(column)
        const keys: string[] = []
        let count = 0
        for (const row of rows) {
          const changed = changedColumns(keyColumns, nonKeyColumns(keyColumns, Object.keys(row), store.name), options, isPrimary)
          // Lock the key as a unique index would, so that two sessions cannot both find no row and insert one.
          if (!isPrimaryKey(stored, keyColumns)) await lock(table, `${keyColumns.toSorted().join()}\0${keyOf(keyColumns.toSorted(), row)}`)
          const existing = (await findAndLockRows(stored, table, keyColumns, row, session, lock)).filter((old) => old !== null)
          const written = existing[0] === undefined ? await insert(table, row, session, lock) : keyOf(stored.key, existing[0])
          if (written === null) throw duplicateKeyError(table)
          keys.push(written)
          if (existing.length === 0) count += 1
          const replaced = selectColumns(
            row,
            changed.filter((column) => !add.includes(column)),
          )
          for (const old of changed.length === 0 ? [] : existing) {
            store.write(
              session,
              table,
              keyOf(stored.key, old),
              addColumns({ ...old, ...replaced }, selectColumns(row, changed), keyColumns, add),
            )
            count += 1
          }
        }
        return returning === undefined ? count : returnedRows(table, keys, returning, session)
      }) as Promise<never>,
    deleteIn: (table, column, values) =>
      runner.run(async (session, lock) => {
        const { key } = store.table(table)
        session.wrote = true
        const hits = await lockMatchingRows(table, matchesAnyKey(column, values), session, lock)
        for (const row of hits) store.write(session, table, keyOf(key, row), null)
        return hits.length
      }),
  }
}

const isPrimaryKey = ({ key }: StoredTable, columns: readonly string[]): boolean =>
  key.length === columns.length && key.every((column) => columns.includes(column))

/** Includes the session's uncommitted changes. */
function visibleRows(store: MemoryStore, session: Session, table: string): Row[] {
  const merged = new Map<string, Row | null>(store.table(table).rows)
  for (const [key, row] of session.overlay.get(table) ?? []) merged.set(key, row)
  return [...merged.values()].filter((row) => row !== null)
}

/** If `columns` is null, adds all columns except the key. */
function addColumns(old: Row, row: Row, key: readonly string[], columns: readonly string[] | null): Row {
  const sums = Object.entries(row)
    .filter(([column]) => (columns === null ? !key.includes(column) : columns.includes(column)))
    .map(([column, value]) => [column, sum(old[column] ?? 0, value)])
  return { ...old, ...Object.fromEntries(sums) }
}

function sum(left: SqlValue, right: SqlValue): SqlValue {
  if (typeof left === 'bigint' || typeof right === 'bigint') return BigInt(left as number) + BigInt(right as number)
  return (left as number) + (right as number)
}

function selectColumns(row: Row, columns: readonly string[]): Row {
  return Object.fromEntries(columns.map((column) => [column, row[column] ?? null]))
}

function projectRow(row: Row, columns: readonly string[] | undefined): Row {
  return columns === undefined ? { ...row } : selectColumns(row, columns)
}

function runSql(
  sql: MemorySql | undefined,
  text: TemplateStringsArray,
  parameters: readonly SqlParameter[],
  tables: MemoryTables,
): readonly Row[] {
  const { parts, values } = expandLists({ parts: text, values: parameters })
  if (sql !== undefined) return sql(parts.join('?'), values, tables)
  throw new HeadraceError('statement-refused', 'A database in memory has no SQL: use the database methods, or give it an sql function.')
}

function refuseWrite(): never {
  throw new HeadraceError('statement-refused', 'A read outside of a transaction cannot write.')
}
