/** Faults of an app with partitions. They strike a node's agent, or the processes that it starts. */
import type { Random } from '../../../dist/std/random.js'
import type { Process, World } from '../world.ts'
import { type Fault, randomDurationMs } from './fault.ts'

/** The maximum time that a fault waits for a partition to move, in milliseconds. */
const moveWaitMsMax = 3_000

const nodeFault = (run: Fault['run']): Fault => ({ at: 'node', run })

async function pause(world: World, processes: readonly (Process | null)[], random: Random): Promise<void> {
  for (const process of processes) process?.stop()
  await world.sleep(randomDurationMs(random, 8_000))
  for (const process of processes) process?.resume()
}

export const partitionFaults: Readonly<Record<string, Fault>> = {
  killAgent: nodeFault(async (_, { owner }) => owner?.kill()),
  /** The partitions of the node go on working, while the other nodes see no heartbeats of the agent. */
  stopAgent: nodeFault(({ world }, { owner }, random) => pause(world, [owner], random)),
  /** A paused process outlives its agent. So the node has two processes for one partition when the old one resumes. */
  orphanPartition: nodeFault(async ({ world }, node, random) => {
    const paused = pause(world, [node.someOwner(random)], random)
    node.owner?.kill()
    await paused
  }),
  failPartitionStarts: nodeFault(async ({ world }, node, random) => {
    node.partitions.areStartsFailing = true
    node.someOwner(random)?.kill()
    await world.sleep(randomDurationMs(random, 8_000))
    node.partitions.areStartsFailing = false
  }),
  /** Restarts a node. As soon as a partition has two processes, kills or pauses one of them. */
  interruptMove: nodeFault(async ({ world, nodes }, node, random) => {
    const restarted = node.terminate().then(() => node.start())
    const rivals = (): Process[] => {
      const running = nodes.flatMap(({ partitions }) => partitions.running)
      return running.filter((each) => running.some((other) => other !== each && other.index === each.index)).map(({ process }) => process)
    }
    for (const since = world.now; rivals().length === 0 && world.now - since < moveWaitMsMax;) await world.sleep(20)
    await world.sleep(random.int(400))
    const [process] = random.shuffle(rivals())
    if (random.chance(0.5)) process?.kill('killed during a move')
    else await pause(world, [process ?? null], random)
    await restarted
  }),
}
