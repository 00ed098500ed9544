/**
 * Decides which input rows of one call may share a statement. A statement merges the rows that have the same key, so
 * the server never sees the values in between. That is correct only if the server would have accepted each of these
 * values, or refuses the final value too. For example, a check `cents >= 0` allows merging -5 and -3, but not -50 and
 * +80. Amounts that the column would round are never merged, because each sum must be rounded.
 *
 * In all other cases, the rows are split into consecutive runs. Each run is one statement, and all statements are sent
 * in one message.
 */
import type { Row } from '../../contract.ts'
import { unknown } from '../../table-contract.ts'
import { satisfies } from '../catalog/column-constraints.ts'
import type { ColumnType, TableMetadata, TableTypes } from '../catalog/table-metadata-cache.ts'

/** Describes what a call does to an existing row. */
export interface RowChange {
  readonly key: readonly string[]
  /** The columns that the call changes, including those in `added`. */
  readonly changed: readonly string[]
  readonly added: readonly string[]
  /** True for an upsert, in which the first amount of a key may become the value of a new row. */
  readonly mayInsert: boolean
}

export interface Runs {
  readonly runs: readonly (readonly Row[])[]
  /** True if a run may have two rows with the same key. The split then relies on the table's cached constraints. */
  readonly mergesRows: boolean
}

/** The rows of the current run that may have the same key. */
interface Group {
  last: Row
  /** For each added column, the sign of the group's amounts so far. Zero if all amounts were zero. */
  readonly directions: number[]
}

export const oneByOne = (rows: readonly Row[]): Runs => ({ runs: rows.map((row) => [row]), mergesRows: false })

export function splitIntoRuns({ types, seesEveryUpdate }: TableMetadata, rows: readonly Row[], change: RowChange): Runs {
  const { changed, added } = change
  const typeOf = (column: string): ColumnType => types.get(column) as ColumnType
  const summed = changed.filter((column) => added.includes(column))
  const replaced = changed.filter((column) => !added.includes(column))

  const mayReplace = (column: string, { last }: Group, row: Row): boolean =>
    last[column] === row[column] || isCertainlyAccepted(typeOf(column), last[column])
  const maySum = (column: string, direction: number, { last }: Group, row: Row): boolean => {
    const { constraints, scale, type } = typeOf(column)
    const { bounds, hasOtherChecks, isRelated } = constraints
    if (hasOtherChecks || isRelated) return false
    if (scale !== null && !(fitsScale(last[column], scale) && fitsScale(row[column], scale))) return false
    // The range of a smallint is narrow enough to act as a check. Wider types merge amounts of both signs, which keeps transfers fast.
    if (bounds.length === 0 && type !== 'smallint') return true
    const [before, amount] = [numberOf(last[column]), numberOf(row[column])]
    if (!(direction * amount >= 0)) return false
    // Sums that move in one direction can leave the bounds, but cannot return. The exception is a new row, which may start outside.
    return bounds.every((bound) => {
      if (typeof bound.limit === 'string' && changed.includes(bound.limit)) return false
      const movesAway = bound.isLower ? before < 0 : before > 0
      return !change.mayInsert || movesAway || satisfies(before, bound)
    })
  }
  const mayMerge = (group: Group, row: Row): boolean =>
    !seesEveryUpdate &&
    replaced.every((column) => mayReplace(column, group, row)) &&
    summed.every((column, index) => maySum(column, group.directions[index] as number, group, row))

  const ids = coarseIdsOf(types, change.key, rows)
  const groups = new Map<string, Group>()
  let run: Row[] = []
  const runs = [run]
  let mergesRows = false
  for (const [position, row] of rows.entries()) {
    const id = ids[position] as string
    let group = groups.get(id)
    if (group !== undefined && mayMerge(group, row)) mergesRows = true
    else {
      if (group !== undefined) {
        groups.clear()
        run = []
        runs.push(run)
      }
      group = { last: row, directions: summed.map(() => 0) }
      groups.set(id, group)
    }
    group.last = row
    for (const [index, column] of summed.entries())
      if (group.directions[index] === 0) group.directions[index] = Math.sign(numberOf(row[column]))
    run.push(row)
  }
  return { runs, mergesRows }
}

/** Returns the value as a number, or NaN if it is not a number. NaN satisfies no bound. */
export const numberOf = (value: Row[string] | undefined): number => (typeof value === 'object' ? Number.NaN : Number(value))

const decimalNumber = /^[+-]?\d*(?:\.(\d*))?(?:e([+-]?\d+))?$/i

/** Returns true if the amount is certain to have at most `scale` decimal places. */
function fitsScale(amount: Row[string] | undefined, scale: number): boolean {
  const match = decimalNumber.exec(String(amount))
  if (match === null) return false
  const [, fraction = '', exponent = 0] = match
  let places = fraction.length
  while (fraction[places - 1] === '0') places--
  return places - Number(exponent) <= scale
}

function isCertainlyAccepted({ constraints, isNotNull, hasSizeLimit, valueType }: ColumnType, value: Row[string] | undefined): boolean {
  if (constraints.hasOtherChecks || constraints.isRelated || value === undefined) return false
  if (value === null) return !isNotNull
  if (hasSizeLimit && valueType.store(value) === unknown) return false
  return constraints.bounds.every((bound) => satisfies(numberOf(value), bound))
}

/**
 * Rows with the same key get the same id. Rows with different keys may also share an id, because a key column is
 * ignored if only the server can compare one of its values.
 */
function coarseIdsOf(types: TableTypes, key: readonly string[], rows: readonly Row[]): string[] {
  let ids = rows.map(() => '')
  for (const column of key) {
    const { store, fold } = (types.get(column) as ColumnType).valueType
    const parts = rows.map((row) => {
      const value = row[column] ?? null
      if (value === null) return ''
      const stored = store(value)
      return stored === unknown ? null : fold(stored)
    })
    if (!parts.includes(null)) ids = ids.map((id, position) => `${id}\0${parts[position]}`)
  }
  return ids
}
