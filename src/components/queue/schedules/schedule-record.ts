/**
 * Defines the stored record of a schedule, and the rules that decide whether to publish the message for a scheduled
 * time.
 *
 * No process's clock can be trusted. The record therefore stores the *spans* of scheduled times that have been
 * published, and not only the latest time. A process whose clock is ahead starts a separate span, so the times before
 * that span can still be published.
 *
 * A *definition* is a cron expression with its time zone. The most recently used span comes first in the record, and
 * its definition is the active one. A new definition starts with an empty span.
 *
 * The record also stores the latest published time. The rule `afterLatest` writes only that field, and a stored record
 * may have no other. If the field disagrees with the spans, it counts as a span of an unknown definition.
 */
import { latestField, type ScheduleRecord, type ScheduleRule, slots, spansMax } from './schedule-contract.ts'
import type { ScheduleTimes } from './schedule-times.ts'

/** All times of one definition have been published, from `from` (exclusive) to `to` (inclusive). */
interface Span {
  readonly definition: number
  readonly from: number
  readonly to: number
}

/** The tolerated clock skew between processes that have different definitions. */
const clockSkewMaxMs = 10 * 60_000
const unknownDefinition = -1

/**
 * The rule for a running process whose clock has reached `at`. The message is published only if the record has spans,
 * and they do not contain `at`.
 */
export const dueRule =
  (times: ScheduleTimes, at: number): ScheduleRule =>
  (record) => {
    const spans = spansIn(record)
    const appends = spans.length > 0 && !spans.some((span) => startOf(span, times) < at && at <= span.to)
    return { appends, changes: changesTo(record, withPublished(spans, times, at)) }
  }

/** The rule for a starting process. It publishes the most recent time, if that was missed under the same definition. */
export const startRule =
  (times: ScheduleTimes, now: number): ScheduleRule =>
  (record) => {
    const spans = spansIn(record)
    const last = times.upTo(now)
    const appends = last !== null && isMissed(spans, times, last, now)
    return { appends, changes: changesTo(record, (appends ? withPublished : withBegun)(spans, times, last ?? now)) }
  }

function isMissed(spans: readonly Span[], times: ScheduleTimes, at: number, now: number): boolean {
  // A span with an unknown definition is assumed to have the current one, if that has a time exactly at the span's end.
  const isOwn = ({ definition, to }: Span): boolean =>
    definition === unknownDefinition ? (times.upTo(to) ?? to) === to : definition === times.definition
  const wasInForce = spans[0] !== undefined && isOwn(spans[0]) && spans.some((span) => span.to < at && isOwn(span))
  return wasInForce && !spans.some((span) => at <= span.to && startOf(span, times) <= now + clockSkewMaxMs)
}

/** The times of another definition are unknown, so only the last `clockSkewMaxMs` of its span count as published. */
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

/**
 * Makes this definition the active one. Does not mark `at` as published, because a running process may be about to
 * publish that time.
 */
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
