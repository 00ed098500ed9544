/**
 * The bulk verbs as one statement each, whatever the number of rows: the rows
 * travel as one array per column, of the type that the column has in the
 * catalog, and are unnested by the server. A row alone travels as its values: its
 * statement is planned and run faster.
 *
 * Rows count one by one, in their order, as if each were a statement of its own:
 * of two rows for one key the later one wins, amounts to add are summed up. A
 * statement that changes a row twice cannot do that, so rows that may share a
 * key are first brought together by the server, which knows what is equal
 * (`duplicate-keys.ts`).
 *
 * Types are remembered, and another program may change a column at any time: a
 * value would be cast to the old type first, and lose what that does not hold. So
 * each statement names the types that it was made for, in a condition that the
 * server checks when it parses the statement, and that is true before it is
 * planned. A column of another type makes the statement fail before it has done
 * anything. The condition is no WITH, which tables with rules refuse.
 *
 * RETURNING cannot name the given row that it belongs to. But the server takes one
 * given row, writes it and returns it before it takes the next. So the condition
 * notes the place of each in a setting of the transaction, and RETURNING reads that.
 */
import type { Row, SqlValue, InternalSelectOptions } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown.ts'
import type { InternalInsertOptions, SqlCall, TableCall, InternalUpsertOptions } from '../../sql/method-calls.ts'
import { isList, partsForArrays } from '../../sql/list-parameters.ts'
import { assertAllReturned, positionsColumn, positionsOf } from '../../sql/returning.ts'
import { changedColumns, nonKeyColumns, columnsOf, IdentifierQuoter } from '../../sql/validation.ts'
import type { ColumnType, TableMetadata, TableTypes } from '../catalog/table-metadata.ts'
import { outsideIndexSql, identityOf, isOnColumns, mustRunRowByRow, predicatesOf, quoted } from './partial-indexes.ts'
import { inColumnCollation, type KeyGroups, groupsOf, mayHaveDuplicateKeys, collateClause } from './duplicate-keys.ts'
import { statementText } from './raw-sql.ts'
import { sameType, typesCheck } from '../../../connections/postgres/errors.ts'
import { arrayOf, asText, toParameter } from './values.ts'

export interface StatementResult {
  readonly rows: Row[]
  readonly rowCount: number | null
}

export interface Statement {
  readonly text: string
  readonly values: readonly (string | Buffer | null)[]
  /** Further values that it runs with, one after the other, before `values` (`partial-indexes.ts`). */
  readonly earlierValues?: readonly Statement['values'][]
  /** Whether it may return rows. */
  readonly rows: boolean
  /** What the verb resolves with. */
  read(result: StatementResult): Row[] | number
  /** What it rejects with, where that is not the error of the server. */
  mapError?(error: unknown): HeadraceError | null
}

const readRows = ({ rows }: StatementResult): Row[] => rows
const readCount = ({ rowCount }: StatementResult): number => rowCount ?? 0

const readAllReturned =
  (inputRows: readonly Row[], table: string) =>
  ({ rows }: StatementResult): Row[] => {
    assertAllReturned(rows, positionsOf(inputRows), table)
    return rows
  }

const noSuchColumn = '42703'
/** The SQLSTATE of an ON CONFLICT that names no unique key. */
const noSuchKey = '42P10'

export class DatabaseMethods {
  readonly names: IdentifierQuoter
  readonly #name: string

  constructor(name: string) {
    this.#name = name
    this.names = new IdentifierQuoter(name, { quote: '"', lengthMax: 63 })
  }

  sql(call: SqlCall): Statement {
    return {
      text: statementText(partsForArrays(call), this.#name),
      values: call.values.map((value, index) => {
        const where = `parameter ${index + 1}`
        return isList(value) ? arrayOf(value, where) : toParameter(value, where)
      }),
      rows: true,
      read: readRows,
    }
  }

  /** `known`: its table, as it is remembered. */
  statement(call: TableCall, metadata: TableMetadata): Statement {
    const { types } = metadata
    const { table } = call
    switch (call.method) {
      case 'selectIn':
        return this.#selectIn(types, table, call.column, call.values, call.options)
      case 'selectKeys':
        return this.#selectKeys(types, table, call.rows, call.options)
      case 'deleteIn':
        return this.#deleteIn(types, table, call.column, call.values)
      case 'deleteKeys':
        return this.#deleteKeys(types, table, call.rows)
      case 'insertMany':
        return this.#insertMany(types, table, call.rows, call.options)
      case 'updateMany':
        return this.#changeMany(types, table, call.key, call.rows, 'set')
      case 'addMany':
        return this.#changeMany(types, table, call.key, call.rows, 'add')
      case 'upsertMany':
        return this.#upsertMany(metadata, table, call.key, call.rows, call.options)
    }
  }

  #selectIn(types: TableTypes, table: string, column: string, values: readonly SqlValue[], options: InternalSelectOptions): Statement {
    const wanted = options.columns === undefined ? '*' : this.names.columns(options.columns)
    const by = this.names.column(column)
    return {
      text: `select ${wanted} from ${this.names.table(table)}${this.#typeGuard(types, table, [column])}and ${by} ${this.#isOneOf(types, table, column, values)}${selectSuffix(by, options)}`,
      values: [valuesOf(values, column)],
      rows: true,
      read: readRows,
    }
  }

  #selectKeys(types: TableTypes, table: string, keys: readonly Row[], options: InternalSelectOptions): Statement {
    const { columns, lock } = options
    const { set, by, where } = this.#keyCondition(types, table, keys)
    const wanted = columns === undefined ? 't.*' : columns.map((column) => `t.${this.names.column(column)}`).join(', ')
    return {
      text: `select ${wanted} from ${this.names.table(table)} as t${where}${selectSuffix(by, options)}${lock === true ? ' of t' : ''}`,
      values: set.values,
      rows: true,
      read: readRows,
    }
  }

  #deleteKeys(types: TableTypes, table: string, keys: readonly Row[]): Statement {
    const { set, where } = this.#keyCondition(types, table, keys)
    return { text: `delete from ${this.names.table(table)} as t${where}`, values: set.values, rows: false, read: readCount }
  }

  /** The condition for the rows of `t` that have one of these keys, and the list of the key's columns. */
  #keyCondition(types: TableTypes, table: string, keys: readonly Row[]): { set: RowSet; by: string; where: string } {
    const set = this.#toRowSet(types, table, keys)
    const by = set.columns.map((column) => `t.${this.names.column(column)}`)
    // The server may make the keys distinct, in their own collation, and then join them: a row would come once for each spelling.
    const value = (column: string): string =>
      inColumnCollation(set.value(column), this.names.table(table), column, this.#columnType(types, table, column))
    const match = set.columns.map((column, index) => `${by[index]} = ${value(column)}`).join(' and ')
    const condition = set.source === null ? match : `exists (select 1 from ${set.source} where ${match})`
    return { set, by: by.join(', '), where: `${this.#typeGuard(types, table, set.columns, set.columns)}and ${condition}` }
  }

  #insertMany(
    types: TableTypes,
    table: string,
    rows: readonly Row[],
    { onConflict, returning, setsIdentity }: InternalInsertOptions,
  ): Statement {
    const set = this.#toRowSet(types, table, rows)
    const conflict = onConflict === 'ignore' ? 'on conflict do nothing' : ''
    const source = returning === undefined ? set.source : withPositions(set)
    const head = `insert into ${this.names.table(table)} (${set.list}) ${identityClause(setsIdentity)}${set.select(source)}${this.#typeGuard(types, table, set.columns)}`
    if (returning === undefined) return { text: `${head}${conflict}`, values: set.values, rows: false, read: readCount }
    const read = onConflict === 'ignore' ? readRows : readAllReturned(rows, table)
    return { text: this.#returning(head, conflict, source, returning), values: set.values, rows: true, read }
  }

  #changeMany(types: TableTypes, table: string, key: readonly string[], rows: readonly Row[], mode: 'set' | 'add'): Statement {
    const set = this.#toRowSet(types, table, rows)
    const others = nonKeyColumns(key, set.columns, this.#name)
    if (others.length === 0) return { text: 'select 1 where false', values: [], rows: false, read: () => 0 }
    const target = this.names.table(table)
    const match = key
      .map((column) => `t.${this.names.column(column)} = ${set.value(column)}${collateClause(this.#columnType(types, table, column))}`)
      .join(' and ')
    const where = `${this.#typeGuard(types, table, set.columns, key)}and ${match}`
    const assignments = others.map((column) => {
      const name = this.names.column(column)
      return mode === 'add' ? `${name} = t.${name} + ${set.value(column)}` : `${name} = ${set.value(column)}`
    })
    const update = `update ${target} as t set ${assignments.join(', ')}`
    if (!mayHaveDuplicateKeys(key, rows, types)) {
      const from = set.source === null ? '' : ` from ${set.source}`
      return { text: `${update}${from}${where}`, values: set.values, rows: false, read: readCount }
    }
    const groups = groupsOf({ table: target, key, rows, types, aliasOf: set.aliasOf }, 'found')
    const selectList = mergedSelectList(set, groups, others, mode === 'add' ? others : [])
    return {
      text: `with s as (select ${selectList}, count(*) as times from ${set.numbered} group by ${groups.groupBy}), changed as (${update} from s${where} returning s.times) select coalesce(sum(times), 0)::bigint as changed from changed`,
      values: set.values,
      rows: true,
      read: ({ rows: [row] }) => Number(row?.['changed'] ?? 0),
    }
  }

  #upsertMany(
    { types, uniqueKeys }: TableMetadata,
    table: string,
    key: readonly string[],
    rows: readonly Row[],
    options: InternalUpsertOptions,
  ): Statement {
    const { add = [], returning, setsIdentity } = options
    let set = this.#toRowSet(types, table, rows)
    const target = this.names.table(table)
    const isPrimary = (column: string): boolean => uniqueKeys.some((each) => each.isPrimary && each.columns.includes(column))
    const changed = changedColumns(key, nonKeyColumns(key, set.columns, this.#name), options, isPrimary)
    const changes = changed.map((column) => {
      const name = this.names.column(column)
      return add.includes(column) ? `${name} = t.${name} + excluded.${name}` : `${name} = excluded.${name}`
    })
    const isKnown = uniqueKeys.some((each) => isOnColumns(each, key))
    // DO NOTHING does not return the row that it meets. To set a column of a unique key would block the inserts of child rows.
    const onlyReturns = returning !== undefined && changes.length === 0
    const noopColumn = onlyReturns && isKnown ? [...types].find(([, { allowsNoopUpdate }]) => allowsNoopUpdate)?.[0] : undefined
    if (onlyReturns) changes.push(`${quoted(noopColumn ?? key[0] ?? '')} = t.${quoted(noopColumn ?? key[0] ?? '')}`)
    const predicates = predicatesOf(uniqueKeys, key)
    const mayCollide = changes.length > 0 && mayHaveDuplicateKeys(key, rows, types)
    const runsRowByRow = mayCollide && mustRunRowByRow(types, predicates, add)
    const mergesDuplicates = mayCollide && !runsRowByRow
    if (runsRowByRow) set = this.#toRowSet(types, table, rows.slice(-1))
    let source = returning === undefined ? set.source : withPositions(set)
    if (mergesDuplicates) {
      const input = { table: target, key, rows, types, aliasOf: set.aliasOf }
      const groups = groupsOf(input, 'stored')
      const selectList = mergedSelectList(set, groups, changed, add)
      const from = `from ${set.numbered} group by ${groups.groupBy}${predicates[0] === undefined ? '' : `, ${outsideIndexSql(input, set.columns, predicates[0])}`}`
      // OFFSET keeps the condition that notes the places from being moved ahead of the sort.
      source =
        returning === undefined
          ? `(select ${selectList} ${from}) as s`
          : `(select ${selectList}, string_agg(nth::text, ',') as places ${from} order by min(nth) offset 0) as s`
    }
    const head = `insert into ${target} as t (${set.list}) ${identityClause(setsIdentity)}${set.select(source)}${this.#typeGuard(types, table, set.columns, key)}`
    const index = `(${this.names.columns(key)})${predicates.length === 0 ? '' : ` where ${predicates.join(' and ')}`}`
    const conflict = `on conflict ${index} do ${changes.length === 0 ? 'nothing' : `update set ${changes.join(', ')}`}`
    const statement: Statement = {
      text:
        returning === undefined
          ? `${head}${conflict}`
          : this.#returning(head, conflict, source, returning, runsRowByRow ? identityOf(uniqueKeys) : '1'),
      values: set.values,
      rows: returning !== undefined,
      read:
        returning === undefined
          ? ({ rowCount }) => (mergesDuplicates && (rowCount ?? 0) > 0 ? rows.length : (rowCount ?? 0))
          : readAllReturned(rows, table),
      mapError: (error) => (isKnown ? this.#tableChangedError(table, noopColumn, error) : null),
    }
    if (!runsRowByRow) return statement
    const { columns } = set
    return { ...statement, earlierValues: rows.slice(0, -1).map((row) => columns.map((column) => asText(row[column], column))) }
  }

  /** An insert that returns these columns. `source` has the column `positions`; null: one row, which gets `alone` for it. */
  #returning(head: string, conflict: string, source: string | null, columns: readonly string[], singleRowPosition = '1'): string {
    const recordPositions = source === null ? '' : "and set_config('headrace.places', s.places::text, true) <> '' "
    const positions = source === null ? singleRowPosition : "current_setting('headrace.places')"
    return `${head}${recordPositions}${conflict} returning ${[...columns.map((column) => this.names.column(column)), positions].join(', ')} as ${positionsColumn}`
  }

  /** For an upsert by a key that the table had when it was looked up. `noopColumn`: a column that it sets unasked. */
  #tableChangedError(table: string, noopColumn: string | undefined, error: unknown): HeadraceError | null {
    if (!HeadraceError.is(error)) return null
    const state = error.details?.['sqlState']
    const lacksNoopColumn = noopColumn !== undefined && state === noSuchColumn && errorMessage(error.cause).includes(`t.${noopColumn}`)
    if (state !== noSuchKey && !lacksNoopColumn) return null
    return new HeadraceError('sql-conflict', `The table '${table}' of PostgreSQL '${this.#name}' was changed. Try again.`, {
      details: { database: this.#name, table },
      cause: error,
    })
  }

  #deleteIn(types: TableTypes, table: string, column: string, values: readonly SqlValue[]): Statement {
    return {
      text: `delete from ${this.names.table(table)}${this.#typeGuard(types, table, [column])}and ${this.names.column(column)} ${this.#isOneOf(types, table, column, values)}`,
      values: [valuesOf(values, column)],
      rows: false,
      read: readCount,
    }
  }

  /** The first condition, which names the types of these columns, on a line of its own: messages of errors leave it out. */
  #typeGuard(types: TableTypes, table: string, columns: readonly string[], key: readonly string[] = []): string {
    // Nothing but the same type overlaps: operators of other kinds take an int for a bigint, and a date for a moment. So does the && of intarray.
    const same = columns.map(
      (column) => `array[${this.names.column(column)}] ${sameType} null::${this.#columnType(types, table, column).type}[]`,
    )
    // Texts that were told apart here may be one key in another collation. Nothing can be sorted that has two collations.
    const sorted = key.flatMap((column) => {
      const { isExact, collation } = this.#columnType(types, table, column)
      return isExact && collation !== null ? [`${this.names.column(column)} || (select '' collate ${collation})`] : []
    })
    const order = sorted.length === 0 ? '' : ` order by ${sorted.join(', ')}`
    return `\n${typesCheck} ${this.names.table(table)} where ${same.join(' and ')}${order}))\n`
  }

  #toRowSet(types: TableTypes, table: string, rows: readonly Row[]): RowSet {
    const columns = columnsOf(rows, table, this.#name)
    const columnTypes = columns.map((column) => this.#columnType(types, table, column))
    const positions = new Map(columns.map((column, index) => [column, index]))
    const indexOf = (column: string): number => positions.get(column) ?? -1
    const aliasOf = (column: string): string => `c${indexOf(column)}`
    const isSingleRow = rows.length === 1
    const value = (column: string): string => {
      const type = columnTypes[indexOf(column)]
      if (isSingleRow) return `$${indexOf(column) + 1}::${type?.type}`
      return type?.viaText === true ? `s.${aliasOf(column)}::${type.type}` : `s.${aliasOf(column)}`
    }
    const arrays = columns.map((column, index) => this.#parameter(types, table, column, index + 1)).join(', ')
    const names = columns.map(aliasOf).join(', ')
    return {
      columns,
      list: this.names.columns(columns),
      source: isSingleRow ? null : `unnest(${arrays}) as s (${names})`,
      numbered: `unnest(${arrays}) with ordinality as u (${names}, nth)`,
      values: columns.map((column) =>
        valuesOf(
          rows.map((row) => row[column]),
          column,
        ),
      ),
      aliasOf,
      value,
      select: (source) => `select ${columns.map(value).join(', ')}${source === null ? '' : ` from ${source}`}`,
    }
  }

  /** Compares a column with the values of parameter 1: a list, or one. */
  #isOneOf(types: TableTypes, table: string, column: string, values: readonly SqlValue[]): string {
    const columnType = this.#columnType(types, table, column)
    const { type, viaText } = columnType
    const collate = collateClause(columnType)
    if (values.length === 1) return `= $1::${type}${collate}`
    return viaText ? `in (select unnest($1::text[])::${type}${collate})` : `= any($1::${type}[]${collate})`
  }

  /** The cast of a parameter that holds one column of many rows. */
  #parameter(types: TableTypes, table: string, column: string, number: number): string {
    const { type, viaText } = this.#columnType(types, table, column)
    return `$${number}::${viaText ? 'text' : type}[]`
  }

  #columnType(types: TableTypes, table: string, column: string): ColumnType {
    this.names.column(column)
    const type = types.get(column)
    if (type !== undefined) return type
    throw new HeadraceError(
      'sql-failed',
      types.size === 0
        ? `PostgreSQL '${this.#name}' has no table '${table}'${table.includes('.') ? '' : " in its search_path. Specify a table in another schema as 'schema.table'"}.`
        : `The table '${table}' of PostgreSQL '${this.#name}' has no column '${column}'.`,
      { details: { database: this.#name, table, ...(types.size === 0 ? {} : { column }) } },
    )
  }
}

interface RowSet {
  readonly columns: readonly string[]
  /** The quoted columns. */
  readonly list: string
  /** Null: one row, whose values are the parameters. */
  readonly source: string | null
  readonly numbered: string
  readonly values: readonly (string | null)[]
  aliasOf(column: string): string
  /** A column of `source`, of the type of the table. */
  value(column: string): string
  /** All columns of it. */
  select(source: string | null): string
}

/** The given rows, each with its place. */
const withPositions = ({ source, numbered }: RowSet): string | null =>
  source === null ? null : `(select *, nth as places from ${numbered}) as s`

/** What is selected for one row per key. Of a column that is `changed`: its last value, or the sum of what is added. Of others the first. */
function mergedSelectList(set: RowSet, { keys }: KeyGroups, changed: readonly string[], summed: readonly string[]): string {
  const selectList = set.columns.map((column) => {
    const alias = set.aliasOf(column)
    const key = keys.get(column)
    if (key !== undefined) return key
    // What is added to nothing is nothing, as when the rows come one by one.
    if (summed.includes(column)) return `case when bool_or(${alias} is null) then null else sum(${alias}) end as ${alias}`
    return `(array_agg(${alias} order by nth${changed.includes(column) ? ' desc' : ''}))[1] as ${alias}`
  })
  return selectList.join(', ')
}

/** One column of many rows as an array, of one row as itself. */
function valuesOf(values: readonly (SqlValue | undefined)[], column: string): string | null {
  return values.length === 1 ? asText(values[0], column) : arrayOf(values, column)
}

const identityClause = (setsIdentity = false): string => (setsIdentity ? 'overriding system value ' : '')

/** Rows are locked in the order of the key, so that two transactions do not wait for each other. A limit must not wait for a sort of all matches. */
function selectSuffix(by: string, { lock, keepsKeys, limit }: InternalSelectOptions): string {
  const locking = lock !== true ? '' : keepsKeys === true ? ' for no key update' : ' for update'
  if (limit !== undefined) return ` limit ${Math.trunc(limit)}${locking}`
  return locking === '' ? '' : ` order by ${by}${locking}`
}
