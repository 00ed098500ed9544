import { afterEach, describe, expect, it, vi } from 'vitest'
import type { QueryService } from '../owner/queries/query-service.ts'
import { CacheFreshness } from './cache-freshness.ts'

/** Returns a time one minute in the future, so that an ownership confirmation does not expire even on a slow machine. */
const soon = () => ({ at: performance.now() + 60_000, date: Date.now() + 60_000 })

describe('the cached query results of an owner', () => {
  afterEach(() => void vi.useRealTimers())

  it('are checked against home after the machine has slept, although the monotonic clock did not advance', async () => {
    vi.useFakeTimers({ toFake: ['Date'] })
    const seen = { server: 'one', term: 'one', batch: 1 }
    let staleCalls = 0
    const freshness = new CacheFreshness({
      invalidatedSince: async () => {
        staleCalls += 1
        return { seen, keys: null }
      },
    })
    const queries = { clear: async () => {} } as QueryService
    await freshness.refresh(queries)
    freshness.confirmOwnership(soon(), seen)
    expect(freshness.refresh(queries)).toBeNull()
    vi.setSystemTime(Date.now() + 600_000)
    await freshness.refresh(queries)
    expect(staleCalls).toBe(2)
  })

  it('are not trusted because of a heartbeat that was sent before the machine slept and answered afterwards', () => {
    vi.useFakeTimers({ toFake: ['Date'] })
    const seen = { server: 'one', term: 'one', batch: 1 }
    const freshness = new CacheFreshness({ invalidatedSince: async () => ({ seen, keys: null }) })
    const sentAt = soon()
    vi.setSystemTime(Date.now() + 600_000)
    freshness.confirmOwnership(sentAt, seen)
    expect(freshness.isOwnershipCertain).toBe(false)
  })

  it('are cleared once after home has moved to another database server, even if its last batch is the same', async () => {
    const seen = { server: 'one', term: 'one', batch: 1 }
    let now = seen
    const freshness = new CacheFreshness({
      invalidatedSince: async (since) => ({ seen: now, keys: since?.server === now.server ? [] : null }),
    })
    let cleared = 0
    const queries = { clear: async () => void cleared++, invalidate: async () => {} } as unknown as QueryService
    await freshness.refresh(queries)
    now = { ...seen, server: 'two' }
    freshness.confirmOwnership(soon(), now)
    expect(cleared).toBe(1)
    await freshness.refresh(queries)
    expect(cleared).toBe(2)
    expect(freshness.refresh(queries)).toBeNull()
  })
})
