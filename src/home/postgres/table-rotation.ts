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
const tablesInTurn = outcomeTables.length - firstLocatedTable

/** One table. Times are those that home was open, in milliseconds. */
interface Turn {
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

export interface Turns {
  readonly current: number
  readonly tables: readonly Turn[]
  /** Tables whose outcomes are forgotten, and that still have their rows. */
  readonly spent: readonly number[]
}

const empty: Turn = { count: 0, since: 0, until: 0, segments: 0, inLast: 0, paged: 0 }

export const firstTurns: Turns = { current: firstLocatedTable, tables: outcomeTables.map(() => empty), spent: [] }

/** As home keeps them: short, since every commit writes them. */
export function textOf({ current, tables, spent }: Turns): string {
  const listed = tables.map(({ count, since, until, segments, inLast, paged }) =>
    count === 0 ? [] : [count, since, until, segments, inLast, paged],
  )
  return JSON.stringify({ current, spent, listed })
}

/** Also of version 1, which has three tables. */
export function turnsIn(text: string): Turns {
  const kept = JSON.parse(text) as (Omit<Turns, 'tables'> & { listed: number[][] }) | { tables: Partial<Turn>[] }
  if ('tables' in kept) return { ...firstTurns, tables: outcomeTables.map((_, table) => ({ ...empty, ...kept.tables[table] })) }
  const tables = kept.listed.map(([count = 0, since = 0, until = 0, segments = 0, inLast = 0, paged = 0]) => ({
    count,
    since,
    until,
    segments,
    inLast,
    paged,
  }))
  return { current: kept.current, spent: kept.spent, tables }
}

/** After so many outcomes more in the current table. They are all in its last segment then. */
export function withMore(turns: Turns, more: number, openMs: number): Turns {
  if (more === 0) return turns
  const { count, since, segments, inLast, paged } = turns.tables[turns.current] as Turn
  const begins = count === 0 || inLast >= Math.max(segmentOutcomesMin, countOf(turns) * segmentShare)
  const turn = {
    count: count + more,
    since: count === 0 ? openMs : since,
    until: openMs,
    segments: begins ? segments + 1 : segments,
    inLast: begins ? more : inLast + more,
    paged,
  }
  return { ...turns, tables: turns.tables.with(turns.current, turn) }
}

export const lastSegment = ({ current, tables }: Turns): number => (tables[current] as Turn).segments - 1

export const hasPages = ({ tables }: Turns, table: number, segment: number): boolean => segment < (tables[table] as Turn).paged

/** Whether a segment is the next of its table to get pages: nothing is added to it any more. */
export function needsPages({ current, tables }: Turns, table: number, segment: number): boolean {
  const { segments, paged } = tables[table] as Turn
  return segment === paged && segment < segments - (table === current ? 1 : 0)
}

export function withPages(turns: Turns, table: number, segment: number): Turns {
  return { ...turns, tables: turns.tables.with(table, { ...(turns.tables[table] as Turn), paged: segment + 1 }) }
}

/** Of the outcomes that a table has now: no other turn of the table has this name, in no home. */
export const turnName = (identity: string, { tables }: Turns, table: number): string => `${identity} ${(tables[table] as Turn).since}`

const after = (table: number, steps: number): number => firstLocatedTable + ((table - firstLocatedTable + steps) % tablesInTurn)

/** The tables that have outcomes, the oldest first. */
export function inUse({ current, tables }: Turns): (Turn & { readonly table: number })[] {
  const all = tables.map((turn, table) => ({ ...turn, table }))
  const inTurn = Array.from({ length: tablesInTurn }, (_, step) => all[after(current, step + 1)] as (typeof all)[number])
  return [...all.slice(0, firstLocatedTable).sort((a, b) => a.until - b.until), ...inTurn].filter(({ count }) => count > 0)
}

/** The oldest table, if its outcomes are all past their retention. The current one is written to, and has its turn first. */
export function expired(turns: Turns, openMs: number, retentionMs: number): number | null {
  const [oldest] = inUse(turns)
  return oldest !== undefined && oldest.table !== turns.current && oldest.until <= openMs - retentionMs ? oldest.table : null
}

export function withSpent(turns: Turns, table: number): Turns {
  return { ...turns, tables: turns.tables.with(table, empty), spent: [...turns.spent, table] }
}

export function emptied(turns: Turns, table: number): Turns {
  return { ...turns, spent: turns.spent.filter((each) => each !== table) }
}

/** The next table becomes the current one, when that has had its time and the next one is empty; null otherwise. */
export function turned(turns: Turns, openMs: number, retentionMs: number): Turns | null {
  const { current, tables, spent } = turns
  const { count, since } = tables[current] as Turn
  const next = after(current, 1)
  const isDue = count > 0 && openMs - since >= retentionMs / (tablesInTurn - 1)
  return isDue && tables[next]?.count === 0 && !spent.includes(next) ? { ...turns, current: next } : null
}

export function countOf({ tables }: Turns): number {
  return tables.reduce((sum, { count }) => sum + count, 0)
}
