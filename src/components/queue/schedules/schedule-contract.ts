/** Defines the record that a queue engine stores for each schedule. `schedule-record.ts` explains the meaning of its fields. */

/** The stored state of a schedule: an integer for each field name. A missing field counts as 0. */
export type ScheduleRecord = Readonly<Record<string, number>>

/**
 * A rule that decides from a schedule's stored record whether to append the schedule's message to the queue, and which
 * fields of the record to change. The engine may call a rule several times.
 */
export type ScheduleRule = (record: ScheduleRecord) => { readonly appends: boolean; readonly changes: ScheduleRecord }

/**
 * A schedule stores the time ranges (spans) for which its messages have already been published. This is the maximum
 * number of spans. Beyond this number, the least recently used span is dropped.
 */
export const spansMax = 16

export const latestField = ''
export const slots = Array.from({ length: spansMax }, (_, slot) => ({
  definition: ` ${slot} definition`,
  from: ` ${slot} from`,
  to: ` ${slot} to`,
}))

/**
 * All field names of a schedule's record. An engine stores each field under the schedule name followed by the field
 * name. These keys cannot collide, because schedule names contain no spaces.
 */
export const scheduleFields: readonly string[] = [latestField, ...slots.flatMap((slot) => Object.values(slot))]

/**
 * The default rule for whether to publish a schedule's message for the time `at`. Earlier releases use the same rule.
 * The message is published if the schedule has stored its latest published time, and `at` is later than that time.
 */
export const afterLatest =
  (at: number): ScheduleRule =>
  ({ [latestField]: latest = 0 }) => ({ appends: latest !== 0 && latest < at, changes: latest < at ? { [latestField]: at } : {} })
