/**
 * Holds the results of `find` and `count` on one table, and applies the writes of accepted commands to them.
 *
 * A *group* has the selections whose conditions for equality are the same. A write concerns only the groups of its row
 * before and after the write. A selection is answered by its own result, or by its group's read-ahead (`read-ahead.ts`).
 */
import type { Row } from '../../databases/contract.ts'
import type { BoundTable } from './bound-table.ts'
import { idOf, type PredictedRow, spellingOf } from './bound-tables.ts'
import { readAheadOf } from './read-ahead.ts'
import type { SelectionFilter } from './selection-filter.ts'
import { type Change, type RowCount, RowList, touches } from './selection-results.ts'

/** A wave with more different selections of one group and shape reads ahead at once, because each write would update them all. */
const separateReadsMax = 8

/** `readAt` is a wave. */
export interface Answer {
  readonly found: readonly PredictedRow[] | number
  readonly readAt: number
}

/** A selection to send. `aheadOf` has the requests that a read-ahead is meant to answer. */
export interface PlannedRead {
  readonly filter: SelectionFilter
  readonly aheadOf: readonly [SelectionFilter, ...SelectionFilter[]] | null
}

interface Entry<Result = RowList | RowCount> {
  readonly result: Result
  readonly readAt: number
}

class Group {
  /** By the text of the selection. */
  readonly exact = new Map<string, Entry>()
  /** By the shape of the requests. `places` has the place in a request of each of the list's tests. */
  readonly ahead = new Map<string, Entry<RowList> & { readonly places: readonly number[] }>()
  readonly aheadCounts = new Map<string, number>()
}

/** The groups that compare the same columns. It has no columns if only the database can compare the groups' values. */
interface Index {
  readonly columns: readonly string[]
  readonly groups: Map<string, Group>
  /** All columns that the groups' selections use. */
  readonly used: Set<string>
}

export class CachedSelections {
  readonly #table: BoundTable
  readonly #indexes = new Map<string, Index>()
  readonly #groups = new WeakMap<SelectionFilter, Group>()
  /** The requests that their read-ahead has not answered. */
  readonly #unanswered = new WeakSet<SelectionFilter>()
  /** True once a list has had rows that a write cannot be matched to. */
  #hasUnnamedRows = false

  constructor(table: BoundTable) {
    this.#table = table
  }

  get isUsed(): boolean {
    return this.#indexes.size > 0
  }

  peek(filter: SelectionFilter): Answer | undefined {
    const group = this.#groupOf(filter)
    const [exact, ahead] = [group.exact.get(filter.text), group.ahead.get(filter.shape)]
    if (ahead !== undefined && ahead.readAt > (exact?.readAt ?? 0)) {
      const rows = answerFrom(ahead.result, ahead.places, filter)
      if (rows !== undefined) return { found: filter.kind === 'count' ? rows.length : rows, readAt: ahead.readAt }
    }
    const found = exact?.result.answer()
    return exact === undefined || found === undefined ? undefined : { found, readAt: exact.readAt }
  }

  /** Chooses what to read for these requests. `isRerun` is true once handlers may ask differently because of other commands. */
  plan(requests: readonly SelectionFilter[], isRerun: boolean): PlannedRead[] {
    const planned: PlannedRead[] = []
    for (const [group, ofGroup] of Map.groupBy(requests, (filter) => this.#groupOf(filter))) {
      for (const [shape, ofShape] of Map.groupBy(ofGroup, (filter) => filter.shape)) {
        const distinct = [...new Map(ofShape.map((filter) => [filter.text, filter])).values()] as [SelectionFilter, ...SelectionFilter[]]
        const earlier = isRerun ? [...group.exact.values()].find(({ result }) => result.filter.shape === shape) : undefined
        const hasMoved = (earlier !== undefined || group.ahead.has(shape)) && distinct.some((filter) => this.peek(filter) === undefined)
        const mayHelp = (hasMoved || distinct.length > separateReadsMax) && !ofShape.some((filter) => this.#unanswered.has(filter))
        const count = group.aheadCounts.get(shape) ?? 0
        const filter = mayHelp
          ? readAheadOf(earlier === undefined ? distinct : [earlier.result.filter, ...distinct], count, hasMoved)
          : null
        if (filter === null) for (const each of distinct) planned.push({ filter: each, aheadOf: null })
        else {
          group.aheadCounts.set(shape, count + 1)
          planned.push({ filter, aheadOf: ofShape })
        }
      }
    }
    return planned
  }

  store({ filter, aheadOf }: PlannedRead, result: RowList | RowCount, readAt: number): void {
    this.#hasUnnamedRows ||= result instanceof RowList && result.hasUnnamedRows
    if (aheadOf === null) return void this.#groupOf(filter).exact.set(filter.text, { result, readAt })
    const [first] = aheadOf
    this.#groupOf(first).ahead.set(first.shape, { result: result as RowList, readAt, places: placesOf(filter, first) })
    for (const request of aheadOf) if (this.peek(request)?.readAt !== readAt) this.#unanswered.add(request)
  }

  /** Returns the selection of a result that is lost, or null. `lockedAt` is the wave since which only this batch can have changed the row. */
  apply(change: Change, lockedAt: number): SelectionFilter | null {
    let lost: SelectionFilter | null = null
    for (const index of this.#indexes.values()) {
      if (change.isBlind && !this.#hasUnnamedRows && !touches(change, index.used)) continue
      this.#keep(index, [change.before, change.after], ({ result, readAt }) => {
        const isKept = result.apply(change, lockedAt <= readAt)
        if (!isKept) lost = result.filter
        return isKept
      })
    }
    return lost
  }

  /** Drops the lists that would return this version of the row. */
  forget(id: string, row: PredictedRow): void {
    const isKept = ({ result }: Entry): boolean => result.filter.kind === 'count' || !(result as RowList).has(id)
    for (const index of this.#indexes.values()) this.#keep(index, [row], isKept)
  }

  clear(): void {
    for (const index of this.#indexes.values())
      for (const group of index.groups.values()) for (const entries of [group.exact, group.ahead]) entries.clear()
  }

  /** Calls `isKept` for each result in a group that one of the rows may belong to. */
  #keep({ columns, groups }: Index, rows: readonly (PredictedRow | null)[], isKept: (entry: Entry) => boolean): void {
    const ids = new Set<string | null>()
    for (const row of rows) if (row !== null && !columns.some((name) => row[name] === null)) ids.add(idOf(this.#table, columns, row))
    for (const group of ids.has(null) ? groups.values() : [...ids].flatMap((id) => groups.get(id as string) ?? []))
      for (const entries of [group.exact, group.ahead]) for (const [name, entry] of entries) if (!isKept(entry)) entries.delete(name)
  }

  #groupOf(filter: SelectionFilter): Group {
    const known = this.#groups.get(filter)
    if (known !== undefined) return known
    const values: Record<string, Row[string]> = {}
    for (const each of filter.selection.conditions) if (each.operator === '=') values[each.column] = each.values[0] ?? null
    const names = Object.keys(values)
    const id = idOf(this.#table, names, values)
    const columns = id === null ? [] : names
    const { groups, used } = this.#indexes.getOrInsertComputed(columns.join('\0'), () => ({
      columns,
      groups: new Map(),
      used: new Set<string>(),
    }))
    for (const name of filter.columns) used.add(name)
    const group = groups.getOrInsertComputed(id ?? spellingOf(names, values), () => new Group())
    this.#groups.set(filter, group)
    return group
  }
}

/** A shape has each operator at most once for a column. */
function placesOf({ selection, tests }: SelectionFilter, { selection: { conditions } }: SelectionFilter): number[] {
  const placeOf = ({ column, operator }: (typeof conditions)[number]): number =>
    conditions.findIndex((each) => each.column === column && each.operator === operator)
  return [...selection.conditions.map(placeOf), conditions.length].slice(0, tests.length)
}

function answerFrom(list: RowList, places: readonly number[], { tests, selection }: SelectionFilter): readonly PredictedRow[] | undefined {
  const unchecked = new Set(tests)
  for (const [index, own] of list.filter.tests.entries()) {
    const wanted = tests[places[index] as number] as typeof own
    if (!own.covers(wanted)) return undefined
    if (own.text === wanted.text) unchecked.delete(wanted)
  }
  return [...unchecked].every((test) => test.isComparable()) ? list.answer(selection.limit, [...unchecked]) : undefined
}
