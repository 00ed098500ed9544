import { expect, test } from 'vitest'
import { resolveOptions } from '../../app/options.ts'
import { noCounts } from '../../home/contract.ts'
import { idBytesAtStart, outcomeCosts, capacityFor } from '../models/outcome-storage-costs.ts'
import { AdmissionControl } from '../../owner/admission/admission-control.ts'
import { checkSustainableRate, diskForOutcomes } from './sustainable-rate.ts'
import { CapacityMonitor } from './monitor.ts'

const gib = 1024 ** 3
const limits = resolveOptions({}, {})

function watched({ diskBytes = 1_000 * gib, othersBytes = 0, memoryBytes = 16 * gib, shared = false } = {}) {
  const stored = { ...noCounts }
  const admission = new AdmissionControl(limits, noCounts, stored)
  const state = { now: 0, homeBytes: 0, usedBytes: gib / 8, reusableBytes: 0 }
  const space = () => ({
    homeBytes: state.homeBytes,
    usedBytes: othersBytes + state.homeBytes,
    leftBytes: diskBytes - othersBytes - state.homeBytes,
    reusableBytes: state.reusableBytes,
  })
  const home = shared ? { shared } : { shared, space }
  const watch = new CapacityMonitor({
    limits,
    admission,
    home,
    now: () => state.now,
    memory: () => ({ usedBytes: state.usedBytes, bytes: memoryBytes }),
  })
  return {
    load: admission,
    stored,
    state,
    watch,
    near: () => watch.detect().map(({ check }) => check),
    firstFinding: async () => (await watch.detect()[0]?.explain())?.[0],
    write(perSecond: number, minutes: number, bytesEach: number = outcomeCosts.sqlite.diskBytes): void {
      for (let minute = 0; minute < minutes; minute++) {
        state.now += 60_000
        state.homeBytes += perSecond * 60 * bytesEach
        stored.outcomes += perSecond * 60
        admission.recordBatch(perSecond * 60, 1)
        watch.tick()
      }
    },
  }
}

test.each([false, true])('the default options sustain 1,000 commands per second without a warning (shared: %s)', (shared) => {
  const { write, near } = watched({ shared })
  for (let hours = 0; hours < (shared ? 30 : 24); hours++) {
    write(1_000, 60)
    expect(near()).toEqual([])
  }
})

test('warns twelve hours before outcomesMax is reached, with the remaining time and the remedy', async () => {
  const { write, near, firstFinding } = watched()
  write(3_000, 6 * 60)
  expect(near()).toEqual([])
  write(3_000, 60)
  expect(await firstFinding()).toMatchObject({
    check: 'room-outcomes',
    level: 'warn',
    found:
      '37% of outcomesMax is used: 75,600,000 of 200,000,000. At 3,000 commands a second, the limit is reached in 12 h. At the limit, new commands are refused.',
    remedy: expect.stringContaining('Raise outcomesMax'),
  })
})

test('forecasts disk usage from the actual size of the outcomes', async () => {
  const [small, large] = [watched({ diskBytes: 100 * gib }), watched({ diskBytes: 100 * gib })]
  small.write(1_000, 60)
  large.write(1_000, 60, 5_000)
  expect(small.near()).toEqual([])
  expect(await large.firstFinding()).toMatchObject({ check: 'room-disk', found: expect.stringContaining('limit is reached in 5 h') })
})

test("predicts a full disk if the app's own rows grow, even though outcomes expire as fast as they arrive", () => {
  const { write, near, stored, state } = watched({ diskBytes: 300 * gib })
  const { diskBytes } = outcomeCosts.sqlite
  write(1_000, 24 * 60, diskBytes + 1_000)
  const hoursLeft = (): number => (300 * gib - state.homeBytes) / 3_600e6
  while (near().length === 0) {
    stored.outcomes -= 60_000
    write(1_000, 1, 1_000)
  }
  expect(hoursLeft()).toBeCloseTo(12, 0)
})

test('does not mistake a stable number of large outcomes for app rows that fill the disk', () => {
  const { write, near, stored } = watched({ diskBytes: 300 * gib })
  write(1_000, 24 * 60, 2_800)
  for (let minutes = 0; minutes < 24 * 60; minutes++) {
    stored.outcomes -= 60_000
    write(1_000, 1, 0)
    expect(near()).toEqual([])
  }
})

test("warns if the disk has no space for home's write-ahead log, even if home has free pages", () => {
  const { near, state, watch } = watched({ diskBytes: 100 * gib, othersBytes: 50 * gib })
  const withFree = (bytes: number): string[] => {
    state.reusableBytes = 50 * gib - bytes
    watch.tick()
    return near()
  }
  expect([5 * gib, gib / 2].map(withFree)).toEqual([[], ['room-disk']])
})

test('forecasts memory usage from the memory that the next start needs', () => {
  const { write, near } = watched({ memoryBytes: gib / 8 + 20e6 * idBytesAtStart, shared: true })
  write(1_000, 60)
  expect(near()).toEqual(['room-memory'])
})

test('reports a disk that other data has nearly filled only when little space is left', () => {
  expect(watched({ othersBytes: 980 * gib }).near()).toEqual([])
  expect(watched({ othersBytes: 999 * gib }).near()).toEqual(['room-disk'])
  expect(watched({ diskBytes: gib }).near()).toEqual([])
})

test.each([
  ['outcomes', 'outcomesMax', 'room-outcomes', 0.8],
  ['inHome', 'waitingCommandsMax', 'room-commands', 0.5],
  ['inQueue', 'waitingCommandsMax', 'room-commands', 0.5],
  ['bytesInHome', 'waitingBytesMax', 'room-bytes', 0.5],
  ['events', 'eventsMax', 'room-events', 0.5],
  ['followUps', 'scheduledMax', 'room-follow-ups', 0.5],
  ['deadEvents', 'deadEventsMax', 'room-dead-events', 0.5],
] as const)('reports %s near %s as a problem before any command is refused, and does not flap', async (count, limit, check, from) => {
  const { load, stored, near, firstFinding, watch } = watched()
  const at = (share: number): string[] => {
    Object.assign(count in stored ? stored : load, { [count]: (limits[limit] as number) * share })
    return near()
  }
  expect([from - 0.01, from, from - 0.01, from - 0.2, from].map(at)).toEqual([[], [check], [check], [], [check]])
  expect(load.refusal(1)).toBeNull()
  expect(watch.healthMetrics).toContainEqual({ limit, share: from, reachedInMs: null, isNear: true })
  at(1)
  expect([load.refusal(1)?.code, (await firstFinding())?.level]).toEqual(['queue-full', 'error'])
})

test('reports the sustainable rate of a machine that is too small, and which resources it lacks', () => {
  const day = (perSecond: number) => capacityFor({ home: 'sqlite', perSecond, retentionMs: limits.outcomeRetentionMs })
  const findingFor = (diskRate: number, memoryRate: number, overrides = {}) =>
    checkSustainableRate(
      { home: 'sqlite', diskBytes: day(diskRate).diskBytes, memoryBytes: day(memoryRate).startMemoryBytes },
      { ...limits, ...overrides },
    )

  expect(findingFor(1_000, 1_000).level).toBe('ok')
  expect(findingFor(345, 1_000)).toMatchObject({
    level: 'info',
    found: expect.stringMatching(
      /^This machine sustains 340 commands a second .* For 1,000 .* GiB of disk \(it has .*\), or lower outcomeRet/,
    ),
  })
  expect(findingFor(500, 200).details).toEqual({ perSecond: 200, lacks: ['disk', 'memory'] })
  expect(findingFor(345, 1_000, { outcomeRetentionMs: 3_600_000 }).level).toBe('ok')
  expect(findingFor(345, 1_000, { outcomesMax: 1_000_000 }).level).toBe('ok')
})

test("counts the space of existing outcomes as available for outcomes, but not the space of the app's rows", () => {
  const space = { homeBytes: 50 * gib, usedBytes: 60 * gib, leftBytes: gib, reusableBytes: 0 }
  expect(diskForOutcomes(space, 1e6)).toBe(gib + 1e6 * outcomeCosts.sqlite.diskBytes)
})
