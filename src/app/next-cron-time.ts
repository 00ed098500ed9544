/** Computes the times of a cron expression for handlers, so that a follow-up can repeat on a schedule that is stored in a row. */
import { isDate } from 'node:util/types'
import { endlessTimes } from '../components/queue/schedules/schedule-times.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { checkOptions } from '../std/options/arguments.ts'

export interface NextCronTimeOptions {
  /** The result is later than this time: a `Date`, or milliseconds since 1970. */
  readonly after: Date | number
  /** The time zone of the cron expression, such as 'Europe/Berlin'. Default: UTC. */
  readonly timezone?: string | undefined
}

/** croner ends with the year 9999, and an expression may match only once in 40 years. */
const afterMax = Date.UTC(9900, 0)

/**
 * Returns the first time after `after` that matches a cron expression, in milliseconds since 1970.
 *
 * ```ts
 * // In `run`: a command that sends itself, under a name, is one user's own schedule.
 * const after = Math.max(dueAt ?? 0, acceptedAt)
 * const at = nextCronTime('0 9 * * MON', { after, timezone: 'Europe/Berlin' })
 * return accept(null, { send: () => [followUp(digest, { buyer }, { at, name: `digest:${buyer}` })] })
 * ```
 *
 * With `after: dueAt`, the command would also catch up on each time that passed while the app was down.
 *
 * The function reads no clock, and follows the rules of schedules, also for daylight saving time. It throws
 * 'option-invalid' for an expression or a time zone that a schedule refuses, and for an expression with a year, which
 * has a last time. An expression that passes once therefore always has a next time. To refuse a user's mistake, call
 * the function in the input schema, and pass on the error's message.
 */
export function nextCronTime(cron: string, options: NextCronTimeOptions): number {
  checkOptions('nextCronTime()', options, ['after', 'timezone'])
  const after = isDate(options.after) ? options.after.getTime() : options.after
  if (typeof after !== 'number' || !(after >= 0 && after < afterMax))
    throw new HeadraceError('option-invalid', 'nextCronTime() needs `after`: a Date or milliseconds since 1970, before the year 9900.')
  return endlessTimes(cron, options.timezone).after(after) as number
}
