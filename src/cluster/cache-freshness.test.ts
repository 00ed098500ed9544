import { afterEach, describe, expect, it, vi } from 'vitest'
import type { Queries } from '../owner/queries/queries.ts'
import { Freshness } from './cache-freshness.ts'

/** A moment that no slow machine outlasts. */
const soon = () => ({ at: performance.now() + 60_000, date: Date.now() + 60_000 })

describe('the cached answers of an owner', () => {
  afterEach(() => void vi.useRealTimers())

  it('are not trusted when the machine has slept, though its monotonic clock stood still', async () => {
    vi.useFakeTimers({ toFake: ['Date'] })
    const seen = { server: 'one', reign: 'one', batch: 1 }
    let asked = 0
    const freshness = new Freshness({
      stale: async () => {
        asked += 1
        return { seen, keys: null }
      },
    })
    const queries = { clear: async () => {} } as Queries
    await freshness.current(queries)
    freshness.owned(soon(), seen)
    expect(freshness.current(queries)).toBeNull()
    vi.setSystemTime(Date.now() + 600_000)
    await freshness.current(queries)
    expect(asked).toBe(2)
  })

  it('are not trusted by a sign of life that was given before the machine slept, and answered after it', () => {
    vi.useFakeTimers({ toFake: ['Date'] })
    const seen = { server: 'one', reign: 'one', batch: 1 }
    const freshness = new Freshness({ stale: async () => ({ seen, keys: null }) })
    const asked = soon()
    vi.setSystemTime(Date.now() + 600_000)
    freshness.owned(asked, seen)
    expect(freshness.isSure).toBe(false)
  })

  it('are dropped once when another server has taken the place of the one that home was on, though home is as it was', async () => {
    const seen = { server: 'one', reign: 'one', batch: 1 }
    let now = seen
    const freshness = new Freshness({ stale: async (since) => ({ seen: now, keys: since?.server === now.server ? [] : null }) })
    let cleared = 0
    const queries = { clear: async () => void cleared++, drop: async () => {} } as unknown as Queries
    await freshness.current(queries)
    now = { ...seen, server: 'two' }
    freshness.owned(soon(), now)
    expect(cleared).toBe(1)
    await freshness.current(queries)
    expect(cleared).toBe(2)
    expect(freshness.current(queries)).toBeNull()
  })
})
