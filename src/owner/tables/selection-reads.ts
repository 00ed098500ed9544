/** Sends the selections that the handlers of a wave have requested from one table. Those of one shape share a statement. */
import type { Row } from '../../databases/contract.ts'
import type { Selection } from '../../databases/selection-contract.ts'
import { countEach, selectEach } from '../../databases/sql/selections.ts'
import type { BoundTable } from './bound-table.ts'
import type { PlannedRead } from './cached-selections.ts'
import type { CachedTable } from './cached-table.ts'
import { readClockIfNeeded } from './default-time-bounds.ts'
import { idOf } from './bound-tables.ts'
import { findRowsMax } from './read-arguments.ts'
import { select } from './row-writes.ts'
import { RowCount, RowList } from './selection-results.ts'

/** The maximum number of statements for the selections of one table in one wave. */
const statementsMax = 25

export interface Wave {
  readonly number: number
  /** The selections of one table may return this many rows together. A list that needs more is read again in a later wave. */
  readonly rowsMax: number
  readonly waitsForWriters: boolean
}

/** Each promise resolves with a function that stores its result, and returns the number of rows. */
export function readSelections(
  table: BoundTable,
  cache: CachedTable,
  planned: readonly PlannedRead[],
  wave: Wave,
): Promise<() => number>[] {
  const { database, schema, key, isWritable } = table
  const { waitsForWriters } = wave
  const isCount = ({ filter, aheadOf }: PlannedRead): boolean => filter.kind === 'count' && aheadOf === null
  const share = Math.ceil(wave.rowsMax / planned.filter((read) => !isCount(read)).length)

  async function count(reads: readonly PlannedRead[]): Promise<() => number> {
    const selections = reads.map(({ filter }) => filter.selection)
    const counts = await countEach(database, schema.name, selections, { waitsForWriters })
    return () => {
      for (const [index, read] of reads.entries())
        cache.selections.store(read, new RowCount(read.filter, counts[index] as number), wave.number)
      return 0
    }
  }

  async function list(reads: readonly [PlannedRead, ...PlannedRead[]]): Promise<() => number> {
    const selections = reads.map(({ filter: { selection } }) => (selection.limit > share ? { ...selection, limit: share } : selection))
    // The read-ahead of a count needs only the columns that the counts compare, and locks nothing.
    const { filter, aheadOf } = reads[0]
    const columns = filter.kind === 'count' ? [...new Set([...key, ...(aheadOf?.[0].columns ?? [])])] : undefined
    const lock = isWritable && columns === undefined
    const wheres = aheadOf === null && !cache.findsApart ? equalValuesOf(table, selections) : null
    const lists = await (wheres === null
      ? selectEach(database, schema.name, selections, { lock, rowKey: key, columns, waitsForWriters })
      : selectTogether(table, wheres, waitsForWriters))
    return () => {
      if (lists === null) {
        cache.findsApart = true
        return 0
      }
      for (const [index, rows] of lists.entries()) {
        const read = reads[index] as PlannedRead
        const cached = columns === undefined ? cache.storeFound(rows, wave.number) : rows
        cache.selections.store(
          read,
          new RowList(read.filter, cached, wheres === null && rows.length === selections[index]?.limit),
          wave.number,
        )
      }
      return lists.reduce((sum, rows) => sum + rows.length, 0)
    }
  }

  const statements = [...Map.groupBy(planned, ({ filter, aheadOf }) => `${filter.shape} ${aheadOf?.[0].shape}`).values()].slice(
    0,
    statementsMax,
  )
  // A count follows the locks of its wave, so that it has seen the locked rows as the cache has them.
  statements.sort(([a], [b]) => Number(a.filter.kind === 'count') - Number(b.filter.kind === 'count'))
  const sent = statements.map((reads) => (isCount(reads[0]) ? count(reads) : list(reads)))
  const clock = readClockIfNeeded(
    table,
    planned.map(({ filter }) => filter.selection),
  )
  return [...sent, clock.then(() => () => 0)]
}

/** Returns the values of each selection, if the selections only compare for equality, in a way that is certain. */
function equalValuesOf(table: BoundTable, selections: readonly Selection[]): Row[] | null {
  const [{ conditions, order }] = selections as [Selection]
  if (order.length > 0 || conditions.some(({ operator }) => operator !== '=')) return null
  const wheres = selections.map((each) => Object.fromEntries(each.conditions.map(({ column, values }) => [column, values[0] ?? null])))
  return wheres.every((where) => idOf(table, Object.keys(where), where) !== null) ? wheres : null
}

/**
 * Reads the rows for all values with one condition, which scans a table without an index only once. Resolves with null
 * if there are too many rows, or if only the database knows which values a row has matched.
 */
async function selectTogether(table: BoundTable, wheres: readonly Row[], waitsForWriters: boolean): Promise<Row[][] | null> {
  const columns = Object.keys(wheres[0] as Row)
  const rows = await select(table, wheres, findRowsMax + 1, waitsForWriters)
  const ids = wheres.map((where) => idOf(table, columns, where))
  const [wanted, byId] = [new Set(ids), Map.groupBy(rows, (row) => idOf(table, columns, row))]
  return rows.length <= findRowsMax && [...byId.keys()].every((id) => wanted.has(id)) ? ids.map((id) => byId.get(id) ?? []) : null
}
