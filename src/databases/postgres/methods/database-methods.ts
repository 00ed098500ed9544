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
 * A call's *shape* is everything but its values that decides the text of its statement. The text is built once for each shape
 * and version of the table's metadata.
 *
 * RETURNING cannot refer to the input row that produced a result row. However, the server reads, writes and returns one
 * input row before it reads the next. So the WHERE condition stores each input row's position in a transaction-local
 * setting, and RETURNING reads that setting.
 */
import type { Row, SqlValue, InternalSelectOptions } from '../../contract.ts'
import { isRead, type InternalInsertOptions, type SqlCall, type TableCall } from '../../sql/method-call.ts'
import { columnsOf, nonKeyColumns, IdentifierQuoter } from '../../sql/validate-sql-input.ts'
import {
  type ColumnType,
  definitionChecksum,
  primaryKeyChecksum,
  type TableMetadata,
  type TableTypes,
} from '../catalog/table-metadata-cache.ts'
import { selectWithoutSkipping } from './concurrent-rows.ts'
import { oneByOne, splitIntoRuns } from './repeated-keys.ts'
import { inColumnCollation, groupsOf, mayHaveDuplicateKeys, collateClause } from './duplicate-keys.ts'
import { withMoneyAsText } from './money.ts'
import { rawStatement } from './raw-sql.ts'
import { definitionChanged } from '../../../connections/postgres/errors.ts'
import { withinSizeLimits } from '../../../connections/postgres/size-limits.ts'
import { nameLiteral } from '../../../connections/postgres/schema.ts'
import { readAllReturned, readCount, readRows, type Statement } from './statement.ts'
import {
  hasMicroseconds,
  isCoarseTimestamp,
  mergedSelectList,
  ownIds,
  parametersOf,
  type RowSet,
  StatementParts,
  timesIn,
  valuesOf,
  withPositions,
} from './statement-parts.ts'
import { selectionsStatement } from './selections.ts'
import { columnsIn } from '../../sql/selection-clauses.ts'
import { Upserts } from './upserts.ts'

/** The limit applies to each table. */
const shapesMax = 200

export class DatabaseMethods {
  readonly names: IdentifierQuoter
  readonly #name: string
  readonly #parts: StatementParts
  readonly #upserts: Upserts
  readonly #built = new WeakMap<TableTypes, Map<string, unknown>>()

  constructor(name: string) {
    this.#name = name
    this.names = new IdentifierQuoter(name, { quote: '"', lengthMax: 63, lengthUnit: 'bytes' })
    this.#parts = new StatementParts(name, this.names)
    this.#upserts = new Upserts(name, this.names, this.#parts)
  }

  sql(call: SqlCall): Statement {
    return withinSizeLimits(this.#name, () => rawStatement(call, this.#name))
  }

  statement(call: TableCall, metadata: TableMetadata): Statement {
    const statement = withinSizeLimits(this.#name, () => this.#unverified(withMoneyAsText(call, metadata), metadata))
    const needsChecksum = statement.needsChecksum === true || dropsMicroseconds(call, metadata.types)
    // A view that has replaced the table may ignore the lock.
    const needsTable = isLockingRead(call) && !metadata.isView
    if (!needsChecksum && !needsTable && statement.needsPrimaryKey !== true) return statement
    const text = this.#once(metadata.types, `${needsChecksum} ${needsTable} ${statement.text}`, () =>
      this.#withCheck(statement.text, call.table, metadata, needsChecksum, needsTable),
    )
    return { ...statement, text }
  }

  #withCheck(text: string, table: string, metadata: TableMetadata, needsChecksum: boolean, needsTable: boolean): string {
    const hasDomains = needsChecksum && [...metadata.types.values()].some(({ domainModifier }) => domainModifier !== null)
    const oid = `${nameLiteral(this.names.table(table))}::regclass`
    const [checksum, cached] = needsChecksum
      ? [definitionChecksum(oid, hasDomains, metadata.hasChildren), metadata.checksum]
      : needsTable
        ? [`select relkind = 'v' from pg_class where oid = ${oid}`, 'false']
        : [primaryKeyChecksum(oid), metadata.primaryKeyChecksum]
    const isCurrent = `(1 = (select (case when (${checksum}) = ${cached} then '1' else '${definitionChanged}' end)::int))`
    return text.replace(/^where \(true or .*$/m, (typeGuard) => `${typeGuard} and ${isCurrent}`)
  }

  #once<T>(types: TableTypes, shape: string, build: () => T): T {
    let built = this.#built.get(types)
    if (built === undefined || built.size >= shapesMax) {
      built = new Map()
      this.#built.set(types, built)
    }
    return built.getOrInsertComputed(shape, build) as T
  }

  #unverified(call: TableCall, metadata: TableMetadata): Statement {
    const { types } = metadata
    const { table } = call
    switch (call.method) {
      case 'selectIn':
        return this.#selectIn(types, table, call.column, call.values, call.options)
      case 'selectKeys':
        return this.#selectKeys(types, table, call.rows, call.options)
      case 'selectEach':
        return selectionsStatement(call, metadata, this.names, this.#parts)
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
        return this.#upserts.statement(metadata, table, call.key, call.rows, call.options)
    }
  }

  #selectIn(types: TableTypes, table: string, column: string, values: readonly SqlValue[], options: InternalSelectOptions): Statement {
    const text = this.#once(types, JSON.stringify(['selectIn', table, column, values.length === 1, options]), () => {
      const wanted = options.columns === undefined ? '*' : this.names.columns(options.columns)
      const by = this.names.column(column)
      const clauses = `${this.#parts.typeGuard(types, table, [column])}and ${by} ${this.#isOneOf(types, table, column, values)}${selectSuffix(by, options)}`
      return this.#withoutSkipping(table, clauses, options) ?? `select ${wanted} from ${this.names.table(table)}${clauses}`
    })
    return { text, values: [valuesOf(values, column, types)], rows: true, read: readRows }
  }

  #selectKeys(types: TableTypes, table: string, keys: readonly Row[], options: InternalSelectOptions): Statement {
    const shape = JSON.stringify(['selectKeys', table, columnsOf(keys, table, this.#name), keys.length === 1, options])
    const { set, text } = this.#once(types, shape, () => {
      const { columns, lock } = options
      const { set, by, where } = this.#keyCondition(types, table, keys)
      const wanted = columns === undefined ? 't.*' : columns.map((column) => `t.${this.names.column(column)}`).join(', ')
      const clauses = `${where}${selectSuffix(by, options)}${lock === true ? ' of t' : ''}`
      return {
        set,
        text: this.#withoutSkipping(table, clauses, options) ?? `select ${wanted} from ${this.names.table(table)} as t${clauses}`,
      }
    })
    return { text, values: set.valuesOf(keys), rows: true, read: readRows }
  }

  #withoutSkipping(table: string, clauses: string, { lock, rowKey, columns, isPrefetch }: InternalSelectOptions): string | null {
    if (lock !== true || rowKey === undefined || isPrefetch === true) return null
    const key = rowKey.map((column) => this.names.column(column))
    return selectWithoutSkipping(this.names.table(table), key, clauses, columns === undefined)
  }

  #deleteKeys(types: TableTypes, table: string, keys: readonly Row[]): Statement {
    const { set, where } = this.#keyCondition(types, table, keys)
    return { text: `delete from ${this.names.table(table)} as t${where}`, values: set.valuesOf(keys), rows: false, read: readCount }
  }

  /** Matches the rows of the table `t` that have one of the keys. `by` is the list of key columns. */
  #keyCondition(types: TableTypes, table: string, keys: readonly Row[]): { set: RowSet; by: string; where: string } {
    const set = this.#parts.toRowSet(types, table, keys)
    const by = set.columns.map((column) => `t.${this.names.column(column)}`)
    // Compare in the column's collation. Otherwise the planner may deduplicate the keys in the parameter's collation and then
    // join them to the table. A row would then be returned once for each spelling of its key.
    const value = (column: string): string =>
      inColumnCollation(set.value(column), this.names.table(table), column, this.#parts.columnType(types, table, column))
    const match = set.columns.map((column, index) => `${by[index]} = ${value(column)}`).join(' and ')
    const condition = set.source === null ? match : `exists (select 1 from ${set.source} where ${match})`
    return { set, by: by.join(', '), where: `${this.#parts.typeGuard(types, table, set.columns, set.columns)}and ${condition}` }
  }

  #insertMany(types: TableTypes, table: string, rows: readonly Row[], { onConflict, returning }: InternalInsertOptions): Statement {
    const { columns, needsChecksum } = this.#parts.writtenColumns(types, table, rows, [], ({ isGenerated }) => isGenerated)
    const times = timesIn(rows[0], columns).map((time) => time?.default)
    const { set, text } = this.#once(
      types,
      JSON.stringify(['insert', table, columns, times, rows.length === 1, onConflict, returning]),
      () => {
        const set = this.#parts.toRowSet(types, table, rows, columns)
        const conflict = onConflict === 'ignore' ? 'on conflict do nothing' : ''
        const source = returning === undefined ? set.source : withPositions(set)
        const head = `insert into ${this.names.table(table)} (${set.list}) ${ownIds} ${set.select(source)}${this.#parts.typeGuard(types, table, set.columns)}`
        return { set, text: returning === undefined ? `${head}${conflict}` : this.#parts.returning(head, conflict, source, returning) }
      },
    )
    const read = returning === undefined ? readCount : onConflict === 'ignore' ? readRows : readAllReturned(rows, table)
    return { text, values: set.valuesOf(rows), needsChecksum, rows: returning !== undefined, read }
  }

  #changeMany(metadata: TableMetadata, table: string, key: readonly string[], rows: readonly Row[], mode: 'set' | 'add'): Statement {
    const { types } = metadata
    const isIgnored = ({ isGenerated, isAlwaysIdentity }: ColumnType): boolean => mode === 'set' && (isGenerated || isAlwaysIdentity)
    const { columns, needsChecksum } = this.#parts.writtenColumns(types, table, rows, key, isIgnored)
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
    const isSingleRow = split.runs.length === rows.length
    const { set, target, update, where, text } = this.#once(types, JSON.stringify([mode, table, columns, key, isSingleRow]), () => {
      const set = this.#parts.toRowSet(types, table, rows, columns, isSingleRow)
      const target = this.names.table(table)
      const match = key
        .map(
          (column) => `t.${this.names.column(column)} = ${set.value(column)}${collateClause(this.#parts.columnType(types, table, column))}`,
        )
        .join(' and ')
      const where = `${this.#parts.typeGuard(types, table, set.columns, key)}and ${match}`
      const update = `update ${target} as t set ${this.#parts.assignments(others, added, set.value).join(', ')}`
      return { set, target, update, where, text: `${update}${set.source === null ? '' : ` from ${set.source}`}${where}` }
    })
    const parameters = { ...parametersOf(set, split), needsChecksum: needsChecksum || split.mergesRows }
    if (!mayCollide || set.source === null) return { text, ...parameters, rows: false, read: readCount }
    const groups = groupsOf({ table: target, key, rows, types, aliasOf: set.aliasOf }, 'found')
    const selectList = mergedSelectList(set, groups, others, added)
    return {
      text: `with s as (select ${selectList}, count(*) as times from ${set.numbered} group by ${groups.groupBy}), changed as (${update} from s${where} returning s.times) select coalesce(sum(times), 0)::bigint as changed from changed`,
      ...parameters,
      rows: true,
      read: (result) => result.rows.reduce((sum, row) => sum + Number(row['changed']), 0),
    }
  }

  #deleteIn(types: TableTypes, table: string, column: string, values: readonly SqlValue[]): Statement {
    return {
      text: `delete from ${this.names.table(table)}${this.#parts.typeGuard(types, table, [column])}and ${this.names.column(column)} ${this.#isOneOf(types, table, column, values)}`,
      values: [valuesOf(values, column, types)],
      rows: false,
      read: readCount,
    }
  }

  /** Compares a column with $1, which is either a single value or an array. */
  #isOneOf(types: TableTypes, table: string, column: string, values: readonly SqlValue[]): string {
    const columnType = this.#parts.columnType(types, table, column)
    const { type, viaText } = columnType
    const collate = collateClause(columnType)
    if (values.length === 1) return `= $1::${type}${collate}`
    return viaText ? `in (select unnest($1::text[])::${type}${collate})` : `= any($1::${type}[]${collate})`
  }
}

/** Returns true if the call sends a date without its microseconds, because of a timestamp column's cached precision. */
function dropsMicroseconds(call: TableCall, types: TableTypes): boolean {
  if (call.method === 'selectEach') return false
  if ('values' in call) return isCoarseTimestamp(types.get(call.column)) && call.values.some(hasMicroseconds)
  return columnsOfCall(call).some((column) => isCoarseTimestamp(types.get(column)) && call.rows.some((row) => hasMicroseconds(row[column])))
}

export const columnsOfCall = (call: TableCall): string[] =>
  'rows' in call ? Object.keys(call.rows[0] ?? {}) : 'column' in call ? [call.column] : columnsIn(call.selections[0])

export const isLockingRead = (call: TableCall): boolean => isRead(call) && call.options.lock === true

/**
 * Rows are locked in key order, so that two transactions do not deadlock. A query with a limit is not sorted, because
 * it would have to sort all matching rows first.
 */
function selectSuffix(by: string, { lock, keepsKeys, limit }: InternalSelectOptions): string {
  const locking = lock !== true ? '' : keepsKeys === true ? ' for no key update' : ' for update'
  if (limit !== undefined) return ` limit ${Math.trunc(limit)}${locking}`
  return locking === '' ? '' : ` order by ${by}${locking}`
}
