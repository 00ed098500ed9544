import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import type { DecidingHome } from '../contract.ts'
import { fill } from '../../../test/support/home/harness.ts'
import { newFolder, openOn } from '../../../test/support/home/sqlite/homes.ts'
import { openHomeReadOnly, type ReadOnlyHome } from './read-only-home.ts'

function openRecords(dataDir: string, forOutcomes: boolean): ReadOnlyHome['records'] {
  const seen = openHomeReadOnly(join(dataDir, 'left.sqlite'), forOutcomes) as ReadOnlyHome
  onTestFinished(() => seen.close())
  return seen.records
}

test('a read-only view of home sees the decisions that a running node adds and deletes', async () => {
  const dataDir = newFolder()
  const { decisions } = (await openOn(dataDir, ['left'])) as DecidingHome
  await decisions.decideAbort('earlier', [])
  const records = openRecords(dataDir, false)
  await decisions.forget(['earlier'])
  await decisions.decideAbort('later', [])
  expect([records.decisions.find('earlier'), records.decisions.find('later')?.gid]).toEqual([null, 'later'])
})

test('a read-only view of home does not mistake outcomes that a running node deletes for corruption', async () => {
  const dataDir = newFolder()
  const home = await openOn(dataDir, ['left'], { outcomeRetentionMs: 0 })
  await fill(home, 1, 5_000)
  const records = openRecords(dataDir, true)
  while ((await home.prune()) > 0);
  expect(records.outcomes.find(['id-1']).size).toBe(1)
})
