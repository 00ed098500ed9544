/** Tests which cron expressions and time zones are refused, and that all others keep their meaning. */
import { expect, it } from 'vitest'
import { hash32 } from '../../../std/hash.ts'
import { scheduleTimes } from './schedule-times.ts'

/** A Tuesday. */
const start = Date.parse('2027-01-05T00:00:30Z')
const next = (cron: string, timezone?: string): string | null => {
  const time = scheduleTimes('job', cron, timezone).after(start)
  return time === null ? null : new Date(time).toISOString().slice(0, 16)
}

it.each([
  ['0 12 * * ? *', '0 12 * * *', '2027-01-05T12:00'],
  ['0 10 1 * ? *', '0 10 1 * *', '2027-02-01T10:00'],
  ['0 12 ? * 2 *', '0 12 * * MON', '2027-01-11T12:00'],
  ['0 12 ? * MON-FRI *', '0 12 * * MON-FRI', '2027-01-05T12:00'],
  ['15 10 ? * 6L 2028-2029', '0 15 10 * * FRIL 2028-2029', '2028-01-28T10:15'],
  ['0 12 * * * 2028', '0 0 12 * * * 2028', '2028-01-01T12:00'],
  ['cron(5/15 * * * ? *)', '5-59/15 * * * *', '2027-01-05T00:05'],
  ['cron(0 12 * * *)', '0 12 * * *', '2027-01-05T12:00'],
  ['0 0/5 14 * * ?', '0-59/5 14 * * *', '2027-01-05T14:00'],
  ['0 0 12 ? * 6#3', '0 12 * * FRI#3', '2027-01-15T12:00'],
  ['30 0 12 ? * 1,7 *', '30 0 12 * * SUN,SAT', '2027-01-09T12:00'],
])('refuses %s, and suggests %s', (cron, suggestion, time) => {
  expect(() => next(cron)).toThrow(`rite '${suggestion}'`)
  expect(next(suggestion)).toBe(time)
})

it.each([
  ['0 0 12 ? * 2-6', "Write '0 12 * * MON-FRI' if 1 is Sunday, or '0 12 * * TUE-SAT' if 1 is Monday."],
  ['? ? * * * *', 'has a ? outside'],
  ['0 0 12 * ? MON', 'has a ? outside'],
  ['0 0 30 2 *', 'no such day'],
  ['0 0 31W 4,6 *', 'no such day'],
  ['0 0 1 * +MON#2', 'no such day'],
  ['0 0 0 29 2 * 2027', 'no such day'],
  ['0 25 * * *', 'in the field hour: Invalid value for hour: 25.'],
  ['0 0 * MON *', 'in the field month: (MON) contains illegal characters.'],
  ['', 'needs the five fields'],
  ['rate(5 minutes)', 'needs the five fields'],
  ['@every 5m', 'Write @hourly'],
  ['@reboot', 'Write @hourly'],
  ['12:30', "'30 12 * * *'"],
  ['06/01/2027 12:00', 'nor an existing date'],
  ['2027-02-30T12:00', 'nor an existing date'],
  [`${'1,'.repeat(500)}1 * * * *`, 'more than 1000 characters'],
  [undefined, 'The cron expression is undefined.'],
])('refuses the expression %#, and names the cause', (cron, cause) => {
  expect(() => next(cron as string)).toThrow(cause)
})

it('refuses an expression whose times daylight saving time always skips, unless the times are fixed', () => {
  expect(() => next('* * 2 * 3 SUN#2', 'America/New_York')).toThrow('daylight saving time skips all of its times')
  expect(next('0 2 * 3 SUN#2', 'America/New_York')).toBe('2027-03-14T07:00')
  // This zone skips only half an hour.
  expect(next('* 2 * 10 SUN#1', 'Australia/Lord_Howe')).toBe('2027-10-02T15:30')
})

it.each([
  ['', 'is empty'],
  [' ', 'is empty'],
  [null, 'is null'],
  [120, 'is a number'],
  ['UTC+2', "'UTC+2' is unknown"],
  ['BST', "such as 'Europe/London'"],
  ['est', "such as 'America/New_York'"],
])('refuses the time zone %j', (timezone, cause) => {
  expect(() => next('0 9 * * *', timezone as string)).toThrow(cause)
})

it.each([
  ['0 0 12 * * ?', 'UTC', '2027-01-05T12:00'],
  ['0 0 12 ? * MON *', 'UTC', '2027-01-11T12:00'],
  ['0 0 12 ? * FRI#3', 'UTC', '2027-01-15T12:00'],
  ['0 0 12 ? * 0-1', 'UTC', '2027-01-10T12:00'],
  ['0 0 12 ? * 1-7', 'UTC', '2027-01-05T12:00'],
  ['0 0 12 ? * */2', 'UTC', '2027-01-05T12:00'],
  ['0 0 12 * * 1', 'UTC', '2027-01-11T12:00'],
  ['0 12 ? * 1', 'UTC', '2027-01-11T12:00'],
  ['0 12 * * * *', 'UTC', '2027-01-05T00:12'],
  ['0 0 LW * *', 'UTC', '2027-01-29T00:00'],
  ['0 0 29 2 +MON', 'UTC', '2044-02-29T00:00'],
  ['0 0 30 2 MON', 'UTC', '2027-02-01T00:00'],
  ['@DAILY', 'Europe/Berlin', '2027-01-05T23:00'],
  ['2027-06-01T12:00:00', 'Europe/Berlin', '2027-06-01T10:00'],
  ['0 9 * * *', 'CET', '2027-01-05T08:00'],
  ['0 9 * * *', 'EST5EDT', '2027-01-05T14:00'],
  ['0 9 * * *', '+02:00', '2027-01-05T07:00'],
  ['0 0 0 1 1 * 2020', 'UTC', null],
  ['2020-06-01T12:00Z', 'UTC', null],
])('keeps the meaning and the stored hash of %s in %s', (cron, timezone, time) => {
  expect(next(cron, timezone)).toBe(time)
  expect(scheduleTimes('job', cron, timezone).definition).toBe(hash32(`${timezone} ${cron}`.toLowerCase()) + 1)
})
