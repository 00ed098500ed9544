/**
 * Checks that the crash tests detect the bugs that they are meant to detect. Each bug is planted in a copy of the
 * build, which then runs the shortest scenario that exposes the bug.
 */
import { unlinkSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import { skipSuffix, Disk, whyNoPowerCut } from './disk.ts'
import type { LoadShape } from './load.ts'
import { sampled } from '../support/sample.ts'
import { type FaultName, planted } from './planted.ts'
import { powerCuts } from './power-cuts.ts'
import { AppProcess, type CrashPlace, type Submission } from './process.ts'
import { runScenario } from './scenario.ts'
import { readRows } from './home.ts'
import { temporaryFolder } from './world.ts'

const direct: LoadShape = { senders: 8, commandsPerSender: 8, enqueued: 0, poisoned: 0 }

interface Fault {
  readonly fault: FaultName
  readonly shape: LoadShape
  readonly limits?: Readonly<Record<string, number>>
  readonly crashAt: CrashPlace
  /** The pattern that one of the reported invariant violations must match. */
  readonly finding: RegExp
}

const faults: readonly Fault[] = [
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

describe('the invariant checks', () => {
  test.for(sampled(faults, 2))(
    'detect a planted bug: $fault',
    async ({ fault, finding, shape, limits = {}, crashAt }, { onTestFinished }) => {
      const dist = planted(fault, onTestFinished)
      const { broken } = await runScenario({
        dataDir: temporaryFolder(onTestFinished),
        dist,
        seed: 1,
        shape,
        limits,
        processes: [{ crashAt }],
      })
      expect(broken).toContainEqual(expect.stringMatching(finding))
    },
  )

  test('report nothing when no bug is planted', async ({ onTestFinished }) => {
    const dist = planted(null, onTestFinished)
    for (const { shape, limits = {}, crashAt } of faults.slice(0, 2)) {
      const { broken } = await runScenario({
        dataDir: temporaryFolder(onTestFinished),
        dist,
        seed: 1,
        shape,
        limits,
        processes: [{ crashAt }],
      })
      expect(broken).toEqual([])
    }
  })
})

function buy(id: string): Submission {
  return { command: 'order.buy', id, input: { sku: 'sku0', buyer: 'buyer0', units: 1, sender: id, number: 0 } }
}

describe('the tests detect two concurrent owners when', () => {
  test('the owner lock is ignored', async () => {
    const dist = planted('the owner lock is ignored', onTestFinished)
    const dataDir = temporaryFolder(onTestFinished)
    const first = await AppProcess.ready({ dataDir, dist })
    onTestFinished(async () => void (await first.kill()))
    await expect(AppProcess.refused({ dataDir, dist })).rejects.toThrow('was to be refused')
  })

  test('the epoch is not checked, so the old owner commits after the new owner has started', async () => {
    const [dist, dataDir] = [planted('the epoch is not checked', onTestFinished), temporaryFolder(onTestFinished)]
    const older = await AppProcess.ready({ dataDir, dist })
    onTestFinished(async () => void (await older.kill()))
    await older.submit(buy('before'))
    unlinkSync(join(dataDir, 'orders.sqlite.lock'))
    const newer = await AppProcess.ready({ dataDir, dist })
    onTestFinished(async () => void (await newer.kill()))
    // A build without the planted bug refuses this command. See `takeover.long.test.ts`.
    expect(await older.submit(buy('late'))).toHaveProperty('outcome')
    expect(readRows(dataDir, 'orders', 'select id from effect order by seq')).toEqual([{ id: 'before' }, { id: 'late' }])
  })
})

const why = whyNoPowerCut()
describe.skipIf(why !== null)(`a simulated power cut exposes${skipSuffix(why)}`, () => {
  test('a home that commits without fsync', async ({ onTestFinished }) => {
    const dist = planted('home commits without fsync', onTestFinished)
    const shape = { senders: 16, commandsPerSender: 60, enqueued: 0.5, poisoned: 0 }
    const { broken } = await runScenario({ ...powerCuts(1, new Disk(onTestFinished), [{ killAtAcknowledged: 150 }]), shape, dist })
    expect(broken).toContainEqual(expect.stringMatching(/^1 acknowledged is durable: .* the process left nothing of it/))
  })
})
