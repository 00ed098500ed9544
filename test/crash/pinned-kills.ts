/** The shortest scenario that exposes each planted bug of one node with SQLite files. */
import { onTestFinished } from 'vitest'
import type { LoadShape } from './load.ts'
import type { FaultName } from './planted.ts'
import type { CrashPlace } from './process.ts'
import { runScenario } from './scenario.ts'
import { temporaryFolder } from './world.ts'

const direct: LoadShape = { senders: 8, commandsPerSender: 8, enqueued: 0, poisoned: 0 }

interface PinnedKill {
  readonly fault: FaultName
  readonly shape: LoadShape
  readonly limits?: Readonly<Record<string, number>>
  readonly crashAt: CrashPlace
  /** The pattern that one of the reported invariant violations must match. */
  readonly finding: RegExp
}

export const pinnedKills: readonly PinnedKill[] = [
  {
    fault: 'an outcome is sent before home has committed',
    shape: direct,
    crashAt: { name: 'commit.before-decision', visit: 3 },
    finding: /^1 acknowledged is durable: .* was answered, and the process left nothing of it/,
  },
  {
    fault: 'a command is acknowledged before home persists it',
    // Send more commands than fit in memory, so that they can reach the disk only by being appended to the queue in home.
    shape: { senders: 40, commandsPerSender: 3, enqueued: 1, poisoned: 0 },
    limits: { HEADRACE_MEMORY_COMMANDS_MAX: 16, HEADRACE_BATCH_COMMANDS_MAX: 4 },
    crashAt: { name: 'append.before-commit', visit: 2 },
    finding: /^1 acknowledged is durable: .* was said to be safe, and the process left nothing of it/,
  },
  {
    fault: 'a command that has an outcome is applied again',
    shape: direct,
    crashAt: { name: 'acknowledge.before', visit: 2 },
    finding: /^2 once, all or none: .* took effect \d+ times/,
  },
  {
    fault: 'the other files are committed before home has decided',
    shape: direct,
    crashAt: { name: 'commit.before-decision', visit: 3 },
    finding: /^2 once, all or none: the node does not start again: data-diverged/,
  },
  {
    fault: 'the redo log is not applied at startup',
    shape: direct,
    crashAt: { name: 'commit.after-decision', visit: 3 },
    finding: /^2 once, all or none: /,
  },
  {
    fault: 'outcomes are stored in a separate commit',
    shape: direct,
    crashAt: { name: 'commit.after-files', visit: 2 },
    finding: /^2 once, all or none: .* took effect (\d+ times|and has no outcome)/,
  },
]

/** Runs the scenario on a build, and returns the violated invariants. */
export async function violationsOf({ shape, limits = {}, crashAt }: PinnedKill, dist: string): Promise<readonly string[]> {
  return (await runScenario({ dataDir: temporaryFolder(onTestFinished), dist, seed: 1, shape, limits, processes: [{ crashAt }] })).broken
}
