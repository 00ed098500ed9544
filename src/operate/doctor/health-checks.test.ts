import { expect, test } from 'vitest'
import type { Finding } from '../../link/doctor-report-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../../owner/command-state.ts'
import { StallTracker } from './stall-tracker.ts'
import { TenantCounts } from './tenant-counts.ts'
import { HealthChecks, type HealthCheckSources } from './health-checks.ts'

/** Returns the doctor's first finding after `happen` has recorded its stalls. `pass` advances the clock by the given milliseconds. */
async function found(happen: (stalls: StallTracker, pass: (ms: number) => void) => void): Promise<Finding | undefined> {
  let now = 0
  const stalls = new StallTracker(60_000, () => now)
  happen(stalls, (ms) => {
    now += ms
  })
  const sources = {
    databases: [],
    home: {},
    backlog: { blocked: () => [] },
    stalls,
    tenants: new TenantCounts(),
    writeHealth: { unavailableServers: [] },
    capacity: { detect: () => [] },
    followUps: { metrics: { lateMs: 0 }, failingPerforms: [] },
  }
  return (await new HealthChecks(sources as unknown as HealthCheckSources).detect()[0]?.explain())?.[0]
}

test.each([
  [5, 'warn', 'has taken 9 s so far'],
  [2_000, 'error', 'waited 2 s so far for their commit'],
])('does not add the time of the handlers to a commit of %i ms', async (commitMs, level, words) => {
  const finding = await found((stalls, pass) => {
    stalls.workStarted('handlers', 1)
    pass(9_000)
    stalls.enterPhase('commit')
    pass(commitMs)
  })
  expect(finding).toMatchObject({ level, found: expect.stringContaining(words) })
})

test('reports the wait of one key and the schema-qualified table of its statement, and only counts the other keys', async () => {
  const finding = await found((stalls, pass) => {
    for (const [row, key] of ['hot', 'warm'].entries()) {
      const details = { database: 'shop', lockedTable: 'counter', lockedRow: `(0,${row})` }
      stalls.recordLockConflict(new HeadraceError('row-locked', undefined, { details }), 'archive.counter', [
        { entry: { key, command: 'add' } } as Command,
      ])
      pass(3_000)
    }
  })
  expect(finding?.found).toMatch(/^The key "hot" of 'add' waited 6 s so far for a row of 'archive.counter'.* 1 more key waits/)
})
