import { expect, onTestFinished, test, vi } from 'vitest'
import { expireOutcomes } from './outcome-expiry.ts'

/**
 * Returns the number of expired outcomes that are deleted in ten seconds from an endless supply. Each step deletes
 * `perStep` outcomes, while new outcomes arrive at the rate `addedPerSecond`.
 */
async function expired(perStep: number, addedPerSecond: number): Promise<number> {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const admission = { decided: 0 }
  let [isOver, dropped] = [false, 0]
  const prune = async (): Promise<number> => {
    dropped += perStep
    return perStep
  }
  const cleaning = expireOutcomes({ home: { prune }, admission, mayExpire: () => !isOver, signal: new AbortController().signal })
  for (let ms = 0; ms < 10_000; ms += 10) {
    admission.decided += addedPerSecond / 100
    await vi.advanceTimersByTimeAsync(10)
  }
  isOver = true
  await vi.runAllTimersAsync()
  await cleaning
  return dropped
}

test.each([0, 1_000, 30_000])('deletes expired outcomes slightly faster than new outcomes arrive, at %i per second', async (perSecond) => {
  const each = (await expired(800, perSecond)) / 10
  expect(each).toBeGreaterThan(perSecond + 7_000)
  expect(each).toBeLessThan(perSecond * 1.5 + 12_000)
})

test('does not pause for long after a step that deletes a whole table of outcomes', async () => {
  expect(await expired(1_000_000, 0)).toBeGreaterThan(50_000_000)
})
