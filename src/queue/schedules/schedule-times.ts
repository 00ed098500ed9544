/**
 * The scheduled times of a cron expression, in milliseconds since 1970. They do not depend on any state, so all
 * processes compute the same times.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { hash32 } from '../../std/hash.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'

export interface ScheduleTimes {
  /** A positive hash that identifies the cron expression and the time zone. The hash is persisted, so its formula must never change. */
  readonly definition: number
  /** Returns the first scheduled time after `moment`, or null if there is none. */
  after(moment: number): number | null
  /** Returns the last scheduled time at or before `moment`, or null if there is none. */
  upTo(moment: number): number | null
}

/** Parses a cron expression. Throws 'option-invalid' if the expression or the time zone is invalid. */
export async function scheduleTimes(name: string, expression: string, timezone = 'UTC'): Promise<ScheduleTimes> {
  const { Cron } = await import('croner')
  try {
    // If the cron expression names a fixed time of day (no `*` wildcard), that time is neither repeated nor skipped when daylight
    // saving time starts or ends.
    const cron = new Cron(expression, { timezone, paused: true, fixedTimeRule: 'no-wildcard' })
    cron.nextRun()
    return {
      definition: hash32(`${timezone} ${expression}`.trim().replace(/\s+/g, ' ').toLowerCase()) + 1,
      after: (moment) => cron.nextRun(new Date(moment))?.getTime() ?? null,
      upTo: (moment) => cron.previousRuns(1, new Date(moment + 1))[0]?.getTime() ?? null,
    }
  } catch (error) {
    throw new HeadraceError('option-invalid', `The schedule '${name}' is not valid: ${errorMessage(error)}`)
  }
}
