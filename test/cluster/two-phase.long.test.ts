/**
 * The crash matrix for an app with two databases on three nodes. Each fault of `owner-faults.ts` hits the owner at each
 * moment of `moments.ts`, while callers write and read through all nodes.
 */
import { afterAll, describe, expect, it } from 'vitest'
import { skipSuffix } from '../crash/disk.ts'
import { type Engine, serversMissing } from '../crash/servers.ts'
import { sampledRarely } from '../support/sample.ts'
import { Group, stopGroup } from './group.ts'
import { atMoment, type Moment, moments } from './moments.ts'
import { endFault, hitOwner, loseDecisionResponse, type OwnerFaultName, ownerFaults, untilResolved } from './owner-faults.ts'

interface Case {
  readonly title: string
  run(group: Group): Promise<void>
}

const nameOf = ({ side, step }: Moment): string => `${side} ${step === 'phase 2' ? step : `the ${step}`}`

const lostResponse = 'the response to a decision is lost, and the owner is replaced before its branch is resolved'

const ownerCases: readonly Case[] = [
  { title: lostResponse, run: loseDecisionResponse },
  ...(Object.keys(ownerFaults) as OwnerFaultName[]).flatMap((fault) =>
    moments.map((moment): Case => ({ title: `the owner ${fault} ${nameOf(moment)}`, run: (group) => hitOwner(group, fault, moment) })),
  ),
]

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

/** After these moments, the branch is prepared. It has no decision after the first moment, and has one after the second. */
const leavingPrepared: readonly Moment[] = [
  { step: 'prepare', side: 'after' },
  { step: 'decision', side: 'after' },
]

const recoveryCases = leavingPrepared.flatMap((first) =>
  (['is killed', 'is frozen'] as const).flatMap((fault) =>
    moments
      .filter(({ step }) => step !== 'prepare')
      .map(
        (second): Case => ({
          title: `the owner is killed ${nameOf(first)}, and the next owner ${fault} ${second.side} it ${second.step === 'decision' ? 'looks up the decision' : 'ends the branch'}`,
          run: (group) => hitRecovery(group, first, fault, second),
        }),
      ),
  ),
)

/** The cases that run on every commit. In each case, the old owner is alive and does not know what the next owner has done. */
const fixed: Readonly<Record<Engine, readonly string[]>> = {
  mariadb: ['the owner is frozen after the prepare', 'the owner loses its connections to the other server before phase 2'],
  postgres: [lostResponse],
}

for (const [ledger, engines] of [
  ['mariadb', 'PostgreSQL and MariaDB'],
  ['postgres', 'two PostgreSQL servers'],
] as const) {
  const isFixed = ({ title }: Case): boolean => fixed[ledger].includes(title)
  const others = ownerCases.filter((each) => !isFixed(each))
  // Reverse the cases for one engine, so that the same seed selects other cases for it.
  const sample = (cases: readonly Case[]): readonly Case[] => sampledRarely(ledger === 'mariadb' ? cases : cases.toReversed())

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

      for (const each of [...ownerCases.filter(isFixed), ...sample([...others, ...recoveryCases])]) {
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
