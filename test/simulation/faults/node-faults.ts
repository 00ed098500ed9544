/**
 * Faults of a single node, which affect its processes, power, network or clocks. Also includes operator actions:
 * restart, upgrade and drain. If the app has partitions, the faults of an owner strike the process of a partition.
 */
import { network } from '../net/network.ts'
import { type Fault, randomDurationMs } from './fault.ts'

const nodeFault = (run: Fault['run']): Fault => ({ at: 'node', run })
const gracefulFault = (run: Fault['run']): Fault => ({ at: 'node', isGraceful: true, run })

export const nodeFaults: Readonly<Record<string, Fault>> = {
  killOwner: nodeFault(async (_, node, random) => node.someOwner(random)?.kill()),
  killReader: nodeFault(async (_, { reader }) => reader?.kill()),
  stopReader: nodeFault(async ({ world }, { reader }, random) => {
    reader?.stop()
    await world.sleep(randomDurationMs(random, 8_000))
    reader?.resume()
  }),
  killNode: nodeFault(async ({ world }, node, random) => {
    for (const process of node.processes) process.kill()
    await world.sleep(random.int(6_000))
    node.start()
  }),
  killWhileWriting: nodeFault(async ({ world }, node, random) => {
    const owner = node.someOwner(random)
    if (owner !== null) owner.writesLeft = random.int(30)
    await world.sleep(1_000)
  }),
  stopNode: nodeFault(async ({ world }, { processes }, random) => {
    for (const process of processes) process.stop()
    await world.sleep(randomDurationMs(random, 20_000))
    for (const process of processes) process.resume()
  }),
  stopOwner: nodeFault(async ({ world }, node, random) => {
    const owner = node.someOwner(random)
    owner?.stop()
    await world.sleep(randomDurationMs(random, 8_000))
    owner?.resume()
  }),
  powerOff: nodeFault(async ({ world }, node, random) => {
    const powerOn = network.powerOff(node.host, node.processes)
    await world.sleep(1_000 + random.int(20_000))
    powerOn()
    node.start()
  }),
  cutFromHome: nodeFault(async ({ world }, { host }, random, server) => {
    const heal = network.cut([host], [server.name])
    await world.sleep(randomDurationMs(random, 15_000))
    heal()
  }),
  cutFromNodes: nodeFault(async ({ world, nodes }, node, random) => {
    const others = nodes.filter((each) => each !== node && random.chance(0.7)).map(({ host }) => host)
    const heal = network.cut([node.host], others)
    await world.sleep(randomDurationMs(random, 15_000))
    heal()
  }),
  clocks: nodeFault(async (_, node, random) => {
    node.skewMs = (random.next() - 0.5) * random.pick([1e3, 1e6, 1e10])
    for (const process of node.processes) process.skewMs = node.skewMs
  }),
  restart: gracefulFault(async ({ world }, node, random) => {
    if (!node.edge?.alive) return
    await node.terminate()
    await world.sleep(random.int(2_000))
    node.start()
  }),
  upgrade: gracefulFault(async ({ world, nodes }, node, random) => {
    if (!node.edge?.alive) return
    await node.terminate()
    node.version = Math.max(...nodes.map(({ version }) => version)) + random.int(2)
    await world.sleep(random.int(500))
    node.start()
  }),
  drain: gracefulFault(async ({ world, nodes, outside }, node, random) => {
    const { owner, app } = random.pick(nodes)
    const drain = (draining: boolean): Promise<void> =>
      new Promise((resolve) => {
        if (!owner?.alive || app === null) return resolve()
        const done = (): void => void world.schedule(0, outside, resolve)
        owner.exitHandlers.push(done)
        world.schedule(0, owner, () => void app.operations.drain(node.name, draining).then(done, done))
      })
    await drain(true)
    await world.sleep(random.int(5_000))
    await drain(false)
  }),
}
