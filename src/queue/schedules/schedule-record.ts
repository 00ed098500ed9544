/**
 * What is kept of a schedule, and the rules that decide whether a time is published.
 *
 * No clock is known to be right. So the record has the *spans* of times that were
 * published, and not only the latest time: a clock that is ahead begins a span of its
 * own, and the times before that span stay open. The span that was used last stands
 * first, and its definition is the one in force. A definition begins with an empty span.
 *
 * Nodes of earlier releases know one field, the latest time. It is kept for them, and
 * where it differs from what the spans say, such a node has published.
 */
import { latestField, type ScheduleRecord, type ScheduleRule, slots, spansMax } from './schedule-contract.ts'
import type { ScheduleTimes } from './schedule-times.ts'

/** The times of a definition after `from` and up to `to` are published. */
interface Span {
  readonly definition: number
  readonly from: number
  readonly to: number
}

/** How far clocks may differ between processes that have different definitions or releases. */
const clockSkewMaxMs = 10 * 60_000
/** The definition of what an earlier release has published. */
const unknownDefinition = -1

/** A process has seen the time `at` come. */
export const dueRule =
  (times: ScheduleTimes, at: number): ScheduleRule =>
  (record) => {
    const spans = spansIn(record)
    const appends = spans.length > 0 && !spans.some((span) => startOf(span, times) < at && at <= span.to)
    return { appends, changes: changesTo(record, withPublished(spans, times, at)) }
  }

/** A process starts. It makes good the last time, if that was missed while this definition was in force. */
export const startRule =
  (times: ScheduleTimes, now: number): ScheduleRule =>
  (record) => {
    const spans = spansIn(record)
    const last = times.upTo(now)
    const appends = last !== null && isMissed(spans, times, last, now)
    return { appends, changes: changesTo(record, (appends ? withPublished : withBegun)(spans, times, last ?? now)) }
  }

function isMissed(spans: readonly Span[], times: ScheduleTimes, at: number, now: number): boolean {
  // A release kept no definition: it is taken for this one if its latest time fits.
  const isOwn = ({ definition, to }: Span): boolean =>
    definition === unknownDefinition ? (times.upTo(to) ?? to) === to : definition === times.definition
  const wasInForce = spans[0] !== undefined && isOwn(spans[0]) && spans.some((span) => span.to < at && isOwn(span))
  return wasInForce && !spans.some((span) => at <= span.to && startOf(span, times) <= now + clockSkewMaxMs)
}

/** Of another definition only the end of a span counts: nothing tells which times it has had. */
const startOf = ({ definition, from, to }: Span, times: ScheduleTimes): number =>
  definition === times.definition ? from : Math.max(from, to - clockSkewMaxMs)

function withPublished(spans: readonly Span[], { definition, upTo }: ScheduleTimes, at: number): Span[] {
  const before = upTo(at - 1) ?? at
  const existing = spans.find((span) => span.definition === definition && span.from < at && before <= span.to)
  return [
    { definition, from: existing?.from ?? at - 1, to: Math.max(existing?.to ?? at, at) },
    ...spans.filter((span) => span !== existing),
  ]
}

/** Leaves `at` open: a process that runs may be about to publish it. */
function withBegun(spans: readonly Span[], { definition }: ScheduleTimes, at: number): Span[] {
  const existing = spans.find((span) => span.definition === definition && span.from <= at && at <= span.to)
  return [existing ?? { definition, from: at, to: at }, ...spans.filter((span) => span !== existing)]
}

function latestOf(spans: readonly Span[]): number {
  const published = spans.filter(({ from, to }) => from < to)
  return Math.max(...(published.length > 0 ? published : spans).map(({ to }) => to))
}

function spansIn(record: ScheduleRecord): Span[] {
  const latest = record[latestField] ?? 0
  if (latest === 0) return []
  const spans = slots
    .map(({ definition, from, to }) => ({ definition: record[definition] ?? 0, from: record[from] ?? 0, to: record[to] ?? 0 }))
    .filter(({ definition }) => definition !== 0)
  if (latest === latestOf(spans)) return spans
  return spans
    .filter(({ definition }) => definition !== unknownDefinition)
    .toSpliced(1, 0, { definition: unknownDefinition, from: 0, to: latest })
}

function changesTo(record: ScheduleRecord, spans: readonly Span[]): ScheduleRecord {
  const fields: [string, number][] = [[latestField, latestOf(spans.slice(0, spansMax))]]
  for (const [index, slot] of slots.entries())
    for (const part of ['definition', 'from', 'to'] as const) fields.push([slot[part], spans[index]?.[part] ?? 0])
  return Object.fromEntries(fields.filter(([field, value]) => value !== (record[field] ?? 0)))
}
