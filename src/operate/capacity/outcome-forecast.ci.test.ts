import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { OutcomeForecast } from './outcome-forecast.ts'
import { TimeSeries } from './time-series.ts'

const minute = 60_000
const hour = 60 * minute
const most = 200e6

/**
 * Simulates, minute by minute, a home that retains outcomes for one day. The owner starts at hour `from`. Returns the
 * owner's forecast for each minute: the hours until the outcome limit is reached, or null if it will not be reached.
 */
function foreseen(perSecondAt: (hours: number) => number, from: number, until: number): (number | null)[] {
  const totals = [0]
  const forecast = new OutcomeForecast(24 * hour, 24 * hour, from * hour)
  const forecasts: (number | null)[] = []
  for (let at = 1; at <= until * 60; at++) {
    const total = (totals[at - 1] as number) + perSecondAt((at - 1) / 60) * 60
    totals.push(total)
    if (at <= from * 60) continue
    forecast.record(at * minute, total - (totals[from * 60] as number))
    const ms = forecast.msUntil(total - (totals[at - 24 * 60] ?? 0), most)
    forecasts.push(ms === null ? null : ms / hour)
  }
  return forecasts
}
const alarms = (forecasts: readonly (number | null)[]): number => forecasts.filter((hours) => hours !== null).length

test.each([0, 5])('predicts to the minute when an excessive rate reaches the limit, for an owner that started after %i hours', (from) => {
  expect(foreseen(() => 3_000, from, 6).at(-1)).toBeCloseTo(most / 3_000 / 3_600 - 6, 2)
})

test.each([0, 10, 30])('never predicts that a sustainable rate reaches the limit, for an owner that started after %i hours', (from) => {
  expect(alarms(foreseen(() => 2_200, from, 60))).toBe(0)
})

test.each([0, 29])('accounts for outcomes that expire in the meantime, for an owner that started after %i hours', (from) => {
  const hours = foreseen((at) => (at < 30 ? 1_000 : 5_000), from, 31).at(-1) as number
  const truly = (most - 86.4e6) / 4_000 / 3_600 - 1
  // An owner does not know the ages of the outcomes that an earlier owner wrote, so its forecast is conservative.
  expect(hours).toBeLessThan(truly + 0.01)
  expect(hours).toBeGreaterThan(truly * (from === 0 ? 0.99 : 0.75))
})

test('ignores a ten-minute spike, whenever it occurs', () => {
  for (const begin of [0, 0.25, 1]) expect(alarms(foreseen((at) => (at >= begin && at < begin + 0.166 ? 50_000 : 500), 0, 2))).toBe(0)
})

test('ignores a daily peak once there is a full day of history', () => {
  const forecasts = foreseen((at) => (at % 24 < 10 ? 4_000 : 300), 0, 72)
  expect(alarms(forecasts.slice(0, 24 * 60))).toBeGreaterThan(0)
  expect(alarms(forecasts.slice(24 * 60))).toBe(0)
})

test('predicts that the limit is reached if a peak lasts longer than the peak of the previous day', () => {
  expect(foreseen((at) => (at < 10 || at >= 24 ? 4_000 : 300), 0, 35).at(-1)).toBeLessThan(3)
})

test('predicts further growth after the retention period if home stores outcomes for longer than that period', () => {
  const forecast = new OutcomeForecast(24 * hour, 30 * hour, 0)
  for (let at = 1; at <= 25 * 60; at++) forecast.record(at * minute, at * 120_000)
  expect((forecast.msUntil(180e6, most) as number) / hour).toBeCloseTo(20e6 / 2_000 / 3_600, 2)
})

test('does not assume that outcomes which are already past their retention will be deleted', () => {
  const forecast = new OutcomeForecast(hour, hour, 0)
  for (let at = 1; at <= 120; at++) forecast.record(at * minute, Math.max(0, at - 90) * 600)
  expect(forecast.msUntil(100_000, 106_000)).toBeCloseTo(10 * minute, -3)
})

test('a time series reports the growth of a steadily rising value over any span, even with irregular samples', async () => {
  await fc.assert(
    fc.property(fc.array(fc.integer({ min: 0, max: 5_000 })), fc.integer({ min: 0, max: 3_600 }), (gaps, ms) => {
      const series = new TimeSeries(3_600, 0, 7)
      let at = 0
      for (const gap of gaps) {
        at += gap
        series.record(at, 7 + 2 * at)
      }
      expect(series.growthWithin(ms)).toBeCloseTo(2 * Math.min(ms, at), 5)
    }),
  )
})
