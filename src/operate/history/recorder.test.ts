import { expect, it } from 'vitest'
import type { StoredOutcome } from '../../home/contract.ts'
import { entryOf, outcomeOf } from '../../../test/support/home/harness.ts'
import type { Command } from '../../owner/command-state.ts'
import { ActivitySamples } from './activity-samples.ts'
import { RecentCommands } from './recent-commands.ts'
import { HistoryRecorder } from './recorder.ts'

function addBatches(recent: RecentCommands, batches: number, size: number, input = '{}'): void {
  for (let batch = 0; batch < batches; batch++) {
    for (let at = 1; at <= size; at++) recent.add(entryOf(batch * size + at, { input }), 'thing.do', 1)
    recent.endBatch(batch)
  }
}

it('remembers the latest 10,000 commands, and fewer if their inputs are large', () => {
  const [small, large] = [new RecentCommands(0), new RecentCommands(0)]
  addBatches(small, 80, 500)
  addBatches(large, 100, 1, 'x'.repeat(250_000))

  expect([...small.at([30_000, 30_001, 40_000]).keys()]).toEqual([40_000, 30_001])
  expect(small.withKey('k', 39_000, 2)).toMatchObject([
    { id: 'id-38999', input: '{}', acceptedAt: 1_700_000_038_999 },
    { position: 38_998 },
  ])
  expect(large.withKey('k', 101, 100)).toHaveLength(33)
})

it('returns the texts of each command as they were given', () => {
  const recent = new RecentCommands(0)
  const texts = [
    { input: '"座\\u0000"', caller: '{"a":1}', traceparent: '00-ab' },
    { input: '1', caller: '', traceparent: undefined },
  ]
  for (const [at, each] of texts.entries()) recent.add(entryOf(2 - at, { ...each, key: '🔑' }), 'thing.do', 1)
  recent.endBatch(0)

  expect(recent.withKey('🔑', 3, 5)).toMatchObject(texts)
})

it('keeps the inputs of 1,000 commands of each status per sample', () => {
  const recorder = new HistoryRecorder()
  const outcomes = new Map<Command, StoredOutcome>()
  for (let position = 1; position <= 1_002; position++) {
    const entry = entryOf(position)
    outcomes.set({ entry, definition: null, takenAt: 0 } as Command, outcomeOf(entry, position === 1_002 ? 'rejected' : 'committed'))
  }
  recorder.recordBatch({ outcomes, repeated: new Set(), retryDecisions: [] })

  expect(recorder.recent.withKey('k', 2_000, 3).map(({ input }) => input)).toEqual(['{"n":1002}', '', '{"n":1000}'])
})

it('keeps the last attempts of the commands that have failed last', () => {
  const recorder = new HistoryRecorder()
  const fail = (id: number, attempt: number) =>
    recorder.recordPerform({ command: 'a', tenant: 't', id: `${id}`, attempt, ms: 1, failure: { code: 'perform-failed', message: 'no' } })
  for (let id = 0; id <= 500; id++) fail(id, 1)
  for (let attempt = 2; attempt <= 12; attempt++) fail(1, attempt)

  expect(recorder.attemptsOf('a/t 9/0', 1)).toEqual([])
  expect(recorder.attemptsOf('a/t 9/1', 1).map(({ attempt }) => attempt)).toEqual([3, 4, 5, 6, 7, 8, 9, 10, 11, 12])
})

it('samples rates and percentiles, and keeps 15 minutes of samples', () => {
  const samples = new ActivitySamples(0)
  for (let ms = 1; ms <= 100; ms++) samples.addLatency(ms)
  Object.assign(samples.current, { committed: 90, rejected: 10, batches: 4, batched: 100 })
  samples.addToName('a', 100)
  samples.take(2_000, 1, 7)
  const [first] = samples.after(0)

  expect(first).toMatchObject({ committed: 45, rejected: 5, failed: 0, batchSize: 25, backlog: 7 })
  expect([(first?.p50Ms ?? 0) / 50, (first?.p99Ms ?? 0) / 99]).toEqual([expect.closeTo(1, 1), expect.closeTo(1, 1)])
  expect([...samples.ratesByName(2_000)]).toEqual([['a', 50]])
  for (let at = 2; at <= 1_000; at++) samples.take(1_000 + at * 1_000, at, 0)
  expect([samples.after(0).length, samples.ratesByName(1_001_000).size]).toEqual([900, 0])
  expect(samples.after(999)).toMatchObject([{ at: 1_000, committed: 0, p50Ms: null, batchSize: null }])
})
