import { expect, onTestFinished, test } from 'vitest'
import { entryFor } from '../../../test/support/commands.ts'
import type { AnyCommand } from '../../app/command.ts'
import { resolveOptions } from '../../app/options.ts'
import { noCounts } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { StallTracker } from './stall-tracker.ts'
import { TenantCounts } from './tenant-counts.ts'
import { oldestUnparkedMs, ownerHealthMetrics } from './owner-metrics.ts'
import { Backlog } from '../../owner/backlog/backlog.ts'

test('counts rate-limit refusals separately from overload refusals', () => {
  const tenants = new TenantCounts(() => 0)
  for (const code of ['rate-limited', 'rate-limited', 'overloaded'] as const) tenants.recordRefused('greedy', code)

  expect(ownerHealthMetrics(new StallTracker(1_000), tenants, 0)).toMatchObject({ refusedPerSecond: 1, limitedPerSecond: 2 })
})

test('the oldest unparked command may be in memory, in a batch or in the queue, but never belongs to a blocked key', () => {
  const blocked = [{ key: 'blocked', retryAt: null, parked: 1 }]
  const waiting = new Backlog({
    limits: resolveOptions({}, {}),
    commands: new Map(),
    firstPosition: 1,
    counts: noCounts,
    liveCounts: noCounts,
    blocked,
  })
  onTestFinished(() => waiting.close(new HeadraceError('stopping')))
  const add = (key: string, acceptedAt: number): void => {
    const entry = { ...entryFor(0, { callerId: key }), key, acceptedAt }
    waiting.add(
      { ...entry, command: { name: 'thing.do', options: {} } as AnyCommand, value: {}, caller: null },
      { ...entry, caller: '', patient: false, prompt: false, again: false, suspect: false },
      { settled: () => {}, kept: () => {}, refused: () => {} },
    )
  }

  add('blocked', 1_000)
  expect(oldestUnparkedMs(waiting, null, 9_000)).toBe(0)
  add('free', 7_000)
  expect([null, 8_000, 5_000].map((inQueueSince) => oldestUnparkedMs(waiting, inQueueSince, 9_000))).toEqual([2_000, 2_000, 4_000])
  waiting.takeBatch()
  expect(oldestUnparkedMs(waiting, null, 9_000)).toBe(2_000)
})
