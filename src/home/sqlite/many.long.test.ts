/** Tests a SQLite home that holds the outcomes of a busy day. */
import { expect, test } from 'vitest'
import { commitOf, entryOf, outcomeOf } from '../../../test/support/home/harness.ts'
import { copyAsIfKilled, newFolder, openOn } from '../../../test/support/home/sqlite/homes.ts'

const outcomesOfADay = 1_000_000
/** The limit for the start, in milliseconds of CPU time. Wall-clock time would depend too much on the load of the machine. */
const startCpuMsMax = 1_500

test('starts quickly after a kill with a million outcomes, and still has all of them', async () => {
  const dataDir = newFolder()
  const home = await openOn(dataDir, ['left'])
  const perBatch = 500
  for (let position = 0; position < outcomesOfADay; position += perBatch) {
    const outcomes = Array.from({ length: perBatch }, (_, index) => outcomeOf(entryOf(position + index + 1)))
    await commitOf(home, { position: position + perBatch, outcomes })
  }
  const copy = copyAsIfKilled(dataDir)
  const before = process.cpuUsage()
  const again = await openOn(copy, ['left'])
  const { user, system } = process.cpuUsage(before)
  expect((user + system) / 1_000).toBeLessThan(startCpuMsMax)
  expect((await again.counts()).outcomes).toBe(outcomesOfADay)
  expect((await again.outcomes(['id-1', 'id-500000', 'id-1000000', 'id-1000001'])).size).toBe(3)
})
