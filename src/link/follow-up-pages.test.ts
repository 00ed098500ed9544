import { afterEach, expect, test, vi } from 'vitest'
import type { FollowUpSearch } from './follow-up-contract.ts'
import { fillPage, partialSearchMs } from './follow-up-pages.ts'

afterEach(() => void vi.useRealTimers())

/** Searches the numbers up to 100. Each part covers ten numbers, and takes half the time of a partial search. */
async function search(matches: readonly number[], options: Partial<FollowUpSearch>) {
  vi.useFakeTimers({ toFake: ['performance'] })
  const { followUps, next } = await fillPage({ after: 0, limit: 10, ...options }, async ({ after }) => {
    vi.advanceTimersByTime(partialSearchMs / 2)
    const found = matches.filter((number) => number > after && number <= after + 10)
    return { followUps: found.map((number) => ({ number })), next: after + 10 < 100 ? after + 10 : null }
  })
  return [followUps.map(({ number }) => number), next]
}

test('a search reads past empty parts, and offers a next page only if another match exists', async () => {
  expect(await search([5, 95], { limit: 2 })).toEqual([[5, 95], null])
  expect(await search([5, 6, 95], { limit: 1 })).toEqual([[5], 5])
  expect(await search([5, 95], { limit: 1 })).toEqual([[5], 5])
})

test('a partial search ends when its time is up, and says where to continue', async () => {
  expect(await search([5, 95], { isPartial: true })).toEqual([[5], 20])
  expect(await search([5, 95], { isPartial: true, after: 20 })).toEqual([[], 40])
  expect(await search([5, 95], { isPartial: true, after: 80 })).toEqual([[95], null])
})
