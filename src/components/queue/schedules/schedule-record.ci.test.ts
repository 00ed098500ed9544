import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { afterLatest, scheduleFields, type ScheduleRule } from './schedule-contract.ts'
import { startRule, dueRule } from './schedule-record.ts'
import { scheduleTimes } from './schedule-times.ts'

const hour = (count: number): number => Date.UTC(2027, 0, 1) + count * 3_600_000
const hourly = scheduleTimes('s', '0 * * * *')
const halfHourly = scheduleTimes('s', '*/30 * * * *')

/** Applies the rules in order to one schedule record. Returns, for each rule, whether the rule published a message. */
function appended(...rules: ScheduleRule[]): boolean[] {
  const record = {}
  return rules.map((rule) => {
    const { appends, changes } = rule(record)
    expect(scheduleFields).toEqual(expect.arrayContaining(Object.keys(changes)))
    Object.assign(record, changes)
    return appends
  })
}

describe('the record of a schedule', () => {
  it('publishes each scheduled time exactly once, however much the clocks of the processes differ', async () => {
    const clocks = fc.array(fc.integer({ min: 1, max: 60 }), { minLength: 1, maxLength: 5 })
    await fc.assert(
      fc.property(clocks, fc.array(fc.nat(), { minLength: 60, maxLength: 100 }), ([...hours], turns) => {
        const due = turns.map((turn) => (hours[turn % hours.length] as number)++)
        const [, ...results] = appended(startRule(hourly, hour(0)), ...due.map((at) => dueRule(hourly, hour(at))))
        expect(results).toEqual(due.map((at, index) => due.indexOf(at) === index))
      }),
      { numRuns: 15 },
    )
  })

  it('keeps publishing after the first process, or the default rule, had a clock that was ahead', () => {
    for (const ahead of [startRule(hourly, hour(900)), afterLatest(hour(900))])
      expect(appended(ahead, startRule(hourly, hour(0.1)), dueRule(hourly, hour(1)))).toEqual([false, false, true])
  })

  it('lets two definitions run concurrently, and publishes their common times only once', () => {
    const starts = [hourly, halfHourly, hourly, halfHourly].map((times) => startRule(times, hour(0.6)))
    const due = [dueRule(hourly, hour(1)), dueRule(halfHourly, hour(1)), dueRule(halfHourly, hour(1.5)), dueRule(hourly, hour(2))]
    expect(appended(...starts, ...due)).toEqual([false, false, false, false, true, false, true, true])
  })

  it('lets a running process publish its scheduled time when another definition starts at that moment', () => {
    for (const due of [dueRule(hourly, hour(2)), afterLatest(hour(2))])
      expect(appended(startRule(hourly, hour(0)), dueRule(hourly, hour(1)), startRule(halfHourly, hour(2) + 1), due).slice(2)).toEqual([
        false,
        true,
      ])
  })

  it('publishes one missed time after each outage, even if the next process to start has a clock that is behind', () => {
    const outages = Array.from({ length: 40 }, (_, index) => hour(5 * index + 5))
    const starts = outages.flatMap((at) => [startRule(hourly, at), startRule(hourly, at - 1)])
    expect(appended(startRule(hourly, hour(0)), ...starts).slice(1)).toEqual(outages.flatMap(() => [true, false]))
  })

  it('publishes no missed time if an earlier release used another definition', () => {
    expect(appended(afterLatest(hour(0.5)), startRule(hourly, hour(3)), startRule(hourly, hour(3.1)))).toEqual([false, false, false])
  })

  it('publishes nothing before the first scheduled time, however often a process starts', () => {
    const once = scheduleTimes('s', '0 0 5 1 1 * 2027')
    expect(appended(...[1, 2, 6, 7].map((at) => startRule(once, hour(at))))).toEqual([false, false, true, false])
  })
})

describe('the scheduled times around a daylight saving change, in minutes from the change', () => {
  it.each([
    ['Europe/Berlin', '2027-10-31T01:00Z', '15,45 2 * * *', [-45, -15]],
    ['Europe/Berlin', '2027-10-31T01:00Z', '30 1-3 * * *', [-30]],
    ['Europe/Berlin', '2027-10-31T01:00Z', '*/30 * * * *', [-30, 0, 30]],
    ['Europe/Berlin', '2027-10-31T01:00Z', '15 * * * *', [-45, 15]],
    ['Europe/Berlin', '2027-03-28T01:00Z', '15,45 2 * * *', [0]],
    ['Europe/Berlin', '2027-03-28T01:00Z', '15 * * * *', [-45, 15]],
    ['Australia/Lord_Howe', '2027-04-03T15:00Z', '15,45 1 * * *', [-45, -15]],
    ['Australia/Lord_Howe', '2027-04-03T15:00Z', '*/30 * * * *', [-30, 0, 30]],
    ['Australia/Lord_Howe', '2027-10-02T15:30Z', '15,45 2 * * *', [0, 15]],
    ['America/Santiago', '2021-09-05T04:00Z', '@daily', [0]],
  ])('do not depend on when a process starts: %s, %s, %s', (zone, change, cron, minutes) => {
    const times = scheduleTimes('s', cron, zone)
    const at = (minute: number): number => Date.parse(change) + minute * 60_000
    for (let minute = -60; minute < 60; minute += 5) {
      expect(Math.min(times.after(at(minute)) ?? 0, at(60))).toBe(at(minutes.find((each) => each > minute) ?? 60))
      expect(Math.max(times.upTo(at(minute)) ?? 0, at(-60))).toBe(at(minutes.findLast((each) => each <= minute) ?? -60))
    }
  })
})
