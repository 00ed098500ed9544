/** Simulates histories with all kinds of apps and faults. The seed of the run is the seed of the first history. */
import { expect, test } from 'vitest'
import { testSeed } from '../support/random-seed.ts'
import { nightly, repeatCount } from '../support/tiers.ts'
import { runHistories, simulate } from './simulate.ts'

test('the same seed produces the same history in two separate processes', async () => {
  const tell = async (): Promise<string | undefined> =>
    (await simulate('--seed', '7', '--seconds', '6', '--tell')).split('\nHistories: ')[0]
  const first = await tell()
  expect(first).toContain('FAULT')
  expect(await tell()).toBe(first)
})

const twoPhaseFaults =
  '--databases home-and-server,home-and-two-servers --beside none --faults interruptBatch,interruptBatch,failover,slowCommits'

test.each([
  { apps: 'any app', options: '--seconds 20', histories: repeatCount({ some: 16, all: 20 }) },
  { apps: 'interrupted two-phase commits', options: `${twoPhaseFaults} --seconds 20`, histories: 6 },
  { apps: '4 partitions that share their tables', options: '--partitions 4 --seconds 10', histories: 1 },
  { apps: '3 shards', options: '--partitions 3 --shards --seconds 10', histories: 1 },
  ...nightly([{ apps: '16 partitions on 4 nodes', options: '--partitions 16 --nodes 4 --seconds 8', histories: 1 }]),
])('every guarantee holds in $histories histories of $apps', { timeout: 1_800_000 }, async ({ options, histories }) => {
  const run = ['--seed', String(testSeed), '--seeds', String(histories), ...options.split(' ')]
  expect(await runHistories([run])).toEqual({ histories, violations: '' })
})
