/** Collects what the rules learn about the partitions of a history, after its faults have ended. */
import type { SimulationContext } from '../faults/fault.ts'
import { storedName } from '../postgres/schemas.ts'
import type { PartitionTrace } from '../rules/rule.ts'

/** Placement counts as settled after this long without a change, in milliseconds. */
const steadyMs = 5_000
/** The maximum time that placement may take to settle, in milliseconds. A node may pause for a minute after a failed process. */
const settleMsMax = 90_000
const pollMs = 250

/** Returns a problem of the current placement, if it has one, and a text that changes whenever a partition moves. */
function observe({ nodes, servers }: SimulationContext, count: number): { readonly problem: string | undefined; readonly text: string } {
  const running = nodes.flatMap((node) => node.partitions.running.map((each) => ({ ...each, node: node.name })))
  const problems: string[] = []
  const places = Array.from({ length: count }, (_, index) => {
    const home = servers.map(({ table }) => table(storedName('headrace_home', index)).get(1)).find((row) => row !== undefined)
    const names = running.flatMap((each) => (each.index === index ? [each.node] : []))
    if (names.length !== 1 || names[0] !== home?.['node'] || home?.['closed'] === true)
      problems.push(`partition ${index} runs on [${names.join(', ')}], and its home names ${home?.['node']}`)
    return `${home?.['owner']} ${home?.['epoch']}`
  })
  const loads = nodes.map(({ partitions }) => partitions.running.length)
  if (Math.max(...loads) - Math.min(...loads) > 1) problems.push(`the nodes have ${loads.join(', ')} partitions`)
  return { problem: problems[0], text: [...places, ...nodes.map(({ partitions }) => partitions.startCount)].join() }
}

/** The request that ends a drain may have failed during a fault. An operator would repeat it. */
function endDrains({ world, nodes, servers }: SimulationContext): void {
  const draining = new Set(
    servers.flatMap(({ table }) => [...table('headrace_node').values()].map((row) => row['draining'] && row['name'])),
  )
  for (const { name, owner, app } of nodes)
    if (draining.has(name) && owner !== null) world.schedule(0, owner, () => void app?.operations.drain(name, false).catch(() => {}))
}

async function waitForPlacement(context: SimulationContext, count: number): Promise<string | null> {
  const { world } = context
  let steady = { text: '', since: world.now }
  for (const since = world.now; ; await world.sleep(pollMs)) {
    endDrains(context)
    const { problem, text } = observe(context, count)
    if (problem !== undefined || text !== steady.text) steady = { text, since: world.now }
    if (world.now - steady.since >= steadyMs) return null
    if (world.now - since > settleMsMax) return `after ${settleMsMax / 1_000} s, ${problem ?? 'partitions still move'}`
  }
}

export async function tracePartitions(context: SimulationContext, count: number): Promise<PartitionTrace> {
  const unsettled = await waitForPlacement(context, count)
  const steps = context
    .rowsOf('steps', 'step')
    .map(({ id, name, position }) => ({ id: String(id), key: String(name), position: Number(position) }))
  return { count, steps, unsettled }
}
