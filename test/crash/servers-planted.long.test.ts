/**
 * The crash scenarios with database servers that detect planted bugs. CI runs them on the real build. The nightly tier
 * also plants each bug in a copy of the build. Some bugs are invisible to every scenario, because another safeguard masks them.
 * `src/home/servers/two-phase-batch.ci.test.ts` plants those bugs by name instead.
 */
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { type FaultName, planted } from './planted.ts'
import type { CrashPlace } from './process.ts'
import { newPlaces, type Servers, serversMissing, startServers, stopServers } from './servers.ts'
import { runScenario } from './scenario.ts'
import { builtDist, temporaryFolder } from './world.ts'

interface Fault {
  readonly fault: FaultName
  readonly crashAt: CrashPlace
  /** The pattern that one of the reported invariant violations must match. */
  readonly finding: RegExp
}

const faults: readonly Fault[] = [
  {
    fault: 'a branch is prepared without its marker',
    crashAt: { name: 'transaction.between-commits', visit: 3 },
    finding: /^8 in doubt ends by itself: home still keeps the decision to commit/,
  },
  {
    fault: 'home commits without the decision',
    crashAt: { name: 'transaction.after-decision', visit: 2 },
    finding: /^2 once, all or none: .* is committed, and has no effect in 'orders'/,
  },
  {
    fault: 'branches are committed before the decision',
    crashAt: { name: 'transaction.before-decision', visit: 2 },
    finding: /^2 once, all or none: .* took effect (\d+ times|and has no outcome)/,
  },
  {
    fault: 'recovery treats undecided transactions as committed',
    crashAt: { name: 'transaction.before-decision', visit: 2 },
    finding: /^2 once, all or none: .* took effect (\d+ times|and has no outcome)/,
  },
  {
    fault: 'commit markers are never deleted',
    crashAt: { name: 'transaction.before-decision', visit: 2 },
    finding: /^8 in doubt ends by itself: .* keeps \d+ markers of the process that stopped gently/,
  },
  {
    fault: 'the epochs are not raised at startup',
    crashAt: { name: 'acknowledge.before', visit: 1000 },
    finding: /^4 only the owner commits: /,
  },
]

const shape = { senders: 6, commandsPerSender: 6, enqueued: 0, poisoned: 0 }

describe.skipIf(serversMissing !== null)(
  `the invariant checks on database servers${serversMissing === null ? '' : ` (${serversMissing})`}`,
  () => {
    let servers: Servers
    beforeAll(async () => {
      servers = await startServers()
    })
    afterAll(() => stopServers(servers))

    const findViolations = async (
      dist: string,
      crashAt: CrashPlace,
      onTestFinished: (clean: () => void) => void,
    ): Promise<readonly string[]> => {
      const places = await newPlaces(servers, { of: { stock: 'postgres', orders: 'postgres', wallet: 'mariadb' }, shared: true })
      return (
        await runScenario({
          dataDir: temporaryFolder(onTestFinished),
          places,
          dist,
          seed: 1,
          shape,
          processes: [{ crashAt, maySurvive: true }],
        })
      ).broken
    }

    test.for(faults)('detect a planted bug: $fault', async ({ fault, crashAt, finding }, { onTestFinished }) => {
      expect(await findViolations(planted(fault, onTestFinished), crashAt, onTestFinished)).toContainEqual(expect.stringMatching(finding))
    })

    const crashes = new Map(faults.map(({ crashAt }) => [crashAt.name, crashAt]))

    describe('report nothing on the real build', () => {
      test.for([...crashes.values()])('killed at $name', async (crashAt, { onTestFinished }) => {
        expect(await findViolations(builtDist, crashAt, onTestFinished)).toEqual([])
      })
    })
  },
)
