/**
 * Runs the updates of `updateMany` and `addMany`, in as few steps as the table allows. A step is one UPDATE, which
 * groups the input rows of each key (`updates.ts`), so the server sees only the last version of each row in the step.
 *
 * - If nothing depends on the versions in between, all rows are one step.
 * - If constraints only set bounds on a column, the server must also see the column's lowest and highest value. Amounts
 *   of one sign therefore remain one step.
 * - Any other constraint, an update trigger and system versioning must see every version. So must a column that rounds
 *   an amount.
 */
import { matchedRows, rowsOf } from '../../../connections/mysql/results.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row } from '../../contract.ts'
import type { TableMetadata } from '../catalog/table-metadata-cache.ts'
import { areDistinct, exceedsScale } from './columns.ts'
import { lockExisting } from './existing-rows.ts'
import type { StatementSender } from './statement-sender.ts'
import { type Change, changeShape, changeStatements, type Literals } from './updates.ts'
import { scaleMax } from './values.ts'

/** All statements of a round trip share one timeout. */
const stepsPerCallMax = 100

/** Returns the number of matches. A table row that two input rows match counts twice. */
export async function update(sender: StatementSender, table: TableMetadata, change: Change, rows: readonly Literals[]): Promise<number> {
  let found = 0
  for (const chunk of sender.chunks(rows)) {
    const steps = await stepsOf(sender, table, change, chunk)
    for (let at = 0; at < steps.length; at += stepsPerCallMax) {
      const statements = steps.slice(at, at + stepsPerCallMax).map((step) => changeStatements(change, step))
      const results = await sender.send(table, statements.flat(), changeShape(change))
      for (const { length } of statements) {
        const [updated, counted] = results.splice(0, length)
        found += countMatches(sender, table, matchedRows(updated), rowsOf(counted)[0])
      }
    }
  }
  return found
}

/** A changed column that has bounds. `index` is its place in a row. */
interface BoundedColumn {
  readonly index: number
  readonly isAdded: boolean
}

async function stepsOf(sender: StatementSender, table: TableMetadata, change: Change, rows: Literals[]): Promise<Literals[][]> {
  if (rows.length < 2) return [rows]
  const bounded = boundedColumnsOf(table, change, rows)
  if (bounded?.length === 0) return [rows]
  const { key, target } = change
  const keys = rows.map((row) => row.slice(0, key.length))
  const spellings = [...new Map(keys.map((each) => [each.join(), each])).values()]
  const firstKeys = areDistinct(key, spellings) ? keys : await lockExisting(sender, { table, target }, key, keys)
  const ids = keys.map((each, index) => (firstKeys[index] ?? each).join())
  return bounded === null ? splitAtRepeats(rows, ids) : splitAtExtremes(rows, ids, bounded)
}

/** Returns the columns whose lowest and highest values the server must see, or null if it must see every version. */
function boundedColumnsOf(table: TableMetadata, { key, changed }: Change, rows: readonly Literals[]): BoundedColumn[] | null {
  if (table.observesUpdates === true) return null
  const names = changed.map(({ column }) => column.name.toLowerCase())
  const bounded: BoundedColumn[] = []
  for (const [nth, { column, isAdded }] of changed.entries()) {
    const index = key.length + nth
    const name = names[nth] as string
    if (!column.isNullable && rows.some((row) => row[index] === 'null')) return null
    if (isAdded && column.kind === 'exact' && rows.some((row) => exceedsScale(column, row[index] as string))) return null
    const constraints = table.constraints.filter(({ columns }) => columns.includes(name))
    if (constraints.some(({ columns, isRange }) => !isRange || columns.some((other) => other !== name && names.includes(other))))
      return null
    // The checks behind a view, and triggers that the account cannot see, are assumed to set bounds on amounts.
    if (constraints.length === 0 && !(isAdded && (table.observesUpdates === 'unknown' || table.definition === null))) continue
    if (!rows.every((row) => /^-?\d/.test(row[index] as string))) return null
    const negatives = rows.filter((row) => row[index]?.startsWith('-')).length
    if (!isAdded || (negatives > 0 && negatives < rows.length)) bounded.push({ index, isAdded })
  }
  return bounded
}

/** Starts a new step at each row whose key is already in the current step. */
function splitAtRepeats(rows: readonly Literals[], ids: readonly string[]): Literals[][] {
  const steps: Literals[][] = []
  const seen = new Set<string>()
  for (const [at, id] of ids.entries()) {
    if (at === 0 || seen.has(id)) {
      steps.push([])
      seen.clear()
    }
    seen.add(id)
    steps.at(-1)?.push(rows[at] as Literals)
  }
  return steps
}

/** Ends a step for a key after each row at which a bounded column has its lowest or its highest value. */
function splitAtExtremes(rows: readonly Literals[], ids: readonly string[], bounded: readonly BoundedColumn[]): Literals[][] {
  const groups = new Map<string, number[]>()
  for (const [at, id] of ids.entries()) {
    if (!groups.has(id)) groups.set(id, [])
    groups.get(id)?.push(at)
  }
  const ends = new Set<number>()
  for (const group of groups.values()) {
    if (group.length < 2) continue
    for (const { index, isAdded } of bounded) {
      let sum = 0n
      const values = group.map((at) => {
        sum = (isAdded ? sum : 0n) + unitsOf(rows[at]?.[index] as string)
        return sum
      })
      // The server sees the last value anyway, and it has accepted the stored value to which amounts are added.
      const accepted = isAdded ? [0n, sum] : [sum]
      for (const extreme of [values.reduce((a, b) => (b < a ? b : a)), values.reduce((a, b) => (b > a ? b : a))]) {
        const isOutside = accepted.every((value) => extreme < value) || accepted.every((value) => extreme > value)
        if (isOutside) ends.add(group[values.indexOf(extreme)] as number)
      }
    }
  }
  const steps: Literals[][] = []
  const stepOf = new Map<string, number>()
  for (const [at, id] of ids.entries()) {
    const step = stepOf.get(id) ?? 0
    steps[step] ??= []
    steps[step].push(rows[at] as Literals)
    if (ends.has(at)) stepOf.set(id, step + 1)
  }
  return steps
}

/** Converts a numeric literal to a multiple of the smallest fraction that a DECIMAL can store, so that sums are exact. */
function unitsOf(literal: string): bigint {
  const [, integerPart = '0', fraction = '', exponent = '0'] = /^(-?\d+)(?:\.(\d+))?(?:e(.+))?$/.exec(literal) ?? []
  const shift = scaleMax + Number(exponent) - fraction.length
  const digits = BigInt(integerPart + fraction)
  return shift < 0 ? digits / 10n ** BigInt(-shift) : digits * 10n ** BigInt(shift)
}

/**
 * Counts the input rows that matched, including those that repeat a key. `count` comes from a query after the update,
 * which also sees rows that other sessions have inserted since. Throws 'sql-conflict' if there are such rows.
 */
function countMatches({ name }: StatementSender, table: TableMetadata, matched: number, count: Row | undefined): number {
  const repeatCount = Number(count?.['again'] ?? 0)
  if (repeatCount === 0) return matched
  const reached = Number(count?.['reached'])
  // For a view, the two numbers may differ, because several of its rows can map to one table row.
  if (reached === matched || table.engine === null) return reached + repeatCount
  throw new HeadraceError(
    'sql-conflict',
    `A row was inserted into the table '${table.name}' of MySQL '${name}' while its key was being updated. Try again.`,
    { details: { database: name, table: table.name } },
  )
}
