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
 * Nodes of earlier releases use only one field, the latest published time. That field is still maintained for them. If
 * it disagrees with the spans, a node of an earlier release has published.
 */
import { latestField, type ScheduleRecord, type ScheduleRule, slots, spansMax } from './schedule-contract.ts'
import type { ScheduleTimes } from './schedule-times.ts'

/**
 * Records that the messages for all scheduled times of one definition (a cron expression with its time zone) have been
 * published, from `from` (exclusive) to `to` (inclusive).
 */
interface Span {
  readonly definition: number
  readonly from: number
  readonly to: number
}

/**
 * The maximum tolerated clock skew between processes that publish the same schedule, in milliseconds. It applies if the
 * processes have different cron expressions or time zones, or run different releases of Headrace.
 */
const clockSkewMaxMs = 10 * 60_000
/**
 * Marks a span of scheduled times whose schedule definition (cron expression and time zone) is unknown. Earlier
 * releases did not store the definition when they published a schedule's messages.
 */
const unknownDefinition = -1

/**
 * Decides whether a running process publishes a schedule's message when its clock has reached the scheduled time `at`.
 * The schedule's stored record lists the times for which a message was already published. The message is published only
 * if that list is not empty, and does not contain `at`.
 */
export const dueRule =
  (times: ScheduleTimes, at: number): ScheduleRule =>
  (record) => {
    const spans = spansIn(record)
    const appends = spans.length > 0 && !spans.some((span) => startOf(span, times) < at && at <= span.to)
    return { appends, changes: changesTo(record, withPublished(spans, times, at)) }
  }

/**
 * Decides whether a process that is starting publishes a schedule's message. It publishes the message for the most
 * recent scheduled time, if that time was missed while the schedule had the same definition.
 */
export const startRule =
  (times: ScheduleTimes, now: number): ScheduleRule =>
  (record) => {
    const spans = spansIn(record)
    const last = times.upTo(now)
    const appends = last !== null && isMissed(spans, times, last, now)
    return { appends, changes: changesTo(record, (appends ? withPublished : withBegun)(spans, times, last ?? now)) }
  }

function isMissed(spans: readonly Span[], times: ScheduleTimes, at: number, now: number): boolean {
  // A schedule's record stores the time ranges for which its messages were published. Earlier releases did not store a range's
  // definition (the cron expression and time zone). Such a range is assumed to have the current definition if that definition
  // schedules a message exactly at the range's end.
  const isOwn = ({ definition, to }: Span): boolean =>
    definition === unknownDefinition ? (times.upTo(to) ?? to) === to : definition === times.definition
  const wasInForce = spans[0] !== undefined && isOwn(spans[0]) && spans.some((span) => span.to < at && isOwn(span))
  return wasInForce && !spans.some((span) => at <= span.to && startOf(span, times) <= now + clockSkewMaxMs)
}

/**
 * A schedule records the time spans for which it has published its messages. Returns the effective start of such a
 * span. If the span was recorded under another cron expression or time zone, its scheduled times are unknown, so only
 * the last `clockSkewMaxMs` milliseconds of the span count as published.
 */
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
 * Makes this definition (cron expression and time zone) the schedule's active one. Does not mark the time `at` as
 * published, because a running process may be about to publish the message for that time.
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
