/** What an engine keeps of a schedule. What the fields mean is in `schedule-record.ts`. */

/** Whole numbers by field. A field that is missing counts as 0. */
export type ScheduleRecord = Readonly<Record<string, number>>

/** Whether the message of a schedule is appended, and the fields that change. It may be asked several times. */
export type ScheduleRule = (record: ScheduleRecord) => { readonly appends: boolean; readonly changes: ScheduleRecord }

/** Past it the span is forgotten that was not used for the longest time. */
export const spansMax = 16

export const latestField = ''
export const slots = Array.from({ length: spansMax }, (_, slot) => ({
  definition: ` ${slot} definition`,
  from: ` ${slot} from`,
  to: ` ${slot} to`,
}))

/** An engine keeps each field under the name of the schedule followed by the field. No name has a space. */
export const scheduleFields: readonly string[] = [latestField, ...slots.flatMap((slot) => Object.values(slot))]

/** The rule of a caller that gives none, which is that of the earlier releases. */
export const afterLatest =
  (at: number): ScheduleRule =>
  ({ [latestField]: latest = 0 }) => ({ appends: latest !== 0 && latest < at, changes: latest < at ? { [latestField]: at } : {} })
