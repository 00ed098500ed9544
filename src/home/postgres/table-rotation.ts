/**
 * Which table of outcomes is written to, which segment of it, and which table may be emptied.
 *
 * Five tables are used in turn. Each is written to for at least a quarter of the
 * retention, and emptied whole when its newest outcome is older than the retention: no
 * outcome is deleted by itself, so the tables do not bloat, and an id is remembered for
 * at least the retention, and for one and a quarter of it at most while commands come.
 *
 *   empty ──> current ──> waits for its retention ──> spent: not read any more ──> empty
 *
 * Ids come in random order, and in one large index each would touch a page of its own, which
 * the server logs whole after each checkpoint. So a table is written in *segments*, and its
 * index has the segment first: batches touch only the few pages of the last one.
 */
import { firstLocatedTable, outcomeTables } from '../../databases/postgres/system-tables/home-tables.ts'

/** A segment ends at this many outcomes, or at this share of all, if that is more: whoever has not read them yet must ask each. */
const segmentOutcomesMin = 2 ** 20
const segmentShare = 1 / 32
const rotatingTables = outcomeTables.length - firstLocatedTable

/** One table. Times are those that home was open, in milliseconds. */
interface TableState {
  readonly count: number
  /** When its first and its last outcome were decided. */
  readonly since: number
  readonly until: number
  /** How many it has, and the outcomes in the last. A table of version 1 has none. */
  readonly segments: number
  readonly inLast: number
  /** So many of its first segments have their pages of ids (id-pages.ts). */
  readonly paged: number
}

export interface TableRotation {
  readonly current: number
  readonly tables: readonly TableState[]
  /** Tables whose outcomes are forgotten, and that still have their rows. */
  readonly spent: readonly number[]
}

const empty: TableState = { count: 0, since: 0, until: 0, segments: 0, inLast: 0, paged: 0 }

export const initialRotation: TableRotation = { current: firstLocatedTable, tables: outcomeTables.map(() => empty), spent: [] }

/** As home keeps them: short, since every commit writes them. */
export function serializeRotation({ current, tables, spent }: TableRotation): string {
  const listed = tables.map(({ count, since, until, segments, inLast, paged }) =>
    count === 0 ? [] : [count, since, until, segments, inLast, paged],
  )
  return JSON.stringify({ current, spent, listed })
}

/** Also of version 1, which has three tables. */
export function parseRotation(text: string): TableRotation {
  const stored = JSON.parse(text) as (Omit<TableRotation, 'tables'> & { listed: number[][] }) | { tables: Partial<TableState>[] }
  if ('tables' in stored) return { ...initialRotation, tables: outcomeTables.map((_, table) => ({ ...empty, ...stored.tables[table] })) }
  const tables = stored.listed.map(([count = 0, since = 0, until = 0, segments = 0, inLast = 0, paged = 0]) => ({
    count,
    since,
    until,
    segments,
    inLast,
    paged,
  }))
  return { current: stored.current, spent: stored.spent, tables }
}

/** After so many outcomes more in the current table. They are all in its last segment then. */
export function withOutcomes(rotation: TableRotation, added: number, openMs: number): TableRotation {
  if (added === 0) return rotation
  const { count, since, segments, inLast, paged } = rotation.tables[rotation.current] as TableState
  const startsSegment = count === 0 || inLast >= Math.max(segmentOutcomesMin, outcomeCountOf(rotation) * segmentShare)
  const state = {
    count: count + added,
    since: count === 0 ? openMs : since,
    until: openMs,
    segments: startsSegment ? segments + 1 : segments,
    inLast: startsSegment ? added : inLast + added,
    paged,
  }
  return { ...rotation, tables: rotation.tables.with(rotation.current, state) }
}

export const lastSegment = ({ current, tables }: TableRotation): number => (tables[current] as TableState).segments - 1

export const hasPages = ({ tables }: TableRotation, table: number, segment: number): boolean =>
  segment < (tables[table] as TableState).paged

/** Whether a segment is the next of its table to get pages: nothing is added to it any more. */
export function needsPages({ current, tables }: TableRotation, table: number, segment: number): boolean {
  const { segments, paged } = tables[table] as TableState
  return segment === paged && segment < segments - (table === current ? 1 : 0)
}

export function withPages(rotation: TableRotation, table: number, segment: number): TableRotation {
  return { ...rotation, tables: rotation.tables.with(table, { ...(rotation.tables[table] as TableState), paged: segment + 1 }) }
}

/** Of the outcomes that a table has now: no other turn of the table has this name, in no home. */
export const cycleName = (identity: string, { tables }: TableRotation, table: number): string =>
  `${identity} ${(tables[table] as TableState).since}`

const tableAfter = (table: number, steps: number): number => firstLocatedTable + ((table - firstLocatedTable + steps) % rotatingTables)

/** The tables that have outcomes, the oldest first. */
export function tablesInUse({ current, tables }: TableRotation): (TableState & { readonly table: number })[] {
  const all = tables.map((state, table) => ({ ...state, table }))
  const rotating = Array.from({ length: rotatingTables }, (_, step) => all[tableAfter(current, step + 1)] as (typeof all)[number])
  return [...all.slice(0, firstLocatedTable).sort((a, b) => a.until - b.until), ...rotating].filter(({ count }) => count > 0)
}

/** The oldest table, if its outcomes are all past their retention. The current one is written to, and has its turn first. */
export function expiredTable(rotation: TableRotation, openMs: number, retentionMs: number): number | null {
  const [oldest] = tablesInUse(rotation)
  return oldest !== undefined && oldest.table !== rotation.current && oldest.until <= openMs - retentionMs ? oldest.table : null
}

export function withSpent(rotation: TableRotation, table: number): TableRotation {
  return { ...rotation, tables: rotation.tables.with(table, empty), spent: [...rotation.spent, table] }
}

export function withTruncated(rotation: TableRotation, table: number): TableRotation {
  return { ...rotation, spent: rotation.spent.filter((each) => each !== table) }
}

/** The next table becomes the current one, when that has had its time and the next one is empty; null otherwise. */
export function rotateIfDue(rotation: TableRotation, openMs: number, retentionMs: number): TableRotation | null {
  const { current, tables, spent } = rotation
  const { count, since } = tables[current] as TableState
  const next = tableAfter(current, 1)
  const isDue = count > 0 && openMs - since >= retentionMs / (rotatingTables - 1)
  return isDue && tables[next]?.count === 0 && !spent.includes(next) ? { ...rotation, current: next } : null
}

export function outcomeCountOf({ tables }: TableRotation): number {
  return tables.reduce((sum, { count }) => sum + count, 0)
}
