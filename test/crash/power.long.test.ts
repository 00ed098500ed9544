/**
 * Simulates a power cut on the disk of a running node. Synced data survives the cut, and unsynced data may or may not
 * survive. Killing the process cannot test this, because the kernel still has all data that the process wrote.
 */
import { describe, expect, test } from 'vitest'
import { testSeed } from '../support/random-seed.ts'
import { repeatCount } from '../support/tiers.ts'
import { skipSuffix, Disk, whyNoPowerCut } from './disk.ts'
import { runPowerCuts } from './power-cuts.ts'
import { assertInvariants } from './scenario.ts'

const stories = repeatCount({ some: 1, all: 2 })

const why = whyNoPowerCut()
describe.skipIf(why !== null)(`a power cut${skipSuffix(why)}`, () => {
  const numbers = Array.from({ length: stories }, (_, index) => index + 1)

  test.for(numbers)('loses no acknowledged command, and leaves no file ahead of another (story %i)', async (story, { onTestFinished }) => {
    const result = await runPowerCuts(testSeed + story, new Disk(onTestFinished))
    assertInvariants(result)
    expect(result.ends.filter(({ signal }) => signal === 'SIGKILL').length).toBeGreaterThan(0)
  })
})
