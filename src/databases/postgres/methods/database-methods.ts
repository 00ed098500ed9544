/**
 * Translates each bulk database method, such as `insertMany`, into one statement for any number of rows. The rows are
 * sent as one array per column, and the server expands them with UNNEST. Each array has the type that the catalog
 * reports for its column. A single row is sent as plain values, because such a statement is faster to plan and run.
 *
 * The result must be the same as if each row were written by its own statement, in order. If two rows have the same
 * key, the later row wins, and amounts to add are summed. One statement cannot change a row twice, so rows that may
 * share a key are merged first. The server does the merging, because only the server knows which keys are equal
 * (`duplicate-keys.ts`). If a constraint or a trigger must see the values in between, the call becomes several
 * statements instead (`repeated-keys.ts`).
 *
 * Column types are cached, but another program may alter a column at any time. A value would then be cast to the old
 * type first, and could lose data. To prevent this, each statement contains a type guard: a WHERE condition that lists
 * the expected column types. The server checks the guard when it parses the statement, and reduces it to true before
 * planning. If a column has another type, the statement fails before it has any effect. The guard is not a WITH clause,
 * because tables with rules reject WITH. A statement that relies on other cached facts, such as the table's checks, also
 * compares a checksum of these facts when it runs.
 *
 * RETURNING cannot refer to the input row that produced a result row. However, the server reads, writes and returns one
 * input row before it reads the next. So the WHERE condition stores each input row's position in a transaction-local
 * setting, and RETURNING reads that setting.
 */
import type { Row, SqlValue, InternalSelectOptions } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isDate } from '../../../std/date.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import type { InternalInsertOptions, SqlCall, TableCall, InternalUpsertOptions } from '../../sql/database-method-calls.ts'
import { microsecondsOf } from '../../sql/precise-dates.ts'
import { assertAllReturned, positionsColumn, positionsOf } from '../../sql/returning.ts'
import { changedColumns, nonKeyColumns, columnsOf, IdentifierQuoter } from '../../sql/validate-sql-input.ts'
import { type ColumnType, definitionChecksum, type TableMetadata, type TableTypes } from '../catalog/table-metadata.ts'
import { mayRefuseAmounts, notUpdatedSql, updateThenUpsertSql } from './checked-amounts.ts'
import { numberOf, oneByOne, type Runs, splitIntoRuns } from './repeated-keys.ts'
import { bothInIndexSql, outsideIndexSql, identityOf, isOnColumns, mustRunRowByRow, predicatesOf, quoted } from './partial-indexes.ts'
import { asInColumn, inColumnCollation, type KeyGroups, groupsOf, mayHaveDuplicateKeys, collateClause } from './duplicate-keys.ts'
import { withMoneyAsText } from './money.ts'
import { rawStatement } from './raw-sql.ts'
import { definitionChanged, sameType, typesCheck } from '../../../connections/postgres/errors.ts'
import { withinSizeLimits } from '../../../connections/postgres/size-limits.ts'
import { nameLiteral } from '../../../connections/postgres/schema.ts'
import { arrayOf, asText } from './values.ts'

export interface StatementResult {
  readonly rows: Row[]
  readonly rowCount: number | null
}

export interface Statement {
  readonly text: string
  readonly values: readonly (string | Buffer | null)[]
  /**
   * Additional parameter lists, for a call whose rows cannot share one statement (`repeated-keys.ts`). The statement
   * runs once with each list, in order, and finally with `values`.
   */
  readonly earlierValues?: readonly Statement['values'][]
  /** True if the statement is correct only while the table's cached constraints and generated columns are current. */
  readonly needsChecksum?: boolean
  /** See `PipelineStatement`. */
  readonly rows: boolean | 'text'
  /** Converts the statement's result into the return value of the database method. */
  read(result: StatementResult): Row[] | number
  /** Translates a server error into the error that the database method rejects with. Returns null to keep the server's error. */
  mapError?(error: unknown): HeadraceError | null
  /** Returns true if it has handled the error, which is then not a vote to abort. */
  recover?(error: unknown): boolean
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
/** The SQLSTATE code for an ON CONFLICT clause that matches no unique index. */
const noSuchKey = '42P10'

export class DatabaseMethods {
  readonly names: IdentifierQuoter
  readonly #name: string

  constructor(name: string) {
    this.#name = name
    this.names = new IdentifierQuoter(name, { quote: '"', lengthMax: 63, lengthUnit: 'bytes' })
  }

  sql(call: SqlCall): Statement {
    return withinSizeLimits(this.#name, () => rawStatement(call, this.#name))
  }

  /** Builds the statement for a call. `metadata` is the cached metadata of the call's table. */
  statement(call: TableCall, metadata: TableMetadata): Statement {
    const statement = withinSizeLimits(this.#name, () => this.#unverified(withMoneyAsText(call, metadata), metadata))
    if (statement.needsChecksum !== true && !dropsMicroseconds(call, metadata.types)) return statement
    const hasDomains = [...metadata.types.values()].some(({ domainModifier }) => domainModifier !== null)
    const checksum = definitionChecksum(`${nameLiteral(this.names.table(call.table))}::regclass`, hasDomains)
    const isCurrent = `(1 = (select (case when (${checksum}) = ${metadata.checksum} then '1' else '${definitionChanged}' end)::int))`
    return { ...statement, text: statement.text.replace(/^where \(true or .*$/m, (typeGuard) => `${typeGuard} and ${isCurrent}`) }
  }

  #unverified(call: TableCall, metadata: TableMetadata): Statement {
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
        return this.#changeMany(metadata, table, call.key, call.rows, 'set')
      case 'addMany':
        return this.#changeMany(metadata, table, call.key, call.rows, 'add')
      case 'upsertMany':
        return this.#upsertMany(metadata, table, call.key, call.rows, call.options)
    }
  }

  #selectIn(types: TableTypes, table: string, column: string, values: readonly SqlValue[], options: InternalSelectOptions): Statement {
    const wanted = options.columns === undefined ? '*' : this.names.columns(options.columns)
    const by = this.names.column(column)
    return {
      text: `select ${wanted} from ${this.names.table(table)}${this.#typeGuard(types, table, [column])}and ${by} ${this.#isOneOf(types, table, column, values)}${selectSuffix(by, options)}`,
      values: [valuesOf(values, column, types)],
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
      values: set.valuesOf(keys),
      rows: true,
      read: readRows,
    }
  }

  #deleteKeys(types: TableTypes, table: string, keys: readonly Row[]): Statement {
    const { set, where } = this.#keyCondition(types, table, keys)
    return { text: `delete from ${this.names.table(table)} as t${where}`, values: set.valuesOf(keys), rows: false, read: readCount }
  }

  /** Builds the WHERE clause that matches the rows of table `t` with one of the given keys. Also returns the list of key columns. */
  #keyCondition(types: TableTypes, table: string, keys: readonly Row[]): { set: RowSet; by: string; where: string } {
    const set = this.#toRowSet(types, table, keys)
    const by = set.columns.map((column) => `t.${this.names.column(column)}`)
    // Compare in the column's collation. Otherwise the planner may deduplicate the keys in the parameter's collation and then
    // join them to the table. A row would then be returned once for each spelling of its key.
    const value = (column: string): string =>
      inColumnCollation(set.value(column), this.names.table(table), column, this.#columnType(types, table, column))
    const match = set.columns.map((column, index) => `${by[index]} = ${value(column)}`).join(' and ')
    const condition = set.source === null ? match : `exists (select 1 from ${set.source} where ${match})`
    return { set, by: by.join(', '), where: `${this.#typeGuard(types, table, set.columns, set.columns)}and ${condition}` }
  }

  #insertMany(types: TableTypes, table: string, rows: readonly Row[], { onConflict, returning }: InternalInsertOptions): Statement {
    const { columns, needsChecksum } = this.#writtenColumns(types, table, rows, [], ({ isGenerated }) => isGenerated)
    const set = this.#toRowSet(types, table, rows, columns)
    const conflict = onConflict === 'ignore' ? 'on conflict do nothing' : ''
    const source = returning === undefined ? set.source : withPositions(set)
    const head = `insert into ${this.names.table(table)} (${set.list}) ${ownIds} ${set.select(source)}${this.#typeGuard(types, table, set.columns)}`
    const values = set.valuesOf(rows)
    if (returning === undefined) return { text: `${head}${conflict}`, values, needsChecksum, rows: false, read: readCount }
    const read = onConflict === 'ignore' ? readRows : readAllReturned(rows, table)
    return { text: this.#returning(head, conflict, source, returning), values, needsChecksum, rows: true, read }
  }

  #changeMany(metadata: TableMetadata, table: string, key: readonly string[], rows: readonly Row[], mode: 'set' | 'add'): Statement {
    const { types } = metadata
    const isIgnored = ({ isGenerated, isAlwaysIdentity }: ColumnType): boolean => mode === 'set' && (isGenerated || isAlwaysIdentity)
    const { columns, needsChecksum } = this.#writtenColumns(types, table, rows, key, isIgnored)
    const others = nonKeyColumns(key, columns, this.#name)
    if (others.length === 0) return { text: 'select 1 where false', values: [], rows: false, read: () => 0 }
    const added = mode === 'add' ? others : []
    const mayCollide = mayHaveDuplicateKeys(key, rows, types)
    // The order of the rows within one UPDATE is undefined, but a row may take the period that an earlier row gives up.
    const split = others.some((column) => types.get(column)?.constraints.isExclusive)
      ? oneByOne(rows)
      : mayCollide
        ? splitIntoRuns(metadata, rows, { key, changed: others, added, mayInsert: false })
        : { runs: [rows], mergesRows: false }
    const set = this.#toRowSet(types, table, rows, columns, split.runs.length === rows.length)
    const parameters = { ...parametersOf(set, split), needsChecksum: needsChecksum || split.mergesRows }
    const target = this.names.table(table)
    const match = key
      .map((column) => `t.${this.names.column(column)} = ${set.value(column)}${collateClause(this.#columnType(types, table, column))}`)
      .join(' and ')
    const where = `${this.#typeGuard(types, table, set.columns, key)}and ${match}`
    const update = `update ${target} as t set ${this.#assignments(others, added, set.value).join(', ')}`
    if (!mayCollide || set.source === null) {
      const from = set.source === null ? '' : ` from ${set.source}`
      return { text: `${update}${from}${where}`, ...parameters, rows: false, read: readCount }
    }
    const groups = groupsOf({ table: target, key, rows, types, aliasOf: set.aliasOf }, 'found')
    const selectList = mergedSelectList(set, groups, others, added)
    return {
      text: `with s as (select ${selectList}, count(*) as times from ${set.numbered} group by ${groups.groupBy}), changed as (${update} from s${where} returning s.times) select coalesce(sum(times), 0)::bigint as changed from changed`,
      ...parameters,
      rows: true,
      read: (result) => result.rows.reduce((sum, row) => sum + Number(row['changed']), 0),
    }
  }

  #upsertMany(
    metadata: TableMetadata,
    table: string,
    key: readonly string[],
    rows: readonly Row[],
    options: InternalUpsertOptions,
  ): Statement {
    const { types, uniqueKeys } = metadata
    const { add = [], returning } = options
    const { given, columns, needsChecksum } = this.#writtenColumns(
      types,
      table,
      rows,
      key,
      ({ isGenerated }, column) => isGenerated && !add.includes(column),
    )
    const target = this.names.table(table)
    const isPrimary = (column: string): boolean => uniqueKeys.some((each) => each.isPrimary && each.columns.includes(column))
    const settable = changedColumns(key, nonKeyColumns(key, given, this.#name), options, isPrimary).filter((each) => columns.includes(each))
    const changed = settable.filter((column) => add.includes(column) || types.get(column)?.isAlwaysIdentity !== true)
    const added = changed.filter((column) => add.includes(column))
    const changes = this.#assignments(changed, added, (column) => `excluded.${this.names.column(column)}`)
    const indexes = uniqueKeys.filter((each) => isOnColumns(each, key))
    const isKnown = indexes.length > 0
    if (isKnown && indexes.every(({ hasPeriod }) => hasPeriod)) throw this.#periodKeyError(table, key)
    // DO NOTHING does not return the conflicting row, so set a column to its current value instead. Prefer a column that is in no
    // unique key, because updating a key column would block inserts of child rows.
    const onlyReturns = returning !== undefined && changes.length === 0
    const noopColumn = onlyReturns && isKnown ? [...types].find(([, { allowsNoopUpdate }]) => allowsNoopUpdate)?.[0] : undefined
    if (onlyReturns) changes.push(`${quoted(noopColumn ?? key[0] ?? '')} = t.${quoted(noopColumn ?? key[0] ?? '')}`)
    const predicates = predicatesOf(uniqueKeys, key)
    const [predicate] = predicates
    const updatesFirst = isKnown && predicates.length <= 1 && mayRefuseAmounts(types, rows, added)

    const mayCollide = changes.length > 0 && mayHaveDuplicateKeys(key, rows, types)
    let split: Runs = { runs: [rows], mergesRows: false }
    if (mayCollide && mustRunRowByRow(types, predicates, add)) split = oneByOne(rows)
    else if (mayCollide && !onlyReturns) split = splitIntoRuns(metadata, rows, { key, changed, added, mayInsert: true })
    // The results of several statements can be matched to their input rows only if each statement has one row.
    if (split.runs.length > 1 && returning !== undefined) split = oneByOne(rows)
    const set = this.#toRowSet(types, table, rows, columns, split.runs.length === rows.length)
    const mergesDuplicates = mayCollide && set.source !== null

    const needsPositions = returning !== undefined || updatesFirst
    let source = needsPositions ? withPositions(set) : set.source
    if (mergesDuplicates) {
      const input = { table: target, key, rows, types, aliasOf: set.aliasOf }
      const groups = groupsOf(input, 'stored')
      const selectList = mergedSelectList(set, groups, changed, add)
      const from = `from ${set.numbered} group by ${groups.groupBy}${predicate === undefined ? '' : `, ${outsideIndexSql(input, set.columns, predicate)}`}`
      // OFFSET forces the planner to sort the input rows first. Otherwise it could evaluate the outer condition, which records
      // each row's position for RETURNING, before the sort.
      source = needsPositions
        ? `(select ${selectList}, string_agg(nth::text, ',') as places ${from} order by min(nth) offset 0) as s`
        : `(select ${selectList} ${from}) as s`
    }
    const typeGuard = this.#typeGuard(types, table, set.columns, key)
    const head = `insert into ${target} as t (${set.list}) ${ownIds} ${set.select(source)}${typeGuard}`
    const index = `(${this.names.columns(key)})${predicates.length === 0 ? '' : ` where ${predicates.join(' and ')}`}`
    const conflict = `on conflict ${index} do ${changes.length === 0 ? 'nothing' : `update set ${changes.join(', ')}`}`
    const position = split.runs.length > 1 && returning !== undefined ? identityOf(uniqueKeys, key) : '1'
    let text = returning === undefined ? `${head}${conflict}` : this.#returning(head, conflict, source, returning, position)
    if (updatesFirst) {
      const input = { table: target, key, rows, types, aliasOf: set.value }
      const conditions = key.map(
        (column) => `t.${this.names.column(column)} = ${asInColumn(input, column, this.#columnType(types, table, column), 'stored')}`,
      )
      if (predicate !== undefined) conditions.push(bothInIndexSql(input, set.columns, predicate))
      const returned = [
        ...(returning ?? []).map((column) => `t.${this.names.column(column)}`),
        source === null ? position : 's.places::text',
      ]
      text = updateThenUpsertSql(
        `update ${target} as t set ${this.#assignments(changed, added, set.value).join(', ')}${source === null ? '' : ` from ${source}`}${typeGuard}and ${conditions.join(' and ')} returning ${returned.join(', ')} as ${positionsColumn}`,
        this.#returning(`${head}and ${notUpdatedSql(source)} `, conflict, source, returning ?? [], position),
      )
    }
    // A check that was added after the metadata was cached must not be applied to a negative amount either.
    const subtracts = added.some((column) => rows.some((row) => numberOf(row[column]) < 0))
    return {
      text,
      ...parametersOf(set, split),
      needsChecksum: needsChecksum || changed.length < settable.length || split.mergesRows || subtracts,
      rows: needsPositions,
      read:
        returning === undefined
          ? ({ rowCount }) => (mergesDuplicates && (rowCount ?? 0) > 0 ? rows.length : (rowCount ?? 0))
          : readAllReturned(rows, table),
      mapError: (error) => (isKnown ? this.#tableChangedError(table, noopColumn, error) : null),
    }
  }

  /**
   * Returns the columns of the rows (`given`), and those that are written (`columns`). A row that was read can be
   * written back, because the columns that only the server may set are left out. If only the key would remain, no
   * column is left out, and the server reports the mistake.
   */
  #writtenColumns(
    types: TableTypes,
    table: string,
    rows: readonly Row[],
    key: readonly string[],
    isIgnored: (type: ColumnType, column: string) => boolean,
  ): { given: readonly string[]; columns: readonly string[]; needsChecksum: boolean } {
    const given = columnsOf(rows, table, this.#name)
    const remaining = given.filter((column) => !isIgnored(this.#columnType(types, table, column), column) || key.includes(column))
    const columns = remaining.length > key.length ? remaining : given
    return { given, columns, needsChecksum: columns.length < given.length }
  }

  /** Builds the assignments of an UPDATE of table `t`. `sqlFor` returns the SQL for a column's new value or amount. */
  #assignments(changed: readonly string[], added: readonly string[], sqlFor: (column: string) => string): string[] {
    return changed.map((column) => {
      const name = this.names.column(column)
      return added.includes(column) ? `${name} = t.${name} + ${sqlFor(column)}` : `${name} = ${sqlFor(column)}`
    })
  }

  #periodKeyError(table: string, key: readonly string[]): HeadraceError {
    return new HeadraceError(
      'sql-failed',
      `PostgreSQL '${this.#name}' cannot upsert into '${table}' by (${key.join(', ')}), because this key is declared WITHOUT OVERLAPS. Read the row first, and then update or insert it.`,
      { details: { database: this.#name, table } },
    )
  }

  /**
   * Builds an INSERT that returns the given columns and the positions of the input rows. `source` supplies the input
   * rows, and must have their positions in the column `places`. If `source` is null, there is only one input row, and
   * its position is the expression `singleRowPosition`.
   */
  #returning(head: string, conflict: string, source: string | null, columns: readonly string[], singleRowPosition = '1'): string {
    const recordPositions = source === null ? '' : "and set_config('headrace.places', s.places::text, true) <> '' "
    const positions = source === null ? singleRowPosition : "current_setting('headrace.places')"
    return `${head}${recordPositions}${conflict} returning ${[...columns.map((column) => this.names.column(column)), positions].join(', ')} as ${positionsColumn}`
  }

  /**
   * Returns an 'sql-conflict' error if an upsert failed because the table has changed since its metadata was cached,
   * and null otherwise. Applies only to an upsert whose unique key is in the cached metadata. `noopColumn` is the
   * column that the upsert sets to its current value in order to return existing rows.
   */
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
      values: [valuesOf(values, column, types)],
      rows: false,
      read: readCount,
    }
  }

  /**
   * Builds the first condition of a WHERE clause, which makes the statement fail unless the columns still have their
   * cached types. The condition is on a separate line, so that error messages can omit it.
   */
  #typeGuard(types: TableTypes, table: string, columns: readonly string[], key: readonly string[] = []): string {
    // Check the column types with the built-in array overlap operator, because it accepts only identical element types. Other
    // operators would accept an int in place of a bigint, or a date in place of a timestamp. So would the `&&` operator of the
    // intarray extension.
    const same = columns.map(
      (column) => `array[${this.names.column(column)}] ${sameType} null::${this.#columnType(types, table, column).declaredType}[]`,
    )
    // Also check that the key columns still have their cached collations, because strings that were treated as distinct keys may
    // be equal in a new collation. The check is an ORDER BY expression that combines each column with its cached collation. If
    // the two collations differ, the server rejects the statement.
    const sorted = key.flatMap((column) => {
      const { isExact, collation } = this.#columnType(types, table, column)
      return isExact && collation !== null ? [`${this.names.column(column)} || (select '' collate ${collation})`] : []
    })
    const order = sorted.length === 0 ? '' : ` order by ${sorted.join(', ')}`
    return `\n${typesCheck} ${this.names.table(table)} where ${same.join(' and ')}${order}))\n`
  }

  /** `isSingleRow` is true if each execution of the statement gets one row. */
  #toRowSet(
    types: TableTypes,
    table: string,
    rows: readonly Row[],
    columns: readonly string[] = columnsOf(rows, table, this.#name),
    isSingleRow = rows.length === 1,
  ): RowSet {
    const columnTypes = columns.map((column) => this.#columnType(types, table, column))
    const positions = new Map(columns.map((column, index) => [column, index]))
    const indexOf = (column: string): number => positions.get(column) ?? -1
    const aliasOf = (column: string): string => `c${indexOf(column)}`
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
      valuesOf: (run) =>
        columns.map((column) =>
          valuesOf(
            run.map((row) => row[column]),
            column,
            types,
            isSingleRow,
          ),
        ),
      aliasOf,
      value,
      select: (source) => `select ${columns.map(value).join(', ')}${source === null ? '' : ` from ${source}`}`,
    }
  }

  /** Builds the SQL that compares a column with parameter $1, which is either a single value or an array. */
  #isOneOf(types: TableTypes, table: string, column: string, values: readonly SqlValue[]): string {
    const columnType = this.#columnType(types, table, column)
    const { type, viaText } = columnType
    const collate = collateClause(columnType)
    if (values.length === 1) return `= $1::${type}${collate}`
    return viaText ? `in (select unnest($1::text[])::${type}${collate})` : `= any($1::${type}[]${collate})`
  }

  /** Returns the placeholder, with its cast, for an array parameter that holds one column of all input rows. */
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
  /** The quoted column names, separated by commas. */
  readonly list: string
  /** The FROM item that expands the input rows. Null if there is only one row, whose values are passed as plain parameters. */
  readonly source: string | null
  readonly numbered: string
  /** Returns the parameters for one execution of the statement. */
  valuesOf(run: readonly Row[]): readonly (string | null)[]
  aliasOf(column: string): string
  /** Returns the SQL expression for a column of the input rows, with the type that the column has in the table. */
  value(column: string): string
  /** Builds a SELECT of all input columns from `source`. */
  select(source: string | null): string
}

/** Returns a FROM item with the input rows and their positions, or null if there is only one row. */
const withPositions = ({ source, numbered }: RowSet): string | null =>
  source === null ? null : `(select *, nth as places from ${numbered}) as s`

/**
 * Builds the select list that merges the input rows into one row per key. A column in `summed` gets the sum of its
 * values. Any other column in `changed` gets its last value. The remaining columns get their first value.
 */
function mergedSelectList(set: RowSet, { keys }: KeyGroups, changed: readonly string[], summed: readonly string[]): string {
  const selectList = set.columns.map((column) => {
    const alias = set.aliasOf(column)
    const key = keys.get(column)
    if (key !== undefined) return key
    // The sum is null if any value is null, just as if the rows were applied one by one.
    if (summed.includes(column)) return `case when bool_or(${alias} is null) then null else sum(${alias}) end as ${alias}`
    return `(array_agg(${alias} order by nth${changed.includes(column) ? ' desc' : ''}))[1] as ${alias}`
  })
  return selectList.join(', ')
}

/** Encodes the values of one column as a parameter: an array for several rows, or a plain value for a single row. */
function valuesOf(
  values: readonly (SqlValue | undefined)[],
  column: string,
  types: TableTypes,
  isSingle = values.length === 1,
): string | null {
  // Any other column would round the microseconds when it stores them, and a search for the same date would then find nothing.
  const keepsMicroseconds = types.get(column)?.keepsMicroseconds === true
  return isSingle ? asText(values[0], column, keepsMicroseconds) : arrayOf(values, column, keepsMicroseconds)
}

/** Returns true if the call sends a date without its microseconds, because of the cached precision of a timestamp column. */
function dropsMicroseconds(call: TableCall, types: TableTypes): boolean {
  const isCoarse = (column: string): boolean =>
    types.get(column)?.keepsMicroseconds === false && types.get(column)?.type.startsWith('timestamp') === true
  const isPrecise = (value: SqlValue | undefined): boolean => isDate(value) && microsecondsOf(value) > 0
  if ('values' in call) return isCoarse(call.column) && call.values.some(isPrecise)
  return Object.keys(call.rows[0] ?? {}).some((column) => isCoarse(column) && call.rows.some((row) => isPrecise(row[column])))
}

/** Returns the parameter lists with which a statement runs, one for each run of rows. */
function parametersOf(set: RowSet, { runs }: Runs): Pick<Statement, 'values' | 'earlierValues'> {
  const lists = runs.map(set.valuesOf)
  const values = lists.pop() ?? []
  return lists.length === 0 ? { values } : { values, earlierValues: lists }
}

/** Lets rows bring their own ids, such as reserved ones, even if the column is `generated always as identity`. */
const ownIds = 'overriding system value'

/**
 * Builds the ORDER BY, LIMIT and locking clauses of a SELECT. Rows are locked in key order, so that two transactions do
 * not deadlock. A query with a limit is not sorted, because it would have to sort all matching rows first.
 */
function selectSuffix(by: string, { lock, keepsKeys, limit }: InternalSelectOptions): string {
  const locking = lock !== true ? '' : keepsKeys === true ? ' for no key update' : ' for update'
  if (limit !== undefined) return ` limit ${Math.trunc(limit)}${locking}`
  return locking === '' ? '' : ` order by ${by}${locking}`
}
