/** Moves partitions between healthy nodes, while callers write and read through those nodes. */
import { randomUUID } from 'node:crypto'
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { post } from '../cli/headrace.ts'
import { pause } from '../cluster/callers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { poll } from '../support/concurrent.ts'
import { groupForTest, type Member, type PartitionedGroup } from './group.ts'

const missing = serverMissing('postgres')
/** A busy machine needs time for the handovers of a stop. */
const patient = { HEADRACE_STOP_TIMEOUT_MS: '60000' }

/** Calls `probe` repeatedly until `work` has finished. */
async function during(work: () => Promise<unknown>, probe: () => unknown): Promise<void> {
  let isRunning = true
  const probing = async (): Promise<void> => {
    for (; isRunning; await pause(20)) await probe()
  }
  await Promise.all([work().finally(() => (isRunning = false)), probing()])
}

/** Checks that `change` moves only `moves` partitions. A moving partition has two processes, and `atOnce` of them may move at a time. */
async function expectMoves(group: PartitionedGroup, moves: number, change: () => Promise<unknown>, atOnce = 1): Promise<void> {
  const seen = new Set(group.partitionProcesses)
  let most = 0
  await during(change, () => {
    const processes = group.partitionProcesses
    most = Math.max(most, processes.length)
    for (const pid of processes) seen.add(pid)
  })
  const { length: count } = group.indexes
  expect({ moves: seen.size - count, atOnce: most - count }).toEqual({ moves, atOnce })
}

/** Takes a node out of the callers' list, as a load balancer would, and stops it. */
async function stop(group: PartitionedGroup, member: Member): Promise<void> {
  group.members.splice(group.members.indexOf(member), 1)
  await group.owners(member)
  const processes = group.processesOf(member)
  expect((await member.node.stop()).code).toBe(0)
  for (const pid of processes) expect(() => process.kill(pid, 0)).toThrow('ESRCH')
}

describe.skipIf(missing !== null)(`partitions${skipSuffix(missing)}`, () => {
  it('move one at a time when a node joins, drains and resumes, and together when it stops, with no error for callers, on shared tables', async () => {
    const group = await groupForTest({ layout: 'shared tables', count: 4, environments: [patient] })
    const first = group.members[0] as Member
    await group.write(async () => {
      await expectMoves(group, 2, () => group.join('node-2').then(() => group.untilSpread()))
      const second = group.members[1] as Member
      await expectMoves(group, 2, () => group.drain(second, 'drain').then(() => group.untilSpread([first])))
      await expectMoves(group, 2, () => group.drain(second, 'resume').then(() => group.untilSpread()))
      await expectMoves(group, 2, () => stop(group, first).then(() => group.untilSpread()), 2)
    })
    await group.expectConsistent()
    expect(group.callers.failures).toEqual([])
    await stop(group, group.members[0] as Member)
  })

  it('never respond with 404 to a command that a rolling deployment adds', async () => {
    const group = await groupForTest({ layout: 'shared tables', count: 2, environments: [{}] })
    const old = group.members[0] as Member
    const greet = ({ node }: Member, index: number) => post(node.url, 'greet', randomUUID(), { name: group.keyIn(index) })
    expect((await greet(old, 0)).status).toBe(404)
    const next = await group.join('node-2', { FEATURES: 'greet' })
    const statuses = new Set<number>()
    const greetAll = async (member: Member): Promise<number[]> => {
      const responses = await Promise.all(group.indexes.map(async (index) => (await greet(member, index)).status))
      for (const status of responses) statuses.add(status)
      return responses.sort()
    }
    const deploy = async (): Promise<void> => {
      await group.untilSpread()
      // The old node passes the command on to the partition that the new node runs.
      expect(await greetAll(old)).toEqual([200, 503])
      await stop(group, old)
      await poll(() => greetAll(next)).toEqual([200, 200])
    }
    await during(deploy, () => greetAll(next))
    expect([...statuses].sort()).toEqual([200, 503])
  })
})
