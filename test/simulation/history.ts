/**
 * Runs one history, which is one seeded simulation run. Callers send requests to the nodes of an app while faults are
 * injected. Then the faults stop, and the invariants are checked.
 */
import { chooseKeys, failures, keys, makeApp, type Partitioning, schema } from './app.ts'
import { type ComponentName, chooseComponents } from './components.ts'
import { isShared, type Layout, layouts, otherServersOf, serverOf, shardServersOf } from './databases.ts'
import { injectLastingFaults } from './faults/lasting.ts'
import { defaultFaults, injectFaults } from './faults/inject.ts'
import type { Rows, SimulationContext } from './faults/fault.ts'
import { Disk } from './files/disk.ts'
import { FollowUps } from './follow-ups/follow-ups.ts'
import { send } from './http.ts'
import { FailoverLosses, stepsOf } from './failover-loss.ts'
import { Watchers } from './live/watchers.ts'
import { Network } from './net/network.ts'
import { type MakeApp, Node } from './node.ts'
import { onLossNotice } from './notices.ts'
import { tracePartitions } from './partitions/trace.ts'
import { Postgres } from './postgres/server.ts'
import './postgres/app-statements.ts'
import './postgres/branch-statements.ts'
import './postgres/catalog-statements.ts'
import './postgres/event-statements.ts'
import './postgres/follow-up-statements.ts'
import './postgres/home-statements.ts'
import './postgres/outcome-statements.ts'
import './postgres/key-statements.ts'
import './postgres/node-statements.ts'
import './postgres/partition-statements.ts'
import './postgres/queue-statements.ts'
import { QueueComponent } from './queue/queue-component.ts'
import { rulesOf } from './rules/all.ts'
import { Sagas } from './sagas/sagas.ts'
import { Caller } from './workload/caller.ts'
import { liveMix, mix, phaseTwoMix } from './workload/requests.ts'
import { errorText, type Violation, World, type WorldOptions } from './world.ts'

const callersMin = 6
/** The maximum time that callers may wait for their last responses after the faults have stopped, in milliseconds. */
const recoveryMsMax = 90_000
/**
 * The maximum time that commands may stay in home and transaction branches may stay prepared after the callers have
 * finished, in milliseconds.
 */
const drainMsMax = 30_000
/** The maximum time that Headrace may take to report lost batches after the callers have finished, in milliseconds. */
const lossReportMsMax = 15_000
/** The database layouts to choose from, weighted so that a third of the runs each have one database, several nodes with several databases, and one node. */
const weightedLayouts: readonly Layout[] = ['one-server', 'one-server', 'home-and-server', ...(Object.keys(layouts) as Layout[])]
/** The fraction of multi-node simulation runs that inject only long-lasting faults, one at a time. */
const lastingShare = 0.1
/** The maximum time that a node may take to respond to a query in the final check, in milliseconds. */
const finalResponseMsMax = 30_000

export interface HistoryOptions extends WorldOptions {
  /** The duration of the phase in which faults are injected, in seconds. */
  readonly seconds?: number
  /** The kinds of faults to inject. Defaults to all kinds. */
  readonly faults?: readonly string[]
  /**
   * If true, only long-lasting faults are injected, one at a time. By default, this mode is chosen at random for some
   * multi-node runs in which `faults` is not set.
   */
  readonly lasting?: boolean
  /** The names of the database layouts from which the run chooses. Defaults to all layouts. */
  readonly databases?: readonly Layout[]
  /** The components to simulate in addition to the app. Defaults to a random choice. */
  readonly components?: readonly ComponentName[]
  /** Gives the app partitions. Such an app has one database, and follow-ups and live queries unless `components` says otherwise. */
  readonly partitioning?: Partitioning | undefined
  /** The number of nodes, if home is on a server. Defaults to two or three. */
  readonly nodes?: number | undefined
}

export interface History {
  readonly violations: readonly Violation[]
  readonly executed: readonly string[]
  readonly digest: string
  readonly virtualMs: number
  readonly commands: number
  readonly events: number
}

export async function history({
  seconds = 60,
  faults: names,
  lasting,
  partitioning,
  nodes: sharedNodesCount,
  databases = lasting === true ? weightedLayouts.filter(isShared) : weightedLayouts,
  components = lasting === true ? ['none'] : partitioning && ['follow-ups', 'live'],
  ...options
}: HistoryOptions): Promise<History> {
  const world = new World(options)
  new Network()
  const rules = rulesOf(world)
  const outside = world.newProcess('outside', 'outside')
  const layout = partitioning === undefined ? world.fork('databases').pick(databases) : 'one-server'
  const partitionCount = partitioning?.count ?? 1
  chooseKeys(partitionCount)
  const shared = isShared(layout)
  const home = new Postgres('home', schema)
  const otherServers = partitioning?.hasShards ? shardServersOf(partitionCount).slice(1) : otherServersOf(layout)
  const servers = [home, ...otherServers.map((name) => new Postgres(name, schema))]
  for (const server of servers) server.partitionCount = partitionCount
  const nodesCount = shared ? (sharedNodesCount ?? 2 + (world.seed % 2)) : 1
  const enabled = new Set(components ?? chooseComponents(world))
  const followUps = enabled.has('follow-ups') ? new FollowUps(() => context, partitionCount) : null
  const losses = shared ? new FailoverLosses(servers, rules) : null
  if (losses !== null)
    for (const server of servers) {
      server.onCommit = losses.committed
      server.onLostCommits = (transactions) => {
        losses.lost(server.name, transactions)
        followUps?.lost(transactions)
      }
    }
  onLossNotice(({ message, ahead }) => rules.lossReported({ message, ahead: ahead.map((name) => serverOf(layout, name)) }))
  const queueUsage = { commands: enabled.has('queue'), events: enabled.has('events') }
  const queue = queueUsage.commands || queueUsage.events ? new QueueComponent(world, outside, rules, queueUsage) : null
  // Runs with a queue get no long-lasting faults, because a queue stays leased to its previous consumer for several more seconds.
  const hasLastingFaults =
    nodesCount > 1 && queue === null && (lasting ?? (names === undefined && world.fork('lasting').chance(lastingShare)))
  failures.byCommand.clear()
  // Commands must not fail in runs with long-lasting faults. A failed command makes the other commands with its key wait for its
  // retry, whichever node is the owner.
  failures.max = hasLastingFaults ? 0 : Number.POSITIVE_INFINITY
  const sagas = enabled.has('sagas') ? new Sagas(world, outside) : null
  const hasLiveQueries = enabled.has('live')
  // In some histories, a deployment makes the queries live, so that nodes meet an owner that produces no tags.
  const liveSince = hasLiveQueries ? Number(shared && world.fork('live since').chance(0.2)) : undefined
  const make: MakeApp = (name, version) =>
    makeApp({ layout, partitioning, queues: queue?.queues(), extend: followUps?.extension, liveSince }, name, version)
  const nodes = Array.from(
    { length: nodesCount },
    (_, n) => new Node(world, outside, n + 1, make, shared ? null : new Disk(outside), partitionCount),
  )
  for (const node of nodes) followUps?.observe(node)
  const actions = [
    ...mix,
    ...(shared && servers.length > 1 ? phaseTwoMix : []),
    ...(hasLiveQueries ? liveMix : []),
    ...(queue?.actions ?? []),
    ...(followUps?.actions ?? []),
  ]
  const callers = Array.from(
    { length: Math.max(callersMin, nodesCount) },
    (_, n) => new Caller({ world, nodes, rules, mix: actions, hasLiveQueries }, n + 1),
  )
  const wakeCallers = (): void => {
    for (const caller of callers) caller.wakeSoon()
  }
  const rowsOf = (name: 'counters' | 'steps', table: string): Rows => {
    const location = layouts[layout][name]
    if (location === 'file') return nodes[0]?.disk?.rows(name, table) ?? []
    return servers.flatMap((server) => (server.name === location || partitioning?.hasShards ? server.rows(table) : []))
  }
  const homeRows = (table: string): Rows => {
    const file = layouts[layout].counters === 'file' ? 'counters' : 'home'
    return nodes[0]?.disk?.rows(file, table) ?? (partitioning?.hasShards ? servers : [home]).flatMap((server) => server.rows(table))
  }
  // A follow-up that is on its way to another partition survives a failover that loses its cause, and violates the rule 'cause'.
  // So such a history loses commits only if it names its faults.
  const mayOutliveCause = partitioning !== undefined && names === undefined
  const context: SimulationContext = {
    world,
    nodes,
    home,
    servers,
    rowsOf,
    homeRows,
    components: [queue, sagas].filter((each) => each !== null),
    // Headrace guarantees nothing for a queue or sagas after a failover. The rules for follow-ups cannot allow for a damaged batch.
    mayLoseCommits: shared && queue === null && sagas === null && (followUps === null || (servers.length === 1 && !mayOutliveCause)),
    outside,
    callers,
    rules,
    wakeCallers,
  }
  const watchers = hasLiveQueries ? new Watchers(context) : null

  // A node that starts alone takes all partitions, and gives them away one at a time. With many nodes, that would fill the whole history.
  const startGapMs = nodesCount > 3 ? 0 : 300
  for (const [n, node] of nodes.entries()) world.schedule(n * startGapMs * world.random.next(), outside, () => node.start())
  // A failover that loses the creation of home leaves a new home. The other databases rightly refuse it until an operator releases them.
  if (shared && servers.length > 1) world.schedule(1_500, outside, () => home.standby.catchUp())
  // The nodes of an app with partitions cannot go on after a failover that loses the layout.
  if (partitioning !== undefined) for (const { standby } of servers) world.schedule(3_000, outside, () => standby.catchUp())
  for (const caller of callers) world.schedule(1_500, caller.process, () => void caller.run())
  world.schedule(3_000, outside, () => {
    followUps?.start()
    watchers?.start()
    const faultPhase = hasLastingFaults
      ? injectLastingFaults(context, seconds * 1_000)
      : injectFaults(context, names ?? defaultFaults(context), seconds * 1_000)
    faultPhase
      .then(() => verifyRecovery(context, { queue, sagas, followUps, losses, watchers }))
      .catch((error: unknown) => world.reportViolation('no-surprise', errorText(error)))
      .finally(() => {
        world.isFinished = true
      })
  })
  await world.run(seconds * 1_000 + 600_000)
  if (!world.isFinished) world.reportViolation('ends', 'The history did not end.')
  const commands = rowsOf('steps', 'step').length
  for (const { disk } of nodes) disk?.remove()
  const { violations, executed, digest, now: virtualMs, events } = world
  return { violations, executed, digest, virtualMs, commands, events }
}

/** The parts that only some histories have. */
interface OptionalParts {
  readonly queue: QueueComponent | null
  readonly sagas: Sagas | null
  readonly followUps: FollowUps | null
  readonly losses: FailoverLosses | null
  readonly watchers: Watchers | null
}

/** Runs after the faults have stopped. Checks that every caller gets a response, and that all nodes return the same values. */
async function verifyRecovery(context: SimulationContext, { queue, sagas, followUps, losses, watchers }: OptionalParts): Promise<void> {
  const { world, nodes, servers, rowsOf, homeRows, outside, callers, rules } = context
  world.log('PEACE')
  for (const caller of callers) caller.end()
  const newest = Math.max(...nodes.map(({ version }) => version))
  for (const node of nodes.filter(({ version }) => version !== newest)) {
    await node.terminate()
    node.version = newest
    node.start()
  }
  world.faultFreeSince = world.now
  while (callers.some(({ waitsFor }) => waitsFor !== null) && world.now - world.faultFreeSince < recoveryMsMax) await world.sleep(100)
  for (const { name, waitsFor } of callers) if (waitsFor !== null) rules.waited(`${name} waits for ${waitsFor}`, recoveryMsMax)

  // Commands may still be waiting in home, because a caller may have stopped waiting for a command that was reported as pending.
  const hasPendingWork = (): boolean => homeRows('headrace_command').length > 0 || servers.some(({ prepared }) => prepared.size > 0)
  for (const since = world.now; hasPendingWork() && world.now - since < drainMsMax;) await world.sleep(100)
  if (losses !== null && losses.serversAhead.size > 0) await world.sleep(lossReportMsMax)
  await sagas?.end(recoveryMsMax)
  await queue?.waitForEvents(() => rowsOf('steps', 'step').length, recoveryMsMax)
  const partitionCount = nodes[0]?.partitionCount ?? 1
  const partitions = partitionCount === 1 ? null : await tracePartitions(context, partitionCount)
  const trace = (await followUps?.end(recoveryMsMax)) ?? null
  await watchers?.end()
  for (const { name, prepared } of servers)
    for (const branch of prepared.keys()) rules.waited(`${name} for the end of ${branch}`, drainMsMax)

  const serversAhead = losses?.serversAhead ?? new Set()
  const { steps, counters } = losses?.undamagedRows() ?? {
    counters: new Map(rowsOf('counters', 'counter').map((row) => [String(row['name']), Number(row['n'])])),
    steps: stepsOf(rowsOf('steps', 'step')),
  }
  rules.ended({ steps, counters, serversAhead, emits: queue?.emits === true, runs: sagas?.runs() ?? [], followUps: trace, partitions })
  if (world.violations.length > 0) return
  const queries = ['counter.count', ...(watchers === null ? [] : ['counter.live'])]
  for (const node of nodes)
    for (const [query, key] of queries.flatMap((query) => keys.map((key) => [query, key] as const))) {
      const read = { node: node.name, key }
      const since = world.now
      for (;;) {
        rules.readStarted(read)
        const response = await send(outside, node, { method: 'GET', url: `/queries/${query}?name=${key}` }, finalResponseMsMax)
        if (response?.status === 200) {
          rules.readFinished(read, Number(response.body))
          break
        }
        if (world.now - since > finalResponseMsMax) {
          rules.waited(`${node.name} for '${key}'`, world.now - since)
          break
        }
        await world.sleep(100)
      }
    }
}
