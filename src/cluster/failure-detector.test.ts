import { describe, expect, it } from 'vitest'
import { FailureDetector } from './failure-detector.ts'

describe('the heartbeat age of a node', () => {
  let now = 0
  const observeAt = (detector: FailureDetector, at: number, beat: number, fit = true): void => {
    now = at
    detector.observe({ nodes: [{ name: 'a', beat, about: { fit } }] as never })
  }

  it('is the time since its heartbeat last changed, and is reset after a failed poll of home', () => {
    const detector = new FailureDetector(() => now)
    expect(detector.silentMs('a')).toBe(Number.POSITIVE_INFINITY)
    observeAt(detector, 0, 1)
    for (let at = 200; at <= 3_000; at += 200) observeAt(detector, at, 1)
    expect(detector.silentMs('a')).toBe(3_000)
    detector.recordMissedPoll()
    observeAt(detector, 3_200, 1)
    expect(detector.silentMs('a')).toBe(0)
    observeAt(detector, 3_400, 2)
    now = 3_500
    expect(detector.silentMs('a')).toBe(100)
  })

  it('excludes most of a long gap between polls, during which this process or home was paused', () => {
    const detector = new FailureDetector(() => now)
    observeAt(detector, 0, 1)
    observeAt(detector, 200, 1)
    observeAt(detector, 60_000, 1)
    expect(detector.silentMs('a')).toBeLessThan(2_000)
    for (let at = 60_200; at <= 63_000; at += 200) observeAt(detector, at, 1)
    expect(detector.silentMs('a')).toBeGreaterThan(3_000)
  })
  it('is separate from the time for which the node has reported that it cannot serve home', () => {
    const detector = new FailureDetector(() => now)
    for (const at of [0, 200, 400]) observeAt(detector, at, at, at === 0)
    now = 500
    expect(detector.ineligibleMs('a')).toBe(300)
    observeAt(detector, 600, 600)
    expect(detector.ineligibleMs('a')).toBe(0)
  })
})
