/** Defines the record that a queue engine stores for each schedule. `schedule-record.ts` explains the meaning of its fields. */

/** An integer for each field name. A missing field counts as 0. */
export type ScheduleRecord = Readonly<Record<string, number>>

/** Decides whether to append the schedule's message, and which fields to change. The engine may call it several times. */
export type ScheduleRule = (record: ScheduleRecord) => { readonly appends: boolean; readonly changes: ScheduleRecord }

/** Beyond this number, the least recently used span is dropped. */
export const spansMax = 16

export const latestField = ''
export const slots = Array.from({ length: spansMax }, (_, slot) => ({
  definition: ` ${slot} definition`,
  from: ` ${slot} from`,
  to: ` ${slot} to`,
}))

/**
 * An engine stores each field under the schedule name followed by the field name. These keys cannot collide, because
 * schedule names contain no spaces.
 */
export const scheduleFields: readonly string[] = [latestField, ...slots.flatMap((slot) => Object.values(slot))]

/** The default rule. It appends if a latest time is stored, and `at` is later. */
export const afterLatest =
  (at: number): ScheduleRule =>
  ({ [latestField]: latest = 0 }) => ({ appends: latest !== 0 && latest < at, changes: latest < at ? { [latestField]: at } : {} })
