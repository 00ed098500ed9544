/**
 * Verifies that the checks of the cluster tests detect the bugs that they are meant to detect. Each bug is deliberately
 * injected into a copy of the build. CI runs the same scenarios on the real build, in `faults.long.test.ts` and
 * `two-phase.long.test.ts`.
 */
import { describe, expect, it, onTestFinished } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { type FaultName, planted } from '../crash/planted.ts'
import { bundledMain } from '../support/planted-build.ts'
import { type Engine, serversMissing } from '../crash/servers.ts'
import { type Group, groupForTest } from './group.ts'
import { hitThreeOwners } from './one-database-faults.ts'
import { hitOwner, loseDecisionResponse } from './owner-faults.ts'

const missing = serverMissing('postgres')

interface Fault {
  readonly fault: FaultName
  readonly finding: RegExp
}

const faults: readonly Fault[] = [
  {
    fault: 'a node serves cached results without checking for invalidations',
    finding: /^stale read of /,
  },
  {
    fault: 'a batch does not report its invalidated keys to other nodes',
    finding: /^stale read of /,
  },
]

describe.skipIf(missing !== null)(`the cluster checks detect an injected bug in which${skipSuffix(missing)}`, () => {
  it.each(faults)('$fault', async ({ fault, finding }) => {
    const nodes = await groupForTest({ main: bundledMain(planted(fault, onTestFinished)) })
    await nodes.write(() => hitThreeOwners(nodes))
    expect(await nodes.faults()).toContainEqual(expect.stringMatching(finding))
  })
})

const underLoad = (inject: (group: Group) => Promise<void>) => (group: Group) => group.write(() => inject(group), { callers: 6 })
const missingInLedger = /^in ledger: .* was answered with \d+, and is undefined$/

const twoDatabaseFaults: readonly (Fault & { readonly ledger?: Engine; readonly scenario: (group: Group) => Promise<void> })[] = [
  {
    fault: 'a fenced owner rolls back its prepared branches',
    ledger: 'postgres',
    scenario: underLoad(loseDecisionResponse),
    finding: missingInLedger,
  },
  {
    fault: 'recovery treats undecided transactions as committed',
    scenario: underLoad((group) => hitOwner(group, 'is frozen', { step: 'prepare', side: 'after' })),
    finding: /^in ledger: .* was applied twice$/,
  },
]

describe.skipIf(serversMissing !== null)(
  `with two databases, the checks detect an injected bug in which${skipSuffix(serversMissing)}`,
  () => {
    for (const { fault, ledger = 'mariadb', scenario, finding } of twoDatabaseFaults) {
      it(fault, async () => {
        const group = await groupForTest({ ledger, main: bundledMain(planted(fault, onTestFinished)) })
        await scenario(group)
        expect(await group.faults()).toContainEqual(expect.stringMatching(finding))
      })
    }
  },
)
