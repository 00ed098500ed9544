/**
 * Builds the statement of `upsertMany`, which is an INSERT with an ON CONFLICT clause. Repeated keys, partial indexes and
 * checked amounts change its form. See `repeated-keys.ts`, `partial-indexes.ts` and `checked-amounts.ts`.
 */
import type { Row } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage, textFieldOf } from '../../../std/errors/thrown-values.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'
import type { InternalUpsertOptions } from '../../sql/method-call.ts'
import { positionsColumn } from '../../sql/returning.ts'
import { changedColumns, nonKeyColumns, type IdentifierQuoter } from '../../sql/validate-sql-input.ts'
import type { TableMetadata } from '../catalog/table-metadata-cache.ts'
import { conflictConditions, mayRefuseAmounts, notUpdatedSql, updateThenUpsertSql } from './checked-amounts.ts'
import { numberOf, oneByOne, type Runs, splitIntoRuns } from './repeated-keys.ts'
import { bothInIndexSql, outsideIndexSql, identityOf, isOnColumns, mustRunRowByRow, predicatesOf } from './partial-indexes.ts'
import { groupsOf, mayHaveDuplicateKeys } from './duplicate-keys.ts'
import { readAllReturned, type Statement } from './statement.ts'
import { mergedSelectList, ownIds, parametersOf, type StatementParts, withPositions } from './statement-parts.ts'

const noSuchColumn = '42703'
/** The SQLSTATE code for an ON CONFLICT clause that matches no unique index. */
const noSuchKey = '42P10'

export class Upserts {
  readonly #name: string
  readonly #names: IdentifierQuoter
  readonly #parts: StatementParts

  constructor(name: string, names: IdentifierQuoter, parts: StatementParts) {
    this.#name = name
    this.#names = names
    this.#parts = parts
  }

  statement(
    metadata: TableMetadata,
    table: string,
    key: readonly string[],
    rows: readonly Row[],
    options: InternalUpsertOptions,
  ): Statement {
    const { types, uniqueKeys } = metadata
    const { add = [], returning, locksRows = false } = options
    const { given, columns, needsChecksum } = this.#parts.writtenColumns(
      types,
      table,
      rows,
      key,
      ({ isGenerated }, column) => isGenerated && !add.includes(column),
    )
    const target = this.#names.table(table)
    const isPrimary = (column: string): boolean => uniqueKeys.some((each) => each.isPrimary && each.columns.includes(column))
    const others = nonKeyColumns(key, given, this.#name)
    const settable = changedColumns(key, others, options, isPrimary).filter((each) => columns.includes(each))
    const changed = settable.filter((column) => add.includes(column) || types.get(column)?.isAlwaysIdentity !== true)
    const added = changed.filter((column) => add.includes(column))
    const changes = this.#parts.assignments(changed, added, (column) => `excluded.${this.#names.column(column)}`)
    const indexes = uniqueKeys.filter((each) => isOnColumns(each, key))
    const isKnown = indexes.length > 0
    if (isKnown && indexes.every(({ hasPeriod }) => hasPeriod)) throw this.#periodKeyError(table, key)
    // DO NOTHING does not return the conflicting row, so set a column to its current value instead. Prefer a column that is in no
    // unique key, because updating a key column would block inserts of child rows.
    const onlyReturns = returning !== undefined && changes.length === 0
    const noopColumn =
      (onlyReturns || (locksRows && changes.length === 0)) && isKnown
        ? [...types].find(([, { allowsNoopUpdate }]) => allowsNoopUpdate)?.[0]
        : undefined
    if (onlyReturns) {
      const column = quoteIdentifier(noopColumn ?? key[0] ?? '')
      changes.push(`${column} = t.${column}`)
    }
    const predicates = predicatesOf(uniqueKeys, key)
    const [predicate] = predicates
    const updatesFirst = isKnown && predicates.length <= 1 && mayRefuseAmounts(types, rows, added)

    const mayCollide = changes.length > 0 && mayHaveDuplicateKeys(key, rows, types)
    // A row may take a unique value that another row gives up, so the order of different keys matters too.
    const needsOrder = changed.some((column) => types.get(column)?.constraints.mayConflict)
    let split: Runs = { runs: [rows], mergesRows: false }
    if ((updatesFirst && needsOrder) || (mayCollide && mustRunRowByRow(types, predicates, add))) split = oneByOne(rows)
    else if (mayCollide && !onlyReturns) split = splitIntoRuns(metadata, rows, { key, changed, added, mayInsert: true })
    // The results of several statements can be matched to their input rows only if each statement has one row.
    if (split.runs.length > 1 && returning !== undefined) split = oneByOne(rows)
    const set = this.#parts.toRowSet(types, table, rows, columns, split.runs.length === rows.length)
    const mergesDuplicates = mayCollide && set.source !== null

    const needsPositions = returning !== undefined || updatesFirst
    let source = needsPositions ? withPositions(set) : set.source
    if (mergesDuplicates) {
      const input = { table: target, key, rows, types, aliasOf: set.aliasOf }
      const groups = groupsOf(input, 'stored')
      const selectList = mergedSelectList(set, groups, changed, add)
      const from = `from ${set.numbered} group by ${groups.groupBy}${predicate === undefined ? '' : `, ${outsideIndexSql(input, set.columns, predicate)}`}`
      // OFFSET forces the sort to come first. Otherwise the planner could evaluate the outer condition, which records
      // each row's position for RETURNING, before it.
      source = needsPositions
        ? `(select ${selectList}, string_agg(nth::text, ',') as places ${from} order by min(nth) offset 0) as s`
        : `(select ${selectList} ${from} order by min(nth)) as s`
    }
    const typeGuard = this.#parts.typeGuard(types, table, set.columns, key)
    const head = `insert into ${target} as t (${set.list}) ${ownIds} ${set.select(source)}${typeGuard}`
    const index = `(${this.#names.columns(key)})${predicates.length === 0 ? '' : ` where ${predicates.join(' and ')}`}`
    // DO NOTHING does not lock the stored row. DO UPDATE locks it before it evaluates its condition.
    const unchanged = locksRows ? `update set ${quoteIdentifier(noopColumn ?? key[0] ?? '')} = default where false` : 'nothing'
    const conflict = `on conflict ${index} do ${changes.length === 0 ? unchanged : `update set ${changes.join(', ')}`}`
    const position = split.runs.length > 1 && returning !== undefined ? identityOf(uniqueKeys, key) : '1'
    let text = returning === undefined ? `${head}${conflict}` : this.#parts.returning(head, conflict, source, returning, position)
    if (updatesFirst) {
      const input = { table: target, key, rows, types, aliasOf: set.value }
      const conditions = conflictConditions(input)
      if (predicate !== undefined) conditions.push(bothInIndexSql(input, set.columns, predicate))
      const returned = [
        ...(returning ?? []).map((column) => `t.${this.#names.column(column)}`),
        source === null ? position : 's.places::text',
      ]
      text = updateThenUpsertSql(
        `update ${target} as t set ${this.#parts.assignments(changed, added, set.value).join(', ')}${source === null ? '' : ` from ${source}`}${typeGuard}and ${conditions.join(' and ')} returning ${returned.join(', ')} as ${positionsColumn}`,
        this.#parts.returning(`${head}and ${notUpdatedSql(source)} `, conflict, source, returning ?? [], position),
      )
    }
    // A check that was added after the metadata was cached must not be applied to a negative amount either.
    const subtracts = added.some((column) => rows.some((row) => numberOf(row[column]) < 0))
    return {
      text,
      ...parametersOf(set, split),
      needsChecksum: needsChecksum || changed.length < settable.length || split.mergesRows || subtracts,
      needsPrimaryKey: changedColumns(key, others, options, () => false).some((column) => !add.includes(column)),
      rows: needsPositions,
      read:
        returning === undefined
          ? ({ rowCount }) => (mergesDuplicates && (rowCount ?? 0) > 0 ? rows.length : (rowCount ?? 0))
          : readAllReturned(rows, table),
      mapError: (error) => (isKnown ? this.#tableChangedError(table, noopColumn, error) : null),
    }
  }

  #periodKeyError(table: string, key: readonly string[]): HeadraceError {
    return new HeadraceError(
      'sql-failed',
      `PostgreSQL '${this.#name}' cannot upsert into '${table}' by (${key.join(', ')}), because this key is declared WITHOUT OVERLAPS. Read the row first, and then update or insert it.`,
      { details: { database: this.#name, table } },
    )
  }

  /**
   * Returns 'sql-conflict' if an upsert on a cached unique key failed because the table has changed. `noopColumn` is
   * the column that the upsert sets to its current value in order to return existing rows.
   */
  #tableChangedError(table: string, noopColumn: string | undefined, error: unknown): HeadraceError | null {
    if (!HeadraceError.is(error)) return null
    const state = error.details?.['sqlState']
    const isNamed = (name: string): boolean => errorMessage(error.cause).includes(name)
    const lacksNoopColumn = noopColumn !== undefined && state === noSuchColumn && [`t.${noopColumn}`, `"${noopColumn}"`].some(isNamed)
    // A publication that forbids updates gives the same code.
    const lacksKey = state === noSuchKey && textFieldOf(error.cause, 'routine') !== 'CheckCmdReplicaIdentity'
    if (!lacksKey && !lacksNoopColumn) return null
    return new HeadraceError('sql-conflict', `The table '${table}' of PostgreSQL '${this.#name}' was changed. Try again.`, {
      details: { database: this.#name, table },
      cause: error,
    })
  }
}
