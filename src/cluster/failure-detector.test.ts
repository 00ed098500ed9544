import { describe, expect, it } from 'vitest'
import { Signs } from './failure-detector.ts'

describe('the silence of a node', () => {
  let now = 0
  const heardAt = (signs: Signs, at: number, beat: number, fit = true): void => {
    now = at
    signs.hear({ nodes: [{ name: 'a', beat, about: { fit } }] as never })
  }

  it('is the time since its last sign, and begins anew when home did not answer', () => {
    const signs = new Signs(() => now)
    expect(signs.silentMs('a')).toBe(Number.POSITIVE_INFINITY)
    heardAt(signs, 0, 1)
    for (let at = 200; at <= 3_000; at += 200) heardAt(signs, at, 1)
    expect(signs.silentMs('a')).toBe(3_000)
    signs.miss()
    heardAt(signs, 3_200, 1)
    expect(signs.silentMs('a')).toBe(0)
    heardAt(signs, 3_400, 2)
    now = 3_500
    expect(signs.silentMs('a')).toBe(100)
  })

  it('is not the time in which nobody could hear one: this process stood still, or home did, as the other node may have', () => {
    const signs = new Signs(() => now)
    heardAt(signs, 0, 1)
    heardAt(signs, 200, 1)
    heardAt(signs, 60_000, 1)
    expect(signs.silentMs('a')).toBeLessThan(2_000)
    for (let at = 60_200; at <= 63_000; at += 200) heardAt(signs, at, 1)
    expect(signs.silentMs('a')).toBeGreaterThan(3_000)
  })
  it('says nothing of whether it can serve home, which it tells', () => {
    const signs = new Signs(() => now)
    for (const at of [0, 200, 400]) heardAt(signs, at, at, at === 0)
    now = 500
    expect(signs.unfitMs('a')).toBe(300)
    heardAt(signs, 600, 600)
    expect(signs.unfitMs('a')).toBe(0)
  })
})
