/**
 * Runs selections (`selection-contract.ts`) on any SQL engine. They travel as an internal option of `selectIn`, so every
 * wrapper of a database passes them on, and tracks their failures.
 */
import type { ReadDatabase, Row } from '../contract.ts'
import type { Selection } from '../selection-contract.ts'
import { allowUnawaited } from './database-method-calls.ts'
import type { SelectionsOptions } from './method-call.ts'
import { positionsColumn } from './returning.ts'
import { keyText } from './row-key-string.ts'

interface SelectEachOptions {
  /** If true, the call locks the rows. It fails with 'row-locked' rather than return a list that never existed. */
  readonly lock: boolean
  readonly rowKey: readonly string[]
  readonly columns?: readonly string[] | undefined
  /** See `InternalSelectOptions`. */
  readonly waitsForWriters?: boolean | undefined
}

/** Reads the rows of each selection, in one round trip. The selections must have the same shape. */
export function selectEach(
  database: ReadDatabase,
  table: string,
  selections: readonly Selection[],
  { lock, rowKey, columns, waitsForWriters = false }: SelectEachOptions,
): Promise<Row[][]> {
  const options = { lock, rowKey, columns, waitsForWriters, keepsKeys: true, selections: withoutFixedOrder(selections) }
  return allowUnawaited(run(database, table, options))
}

/** Counts the rows of each selection, in one round trip. The selections must have the same shape. */
export function countEach(
  database: ReadDatabase,
  table: string,
  selections: readonly Selection[],
  { waitsForWriters = false }: Pick<SelectEachOptions, 'waitsForWriters'> = {},
): Promise<number[]> {
  const lists = run(database, table, { lock: false, waitsForWriters, selections, isCount: true })
  return allowUnawaited(lists.then((counts) => counts.map(([row]) => Number(row?.['n']))))
}

async function run(database: ReadDatabase, table: string, options: SelectionsOptions): Promise<Row[][]> {
  const { selections = [] } = options
  if (selections.length === 0) return []
  const rows = await database.selectIn(table, [], [], options)
  if (selections.length === 1) return [rows]
  const lists = selections.map((): Row[] => [])
  for (const { [positionsColumn]: position, ...row } of rows) lists[Number(position) - 1]?.push(row)
  return lists
}

/**
 * Removes the columns from the order that have the same value in all matching rows and in `after`. A comparison with such
 * a column would hide the range of the next column from the planner.
 */
function withoutFixedOrder(selections: readonly Selection[]): readonly Selection[] {
  const [first] = selections
  if (first === undefined || first.after === null) return selections
  const isFixed = (name: string): boolean =>
    selections.every(({ conditions, after }) =>
      conditions.some(
        ({ column, operator, values }) => column === name && operator === '=' && keyText(values) === keyText([after?.[name]]),
      ),
    )
  const order = first.order.filter(({ column }) => !isFixed(column))
  return order.length === 0 || order.length === first.order.length ? selections : selections.map((each) => ({ ...each, order }))
}
