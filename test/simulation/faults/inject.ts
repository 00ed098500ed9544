/** Injects random faults, sometimes into several targets at once. To add a fault, add an entry to one of the fault lists in this folder. */
import type { Fault, SimulationContext } from './fault.ts'
import { componentFaults } from './component-faults.ts'
import { fileFaults } from './file-faults.ts'
import { homeFaults } from './home-faults.ts'
import { nodeFaults } from './node-faults.ts'
import { partitionFaults } from './partition-faults.ts'
import { twoPhaseFaults } from './two-phase-faults.ts'

const commonFaults = { ...nodeFaults, ...homeFaults, ...fileFaults, ...componentFaults }
export const faults: Readonly<Record<string, Fault>> = { ...commonFaults, ...twoPhaseFaults, ...partitionFaults }

/** Returns the names of the faults for a run that does not name any. A name that is listed several times is chosen more often. */
export function defaultFaults({ nodes, servers }: SimulationContext): string[] {
  if (nodes.some(({ partitionCount }) => partitionCount > 1))
    return [nodeFaults, homeFaults, partitionFaults, partitionFaults].flatMap((each) => Object.keys(each))
  const repeats = nodes.length > 1 && servers.length > 1 ? 6 : 0
  return [...Object.keys(commonFaults), ...Array.from({ length: repeats }, () => Object.keys(twoPhaseFaults)).flat()]
}

/** Injects faults of the named kinds until the time `endMs`. Resolves when all of the faults have ended. */
export async function injectFaults(context: SimulationContext, names: readonly string[], endMs: number): Promise<void> {
  const { world, nodes } = context
  const pauses = world.fork('pauses')
  const faultyTargets = new Set<string>()
  const activeFaults = new Set<Promise<void>>()
  for (let n = 1; world.now < endMs; n++) {
    await world.sleep(pauses.int(pauses.pick([500, 3_000, 8_000])))
    const random = world.fork(`fault ${n}`)
    const name = random.pick(names)
    const fault = faults[name]
    const node = random.pick(nodes)
    const delayMs = random.int(30)
    const server = random.pick(context.servers)
    const target = fault?.at === 'beside' ? 'beside' : (fault?.at === 'node' ? node : server).name
    if (fault?.at === 'beside' && context.components.length === 0) continue
    if (fault === undefined || faultyTargets.has(target) || (faultyTargets.size > 1 && random.chance(0.7)) || !world.shouldRun(`f${n}`))
      continue
    faultyTargets.add(target)
    world.log(`FAULT f${n}: ${name} at ${target}`)
    world.lastFaultAt = Number.POSITIVE_INFINITY
    world.hasHadAbruptFault ||= fault.isGraceful !== true
    context.wakeCallers()
    await world.sleep(delayMs)
    const running = fault.run(context, node, random, server).then(() => {
      faultyTargets.delete(target)
      activeFaults.delete(running)
      if (activeFaults.size === 0) world.lastFaultAt = world.now
      world.log(`f${n} is over`)
    })
    activeFaults.add(running)
  }
  await Promise.all(activeFaults)
}
