/**
 * Injects one long-lasting fault at a time. The fault usually makes the node that owns home unavailable, and the other
 * nodes must still respond to requests.
 */
import { network } from '../net/network.ts'
import type { Node } from '../node.ts'
import { ownerOf, type SimulationContext } from './fault.ts'

/** The minimum duration of a fault, and the maximum random time that is added to it, in milliseconds. */
const durationMsMin = 10_000
const extraMsMax = 20_000
/** The fault-free time between two faults, in milliseconds. */
const healthyMs = 10_000
/** How often the waiting times of the callers are checked during a fault, in milliseconds. */
const pollMs = 500

/** Each function makes a node unavailable, and returns a function that restores the node. */
const faults: Readonly<Record<string, (context: SimulationContext, node: Node) => () => void>> = {
  killed(_, node) {
    for (const process of node.processes) process.kill()
    return () => node.start()
  },
  stopped(_, { processes }) {
    for (const process of processes) process.stop()
    return () => {
      for (const process of processes) process.resume()
    }
  },
  'without power'(_, node) {
    const powerOn = network.powerOff(node.host, node.processes)
    return () => {
      powerOn()
      node.start()
    }
  },
  'cut from home': ({ home }, { host }) => network.cut([host], [home.name]),
  'cut from all': ({ home, nodes }, node) =>
    network.cut([node.host], [home.name, ...nodes.filter((each) => each !== node).map(({ host }) => host)]),
}

/** Injects faults until the time `endMs`. Resolves when the last fault has ended. */
export async function injectLastingFaults(context: SimulationContext, endMs: number): Promise<void> {
  const { world, nodes, callers, rules } = context
  for (let n = 1; world.now < endMs; n++) {
    await world.sleep(healthyMs)
    const random = world.fork(`fault ${n}`)
    const name = random.pick(Object.keys(faults))
    const node = random.chance(0.8) ? (ownerOf(context) ?? random.pick(nodes)) : random.pick(nodes)
    if (!world.shouldRun(`f${n}`)) continue
    world.log(`FAULT f${n}: ${node.name} is ${name}${node === ownerOf(context) ? ', and owns home' : ''}`)
    world.lastFaultAt = Number.POSITIVE_INFINITY
    context.wakeCallers()
    await world.sleep(random.int(30))
    const since = world.now
    const heal = faults[name]?.(context, node)
    for (const caller of callers) caller.avoidNode(node)
    for (const endsAt = since + durationMsMin + random.int(extraMsMax); world.now < endsAt; ) {
      await world.sleep(pollMs)
      for (const { description, target, sentAt } of callers.flatMap(({ attempts }) => [...attempts]))
        if (target !== node) rules.waitedDuringOutage(`${description} at ${target.name}`, world.now - Math.max(since, sentAt))
      if (random.chance(0.1)) context.wakeCallers()
    }
    for (const caller of callers) caller.nodes = nodes
    heal?.()
    world.lastFaultAt = world.now
    world.log(`f${n} is over`)
  }
}
