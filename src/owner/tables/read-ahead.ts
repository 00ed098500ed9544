/**
 * Chooses one wider selection that answers many selections of the same shape from memory.
 *
 * On a hot key, each command asks a little differently: it excludes the current leader, counts from the current time, or
 * takes the next free row. Reading exactly those rows would cost one round trip for each command. So a *read-ahead* has more
 * rows, and conditions that cover all requests so far.
 */
import { isDate } from 'node:util/types'
import type { Condition } from '../../databases/selection-contract.ts'
import { findRowsMax } from './read-arguments.ts'
import { SelectionFilter, isRange, type Test } from './selection-filter.ts'

/** The further rows of a group's first read-ahead in a segment, of its second, and so on. */
const extraRows = [32, 128, 512, 2_048]
/** A time that moves is taken to follow the clock, which moves less than this during a segment. */
const clockLeadMs = 3_000

/**
 * `earlierCount` is the number of read-aheads for this group and shape. `hasMoved` is true if a rerun has asked for other rows.
 * Returns null if another read-ahead would not help, or would lock rows that are unrelated to the requests.
 */
export function readAheadOf(
  requests: readonly [SelectionFilter, ...SelectionFilter[]],
  earlierCount: number,
  hasMoved: boolean,
): SelectionFilter | null {
  const [first] = requests
  const { table, kind, selection } = first
  const extra = extraRows[earlierCount]
  const limit = requests.reduce((most, each) => Math.max(most, each.selection.limit), 0)
  const hasLimit = limit <= findRowsMax
  if (extra === undefined || (!hasLimit && requests.every(({ text }) => text === first.text))) return null
  const isHotGroup = hasMoved && selection.conditions.some(({ operator }) => operator === '=')
  const equalsDate = selection.conditions.some(({ operator, values }) => operator === '=' && isDate(values[0]))
  const testOf = ({ tests }: SelectionFilter, place: number): Test => tests[place] as Test
  const coversAll = (test: Test, place: number): boolean => requests.every((each) => test.covers(testOf(each, place)))

  /** Returns a condition that covers those of all requests at this place, none if it can be left out, or null. */
  function covering(condition: Condition, place: number): Condition[] | null {
    const { column, operator, values } = condition
    if (coversAll(testOf(first, place), place)) return [condition]
    const wider = new SelectionFilter(table, kind, { ...selection, conditions: [withLead(condition)] })
    if (coversAll(testOf(wider, 0), place)) return [withLead(condition)]
    const [order] = selection.order
    const startsList = hasLimit && order?.column === column && operator.startsWith(order.isDescending ? '<' : '>')
    const mayWiden = kind === 'count' || (isHotGroup && operator !== 'in' && !startsList)
    // SQLite may refuse a date, but only if the statement has it, and compares more than equal values.
    if ((operator === '<>' || mayWiden) && !values.some(isDate) && !equalsDate) return []
    const widest = requests.reduce((best, each) => (testOf(each, place).covers(testOf(best, place)) ? each : best))
    return hasLimit && coversAll(testOf(widest, place), place) ? [widest.selection.conditions[place] as Condition] : null
  }

  const conditions = selection.conditions.map(covering)
  if (conditions.includes(null) || (selection.after !== null && !coversAll(testOf(first, conditions.length), conditions.length)))
    return null
  return new SelectionFilter(table, kind, {
    ...selection,
    conditions: conditions.flat() as Condition[],
    limit: hasLimit ? limit + extra : 4 * extra,
  })
}

function withLead(condition: Condition): Condition {
  const { operator, values } = condition
  if (!isDate(values[0]) || !isRange(operator)) return condition
  return { ...condition, values: [new Date(values[0].getTime() + (operator.startsWith('<') ? clockLeadMs : -clockLeadMs))] }
}
