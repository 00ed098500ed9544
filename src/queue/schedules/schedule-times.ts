/** The times of a cron expression, in milliseconds since 1970. They depend on no state, so all processes agree on them. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { hash32 } from '../../std/hash.ts'
import { errorMessage } from '../../std/errors/thrown.ts'

export interface ScheduleTimes {
  /** Tells this expression and time zone from others; above 0. It is stored, so its formula never changes. */
  readonly definition: number
  /** The first time after a moment. */
  after(moment: number): number | null
  /** The last time at or before a moment. */
  upTo(moment: number): number | null
}

/** Throws 'option-invalid'. */
export async function scheduleTimes(name: string, expression: string, timezone = 'UTC'): Promise<ScheduleTimes> {
  const { Cron } = await import('croner')
  try {
    // When the clocks change, times of day without a `*` are neither repeated nor skipped.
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
