/** Tells operators how many connections a node may open, and compares that number with what the servers allow. */
import type { Definition } from '../../app/definition.ts'
import type { ParticipantHandle, ServerConnectionLimit } from '../../databases/participant-contract.ts'
import { type ConnectionPlan, planConnections } from '../../home/node-connections.ts'
import type { DatabaseConnections } from '../../link/contract.ts'
import { type Finding, finding } from '../../link/doctor-report-contract.ts'
import { notify } from '../../std/diagnostics.ts'
import { pluralize } from '../../std/text/format.ts'
import { probeDatabase } from './database-probes.ts'

interface Planned {
  readonly handle: ParticipantHandle
  readonly plan: ConnectionPlan
}

type App = Pick<Definition, 'databases' | 'queries'>

const plansOf = ({ databases, queries }: App, partitions: number | null): Planned[] =>
  databases.flatMap((handle) => {
    const plan = planConnections(handle, partitions, queries.size > 0)
    return plan === null ? [] : [{ handle: handle as ParticipantHandle, plan }]
  })

const budgetSentence = ({ handle, plan }: Planned): string =>
  `A node opens at most ${plan.total} connections to ${handle.shards === undefined ? '' : 'each shard of '}'${handle.name}'.`

export const describeConnections = (app: App, partitions: number | null): DatabaseConnections[] =>
  plansOf(app, partitions).map(({ handle: { name, shards }, plan }) => ({
    database: name,
    max: plan.total,
    ...(shards !== undefined && { shards: shards.length }),
  }))

/** Logs the budget of each database, with a warning if `poolMax` is too low to be kept. */
export function announceConnections(app: Definition, partitions: number | null): void {
  for (const planned of plansOf(app, partitions)) {
    const { handle, plan } = planned
    const needed = plan.total - plan.readers
    const poolMax = handle.poolSizes?.poolMax ?? needed
    const raised = poolMax < needed ? ` Its poolMax is ${poolMax}, but the app needs ${needed}, which applies instead.` : ''
    const details = { check: 'database-connections', database: handle.name, max: plan.total }
    notify(app.name, raised === '' ? 'info' : 'warn', budgetSentence(planned) + raised, details)
  }
}

/** Returns one finding for each database that responds. Databases and shards that share a server also share its limits. */
export async function checkConnectionLimits(app: App, partitions: number | null, liveNodes: number | Promise<number>): Promise<Finding[]> {
  const plans = plansOf(app, partitions)
  const reads = plans.map(async ({ handle }) => (await Promise.all((handle.shards ?? [handle]).map(readLimits))).flat())
  const [nodes, ...limits] = await Promise.all([liveNodes, ...reads])
  const needs = new Map<string, number>()
  for (const [index, { plan }] of plans.entries()) {
    // Each partition runs on one node.
    const needed = partitions === null ? nodes * plan.total : nodes * (plan.agent + plan.readers) + plan.owners * plan.owner
    for (const { id } of limits[index] ?? []) needs.set(id, (needs.get(id) ?? 0) + needed)
  }
  const roomIn = ({ id, max }: ServerConnectionLimit): number => max - (needs.get(id) ?? 0)
  return plans.flatMap((planned, index) => {
    const [tightest] = (limits[index] ?? []).toSorted((a, b) => roomIn(a) - roomIn(b))
    if (tightest === undefined) return []
    const { id, setting, max } = tightest
    const details = { database: planned.handle.name, max: planned.plan.total, nodes, needed: needs.get(id), allowed: max }
    const found = `${budgetSentence(planned)} With ${pluralize(nodes, 'node')}, the app may use ${details.needed} of the ${max} that ${setting} allows.`
    const remedy = `Lower poolMax${planned.handle.engine === 'postgres' ? ' and readersMax' : ''}, or raise ${setting}. Leave room for other programs, and for one more node during a deployment.`
    const fits = roomIn(tightest) >= 0
    return [finding('database-connections', fits ? 'ok' : 'warn', found, fits ? undefined : remedy, details)]
  })
}

async function readLimits(handle: ParticipantHandle): Promise<ServerConnectionLimit[]> {
  const result = await probeDatabase(handle, async (participant) => (await participant.connectionLimits?.()) ?? [])
  return 'answer' in result ? result.answer : []
}
