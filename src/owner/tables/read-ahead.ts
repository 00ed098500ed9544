/**
 * Chooses one wider selection that answers many selections of the same shape from memory.
 *
 * On a hot key, each command asks a little differently: it excludes the current leader, counts from the current time, or
 * takes the next free row. Reading exactly those rows would cost one round trip for each command. So a *read-ahead* has more
 * rows, and keeps only the conditions that cover all requests so far.
 */
import type { Condition } from '../../databases/selection-contract.ts'
import { isDate } from '../../std/date.ts'
import { findRowsMax } from './read-arguments.ts'
import { Filter } from './selection-filter.ts'

/** The further rows of a group's first read-ahead in a segment, of its second, and so on. */
const extraRows = [32, 128, 512, 2_048]
/** A time that moves is taken to follow the clock, which moves less than this during a segment. */
const clockLeadMs = 3_000

/** `earlierCount` is the number of read-aheads for this group and shape. Returns null if another one would not help. */
export function readAheadOf(requests: readonly [Filter, ...Filter[]], earlierCount: number): Filter | null {
  const [{ table, kind, selection, tests }] = requests
  const extra = extraRows[earlierCount]
  const limit = requests.reduce((most, each) => Math.max(most, each.selection.limit), 0)
  const hasLimit = limit <= findRowsMax
  if (extra === undefined || (!hasLimit && requests.every(({ text }) => text === requests[0].text))) return null
  const coversAll = (place: number, test = tests[place]): boolean =>
    requests.every((each) => test?.covers(each.tests[place] as typeof test) === true)
  const conditions = selection.conditions.flatMap((condition, place) => {
    if (coversAll(place)) return condition
    const wider = withLead(condition)
    return coversAll(place, new Filter(table, kind, { ...selection, conditions: [wider] }).tests[0]) ? wider : []
  })
  const after = selection.after !== null && coversAll(tests.length - 1) ? selection.after : null
  return new Filter(table, kind, { conditions, order: selection.order, after, limit: hasLimit ? limit + extra : 4 * extra })
}

function withLead(condition: Condition): Condition {
  const { operator, values } = condition
  if (!isDate(values[0]) || !/^[<>]=?$/.test(operator)) return condition
  return { ...condition, values: [new Date(values[0].getTime() + (operator.startsWith('<') ? clockLeadMs : -clockLeadMs))] }
}
