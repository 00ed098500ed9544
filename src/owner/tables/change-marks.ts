/**
 * Keeps merged writes from hiding a change from MySQL's ON UPDATE, which *marks* a row only if a statement changes it.
 * Two writes that cancel each other out would leave the row as it was, and two upserts would only insert it.
 */
import { type ColumnSchema, type Predicted, unknown } from '../../databases/table-contract.ts'
import { type PredictedRow, spellingOf } from './bound-tables.ts'
import type { Write } from './row-writes.ts'

/** What is known about a row before a buffered write. */
export interface RowHistory {
  /** Some of the row's values. Before an upsert, null means that the row may be missing. */
  readonly values: PredictedRow | null
  /** True if an earlier buffered write is certain to mark the row. */
  readonly isMarked: boolean
}

const irrelevant: RowHistory = { values: null, isMarked: true }

/** `cached` is the row before the write, if it is known. `earlier` is the previous write to the row, and `history` its history. */
export function historyOf({ shape }: Write, cached: PredictedRow | null, earlier?: Write, history?: RowHistory): RowHistory {
  if (shape.table.schema.marksChanges !== true) return irrelevant
  // An update may have met no row, so it tells nothing about an upsert.
  if (history === undefined || earlier?.shape.method !== shape.method) return { values: cached, isMarked: false }
  const values: Record<string, Predicted> = { ...history.values }
  for (const { name } of earlier.shape.set) values[name] = earlier.values[name] as Predicted
  for (const { name } of earlier.shape.added) values[name] = unknown
  return { values: cached ?? values, isMarked: history.isMarked || isCertainToMark(earlier, history.values) }
}

/** `merged` would replace `earlier`, which has this history. */
export function mayHideChange(merged: Write, earlier: Write, { values, isMarked }: RowHistory): boolean {
  if (isMarked || isCertainToMark(merged, values)) return false
  const { method, set } = merged.shape
  return (method === 'upsert' && values === null) || set.some((column) => differs(column, earlier.values, merged) !== false)
}

function isCertainToMark(write: Write, before: PredictedRow | null): boolean {
  const { method, set, added } = write.shape
  if (method === 'upsert' && before === null) return false
  // An addition leaves NULL as it is.
  const isChangedByAmount = ({ name, store }: ColumnSchema): boolean => store(null) === unknown && Number(write.values[name]) !== 0
  return added.some(isChangedByAmount) || set.some((column) => differs(column, before, write) === true)
}

/** Returns null if the row's value is not known. */
function differs({ name, store }: ColumnSchema, row: PredictedRow | null, { values }: Write): boolean | null {
  const textOf = (value: Predicted | undefined): string | null => {
    const stored = value === undefined || value === unknown ? unknown : store(value)
    return stored === unknown ? null : spellingOf([name], { [name]: stored })
  }
  const old = textOf(row?.[name])
  return old === null ? null : old !== textOf(values[name])
}
