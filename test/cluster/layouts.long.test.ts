/** The ways in which an app on several nodes gets a second database. */
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../crash/disk.ts'
import { serversMissing } from '../crash/servers.ts'
import { poll } from '../support/concurrent.ts'
import { type Family, pause } from './callers.ts'
import { type Group, type GroupNode, groupForTest } from './group.ts'
import { atMoment } from './moments.ts'
import { endFault, untilResolved } from './owner-faults.ts'

const oldVersion = { LEDGER_URL: '' }
const newVersion = { HOME_IS: 'unnamed' }

async function upgrade(group: Group, member: GroupNode): Promise<void> {
  await member.node.stop()
  member.environment = newVersion
  await group.restart(member)
}

describe.skipIf(serversMissing !== null)(`an app on three nodes${skipSuffix(serversMissing)}`, () => {
  it('gets a further database by a rolling restart under load, and keeps its home without naming it', async () => {
    const group = await groupForTest({ ledger: 'mariadb', environments: [oldVersion, oldVersion, oldVersion] })
    const { callers } = group
    const families: Family[] = ['counter']
    await group.write(
      async () => {
        await group.migrate(newVersion)
        const first = group.without(await group.owner())[0] as GroupNode
        await upgrade(group, first)
        await callers.visit('both-0', [first])

        // The only node that knows the ledger dies between the decision and phase 2, so a node of the old version takes over.
        const killed = atMoment(group, { step: 'decision', side: 'after' }, () => group.signal(first, 'SIGKILL'))
        const decided = callers.add('both-0').then(async (n) => n - (await group.countInLedger('both-0')))
        const recover = async (): Promise<void> => {
          await killed
          await poll(() => group.ownerInHome()).not.toBe(first.name)
          await callers.visit('counter-0', group.without(first))
          // Give the old nodes time to report the outcome, which they must not do.
          await pause(500)
          await endFault(group, 'is killed', first)
        }
        expect((await Promise.all([decided, recover()]))[0]).toBe(0)

        families.push('both')
        for (const member of group.without(first)) await upgrade(group, member)
      },
      { callers: 6, families },
    )
    await callers.visit('both-0')
    expect(await group.faults()).toEqual([])
  })

  it('works with a home that no command uses, also when the owner is killed after a decision', async () => {
    const unused = { HOME_IS: 'unused' }
    const group = await groupForTest({ ledger: 'mariadb', environments: [unused, unused, unused] })
    await group.write(
      async () => {
        const { member, gid } = await atMoment(group, { step: 'decision', side: 'after' }, (hit) => group.signal(hit.member, 'SIGKILL'))
        await untilResolved(group, gid)
        await group.callers.visit('ledger-0', group.without(member))
      },
      { families: ['ledger'] },
    )
    expect(await group.faults()).toEqual([])
  })
})
