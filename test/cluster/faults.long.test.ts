/** Injects faults into nodes that share a home, while callers write and read through all of the nodes. */
import { once } from 'node:events'
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { partsOf } from '../process/processes.ts'
import { sampledRarely } from '../support/sample.ts'
import { newVirtualHost } from '../support/shared-servers.ts'
import { type Group, groupForTest } from './group.ts'

const missing = serverMissing('postgres')
const pause = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

type Fault = (of: Group) => Promise<unknown>

/** The faults, by name. Each fault hits the node that currently owns home, or home's database server. */
const ownerFaults = {
  'the process that applies commands is killed': async (of) => {
    const owner = await of.owner()
    for (const pid of partsOf(owner.node.child.pid as number, 'owner')) process.kill(pid, 'SIGKILL')
    await pause(1_500)
  },
  'the whole node is killed': async (of) => {
    const owner = await of.owner()
    const ended = owner.node.ended
    for (const pid of of.processesOf(owner)) process.kill(pid, 'SIGKILL')
    await ended
    await expect.poll(async () => (await of.owner()).name).not.toBe(owner.name)
    await of.restart(owner)
  },
  'the node is paused for longer than the heartbeat timeout, and then resumes': async (of) => {
    const owner = await of.owner()
    const processes = of.processesOf(owner)
    for (const pid of processes) process.kill(pid, 'SIGSTOP')
    await pause(5_000)
    for (const pid of processes) process.kill(pid, 'SIGCONT')
    await pause(1_000)
  },
  'the node is cut off from home': async (of) => {
    const owner = await of.owner()
    owner.home.cut()
    await pause(4_000)
    owner.home.heal()
    await pause(1_000)
  },
  'no traffic from the node reaches home, although its connections stay open': async (of) => {
    const owner = await of.owner()
    owner.home.hold()
    await pause(4_000)
    owner.home.heal()
    await pause(1_000)
  },
  "home's database server is killed": async (of) => {
    await of.server.kill()
    await of.server.restart()
    await pause(1_000)
  },
  "home's database server and the node are killed": async (of) => {
    const owner = await of.owner()
    const ended = owner.node.ended
    await of.server.kill()
    for (const pid of of.processesOf(owner)) process.kill(pid, 'SIGKILL')
    await ended
    await of.server.restart()
    await of.restart(owner)
  },
  'the node shuts down gracefully': async (of) => {
    const owner = await of.owner()
    owner.node.child.kill('SIGTERM')
    await once(owner.node.child, 'exit')
    await of.restart(owner)
  },
} satisfies Record<string, Fault>

const inSequence: readonly (keyof typeof ownerFaults)[] = [
  'the whole node is killed',
  'the node is paused for longer than the heartbeat timeout, and then resumes',
  'the node is cut off from home',
]

/**
 * Each fault with and without a command queue. The faults in `inSequence` appear only with a queue, because the first
 * test already covers them without a queue.
 */
const otherCases = (Object.keys(ownerFaults) as (keyof typeof ownerFaults)[]).flatMap((what) =>
  (inSequence.includes(what) ? [true] : [false, true]).map((hasQueue) => ({ what, hasQueue })),
)

describe.skipIf(missing !== null)(
  `three nodes apply every command exactly once, and return no stale result, when${skipSuffix(missing)}`,
  { timeout: 300_000 },
  () => {
    it('one owner is killed, the next is frozen, and the next is cut off from home', async () => {
      const nodes = await groupForTest()
      await nodes.write(async () => {
        for (const what of inSequence) await ownerFaults[what](nodes)
      })
      expect(await nodes.faults()).toEqual([])
    })

    for (const { what, hasQueue } of sampledRarely(otherCases)) {
      const noBroker = hasQueue ? serverMissing('rabbitmq') : null
      it.skipIf(noBroker !== null)(
        `${hasQueue ? 'their commands come through RabbitMQ, and ' : ''}${what}${skipSuffix(noBroker)}`,
        async () => {
          const nodes = await groupForTest(hasQueue ? { queue: await newVirtualHost() } : {})
          await nodes.write(() => ownerFaults[what](nodes))
          expect(await nodes.faults()).toEqual([])
        },
      )
    }
  },
)
