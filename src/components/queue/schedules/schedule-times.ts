/**
 * The scheduled times of a cron expression, in milliseconds since 1970. They do not depend on any state, so all
 * processes compute the same times.
 *
 * An expression is refused if it is ambiguous, or if it matches no time at all. No refusal depends on the clock. An
 * expression whose years have passed is therefore valid, because its app must still be able to restart.
 */
import { Cron, CronPattern } from 'croner'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { hash32 } from '../../../std/hash.ts'
import { describeType } from '../../../std/options/arguments.ts'
import { dialectProblem, fieldsOf, wordsOf } from './cron-dialects.ts'

export interface ScheduleTimes {
  /** A positive hash that identifies the cron expression and the time zone. The hash is persisted, so its formula must never change. */
  readonly definition: number
  /** Returns the first scheduled time after `moment`, or null if there is none. */
  after(moment: number): number | null
  /** Returns the last scheduled time at or before `moment`, or null if there is none. */
  upTo(moment: number): number | null
}

const expressionCharactersMax = 1_000
const timezoneCharactersMax = 100
/** A fixed time of day (no `*` wildcard) is neither repeated nor skipped when daylight saving time starts or ends. */
const rules = { paused: true, fixedTimeRule: 'no-wildcard' } as const
/** croner reads an expression with a colon as a single date. It reads other forms than this one in the machine's time zone. */
const isoDate = /^\s*\d{4}-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:?\d\d)?\s*$/i
/** These years include every possible calendar, and are later than every planned change of a time zone's rules. */
const sampleYears = '2101-2128'

/** The abbreviations that `Intl` accepts although they have several meanings, each with the zone that most people mean. */
const ambiguousZones = new Map([
  ['ACT', 'Australia/Sydney'],
  ['ART', 'America/Argentina/Buenos_Aires'],
  ['AST', 'America/Halifax'],
  ['BST', 'Europe/London'],
  ['CST', 'America/Chicago'],
  ['ECT', 'America/Guayaquil'],
  ['EST', 'America/New_York'],
  ['IST', 'Asia/Kolkata'],
  ['MST', 'America/Denver'],
  ['NST', 'America/St_Johns'],
  ['PST', 'America/Los_Angeles'],
  ['SST', 'Pacific/Pago_Pago'],
])

/** Throws 'option-invalid' if the expression or the time zone is refused. */
export function scheduleTimes(name: string, expression: string, timezone = 'UTC'): ScheduleTimes {
  const problem = timezoneProblem(timezone) ?? expressionProblem(expression, timezone, true)
  if (problem !== null) throw new HeadraceError('option-invalid', `The schedule '${name}' is not valid: ${problem}`)
  return timesOf(expression, timezone)
}

/** Like `scheduleTimes`, but also refuses an expression with a year. So there is always a next time. */
export function endlessTimes(expression: string, timezone = 'UTC'): ScheduleTimes {
  const problem = timezoneProblem(timezone) ?? expressionProblem(expression, timezone, false)
  if (problem !== null) throw new HeadraceError('option-invalid', problem)
  return timesOf(expression, timezone)
}

function timesOf(expression: string, timezone: string): ScheduleTimes {
  const cron = new Cron(expression, optionsIn(timezone))
  return {
    definition: hash32(`${timezone} ${expression}`.trim().replace(/\s+/g, ' ').toLowerCase()) + 1,
    after: (moment) => cron.nextRun(new Date(moment))?.getTime() ?? null,
    upTo: (moment) => cron.previousRuns(1, new Date(moment + 1))[0]?.getTime() ?? null,
  }
}

export const endedMessage = (name: string, expression: string): string =>
  `The schedule '${name}' has no next time, because all times of '${expression}' have passed. Correct its year, or remove the schedule.`

/** croner keeps a formatter for each spelling of a time zone forever, so it gets only the spelling in lower case. */
const optionsIn = (timezone: string) => ({ ...rules, timezone: timezone.toLowerCase() })

function timezoneProblem(timezone: unknown): string | null {
  const remedy = "Write a name such as 'Europe/Berlin', or leave the time zone out for UTC."
  if (typeof timezone !== 'string') return `The time zone is ${describeType(timezone)}. ${remedy}`
  if (timezone.trim() === '') return `The time zone is empty. ${remedy}`
  if (!Cron.validate('@daily', optionsIn(timezone)).valid)
    return `The time zone '${timezone.slice(0, timezoneCharactersMax)}' is unknown. ${remedy}`
  const likely = ambiguousZones.get(timezone.toUpperCase())
  return likely === undefined
    ? null
    : `The time zone '${timezone}' has several meanings. Write the name of a place, such as '${likely}'. For a time that ignores daylight saving, write an offset such as '-05:00'.`
}

function expressionProblem(expression: unknown, timezone: string, allowsYear: boolean): string | null {
  if (typeof expression !== 'string') return `The cron expression is ${describeType(expression)}. Write a string such as '0 3 * * *'.`
  if (expression.length > expressionCharactersMax) return `The cron expression has more than ${expressionCharactersMax} characters.`
  const hasYear = isoDate.test(expression) || (wordsOf(expression)[6] ?? '*') !== '*'
  const problem =
    formProblem(expression) ??
    (hasYear && !allowsYear ? "has a year, so its times would end. Write five fields, such as '0 3 * * *'." : null) ??
    patternProblem(expression, timezone)
  return problem && `The cron expression '${expression}' ${problem}`
}

function formProblem(expression: string): string | null {
  if (expression.includes(':'))
    return isoDate.test(expression) && Cron.validate(expression).valid
      ? null
      : "is neither five fields, such as '30 12 * * *' for 12:30 every day, nor an existing date, such as '2030-06-01T12:30'."
  if (expression.includes('@'))
    return /^\s*@\w+\s*$/.test(expression) && Cron.validate(expression).valid
      ? null
      : "is unknown. Write @hourly, @daily, @weekly, @monthly, @yearly, or five fields such as '*/5 * * * *'."
  return dialectProblem(expression)
}

function patternProblem(expression: string, timezone: string): string | null {
  if (/[:@]/.test(expression)) return null
  const syntax = Cron.validate(expression)
  if (!syntax.valid) {
    const reason = syntax.message.replace(/^CronPattern: (?:Syntax error, )?|configuration entry \w+ |\.$/g, '')
    return `has a mistake in the field ${syntax.field}: ${reason}.`
  }
  if (matchesAnyTime(expression, timezone)) return null
  return matchesAnyTime(expression, 'UTC')
    ? 'never fires, because daylight saving time skips all of its times. Write another hour.'
    : "never fires, because its months have no such day. Write a day that exists, or L for the last day, as in '0 0 L 2 *'."
}

/**
 * croner's own search covers 400 years, and tries each second that daylight saving time skips, which can take half a
 * minute. This search covers the sample years, and tries only the first and the last matching minute of each hour.
 */
function matchesAnyTime(expression: string, timezone: string): boolean {
  const [, , hour, day, month, weekday, year] = fieldsOf(wordsOf(expression))
  const { minute, isFixedTime } = new CronPattern(expression, undefined, rules)
  const time = [isFixedTime ? '0' : '*/60', `${minute.indexOf(1)},${minute.lastIndexOf(1)}`, hour]
  const sample = [...time, day, month, weekday, year === '*' ? sampleYears : year].join(' ')
  return new Cron(sample, optionsIn(timezone)).nextRun(new Date(0)) !== null
}
