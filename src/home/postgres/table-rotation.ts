/**
 * Tracks which outcome table and segment are being written, and which table may be truncated.
 *
 * Five tables are used in rotation. Each table is written for at least a quarter of the retention period, and is
 * truncated when its newest outcome is older than the retention period. Outcomes never expire row by row, so the tables
 * do not bloat. An id is stored for at least the retention period, and for at most 1.25 times that period while
 * commands keep arriving.
 *
 *   empty ──> current ──> retained until it expires ──> spent: no longer read ──> empty
 *
 * Ids arrive in random order. In one large index, each id would touch a different page, and the server writes a whole
 * page to the WAL when it first changes after a checkpoint. So a table is written in *segments*, and its index is
 * ordered by segment first. Batches then touch only the few index pages of the newest segment.
 */
import { firstLocatedTable, outcomeTables } from '../../databases/postgres/system-tables/home-tables.ts'

/**
 * A segment is complete with `segmentOutcomesMin` outcomes or `segmentShare` of all outcomes, whichever is more. This
 * keeps the segments few, because a new owner queries each one for every lookup until it has loaded that segment.
 */
const segmentOutcomesMin = 2 ** 20
const segmentShare = 1 / 32
const rotatingTables = outcomeTables.length - firstLocatedTable

/** The state of one outcome table. Times are in milliseconds, on a clock that runs only while home is open. */
interface TableState {
  readonly count: number
  /** `since` and `until` are the times at which the table's first and last outcomes were decided. */
  readonly since: number
  readonly until: number
  /** The number of segments. `inLast` counts the outcomes of the last one. A table of schema version 1 has no segments. */
  readonly segments: number
  readonly inLast: number
  /** The number of segments, counted from the first, whose fingerprints have been saved (saved-id-fingerprints.ts). */
  readonly paged: number
}

export interface TableRotation {
  readonly current: number
  readonly tables: readonly TableState[]
  readonly spent: readonly number[]
}

const empty: TableState = { count: 0, since: 0, until: 0, segments: 0, inLast: 0, paged: 0 }

export const initialRotation: TableRotation = { current: firstLocatedTable, tables: outcomeTables.map(() => empty), spent: [] }

/** The format is compact, because every commit writes it. */
export function serializeRotation({ current, tables, spent }: TableRotation): string {
  const listed = tables.map(({ count, since, until, segments, inLast, paged }) =>
    count === 0 ? [] : [count, since, until, segments, inLast, paged],
  )
  return JSON.stringify({ current, spent, listed })
}

/** Also accepts the format of schema version 1, which has three tables. */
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

/** All `added` outcomes go into the last segment of the current table, which may be a new segment. */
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

/** Returns true if the segment is no longer written to, and is next in line to have its fingerprints saved. */
export function needsPages({ current, tables }: TableRotation, table: number, segment: number): boolean {
  const { segments, paged } = tables[table] as TableState
  return segment === paged && segment < segments - (table === current ? 1 : 0)
}

export function withPages(rotation: TableRotation, table: number, segment: number): TableRotation {
  return { ...rotation, tables: rotation.tables.with(table, { ...(rotation.tables[table] as TableState), paged: segment + 1 }) }
}

/** Names the table's current cycle from empty to truncated. No other cycle of this table, in any home, has the same name. */
export const cycleName = (identity: string, { tables }: TableRotation, table: number): string =>
  `${identity} ${(tables[table] as TableState).since}`

const tableAfter = (table: number, steps: number): number => firstLocatedTable + ((table - firstLocatedTable + steps) % rotatingTables)

/** Returns the tables that contain outcomes, oldest first. */
export function tablesInUse({ current, tables }: TableRotation): (TableState & { readonly table: number })[] {
  const all = tables.map((state, table) => ({ ...state, table }))
  const rotating = Array.from({ length: rotatingTables }, (_, step) => all[tableAfter(current, step + 1)] as (typeof all)[number])
  return [...all.slice(0, firstLocatedTable).sort((a, b) => a.until - b.until), ...rotating].filter(({ count }) => count > 0)
}

/** Returns the oldest table if all of its outcomes have expired, but never the current one: writes must move on first. */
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

/** Returns null if the current table has not been in use long enough, or if the next table is not empty yet. */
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
