/** Applies `models/partition-capacity.ts` to measured or assumed rates, and prints the result with its assumptions. */
import { partitionsMax } from '../../../app/routing.ts'
import { assumed, type PartitionPlan, planPartitions } from '../../../operate/models/partition-capacity.ts'
import { formatCount, pluralize } from '../../../std/text/format.ts'
import { formatPercent, formatTable, type Terminal } from '../shell/terminal.ts'
import { nodeUtilization, type Plan } from './compute-capacity-plan.ts'

/** Plans each owner for the rate at which its wait times start to climb. Returns null if the workload has no commands. */
export function computePartitionPlan(
  { rate, owner }: Plan,
  edgePerSecond: number,
  { cores = assumed.cores, serverRate = assumed.serverPerSecond }: { readonly cores?: number; readonly serverRate?: number },
): PartitionPlan | null {
  if (owner === null) return null
  return planPartitions(rate, {
    ownerPerSecond: owner.mostPerSecond,
    plannedOwnerPerSecond: owner.waitsClimbFrom,
    edgePerSecond,
    serverPerSecond: serverRate,
    utilization: nodeUtilization,
    cores,
    partitionsMax,
  })
}

const limitTexts = {
  owner: 'one owner, and so one routing value. Add partitions.',
  connections: "PostgreSQL's default max_connections. Raise it.",
  server: 'one PostgreSQL server. Use shards on several servers.',
  partitions: `${partitionsMax} partitions. Split the app.`,
} as const

export function printPartitionPlan(terminal: Terminal, plan: PartitionPlan): void {
  const { ok, needed, eachPerSecond, nodes, edgesPerNode, servers, connectionsPerServer, limits, assumptions } = plan
  const printRows = (rows: readonly (readonly string[])[]): void => {
    for (const line of formatTable(rows, ['right', 'left'])) terminal.print(line)
  }
  if (ok)
    printRows([
      [terminal.style('bold', formatCount(needed)), `partitions, with ${pluralize(Math.round(eachPerSecond), 'command')} a second each`],
      [formatCount(nodes), `${nodes === 1 ? 'node' : 'nodes'} with ${assumptions.cores} cores and --edges ${edgesPerNode}, plus one spare`],
      [formatCount(servers), servers === 1 ? 'PostgreSQL server' : 'PostgreSQL servers, with one shard for each partition'],
      [formatCount(connectionsPerServer), 'connections to each server, and more for queries'],
    ])
  else terminal.print(`  ${terminal.style('red', `Even ${needed} partitions are not enough.`)}`)
  terminal.print()
  terminal.print('  As the rate grows, the app reaches these limits, in commands a second:')
  printRows(limits.map(({ name, perSecond }) => [formatCount(perSecond), limitTexts[name]]))
  terminal.print()
  terminal.print('  The model assumes evenly used partitions that share no rows, a core for each')
  terminal.print(`  owner and edge, edges and servers that are ${formatPercent(assumptions.utilization)} busy, and these top rates:`)
  printRows([
    [formatCount(assumptions.ownerPerSecond), 'for an owner (--owner-rate)'],
    [formatCount(assumptions.edgePerSecond), 'for an edge (--node-rate)'],
    [formatCount(assumptions.serverPerSecond), 'for a PostgreSQL server (--server-rate)'],
  ])
}
