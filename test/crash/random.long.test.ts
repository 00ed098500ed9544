/**
 * Repeatedly kills the process at random times and crash points, always on the same data directory. The seed determines
 * the commands, the limits, and when each process is killed. How far a process gets by then depends on the machine, so
 * a seed reproduces the scenario, but not its exact timing.
 *
 * Set HEADRACE_SOAK_SECONDS=n to continue with further seeds for n seconds.
 */
import { expect, onTestFinished, test } from 'vitest'
import { crashPointNames } from '../../src/std/crash-point.ts'
import { createRandom, type Random } from '../../src/std/random.ts'
import { testSeed } from '../support/random-seed.ts'
import { repeatCount } from '../support/tiers.ts'
import { type ProcessPlan, assertInvariants, type Scenario, runScenario } from './scenario.ts'
import { temporaryFolder } from './world.ts'

const stories = repeatCount({ some: 2, all: 3 })
const processesPerScenario = 7
/**
 * The maximum delay before a process is killed. The delay exceeds the startup time, so some processes die during
 * startup and most die under load.
 */
const killMsMax = 700
const visitsMax = 60

const soakSeconds = Number(process.env['HEADRACE_SOAK_SECONDS'] ?? 0)
const marginMs = stories * 120_000

test('no command is lost, duplicated or partially applied when a node is killed at random times', {
  timeout: soakSeconds * 1000 + marginMs,
}, async () => {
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
      throw new Error(`${error instanceof Error ? error.message : String(error)}\nTo repeat: ${again}`, { cause: error })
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
  // Prefer low visit numbers, because the process is more likely to reach a crash point a few times than many times.
  return {
    crashAt: { name: random.pick(crashPointNames), visit: 1 + Math.floor(visitsMax * random.next() ** 3) },
    maySurvive: true,
    killAfterMs: killMsMax * 2,
  }
}
