/** The faults that hit the owner of an app with two databases at a moment of its two-phase commit. */
import { setTimeout as sleep } from 'node:timers/promises'
import { preparedIn } from '../crash/servers.ts'
import { partsOf } from '../process/processes.ts'
import { poll } from '../support/concurrent.ts'
import type { Group, GroupNode } from './group.ts'
import { atMoment, type Hit, type Moment } from './moments.ts'

interface OwnerFault {
  /** Runs before the proxy forwards the data of the moment. */
  inject(group: Group, hit: Hit, moment: Moment): void
  /** Brings the node back. The node's proxies are already healed. */
  end?(group: Group, member: GroupNode): unknown
  /** True if the same node may be the next owner. */
  readonly mayKeepHome?: true
  /** True if the owner stays alive in home, so that a standby must request ownership. */
  readonly needsRequest?: true
}

/** Delays a message that is on its way until the fault ends, so that the message arrives after the takeover. */
function delayMessage(hit: Hit, { side }: Moment): void {
  if (side === 'before') hit.hold()
}

export const ownerFaults = {
  'is killed': {
    inject(group, hit, moment) {
      group.signal(hit.member, 'SIGKILL')
      delayMessage(hit, moment)
    },
    async end(group, member) {
      await member.node.ended
      await group.restart(member)
    },
  },
  'loses only the process that applies commands': {
    inject(_group, hit, moment) {
      for (const pid of partsOf(hit.member.node.child.pid as number, 'owner')) process.kill(pid, 'SIGKILL')
      delayMessage(hit, moment)
    },
    mayKeepHome: true,
  },
  // A response waits in the socket of the frozen node, so the node continues with its next step after the takeover.
  'is frozen': {
    inject(group, hit, moment) {
      group.signal(hit.member, 'SIGSTOP')
      delayMessage(hit, moment)
    },
    end: (group, member) => group.signal(member, 'SIGCONT'),
  },
  'hears nothing from either server': {
    inject(_group, { member }) {
      member.home.hold()
      member.ledger.hold()
    },
  },
  'hears nothing from home': { inject: (_group, { member }) => member.home.hold() },
  'hears nothing from the other server': { inject: (_group, { member }) => member.ledger.hold(), needsRequest: true },
  // The node learns at once that the result of its message is unknown, and can still reach the ledger to act on a guess.
  'loses its connections to home': { inject: (_group, { member }) => member.home.cut() },
  'loses its connections to the other server': { inject: (_group, { member }) => member.ledger.cut(), needsRequest: true },
} satisfies Record<string, OwnerFault>

export type OwnerFaultName = keyof typeof ownerFaults

/** Waits until the ledger no longer lists the branch as prepared. */
export async function untilResolved(group: Group, gid: string): Promise<void> {
  await poll(async () => (await preparedIn(group.ledgerServer.url)).filter((each) => each.split('.')[0] === gid)).toEqual([])
}

/** Ends a fault, so that the node continues and its delayed messages arrive. */
export async function endFault(group: Group, name: OwnerFaultName, member: GroupNode): Promise<void> {
  const fault: OwnerFault = ownerFaults[name]
  member.home.heal()
  member.ledger.heal()
  await fault.end?.(group, member)
}

/**
 * Loses the response to a decision, and lets another node take over home while that node cannot reach the ledger. The
 * old owner then learns that it was replaced, while its branch is still prepared and within its reach.
 */
export async function loseDecisionResponse(group: Group): Promise<void> {
  const { member, gid } = await atMoment(group, { step: 'decision', side: 'after' }, (hit) => {
    hit.member.home.cut()
    for (const other of group.without(hit.member)) other.ledger.cut()
  })
  await poll(() => group.ownerInHome()).not.toBe(member.name)
  member.home.heal()
  // The old owner forwards this command only after it has learned that it was replaced.
  await group.callers.add('counter-0', { through: [member] })
  // A wrong rollback needs time to reach the ledger before the new owner commits the branch.
  await sleep(2_000)
  for (const other of group.members) other.ledger.heal()
  await untilResolved(group, gid)
  await group.callers.visit('both-0')
}

/**
 * Injects a fault when the owner next reaches the moment. The fault lasts until another owner has resolved the branch,
 * and has applied commands to both databases.
 */
export async function hitOwner(group: Group, name: OwnerFaultName, moment: Moment): Promise<void> {
  const fault: OwnerFault = ownerFaults[name]
  const { member, gid } = await atMoment(group, moment, (hit) => fault.inject(group, hit, moment))
  if (fault.mayKeepHome !== true) await poll(() => group.ownerInHome()).not.toBe(member.name)
  await untilResolved(group, gid)
  await group.callers.visit('both-0', group.without(member))
  await endFault(group, name, member)
  await group.callers.visit('both-0')
  // A node's requests back off for up to ten minutes. The restart leaves a standby without a backoff for the group's next fault.
  if (fault.needsRequest === true) group.pendingRestarts.push(member)
}
