/**
 * Faults of the owner of an app with two databases on three nodes. The faults of `owner-faults.ts` hit the owner at the
 * moments of `moments.ts`, while callers write and read through all nodes. The simulation has all combinations for
 * PostgreSQL, so most cases here use MariaDB.
 */
import { afterAll, describe, expect, it } from 'vitest'
import { skipSuffix } from '../crash/disk.ts'
import { serversMissing } from '../crash/servers.ts'
import { Group, stopGroup } from './group.ts'
import { atMoment, type Moment, moments } from './moments.ts'
import { endFault, hitOwner, loseDecisionResponse, type OwnerFaultName, ownerFaults, untilResolved } from './owner-faults.ts'

interface Case {
  readonly title: string
  run(group: Group): Promise<void>
}

const nameOf = ({ side, step }: Moment): string => `${side} ${step === 'phase 2' ? step : `the ${step}`}`

const lostResponse: Case = {
  title: 'the response to a decision is lost, and the owner is replaced before its branch is resolved',
  run: loseDecisionResponse,
}

const ownerCase = (fault: OwnerFaultName, moment: Moment): Case => ({
  title: `the owner ${fault} ${nameOf(moment)}`,
  run: (group) => hitOwner(group, fault, moment),
})

/** Each fault and each moment occurs at least once. */
const ownerCases = (Object.keys(ownerFaults) as OwnerFaultName[]).map((fault, index) =>
  ownerCase(fault, moments[index % moments.length] as Moment),
)

/** Kills the owner at the first moment, and hits the next owner at the second moment, while it resolves the branch. */
async function hitRecovery(group: Group, first: Moment, fault: OwnerFaultName, second: Moment): Promise<void> {
  const old = await atMoment(group, first, (hit) => ownerFaults['is killed'].inject(group, hit, first))
  const inject = ownerFaults[fault].inject
  const next = await atMoment(group, second, (hit) => inject(group, hit, second), { members: group.without(old.member), gid: old.gid })
  await untilResolved(group, old.gid)
  await group.callers.visit('both-0', group.without(old.member, next.member))
  await endFault(group, fault, next.member)
  await endFault(group, 'is killed', old.member)
  await group.callers.visit('both-0')
}

/** The first owner leaves a prepared branch, with or without a decision. The next owner is hit while it resolves that branch. */
const recoveryCases = (
  [
    { first: { step: 'prepare', side: 'after' }, fault: 'is killed', second: { step: 'decision', side: 'before' } },
    { first: { step: 'prepare', side: 'after' }, fault: 'is frozen', second: { step: 'phase 2', side: 'after' } },
    { first: { step: 'decision', side: 'after' }, fault: 'is frozen', second: { step: 'phase 2', side: 'before' } },
  ] as const
).map(
  ({ first, fault, second }): Case => ({
    title: `the owner is killed ${nameOf(first)}, and the next owner ${fault} ${second.side} it ${second.step === 'decision' ? 'looks up the decision' : 'ends the branch'}`,
    run: (group) => hitRecovery(group, first, fault, second),
  }),
)

/** CI runs these cases. In each, the old owner is alive and does not know what the next owner has done. */
const inCi = [
  ownerCase('is frozen', { step: 'prepare', side: 'after' }),
  ownerCase('loses its connections to the other server', { step: 'phase 2', side: 'before' }),
]
const others = [...ownerCases, ...recoveryCases].filter(({ title }) => inCi.every((each) => each.title !== title))

for (const [ledger, engines, cases] of [
  ['mariadb', 'PostgreSQL and MariaDB', [...inCi, ...others]],
  ['postgres', 'two PostgreSQL servers', [lostResponse]],
] as const) {
  describe.skipIf(serversMissing !== null)(
    `three nodes apply every batch to ${engines} or to neither, when${skipSuffix(serversMissing)}`,
    () => {
      // The cases share a group, because starting a group takes longer than a case.
      let shared: Promise<Group> | undefined
      const stop = async (): Promise<void> => {
        await stopGroup(shared)
        shared = undefined
      }
      afterAll(stop)

      for (const each of cases) {
        it(each.title, async ({ onTestFailed }) => {
          onTestFailed(stop)
          shared ??= Group.start({ ledger })
          const group = await shared
          // Hooks run in reverse order, so this one sees the group before it is stopped.
          onTestFailed(() => void process.stderr.write(`${group.describe()}\n`))
          await group.write(() => each.run(group), { callers: 6 })
          expect(await group.faults()).toEqual([])
          await group.prepareForReuse()
        })
      }
    },
  )
}
