/**
 * Kills the process at random times and places, again and again, on one data
 * directory. The seed decides what is sent, with which limits, and when each
 * process is to die; how far it comes by then is up to the machine, so a seed
 * gives the same story again, though not the same instant.
 *
 * HEADRACE_SOAK_SECONDS=n continues with further seeds for that long.
 */
import { expect, onTestFinished, test } from 'vitest'
import { crashPointNames } from '../../src/std/crash-point.ts'
import { createRandom, type Random } from '../../src/std/random.ts'
import { testSeed } from '../../src/testing/seed.ts'
import { repeatCount } from '../support/sample.ts'
import { type ProcessPlan, assertInvariants, type Scenario, runScenario } from './scenario.ts'
import { temporaryFolder } from './world.ts'

const stories = repeatCount({ some: 2, all: 4 })
const processesPerScenario = 7
/** Past the start of the process, so that some die on the way up and most at work. */
const killMsMax = 700
const visitsMax = 60

const soakSeconds = Number(process.env['HEADRACE_SOAK_SECONDS'] ?? 0)
const marginMs = stories * 120_000

test('killed at random times, a node loses, doubles and halves nothing', { timeout: soakSeconds * 1000 + marginMs }, async () => {
  const until = performance.now() + soakSeconds * 1000
  let deaths = 0
  for (let index = 0; index < stories || performance.now() < until; index++) {
    const seed = testSeed + index
    const again = `HEADRACE_SEED=${seed} npm test -- test/crash/random.long.test.ts`
    try {
      const ended = await runScenario({ ...storyOf(createRandom(seed)), dataDir: temporaryFolder(onTestFinished), seed })
      assertInvariants(ended)
      deaths += ended.ends.filter(({ signal }) => signal === 'SIGKILL').length
    } catch (error) {
      throw new Error(`${error instanceof Error ? error.message : String(error)}\nTell the story again with: ${again}`, { cause: error })
    }
  }
  expect(deaths).toBeGreaterThan(stories)
})

function storyOf(random: Random): Omit<Scenario, 'dataDir' | 'seed'> {
  const batchCommandsMax = random.pick([1, 3, 16, 512])
  return {
    shape: {
      senders: random.between(4, 60),
      commandsPerSender: random.between(10, 24),
      enqueued: random.next(),
      poisoned: random.pick([0, 0, 0.05, 0.15]),
      tables: random.pick([0.2, 0.5, 1]),
    },
    limits: {
      HEADRACE_BATCH_COMMANDS_MAX: batchCommandsMax,
      HEADRACE_MEMORY_COMMANDS_MAX: Math.max(batchCommandsMax, random.pick([16, 40, 8192])),
    },
    processes: Array.from({ length: processesPerScenario }, () => randomPlan(random)),
  }
}

function randomPlan(random: Random): ProcessPlan {
  const killAfterMs = random.int(killMsMax)
  if (random.chance(0.5)) return { killAfterMs }
  // Small visits are the likelier ones to be met.
  return {
    crashAt: { name: random.pick(crashPointNames), visit: 1 + Math.floor(visitsMax * random.next() ** 3) },
    maySurvive: true,
    killAfterMs: killMsMax * 2,
  }
}
