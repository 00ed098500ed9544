/**
 * Recognizes the cron expressions of other schedulers that croner would misread, and says what to write instead.
 *
 *   Headrace   [second] minute hour day month weekday [year]   Sunday is 0 or 7. A year needs the second.
 *   AWS                 minute hour day month weekday year     Sunday is 1. The day or the weekday is `?`.
 *   Quartz     second   minute hour day month weekday [year]   Sunday is 1. The day or the weekday is `?`.
 *   Spring     second   minute hour day month weekday          Sunday is 0 or 7. The day or the weekday may be `?`.
 *
 * An expression that means the same in each dialect that allows it is not a problem.
 */

export type CronFields = readonly [second: string, minute: string, hour: string, day: string, month: string, weekday: string, year: string]

const fieldMaxima = [59, 59, 23, 31, 12, 6, 9999]
const weekdayNames = ['SUN', 'MON', 'TUE', 'WED', 'THU', 'FRI', 'SAT']
/** Matches the number of a weekday, but neither a step nor the 3 in `6#3`. */
const weekdayNumber = /(?<![#/\d])[1-7](?!\d)/g

export const wordsOf = (expression: string): string[] => expression.trim().split(/\s+/)

/** Adds the second and the year to five or six words. */
export const fieldsOf = (words: readonly string[]): CronFields =>
  [...(words.length === 5 ? ['0'] : []), ...words, ...(words.length < 7 ? ['*'] : [])] as unknown as CronFields

/** Returns the rest of a sentence that begins with the expression, or null if the expression is in no other dialect. */
export function dialectProblem(expression: string): string | null {
  const unwrapped = /^cron\((.*)\)$/is.exec(expression.trim())?.[1]
  const words = wordsOf(unwrapped ?? expression)
  if (words.length < 5 || words.length > 7)
    return "needs the five fields minute, hour, day of the month, month and day of the week, as in '0 3 * * *'."

  const isAws = words.length === 6 && (/^\d{4}/.test(words[5] as string) || (words[5] === '*' && (words[2] === '?' || words[4] === '?')))
  const fields = fieldsOf(isAws ? ['0', ...words] : words)
  const [second, minute, hour, day, month, weekday, year] = fields
  const mayCountFromSunday = words.length > 5 && day === '?' && weekday !== '1-7' && !/(?:^|,)0/.test(weekday)
  const withSunday = (number: number): string => {
    const named = weekday.replace(weekdayNumber, (digit) => weekdayNames[(Number(digit) - number) % 7] as string)
    return expressionOf(fields.with(5, mayCountFromSunday ? named : weekday))
  }

  if (isAws)
    return `ends with a year, as on AWS, but the first of six fields is the second. For the meaning on AWS, write '${withSunday(1)}'.`
  if ([second, minute, hour, month, year].some((field) => field.includes('?')))
    return 'has a ? outside the two fields for the day, where schedulers disagree on its meaning. Write * or a number.'
  if (withSunday(0) !== withSunday(1))
    return `is ambiguous, because Quartz and Spring number the days of the week differently. Write '${withSunday(1)}' if 1 is Sunday, or '${withSunday(0)}' if 1 is Monday.`
  if (unwrapped !== undefined) return `must not be wrapped in cron(). Write '${withSunday(1)}'.`
  if (words.some((word) => /(?:^|,)\d+\//.test(word))) return `has a step without a range. Write '${withSunday(1)}'.`
  return null
}

/** Returns the shortest expression for seven fields, without `?`, and with a range before each step. */
function expressionOf(fields: readonly string[]): string {
  const plain = fields.map((field, index) => field.replace('?', '*').replace(/(?<=^|,)(\w+)\//g, `$1-${fieldMaxima[index]}/`))
  return (plain[6] === '*' ? plain.slice(plain[0] === '0' ? 1 : 0, 6) : plain).join(' ')
}
