/** Kills and freezes the processes of an app with partitions, while callers write and read through all nodes. */
import { describe, expect, it, vi } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { partitionCrashPointNames } from '../../src/std/crash-point.ts'
import { pause } from '../cluster/callers.ts'
import { signalIfRunning } from '../../src/tools/dev-servers/signals.ts'
import { skipSuffix } from '../crash/disk.ts'
import { poll } from '../support/concurrent.ts'
import { groupForTest, type Layout, type Member, type PartitionedGroup } from './group.ts'

const noPostgres = serverMissing('postgres')

interface Victim {
  /** Returns the processes that get the signal. */
  processes(group: PartitionedGroup, member: Member): number[]
  /** Returns the processes of the partitions that must get a new owner. */
  owners(group: PartitionedGroup, member: Member): number[]
}

const allOwners: Victim['owners'] = (group, member) => group.partitionProcessesOf(member)
const oneOwner: Victim['owners'] = (group, member) => allOwners(group, member).slice(0, 1)

const victims = {
  "a partition's process": { processes: oneOwner, owners: oneOwner },
  'an agent': { processes: (group, member) => group.agentsOf(member), owners: allOwners },
  'a node': { processes: (group, member) => group.processesOf(member), owners: allOwners },
} satisfies Record<string, Victim>

type Fault = readonly [victim: keyof typeof victims, how: 'killed' | 'frozen']

/** The fault lasts until every partition that it has hit has a new owner. */
async function inject(group: PartitionedGroup, [victim, how]: Fault): Promise<void> {
  await group.untilSpread()
  const member = group.members[0] as Member
  const [witness = victim === 'a node' ? undefined : member] = group.without(member)
  const [processes, owners] = [victims[victim].processes(group, member), victims[victim].owners(group, member)]
  for (const pid of processes) signalIfRunning(pid, how === 'killed' ? 'SIGKILL' : 'SIGSTOP')
  if (witness !== undefined)
    await poll(async () => (await group.owners(witness)).filter((pid) => pid === 0 || owners.includes(pid)), { timeout: 150_000 }).toEqual(
      [],
    )
  // The processes of a frozen agent are still running, and must not take their partitions back.
  if (witness !== undefined && victim === 'an agent' && how === 'frozen')
    for (const until = performance.now() + 1_000; performance.now() < until; await pause(20))
      expect((await group.owners(witness)).filter((pid) => owners.includes(pid))).toEqual([])
  if (how === 'frozen') for (const pid of processes) signalIfRunning(pid, 'SIGCONT')
  else if (victim === 'a node') await member.node.ended.then(() => group.join(member.name))
}

const startGroup = (layout: Layout): Promise<PartitionedGroup> =>
  groupForTest({ layout, count: 3, environments: layout === 'files' ? [{}] : [{}, {}] })

function testOn(layout: Layout, name: string, run: () => Promise<void>): void {
  const missing = layout === 'files' ? null : noPostgres
  it.skipIf(missing !== null)(`${name}, on ${layout}${skipSuffix(missing)}`, run)
}

function testFaults(layout: Layout, ...faults: readonly Fault[]): void {
  testOn(layout, faults.map(([victim, how]) => `${victim} is ${how}`).join(', and '), async () => {
    const group = await startGroup(layout)
    await group.write(async () => {
      for (const fault of faults) await inject(group, fault)
    })
    await group.expectConsistent()
  })
}

// One test at a time runs beside the two tests that wait for frozen processes.
vi.setConfig({ maxConcurrency: 3 })

// The simulation has the whole matrix of faults for partitions in PostgreSQL, but has no partitions in files.
describe('partitions apply every command and every follow-up exactly once, and return no stale result, when', () => {
  testFaults('shared tables', ['an agent', 'frozen'], ['a node', 'killed'])
  testFaults('files', ["a partition's process", 'killed'], ['a node', 'killed'])
  testFaults('files', ['an agent', 'killed'])
  // No other node can take over a file, and the supervisor waits for a minute before it kills a process that may be waiting for a disk.
  describe.concurrent('no other node exists, and', () => {
    for (const victim of ["a partition's process", 'an agent'] as const) testFaults('files', [victim, 'frozen'])

    for (const point of partitionCrashPointNames)
      testOn('files', `their processes crash at ${point}`, async () => {
        const group = await groupForTest({ layout: 'files', count: 3, environments: [{ HEADRACE_CRASH_POINT: `${point}:60` }] })
        await group.write(() => poll(() => group.log()).toContain('SIGKILL'))
        await group.expectConsistent()
      })
  })

  testOn('shards', 'their processes crash at each step of a delivery to another partition', async () => {
    const environments = partitionCrashPointNames.map((point) => ({ HEADRACE_CRASH_POINT: `${point}:15` }))
    const group = await groupForTest({ layout: 'shards', count: 3, environments })
    await group.write(() => poll(() => group.members.every(({ node }) => node.output().includes('SIGKILL'))).toBe(true))
    await group.expectConsistent()
  })
})
