/** The API for schedules. A schedule sends a command at each time that matches its cron expression. */
import { HeadraceError } from '../std/errors/errors.ts'
import { checkNames } from '../std/options/bounds.ts'
import { type AnyCommand, checkName } from './command.ts'

/** A schedule for one of the given commands. `input` has the input type of that command. */
export type Schedule<Sent extends AnyCommand = AnyCommand> = Sent extends unknown
  ? {
      /**
       * A cron expression with the fields minute, hour, day of the month, month and day of the week. An optional extra
       * field at the start specifies the seconds. An expression that is ambiguous or can never fire is refused.
       */
      readonly cron: string
      /** The time zone of the cron expression, such as 'Europe/Berlin'. Default: UTC. */
      readonly timezone?: string | undefined
      /** The command to send. Its handler receives the scheduled time as `dueAt`. */
      readonly command: Sent
      readonly input: NonNullable<Sent['types']>['input']
    }
  : never

/** Checks only the shape. The cron expressions and the inputs are checked when the app starts. */
export function checkedSchedules(
  schedules: Readonly<Record<string, Schedule>>,
  commands: ReadonlyMap<string, AnyCommand>,
): ReadonlyMap<string, Schedule> {
  const example = "{ cron: '0 3 * * *', command, input }"
  if (typeof schedules !== 'object' || schedules === null || Array.isArray(schedules))
    throw new HeadraceError('app-invalid', `schedules must have a name for each schedule: schedules: { settle: ${example} }.`)
  for (const [name, schedule] of Object.entries(schedules)) {
    checkName('schedule', name)
    if (typeof schedule?.cron !== 'string')
      throw new HeadraceError('app-invalid', `The schedule '${name}' has no cron expression. Write it as ${example}.`)
    checkNames(`The schedule '${name}'`, schedule, ['cron', 'timezone', 'command', 'input'])
    if (!commands.has(schedule.command?.name))
      throw new HeadraceError(
        'app-invalid',
        `The command of the schedule '${name}' must be a value that command('…', { … }) returned, and must be in the app's list of commands.`,
      )
  }
  return new Map(Object.entries(schedules))
}
