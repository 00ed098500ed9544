/**
 * Kills the process at every named crash point, under each workload that reaches the point. A new process must then
 * recover and finish the work.
 */
import { describe, expect, test } from 'vitest'
import type { CrashPointName } from '../../src/std/crash-point.ts'
import { crashPointNames } from '../../src/std/crash-point.ts'
import type { LoadShape } from './load.ts'
import { type ProcessPlan, assertInvariants, runScenario } from './scenario.ts'
import { temporaryFolder } from './world.ts'

interface Mode {
  readonly shape: LoadShape
  readonly limits: Readonly<Record<string, number>>
}

const tiny = { HEADRACE_MEMORY_COMMANDS_MAX: 16, HEADRACE_BATCH_COMMANDS_MAX: 4 }

const modes = {
  /** Every caller waits for its outcome. Commands go directly from memory into a batch. */
  direct: { shape: { senders: 16, commandsPerSender: 12, enqueued: 0, poisoned: 0 }, limits: {} },
  /** Every command is persisted before it is acknowledged. */
  enqueued: { shape: { senders: 16, commandsPerSender: 12, enqueued: 1, poisoned: 0 }, limits: {} },
  /** Far more commands are waiting than fit in memory, so the queue on disk is read back in small chunks. */
  spilled: { shape: { senders: 48, commandsPerSender: 5, enqueued: 0.7, poisoned: 0 }, limits: tiny },
  /**
   * Some commands fail. Their keys wait during the retries. Each failed command is then skipped, or blocks its key
   * until it is redriven.
   */
  poisoned: { shape: { senders: 24, commandsPerSender: 8, enqueued: 1, poisoned: 0.12 }, limits: tiny },
  /** Each batch has one command, so there are enough batches to trigger a sync of the database files during the test. */
  single: {
    shape: { senders: 16, commandsPerSender: 36, enqueued: 0.2, poisoned: 0 },
    limits: { HEADRACE_BATCH_COMMANDS_MAX: 1 },
  },
} as const satisfies Record<string, Mode>

type ModeName = keyof typeof modes

/**
 * For each crash point and workload mode, the visit numbers at which the process is killed. Visit 1 is the first time
 * that the process reaches the point.
 */
const places: Record<CrashPointName, Partial<Record<ModeName, readonly number[]>>> = {
  // A command that enters a batch before it is appended to the queue on disk needs no append. So many appends are guaranteed only
  // if the waiting commands overflow the memory limit.
  'append.before-commit': { enqueued: [1], spilled: [9], poisoned: [4] },
  'append.after-commit': { enqueued: [1], spilled: [9], poisoned: [4] },
  'apply.before-load': { direct: [1], spilled: [17], poisoned: [30] },
  'apply.before-commit': { direct: [5], spilled: [17], poisoned: [40] },
  'commit.before-decision': { direct: [1], enqueued: [3], spilled: [17], poisoned: [12], single: [200] },
  'commit.inside-decision': { direct: [1], enqueued: [3], spilled: [17], poisoned: [45] },
  'commit.after-decision': { direct: [1], enqueued: [3], spilled: [17], poisoned: [45], single: [200] },
  'commit.between-files': { direct: [1, 2], enqueued: [4], spilled: [21], poisoned: [33] },
  'commit.after-files': { direct: [5], enqueued: [3], spilled: [17], poisoned: [20] },
  'acknowledge.before': { direct: [1], enqueued: [3], spilled: [17], poisoned: [50], single: [200] },
  // The first checkpoint happens under load, or at the latest when the process stops.
  'checkpoint.before-drop': { direct: [1], single: [1] },
  // The redo points are reached during recovery from a crash in the middle of a commit, once for each of the two files other than home.
  'redo.before-apply': { direct: [1, 2] },
  'redo.between-files': { direct: [1] },
  'redo.after-apply': { direct: [1, 2] },
}

const cases = crashPointNames.flatMap((name) =>
  Object.entries(places[name]).flatMap(([mode, visits]) => visits.map((visit) => ({ name, visit, mode: mode as ModeName }))),
)

test('every crash point has at least one test case', () => {
  for (const name of crashPointNames) expect(cases.filter((each) => each.name === name).length, name).toBeGreaterThan(0)
})

describe('no command is lost, duplicated or partially applied when the process is killed at a crash point', () => {
  test.for(cases)('$name, visit $visit, $mode', async ({ name, visit, mode }, { onTestFinished }) => {
    const dataDir = temporaryFolder(onTestFinished)
    assertInvariants(await runScenario({ dataDir, seed: visit, ...modes[mode], processes: plansToReach(name, visit) }))
  })
})

/**
 * Returns the sequence of crashes that reaches a crash point. A recovery point is reached only after an earlier process
 * died between the commit of home and the commits of the other files.
 */
function plansToReach(name: CrashPointName, visit: number): ProcessPlan[] {
  const here = { crashAt: { name, visit } }
  return name.startsWith('redo.') ? [{ crashAt: { name: 'commit.after-decision', visit: 3 } }, here] : [here]
}
