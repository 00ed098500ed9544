/**
 * Cuts the power of the disk under a running node: what was synced is there
 * afterwards, and of the rest perhaps something. A killed process proves none
 * of that, since the kernel keeps what it wrote.
 */
import { describe, expect, test } from 'vitest'
import { createRandom } from '../../src/std/random.ts'
import { testSeed } from '../../src/testing/seed.ts'
import { repeatCount } from '../support/sample.ts'
import { skipSuffix, Disk, whyNoPowerCut } from './disk.ts'
import { powerCuts } from './power-cuts.ts'
import { assertInvariants, runScenario } from './scenario.ts'

const cutsPerStory = 3
/** The first cut comes while the node creates its files. The other cuts come while it applies commands. */
const startingMsMax = 100
const acknowledgedMax = 120
const stories = repeatCount({ some: 2, all: 10 })

const why = whyNoPowerCut()
describe.skipIf(why !== null)(`a power cut${skipSuffix(why)}`, () => {
  const seeds = Array.from({ length: stories }, (_, index) => testSeed + index)

  test.for(seeds)(
    'takes nothing that was acknowledged, and leaves no file ahead of another (seed %i)',
    async (seed, { onTestFinished }) => {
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
    },
  )
})
