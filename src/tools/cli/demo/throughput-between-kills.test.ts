import { describe, expect, it } from 'vitest'
import { rateBetweenKills } from './throughput-between-kills.ts'

describe('the rate between the kills', () => {
  it('is the overall rate if nothing is killed', () => {
    expect(rateBetweenKills([100, 110, 110, 130, 140], [])).toBe(100)
  })

  it('leaves out an outage, and the wait for the first response after it', () => {
    expect(rateBetweenKills([0, 10, 20, 900, 910, 920], [{ killedAt: 25, downMs: 500 }])).toBe(100)
  })

  it('leaves out the responses that other nodes send during an outage', () => {
    expect(rateBetweenKills([0, 10, 20, 21, 22, 23, 70, 80], [{ killedAt: 15, downMs: 50 }])).toBe(100)
  })

  it('leaves out overlapping outages, in whatever order they are given', () => {
    const kills = [
      { killedAt: 700, downMs: 100 },
      { killedAt: 30, downMs: 10 },
      { killedAt: 15, downMs: 500 },
    ]
    expect(rateBetweenKills([0, 10, 100, 200, 600, 610, 900, 910], kills)).toBe(100)
  })

  it('is null if every wait overlaps an outage', () => {
    expect(rateBetweenKills([0, 600], [{ killedAt: 5, downMs: 500 }])).toBeNull()
    expect(rateBetweenKills([0], [])).toBeNull()
  })
})
