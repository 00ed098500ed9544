/**
 * Simulates a power cut on the disk of a running node. Synced data survives the cut, and unsynced data may or may not
 * survive. Killing the process cannot test this, because the kernel still has all data that the process wrote.
 */
import { describe, expect, test } from 'vitest'
import { createRandom } from '../../src/std/random.ts'
import { testSeed } from '../../src/testing/random-seed.ts'
import { repeatCount } from '../support/sample.ts'
import { skipSuffix, Disk, whyNoPowerCut } from './disk.ts'
import { powerCuts } from './power-cuts.ts'
import { assertInvariants, runScenario } from './scenario.ts'

const cutsPerStory = 3
/**
 * The latest time of the first power cut, which occurs while the node creates its files. The other cuts occur while the
 * node applies commands.
 */
const startingMsMax = 100
const acknowledgedMax = 120
const stories = repeatCount({ some: 2, all: 10 })

const why = whyNoPowerCut()
describe.skipIf(why !== null)(`a power cut${skipSuffix(why)}`, () => {
  const seeds = Array.from({ length: stories }, (_, index) => testSeed + index)

  test.for(seeds)('loses no acknowledged command, and leaves no file ahead of another (seed %i)', async (seed, { onTestFinished }) => {
    const random = createRandom(seed)
    const cuts = Array.from({ length: cutsPerStory }, (_, index) =>
      index === 0 ? { startingMs: random.int(startingMsMax) } : { killAtAcknowledged: 1 + random.int(acknowledgedMax) },
    )
    const result = await runScenario({
      ...powerCuts(seed, new Disk(onTestFinished), cuts),
      shape: { senders: random.between(8, 32), commandsPerSender: 40, enqueued: random.next(), poisoned: random.pick([0, 0, 0.03]) },
      limits: { HEADRACE_BATCH_COMMANDS_MAX: random.pick([1, 4, 512]) },
    })
    assertInvariants(result)
    expect(result.ends.filter(({ signal }) => signal === 'SIGKILL').length).toBeGreaterThan(0)
  })
})
