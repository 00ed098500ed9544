/**
 * Implements the bulk database methods on one SQLite connection. Each distinct statement is prepared once and cached.
 *
 * SQLite has no round trips to save, but executing a statement costs about as much as processing the row itself.
 * Measured times per row, in microseconds:
 * - Inserts: 1.9 one by one, 0.9 with 32 rows per statement, 1.4 with json_each.
 * - Updates: 2.2 one by one, 2.3 with json_each.
 * - Reads: 2.6 one by one, 2.0 with `in (?, …)`, 1.7 with json_each.
 *
 * Therefore inserts use 32 rows per statement, reads use json_each if JSON can represent the values exactly, and
 * updates run one by one.
 *
 * A column's affinity and collation determine which values are the same key. For that reason, this file always compares
 * a value with the column, and never with another value.
 */
import type { DatabaseSync, StatementSync } from 'node:sqlite'
import { isDate } from 'node:util/types'
import type { Row, InternalSelectOptions, SqlValue } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { isStorable } from '../../../std/text/storable-text.ts'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import type { InternalInsertOptions, SqlCall, InternalUpsertOptions, MethodCall, SelectionsCall } from '../../sql/method-call.ts'
import type { Selection } from '../../selection-contract.ts'
import { conditionOf, orderClauseOf, type SelectionDialect } from '../../sql/selection-clauses.ts'
import type { SqliteOrmResult } from '../../orm-contract.ts'
import { distinctNames } from '../../../std/text/distinct-names.ts'
import { ormOptionsFor, recoverInSavepoint } from '../../sql/orm-statements.ts'
import { positionalResultOf } from './raw-sql.ts'
import { keyText } from '../../sql/row-key-string.ts'
import { type ListExpansionOptions, expandLists } from '../../sql/list-parameters.ts'
import { notReturnedError, positionsColumn } from '../../sql/returning.ts'
import { changedColumns, nonKeyColumns, IdentifierQuoter, refuseSystemTables, statementRefusedError } from '../../sql/validate-sql-input.ts'
import { valueRefusedError } from '../../../std/errors/value-refused.ts'
import { type BindValue, columnNamesOf, isSafe, readExactArrays, readRows } from './read-all-rows.ts'
import { canGrow, asStatementFailure } from '../disk-full-errors.ts'
import { isLargeInteger, findArithmeticOperands } from './large-numbers.ts'
import { LegacyKeys } from './legacy-keys.ts'
import { type PackedRows, rowOf, withoutColumns } from './flattened-row-values.ts'
import { isCheckFailure, type RowStatement, rowStatement, updateOfExistingRow } from './checked-amounts.ts'
import { predicatesOf, type TableKeyInfo, TableKeys } from '../catalog/table-keys.ts'
import { WholeReal, withTimeValues } from '../catalog/time-defaults.ts'
import { asciiLowerCase } from '../../../std/text/sql-names.ts'

export type PackedCall = MethodCall<PackedRows>

const statementsMax = 256
/** The numbers of rows that an INSERT may have. Leftover rows use the next smaller size. */
const insertSizes = [32, 8, 1]
/** A wide table gets fewer rows per INSERT. SQLite's own limit is 32,766. */
const parametersMax = 4_096

const refusedStatement =
  /^(?:\s|--[^\n]*\n|\/\*[\s\S]*?\*\/|;)*(begin|commit|end|rollback|savepoint|release|attach|detach|pragma|vacuum|create|alter|drop|reindex|analyze)\b/i
/** Matches a semicolon that ends a statement. Quoted text and comments match too, to skip the semicolons inside them. */
const semicolons = /'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|\/\*[\s\S]*?\*\/|;/g
const onlyComments = /^(?:\s|;|--[^\n]*|\/\*[\s\S]*?\*\/)*$/

const generatedColumnRefused = /cannot (?:INSERT into|UPDATE) generated column/

/** Selects the columns of a table that cannot be null. A primary key without an index is the rowid. */
const notNullQuery = `select name from pragma_table_xinfo(?)
where "notnull" or pk and not exists (select 1 from pragma_index_list(?) where origin = 'pk')`

const readsClock = /\bcurrent_(?:timestamp|date)\b|\b(?:date|datetime|unixepoch|julianday|strftime)\s*\(/i

const listExpansion: ListExpansionOptions = { pads: true }

export class DatabaseMethods {
  readonly #name: string
  readonly #names: IdentifierQuoter
  readonly #database: DatabaseSync
  readonly #statements = new Map<string, StatementSync>()
  /** Which parameters of an app's statement are arithmetic operands. Cached once it has received an integer beyond 32 bits. */
  readonly #operands = new WeakMap<StatementSync, readonly boolean[]>()
  readonly #legacyKeys: LegacyKeys
  readonly #keys: TableKeys
  readonly #readOnly: boolean
  readonly #withTimes: (rows: PackedRows) => PackedRows

  constructor(name: string, database: DatabaseSync, { readOnly = false } = {}) {
    this.#name = name
    this.#names = new IdentifierQuoter(name, { quote: '"', lengthMax: 128, hasSchemas: false })
    this.#database = database
    this.#readOnly = readOnly
    const query = (text: string, values: PackedRows['values']): Row[] => {
      const parameters = values.map((value) => toParameter(value, 'a key'))
      return this.#query(text, parameters)
    }
    this.#legacyKeys = new LegacyKeys(name, this.#names, query)
    this.#keys = new TableKeys(query)
    this.#withTimes = (rows) => withTimeValues(rows, query)
  }

  /** Returns the rows for a read, and the number of changed rows for a write. */
  run(call: PackedCall): Row[] | number {
    switch (call.method) {
      case 'sql':
        return this.#sql(call)
      case 'selectIn':
        return this.#selectIn(call.table, call.column, call.values, call.options)
      case 'selectKeys':
        return this.#selectByKeys(call.table, this.#legacyKeys.forLookup(call.table, call.rows.columns, call.rows), call.options)
      case 'selectEach':
        return this.#selectEach(call)
      case 'insertMany':
        return this.#ignoringGenerated(call.table, this.#withTimes(call.rows), [], (rows) =>
          this.#insertMany(call.table, this.#legacyKeys.forInsert(call.table, rows), call.options),
        )
      case 'updateMany':
        return this.#ignoringGenerated(call.table, call.rows, call.key, (rows) =>
          this.#changeMany(call.table, call.key, rows, (column) => `${column} = ?`),
        )
      case 'addMany':
        return this.#changeMany(call.table, call.key, call.rows, (column) => `${column} = ${column} + ?`)
      case 'upsertMany':
        return this.#upsertMany(call.table, call.key, this.#legacyKeys.forInsert(call.table, this.#withTimes(call.rows)), call.options)
      case 'deleteIn':
        return this.#delete(call.table, this.#keysIn(call.table, call.column, call.values))
      case 'deleteKeys':
        return this.#delete(call.table, this.#legacyKeys.forLookup(call.table, call.rows.columns, call.rows))
    }
  }

  /**
   * Runs a write, and repeats it without the generated columns if SQLite refuses one of them. A row that was read can
   * therefore be written back. SQLite refuses such a statement when it is prepared, before any row has been written.
   */
  #ignoringGenerated<T>(table: string, rows: PackedRows, key: readonly string[], write: (rows: PackedRows) => T): T {
    try {
      return write(rows)
    } catch (error) {
      const remaining = generatedColumnRefused.test(errorMessage(error)) ? withoutGenerated(this.#keys.get(table), rows, key) : rows
      if (remaining === rows) throw error
      return write(remaining)
    }
  }

  #sql(call: SqlCall): Row[] {
    if (call.orm === undefined) {
      const { columns, rows } = this.#runSql(call)
      const names = distinctNames(columns.map(({ name }) => name))
      return rows.map((row) => rowOf(names, row))
    }
    const orm = ormOptionsFor('sqlite', call.orm, this.#name)
    try {
      if (orm.savepoint === undefined) orm.receive(this.#runSql(call))
      else this.#withStatement(call.parts.join(''), (statement) => statement.run())
    } catch (error) {
      // A constraint with ON CONFLICT ROLLBACK ends the whole transaction.
      if (!(this.#database.isTransaction && recoverInSavepoint(orm, error))) throw error
    }
    return []
  }

  #runSql(call: SqlCall): SqliteOrmResult {
    const { parts, values } = expandLists(call, listExpansion)
    const text = parts.join('?')
    const refused = refusedStatement.exec(text)?.[1]
    if (refused !== undefined) throw statementRefusedError(refused, this.#name)
    refuseSystemTables(text, this.#name)
    if (!isOneStatement(text))
      throw new HeadraceError(
        'statement-refused',
        `Only the first of several statements would run on '${this.#name}'. Pass one statement at a time to sql.`,
      )
    return this.#withStatement(text, (statement) =>
      positionalResultOf(
        this.#database,
        statement,
        values.map((value, index) =>
          isLargeInteger(value) && this.#operandsOf(statement, parts)[index] ? value : toParameter(value, `parameter ${index + 1}`),
        ),
        call.orm?.readOptions?.['readBigInts'] === true,
      ),
    )
  }

  #operandsOf(statement: StatementSync, parts: readonly string[]): readonly boolean[] {
    return this.#operands.getOrInsertComputed(statement, () => findArithmeticOperands(parts))
  }

  /** Returns the distinct values that a database method must look up in one column. */
  #keysIn(table: string, column: string, values: readonly SqlValue[]): PackedRows {
    const columns = [column]
    return this.#legacyKeys.forLookup(table, columns, { columns, values: [...new Set(values)], isUniform: true })
  }

  #selectIn(table: string, column: string, keyValues: readonly SqlValue[], options: InternalSelectOptions): Row[] {
    const keys = this.#keysIn(table, column, keyValues)
    const { values } = keys
    const head = `select ${this.#selectList(options)} from ${this.#names.table(table)} where ${this.#names.column(column)}`
    if (values.length === 1) return this.#query(`${head} = ?${limitOf(options)}`, [toParameter(values[0], column)])
    const json = asJson(values, column)
    if (json === null) return this.#selectByKeys(table, keys, options)
    // The unary plus removes the affinity of the json_each values, so that the column's affinity applies to them.
    return this.#query(`${head} in (select +value from json_each(?))${limitOf(options)}`, [json])
  }

  /**
   * Selects rows with one query per key, without duplicates. Two keys match either the same rows or disjoint rows, so
   * the first row that a key matches shows whether its rows are already in the result.
   */
  #selectByKeys(table: string, keys: PackedRows, options: InternalSelectOptions): Row[] {
    const by = keys.columns.map((column) => this.#names.column(column))
    const storedKey = by.map((column) => `quote(${column})`).join(" || ',' || ")
    const text = `select ${this.#selectList(options)}, ${storedKey} from ${this.#names.table(table)} where ${by.map((column) => `${column} = ?`).join(' and ')}${limitOf(options)}`
    return this.#withStatement(text, (statement) => {
      const seen = new Set<unknown>()
      const rows: Row[] = []
      let columns: string[] | undefined
      const limit = options.limit ?? Number.POSITIVE_INFINITY
      for (let start = 0; start < keys.values.length && rows.length < limit; start += by.length) {
        const key = keys.values.slice(start, start + by.length)
        const parameters = keys.columns.map((column, position) => toParameter(key[position], column))
        const found = readExactArrays(statement, parameters)
        const [first] = found
        if (first === undefined || seen.has(first.at(-1))) continue
        seen.add(first.at(-1))
        columns ??= columnNamesOf(this.#database, statement).slice(0, -1)
        for (const row of found) rows.push(rowOf(columns, row))
      }
      return rows
    })
  }

  #selectEach({ table, selections, options }: SelectionsCall): Row[] {
    const position = selections.length === 1 ? '' : `, ? as ${positionsColumn}`
    const head = `select ${options.isCount === true ? 'count(*) as n' : this.#selectList(options)}${position} from ${this.#names.table(table)} as t`
    let notNull: readonly Row[] | undefined
    const lists = selections.map((selection, index) => {
      this.#checkDates(table, selection, options.isCount === true)
      const parameters: BindValue[] = position === '' ? [] : [BigInt(index + 1)]
      const bind = (column: string, value: SqlValue | undefined): string => {
        parameters.push(toParameter(value, column))
        return '?'
      }
      const dialect: SelectionDialect = {
        sortsNullsLast: false,
        comparesRows: true,
        column: (name) => `t.${this.#names.column(name)}`,
        isNullable: (column) => {
          notNull ??= this.#query(notNullQuery, [table, table])
          return !notNull.some(({ name }) => name === column)
        },
        bound: (column, valuesIn) => bind(column, valuesIn(selection)[0]),
        key: (column, valuesIn) => bind(column, valuesIn(selection)[0]),
        oneOf: (column, valuesIn) => {
          const { values } = this.#keysIn(table, column, valuesIn(selection))
          const json = values.length === 1 ? null : asJson(values, column)
          return `in (${json === null ? values.map((value) => bind(column, value)).join(', ') : `select +value from json_each(${bind(column, json)})`})`
        },
      }
      // A large integer may be stored in two spellings (`legacy-keys.ts`).
      const conditions = selection.conditions.map((each) =>
        each.operator === '=' && isLargeInteger(each.values[0]) ? { ...each, operator: 'in' as const } : each,
      )
      const where = conditionOf({ ...selection, conditions }, dialect)
      const limit = Math.min(selection.limit, Number.MAX_SAFE_INTEGER)
      // The unary plus keeps SQLite from preparing the statement again for each limit.
      const rest = options.isCount === true ? '' : `${orderClauseOf(selection, dialect)} limit +${bind('limit', limit)}`
      return this.#query(`${head} where ${where}${rest}`, parameters)
    })
    return lists.flat()
  }

  /** A read by equal values alone is not checked. Like a read by key, it finds the dates that a program has stored itself. */
  #checkDates(table: string, { conditions, order, after }: Selection, isCount: boolean): void {
    if (!isCount && order.length === 0 && conditions.every(({ operator }) => operator === '=')) return
    for (const { column, values } of conditions) if (values.some(isDate)) this.#requireIsoDefault(table, column)
    for (const { column } of order) if (isDate(after?.[column])) this.#requireIsoDefault(table, column)
  }

  /** A date is bound as ISO text, which neither equals nor sorts like a time in SQLite's own format. */
  #requireIsoDefault(table: string, column: string): void {
    const sql = this.#keys.get(table).defaults.get(asciiLowerCase(column)) ?? ''
    if (!readsClock.test(sql.replace(/'[^']*'/g, ''))) return
    const isIso = this.#query(`select 1 where (${sql}\n) like '____-__-__T__:__:__.___Z'`, []).length > 0
    if (isIso) return
    throw new HeadraceError(
      'statement-refused',
      `A Date cannot be compared with '${column}' of '${table}', whose default stores times in another format. Pass a value in that format, such as '2026-01-31 12:00:00' for current_timestamp.`,
    )
  }

  #selectList({ columns }: InternalSelectOptions): string {
    return columns === undefined ? '*' : this.#names.columns(columns)
  }

  #insertMany(table: string, rows: PackedRows, { onConflict, returning }: InternalInsertOptions): Row[] | number {
    const head = `insert into ${this.#names.table(table)} (${this.#names.columns(rows.columns)}) values `
    const tail = onConflict === 'ignore' ? ' on conflict do nothing' : ''
    return returning === undefined
      ? this.#insertInChunks(head, rows, tail)
      : this.#insertReturning(table, head, rows, tail, returning, onConflict ?? 'fail')
  }

  /** One statement for many rows would save less than 1 µs per row, and would need its own rules for duplicate keys. */
  #changeMany(table: string, key: readonly string[], rows: PackedRows, assignment: (column: string) => string): number {
    const others = nonKeyColumns(key, rows.columns, this.#name)
    if (others.length === 0) return 0
    const text = `update ${this.#names.table(table)} set ${others.map((column) => assignment(this.#names.column(column))).join(', ')} where ${key.map((column) => `${this.#names.column(column)} = ?`).join(' and ')}`
    return this.#runForEachRow(text, [...others, ...key], this.#legacyKeys.forLookup(table, key, rows))
  }

  /** A row that conflicts with an earlier row of the same statement sees what the earlier row has written. */
  #upsertMany(table: string, key: readonly string[], given: PackedRows, options: InternalUpsertOptions): Row[] | number {
    const { add = [], returning } = options
    const keys = this.#keys.get(table)
    const rows = withoutGenerated(keys, given, key, add)
    const target = this.#names.table(table)
    const isPrimary = (name: string): boolean => keys.primary.includes(asciiLowerCase(name))
    const changed = changedColumns(key, nonKeyColumns(key, given.columns, this.#name), options, isPrimary).filter((name) =>
      rows.columns.includes(name),
    )
    const changes = changed.map((name) => {
      const column = this.#names.column(name)
      return add.includes(name) ? `${column} = ${target}.${column} + excluded.${column}` : `${column} = excluded.${column}`
    })
    const conflict = ` on conflict (${this.#names.columns(key)})`
    // DO NOTHING does not return the conflicting row, so use an update that changes nothing.
    if (returning !== undefined && changes.length === 0)
      changes.push(`${this.#names.column(key[0] ?? '')} = ${this.#names.column(key[0] ?? '')}`)
    const action = ` do ${changes.length === 0 ? 'nothing' : `update set ${changes.join(', ')}`}`
    const predicates = predicatesOf(keys, key)
    const head = `insert into ${target} (${this.#names.columns(rows.columns)}) values `
    const tail = predicates.length === 0 ? `${conflict}${action}` : predicates.map((where) => `${conflict} ${where}${action}`).join('')
    const update = updateOfExistingRow(this.#names, keys, { table, key, columns: rows.columns, changed, add })
    if (returning !== undefined) return this.#insertReturning(table, head, rows, tail, returning, 'update', update)
    if (update === null) return this.#insertInChunks(head, rows, tail)
    const upsert = insertOfOneRow(head, rows.columns, tail)
    const countChanges = (statement: StatementSync, parameters: BindValue[]): number | null =>
      Number(statement.run(...parameters).changes) || null
    const upsertEach = (from: number, to: number): number => {
      let count = 0
      for (let start = from; start < to; start += rows.columns.length)
        count += this.#insertRow(upsert, update, rows, start, countChanges) ?? 0
      return count
    }
    return this.#insertInChunks(head, rows, tail, upsertEach)
  }

  /**
   * Runs `insert` for the row whose values begin at `start`. If a check refuses the row, runs `update` instead. `run`
   * returns null if its statement has changed nothing.
   */
  #insertRow<T>(
    insert: RowStatement,
    update: RowStatement | null,
    rows: PackedRows,
    start: number,
    run: (statement: StatementSync, parameters: BindValue[]) => T | null,
  ): T | null {
    try {
      return this.#runRow(insert, rows, start, run)
    } catch (error) {
      const updated = update !== null && this.#mayRetry(error) ? this.#runRow(update, rows, start, run) : null
      if (updated === null) throw error
      return updated
    }
  }

  /** Returns true if a check has failed a statement, but not ended the transaction as a trigger's OR ROLLBACK does. */
  #mayRetry(error: unknown): boolean {
    return isCheckFailure(error) && this.#database.isTransaction
  }

  /** Runs a statement for the row whose values begin at `start`. */
  #runRow<T>(
    { text, positions }: RowStatement,
    { columns, values }: PackedRows,
    start: number,
    run: (statement: StatementSync, parameters: BindValue[]) => T,
  ): T {
    const parameters = positions.map((position) => toParameter(values[start + position], columns[position] as string))
    return this.#withStatement(text, (statement) => run(statement, parameters))
  }

  /**
   * Inserts one row per statement, because RETURNING does not guarantee the order of its rows. If two input rows write
   * the same table row, both get the values that the later write produced. `update` runs for a row that a check refuses.
   */
  #insertReturning(
    table: string,
    head: string,
    rows: PackedRows,
    tail: string,
    returning: readonly string[],
    onConflict: 'fail' | 'ignore' | 'update',
    update: RowStatement | null = null,
  ): Row[] {
    const { columns, values, isUniform } = rows
    const { identity, hasTriggers } = this.#keys.get(table)
    const wanted = [...new Set(returning)]
    const selected = [...wanted.map((column) => this.#names.column(column)), ...identity]
      .map((column, position) => `${column} as c${position}`)
      .join(', ')
    const insert = insertOfOneRow(head, columns, `${tail} returning ${selected}`)
    const updateReturning =
      update && rowStatement([...update.parts.slice(0, -1), `${update.parts.at(-1)} returning ${selected}`], update.positions)
    if (!isUniform || columns.length === 0) throw this.#mismatchedColumnsError(insert.text)
    const written = new Map<unknown, { row: SqlValue[]; places: number[] }>()
    for (let start = 0, position = 1; start < values.length; start += columns.length, position++) {
      const row = this.#insertRow(insert, updateReturning, rows, start, singleRow)
      if (row === null && onConflict !== 'ignore') throw notReturnedError(position, table)
      if (row === null) continue
      const same = onConflict === 'update' ? keyText(row.slice(wanted.length)) : position
      const positions = written.get(same)?.places ?? []
      positions.push(position)
      written.set(same, { row, places: positions })
    }
    // RETURNING does not see what AFTER triggers write, and only those can set a column of the written row. So read again.
    if (hasTriggers && identity.length > 0) {
      const rereadSql = `select ${selected} from ${this.#names.table(table)} where ${identity.map((column) => `${column} = ?`).join(' and ')}`
      for (const each of written.values()) {
        const key = each.row.slice(wanted.length).map((value) => toParameter(value, 'a key'))
        each.row = this.#withStatement(rereadSql, (statement) => singleRow(statement, key)) ?? each.row
      }
    }
    const returned = [...wanted, positionsColumn]
    return [...written.values()].map(({ row, places }) => rowOf(returned, [...row.slice(0, wanted.length), places.join()]))
  }

  /** If a check refuses a chunk, `retry` gets the range of its values, and returns the number of changed rows. */
  #insertInChunks(head: string, rows: PackedRows, tail: string, retry?: (from: number, to: number) => number): number {
    const { columns, values } = rows
    const one = `(${columns.map(() => '?').join(', ')})`
    const textOf = (count: number): string => `${head}${Array(count).fill(one).join(', ')}${tail}`
    if (!rows.isUniform) throw this.#mismatchedColumnsError(textOf(1))
    let changed = 0
    let next = 0
    for (const count of insertSizes) {
      const size = count * columns.length
      if (values.length - next < size || (count > 1 && size > parametersMax)) continue
      this.#withStatement(textOf(count), (statement) => {
        for (; values.length - next >= size; next += size) {
          const parameters: BindValue[] = []
          for (let index = 0; index < size; index++)
            parameters.push(toParameter(values[next + index], columns[index % columns.length] as string))
          try {
            changed += Number(statement.run(...parameters).changes)
          } catch (error) {
            if (retry === undefined || !this.#mayRetry(sqliteError(this.#name, error))) throw error
            changed += retry(next, next + size)
          }
        }
      })
    }
    return changed
  }

  /** Runs the statement once per row, and binds the row's values in the order of `columns`. */
  #runForEachRow(text: string, columns: readonly string[], { columns: inputColumns, values, isUniform }: PackedRows): number {
    if (!isUniform) throw this.#mismatchedColumnsError(text)
    const positions = columns.map((column) => inputColumns.indexOf(column))
    return this.#withStatement(text, (statement) => {
      let changed = 0
      const parameters: BindValue[] = []
      for (let start = 0; start < values.length; start += inputColumns.length) {
        for (let index = 0; index < positions.length; index++)
          parameters[index] = toParameter(values[start + (positions[index] as number)], columns[index] as string)
        changed += Number(statement.run(...parameters).changes)
      }
      return changed
    })
  }

  #delete(table: string, keys: PackedRows): number {
    const where = keys.columns.map((column) => `${this.#names.column(column)} = ?`).join(' and ')
    return this.#runForEachRow(`delete from ${this.#names.table(table)} where ${where}`, keys.columns, keys)
  }

  #query(text: string, parameters: readonly BindValue[]): Row[] {
    return this.#withStatement(text, (statement) => readRows(this.#database, statement, parameters))
  }

  #withStatement<T>(text: string, use: (statement: StatementSync) => T): T {
    try {
      return use(this.#prepared(text))
    } catch (error) {
      const mapped = sqliteError(this.#name, error, text)
      if (this.#readOnly && mapped.code === 'data-unreadable')
        throw new HeadraceError(
          'statement-refused',
          `A query may only read, but this statement writes to '${this.#name}'. Run it in a command: ${text}`,
          {
            cause: error,
          },
        )
      throw mapped.code === 'disk-full' && canGrow(this.#database) ? asStatementFailure(mapped) : mapped
    }
  }

  #prepared(text: string): StatementSync {
    const cached = this.#statements.get(text)
    if (cached !== undefined) {
      this.#statements.delete(text)
      this.#statements.set(text, cached)
      return cached
    }
    const statement = this.#database.prepare(text)
    this.#statements.set(text, statement)
    if (this.#statements.size > statementsMax) {
      const [oldest] = this.#statements.keys()
      if (oldest !== undefined) this.#statements.delete(oldest)
    }
    return statement
  }

  #mismatchedColumnsError(text: string): HeadraceError {
    return new HeadraceError('sql-failed', `The rows given to '${this.#name}' do not all have the same columns: ${text}`)
  }
}

const insertOfOneRow = (head: string, columns: readonly string[], tail: string): RowStatement =>
  rowStatement([`${head}(`, ...columns.slice(1).map(() => ', '), `)${tail}`], [...columns.keys()])

/**
 * Removes the generated columns from the rows, except those in `key` and `add`. Returns `rows` itself if there are none,
 * or if only the key would remain. SQLite then reports the mistake.
 */
function withoutGenerated({ generated }: TableKeyInfo, rows: PackedRows, key: readonly string[], add: readonly string[] = []): PackedRows {
  const omitted = rows.columns.filter(
    (column) => generated.includes(asciiLowerCase(column)) && !key.includes(column) && !add.includes(column),
  )
  if (omitted.length === 0 || rows.columns.length - omitted.length <= key.length) return rows
  return withoutColumns(rows, (column) => omitted.includes(column))
}

const limitOf = ({ limit }: InternalSelectOptions): string => (limit === undefined ? '' : ` limit ${Math.trunc(limit)}`)

/** SQLite would run only the first of several statements, and silently ignore the rest. */
function isOneStatement(text: string): boolean {
  if (!text.includes(';')) return true
  for (const match of text.matchAll(semicolons)) {
    if (match[0] === ';') return onlyComments.test(text.slice(match.index))
  }
  return true
}

/** Throws for a value that SQLite would silently change: its functions end a string at a zero character, and NaN becomes null. */
function toParameter(value: SqlValue | undefined, column: string): BindValue {
  switch (typeof value) {
    case 'string':
      if (!isStorable(value))
        throw new HeadraceError(
          'sql-failed',
          `The string for '${column}' has a zero character or half a surrogate pair, which SQLite cannot store.`,
        )
      return value
    case 'number':
      // The driver binds every number as a double. A text column would then store '7.0', and a sum beyond 2^53 would be rounded.
      if (Number.isSafeInteger(value)) return BigInt(value)
      if (Number.isNaN(value)) throw valueRefusedError(value, column)
      return value
    case 'bigint':
      return value
    case 'boolean':
      return value ? 1n : 0n
    default:
      if (value === null || value instanceof Uint8Array) return value
      if (isDate(value) && !Number.isNaN(value.getTime())) return value.toISOString()
      if (value instanceof WholeReal) return value.value
      throw valueRefusedError(value, column)
  }
}

/** Returns null if JSON cannot represent the values exactly, as with bytes, and doubles, whose digits would be rounded. */
function asJson(values: PackedRows['values'], column: string): string | null {
  const plain: BindValue[] = []
  for (const each of values) {
    if (each instanceof WholeReal) return null
    const value = Number.isSafeInteger(each) ? (each as number) : toParameter(each, column)
    if (typeof value === 'string' || Number.isSafeInteger(value)) plain.push(value)
    else if (typeof value === 'bigint' && isSafe(value)) plain.push(Number(value))
    else return null
  }
  return JSON.stringify(plain)
}

const singleRow = (statement: StatementSync, parameters: readonly BindValue[]): SqlValue[] | null =>
  readExactArrays(statement, parameters)[0] ?? null
