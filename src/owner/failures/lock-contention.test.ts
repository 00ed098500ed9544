/** Tests how long batches wait for locked rows, on a fake clock. */
import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { failedCalls } from '../../databases/failure-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command-state.ts'
import { LockContention } from './lock-contention.ts'
import { StallTracker } from '../../operate/doctor/stall-tracker.ts'

beforeEach(() => void vi.useFakeTimers({ toFake: ['Date', 'performance'] }))
afterEach(() => void vi.useRealTimers())

const commandOf = (key: string) => ({ entry: { key, command: 'add', acceptedAt: Date.now() }, definition: null }) as unknown as Command

/** Returns the delay before the next attempt, calculated in the same way as for a postponed command. */
const pauseOf = ({ entry }: Command) => Math.max(50, Math.round((Date.now() - entry.acceptedAt) / 10))

/**
 * Simulates commands of one key that need a contended row. Another program repeatedly locks the row for `holdMs`, and
 * changes it each time. Returns a function that runs the simulation, and reports the longest lock wait and the share of
 * time spent waiting.
 */
function withContendedRow(holdMs: number) {
  const contention = new LockContention('shop', 500, new StallTracker(5_000))
  let written = 0
  return async (forMs: number, { isAlone = false } = {}) => {
    const turns: number[] = []
    const start = performance.now()
    let waitMs = 0
    const locked = () => {
      const error = new HeadraceError('row-locked', 'locked', { details: { database: 'shop' } })
      failedCalls.set(error, { method: 'addMany', args: ['product', 'id', [{ id: 1 }]] })
      return error
    }
    const selectIn = async (...[, , , { lock }]: [string, string, unknown, { lock?: boolean }]) => {
      const ms = performance.now() - start
      if (lock === false) return [{ id: 1, written, changed: Math.floor(ms / holdMs) }]
      const leftMs = holdMs - (ms % holdMs)
      turns.push(Math.min(leftMs, waitMs))
      vi.advanceTimersByTime(Math.min(leftMs, waitMs))
      if (leftMs > waitMs) throw locked()
      return []
    }
    const waitForRows = async (ms: number) => {
      waitMs = ms
    }
    const batch = { waitForRows, database: () => ({ selectIn }) } as unknown as Batch
    for (let held = commandOf('held'); performance.now() - start < forMs; vi.advanceTimersByTime(pauseOf(held))) {
      if (!isAlone) await contention.beforeHandlers(batch, [commandOf('free')])
      const before = turns.length
      try {
        await contention.beforeHandlers(batch, [held])
        if (turns.length === before) throw locked()
        contention.afterCommit()
        written += 1
        held = commandOf('held')
      } catch (error) {
        if (!contention.recordIfConflict(error, [held])) throw error
      }
    }
    // After the simulation the row is unlocked, and a batch writes it.
    written += 1
    return { share: turns.reduce((a, b) => a + b, 0) / forMs, longestMs: Math.max(...turns) }
  }
}

it.each([110, 1_000, 1_900, 3_000])(
  'waiting for a row that is locked for %i ms at a time leaves most of the time for other keys',
  async (holdMs) => {
    const { share } = await withContendedRow(holdMs)(holdMs * 20)
    expect(share).toBeGreaterThan(0)
    expect(share).toBeLessThan(0.35)
  },
)

it('the only active key waits for its row again and again, without a cooldown', async () => {
  expect((await withContendedRow(1_000)(20_000, { isAlone: true })).share).toBeGreaterThan(0.5)
})

it('waits rarely and briefly for a row that stays locked, even if a batch has written it since the last lock', async () => {
  const hold = withContendedRow(Number.POSITIVE_INFINITY)
  for (const round of [1, 2]) {
    const { share, longestMs } = await hold(60_000)
    expect({ round, longestMs }).toEqual({ round, longestMs: 125 })
    expect(share).toBeLessThan(0.03)
  }
})
