/**
 * Scenarios in which other nodes cache a value of the ledger after home has committed a batch, but before the ledger
 * shows the batch. The group's callers record a stale read if a node keeps that value after the acknowledgement.
 */
import { pause } from './callers.ts'
import type { Group, GroupNode } from './group.ts'
import { atMoment, type Hit } from './moments.ts'
import { endFault } from './owner-faults.ts'

const key = 'both-0'
const beforePhase2 = { step: 'phase 2', side: 'before' } as const
/** How long phase 2 is delayed, in milliseconds. The owner stops waiting for phase 2 much sooner, and commits other batches. */
const delayMs = 600

/** Reads the counter from the ledger through the nodes until `isOver` returns true, and then once more. */
async function keepReading(group: Group, nodes: readonly GroupNode[], isOver: () => boolean): Promise<void> {
  for (let isLast = false; !isLast; await pause(5)) {
    isLast = isOver()
    await Promise.all(nodes.map((node) => group.callers.read('ledger', key, [node])))
  }
}

/**
 * Resends a command through every node, and also asks every node for the command's outcome. Each acknowledgement is
 * followed at once by a read through each node.
 */
async function addThroughEach(group: Group, nodes: readonly GroupNode[], id: string): Promise<void> {
  const { callers } = group
  const acknowledgements = nodes.flatMap((node) => [callers.add(key, { through: [node], id }), callers.awaitOutcome(key, id, [node])])
  await Promise.all(acknowledgements.map((each) => each.then(() => keepReading(group, nodes, () => true))))
}

/** Lets the nodes read the old value for a while, and commits other batches to home in that time. */
async function readDuringDelay(group: Group, nodes: readonly GroupNode[]): Promise<void> {
  const until = performance.now() + delayMs
  await keepReading(group, nodes, () => true)
  await group.callers.visit('counter-0', nodes)
  await keepReading(group, nodes, () => performance.now() > until)
}

/** Sends a command and holds back its phase 2. Resolves when home has committed the command. */
async function startDelayed(group: Group, id: string): Promise<{ readonly hit: Hit; readonly sent: Promise<unknown> }> {
  await group.callers.visit(key)
  const reached = atMoment(group, beforePhase2, (hit) => hit.hold())
  const sent = group.callers.add(key, { id })
  // If the test fails before it awaits the command, the end of the test rejects the command.
  sent.catch(() => {})
  return { hit: await reached, sent }
}

export async function delayPhase2(group: Group): Promise<void> {
  const { hit, sent } = await startDelayed(group, 'delayed')
  const heal = async (): Promise<void> => {
    await readDuringDelay(group, group.members)
    // Delay the owner's next commit, which would invalidate the value once more, until the other nodes have been queried.
    hit.member.home.hold()
    hit.member.ledger.heal()
    await sent
    await keepReading(group, group.without(hit.member), () => true)
    hit.member.home.heal()
  }
  await Promise.all([heal(), addThroughEach(group, group.members, 'delayed')])
}

/** No node is queried between the end of phase 2 and the next commit, after which home no longer lists the batch as unfinished. */
export async function delayPhase2AndReadLater(group: Group): Promise<void> {
  const { hit, sent } = await startDelayed(group, 'read-later')
  await keepReading(group, group.members, () => true)
  hit.member.ledger.heal()
  await sent
  await group.callers.add('counter-0')
  await keepReading(group, group.members, () => true)
}

/** The owner freezes during phase 2. The next owner's attempts to commit the branch are delayed too. */
export async function delayPhase2AcrossTakeover(group: Group): Promise<void> {
  const { hit, sent } = await startDelayed(group, 'inherited')
  const others = group.without(hit.member)
  const delay = new AbortController()
  const inherited = atMoment(group, beforePhase2, (next) => next.hold(), { members: others, gid: hit.gid, until: delay.signal })
  group.signal(hit.member, 'SIGSTOP')
  const heal = async (): Promise<void> => {
    await keepReading(group, others, () => true)
    await inherited
    // A command that uses only home proves that the next owner has started without the ledger.
    await group.callers.visit('counter-0', others)
    await readDuringDelay(group, others)
    delay.abort()
    for (const { ledger } of others) ledger.heal()
  }
  await Promise.all([heal(), addThroughEach(group, others, 'inherited')])
  await endFault(group, 'is frozen', hit.member)
  await Promise.all([keepReading(group, group.members, () => true), sent])
}
