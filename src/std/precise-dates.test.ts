import { deepStrictEqual } from 'node:assert'
import { describe, expect, it } from 'vitest'
import { copyDate, instantText, microsecondsOf, preciseIsoText, withMicroseconds } from './precise-dates.ts'

const read = (text: string): Date => withMicroseconds(new Date(text), text)

describe('a date that was read with microseconds', () => {
  it.each([
    ['2026-03-01T10:00:00.123456Z', '2026-03-01T10:00:00.123456Z'],
    ['2026-03-01T10:00:00.9999Z', '2026-03-01T10:00:00.999900Z'],
    ['2026-03-01T10:00:00.000001+02:00', '2026-03-01T08:00:00.000001Z'],
    ['1960-03-01T10:00:00.123999Z', '1960-03-01T10:00:00.123999Z'],
    ['2026-03-01T10:00:00.123000Z', '2026-03-01T10:00:00.123Z'],
    ['2026-03-01T10:00:00Z', '2026-03-01T10:00:00.000Z'],
  ])('is written as it was read, and so is its copy: %s', (text, written) => {
    expect([preciseIsoText(read(text)), preciseIsoText(copyDate(read(text)))]).toEqual([written, written])
  })

  it('equals a plain date, and has the same JSON', () => {
    const date = read('2026-03-01T10:00:00.123456Z')
    deepStrictEqual(date, new Date('2026-03-01T10:00:00.123Z'))
    expect(JSON.stringify(date)).toBe('"2026-03-01T10:00:00.123Z"')
  })

  it('loses its microseconds when its time is changed', () => {
    const date = read('2026-03-01T10:00:00.123456Z')
    date.setUTCHours(0, 0, 0, 0)
    expect([microsecondsOf(date), microsecondsOf(copyDate(date))]).toEqual([0, 0])
  })

  it('is another key than a date in the same millisecond', () => {
    const texts = ['00.123456Z', '00.123457Z', '00.123Z', '00.123456Z'].map((end) => instantText(read(`2026-03-01T10:00:${end}`)))
    expect(texts.map((text) => texts.indexOf(text))).toEqual([0, 1, 2, 0])
  })
})
