/**
 * Diagnoses the problems of a running app for `headrace doctor --url`, and lists causes before their effects.
 *
 * The diagnosis typically runs when the app is unhealthy. So all probes run concurrently, no probe depends on another,
 * and they share one timeout. A probe that gets no response is itself reported as a finding.
 */
import { pluralize } from '../../std/text/format.ts'
import { timedOut } from '../../std/async/timeout.ts'
import type { ComponentGroup, ComponentKind } from '../../std/attention-contract.ts'
import { type ComponentOperations, listComponents } from '../attention/component-attention.ts'
import type { NodeStatus, Operations, OwnerStatus } from '../../link/contract.ts'
import { type ProbeResult, runProbe, type Finding, finding, type Level, type Report, reportOf } from '../../link/doctor-report-contract.ts'
import { nodeFindings } from './cluster-diagnostics.ts'

/** The owner and the database probes time out earlier, so that they can report the reason. */
const responseMsMax = 4_000

export type DiagnosedNode = Pick<Operations, 'status' | 'nodes' | 'databases' | 'troubles'> & ComponentOperations

/** A problem that an earlier check finds may be the cause of those that later checks find. */
const checkOrder = [
  'process',
  'database',
  'database-connections',
  'owner',
  'partitions',
  'disk',
  'held-row',
  'home',
  'in-doubt',
  'nodes',
  'events',
  'blocked-keys',
  'dead-letters',
  'dead-events',
  'dead-messages',
  'parked-sagas',
  'commands',
  'missing-index',
  'slow-command',
  'tenants',
  'skew',
  'engine',
  'draining',
  'troubles',
  'ready',
]
const componentChecks: Readonly<Record<ComponentKind, { readonly check: string; readonly one: string; readonly many?: string }>> = {
  'dead-message': { check: 'dead-messages', one: 'dead message' },
  'transaction': { check: 'in-doubt', one: 'transaction in doubt', many: 'transactions in doubt' },
  'saga': { check: 'parked-sagas', one: 'parked run' },
}
const placesMax = 5
const urgency: Readonly<Record<Level, number>> = { error: 0, warn: 1, unknown: 2, info: 3, ok: 3 }

export async function diagnose(node: DiagnosedNode): Promise<Report> {
  const probe = <T>(request: () => Promise<T>): Promise<ProbeResult<T>> => runProbe(request, responseMsMax)
  const [status, nodes, databases, problems, components] = await Promise.all([
    probe(() => node.status()),
    probe(() => node.nodes()),
    probe(() => node.databases()),
    probe(() => node.troubles()),
    // Request no items, because RabbitMQ holds a group's dead messages while it lists them.
    listComponents(node, 0),
  ])
  // A running node serves its list of nodes from memory. If not even that request gets a response, the process is down or hangs.
  if (!('answer' in status || 'answer' in nodes || 'answer' in problems))
    return reportOf([...noProcessFindings(nodes), ...componentFindings(components)])
  const databaseFindings = 'answer' in databases ? databases.answer : [databasesUnknownFinding(databases.reason)]
  // A fresh probe's error replaces the database problem that the owner recorded earlier.
  const isNew = ({ check }: Finding): boolean => check !== 'database' || !databaseFindings.some(isDatabaseFailure)
  const findings = [
    ...databaseFindings,
    ...nodeListFindings(nodes, databaseFindings),
    ...('answer' in problems ? problems.answer.filter(isNew) : [problemsUnknownFinding(problems.reason)]),
    ...componentFindings(components),
    ...unreadComponentFindings(components),
    readinessFinding(status, nodes),
  ]
  const rank = ({ check }: Finding): number => (checkOrder.includes(check) ? checkOrder.indexOf(check) : checkOrder.indexOf('troubles'))
  return reportOf(findings.sort((a, b) => urgency[a.level] - urgency[b.level] || rank(a) - rank(b)))
}

/** An error about a database's engine does not mean that the database is down. */
const isDatabaseFailure = ({ check, level }: Finding): boolean => check === 'database' && level === 'error'

/** Returns one finding for each of the places that have the most dead messages, transactions in doubt or parked runs. */
function componentFindings(groups: readonly ComponentGroup[]): Finding[] {
  return Object.entries(componentChecks).flatMap(([kind, { check, one, many }]) => {
    const advised = groups.flatMap(({ advice, total, ...group }) =>
      group.kind === kind && advice !== null && total > 0 ? [{ ...advice, total }] : [],
    )
    const sum = (some: readonly { readonly total: number }[]): number => some.reduce((count, { total }) => count + total, 0)
    const places = [...Map.groupBy(advised, ({ where }) => where).values()].map((same) => ({ ...same[0], total: sum(same) }))
    const others = places.sort((a, b) => b.total - a.total).splice(placesMax)
    if (others.length > 0) places.push({ where: 'elsewhere', remedy: 'GET /admin/attention lists them.', total: sum(others) })
    return places.map(({ where, remedy, total }) =>
      finding(check, 'error', `${pluralize(total, one, many)} ${where}.`, remedy, { count: total }),
    )
  })
}

/** A process that does not respond causes the same error for every kind, and is reported once. */
function unreadComponentFindings(groups: readonly ComponentGroup[]): Finding[] {
  const errors = groups.flatMap(({ kind, errors }) => errors.map((error) => ({ kind, error })))
  return [...Map.groupBy(errors, ({ error }) => error)]
    .slice(0, placesMax)
    .map(([error, [{ kind }, ...others]]) =>
      finding(
        others.length === 0 ? componentChecks[kind].check : 'troubles',
        'unknown',
        error,
        'Remove the cause, then run the check again.',
      ),
    )
}

function noProcessFindings({ reason, error }: { readonly reason: string; readonly error: unknown }): Finding[] {
  return [
    error === timedOut
      ? finding(
          'process',
          'error',
          `The app's process does not respond. Either a handler is blocking its thread, the disk under a SQLite file hangs, the process is suspended, or it is restarting and waiting for a database. ${reason}`,
          "Read this node's log. A process that hangs in a handler is killed and restarted. If the log shows nothing, check the disk and the machine.",
        )
      : finding('process', 'error', `The app is not running. ${reason}`, "Read this node's log for the reason."),
    finding(
      'troubles',
      'unknown',
      'No information is available about databases, other nodes, keys or tenants.',
      'Run the check against another node, if there is one.',
    ),
  ]
}

const databasesUnknownFinding = (why: string): Finding =>
  finding('database', 'unknown', `The databases were not checked. ${why}`, 'Run the check again.')

const problemsUnknownFinding = (why: string): Finding =>
  finding(
    'troubles',
    'unknown',
    `The owner did not report on keys, rows, tenants and dead letters. ${why}`,
    'Run the check against the node that owns home, or read its log. To find that node: headrace nodes',
  )

function nodeListFindings(nodes: ProbeResult<readonly NodeStatus[]>, databases: readonly Finding[]): Finding[] {
  if (!('answer' in nodes))
    return [finding('nodes', 'unknown', `The list of nodes is not available. ${nodes.reason}`, 'Run the check against another node.')]
  const isShared = nodes.answer.length > 1
  // The nodes of an app with shards find each other through any shard.
  const hasLiveShard = databases.some(({ check, level, details }) => check === 'database' && level === 'ok' && details?.['partitions'])
  if (isShared && databases.some(isDatabaseFailure) && !hasLiveShard)
    return [
      finding(
        'nodes',
        'unknown',
        'Nodes discover each other through the database, so the list of nodes may be stale.',
        'Run the check against each node.',
      ),
    ]
  return nodeFindings(nodes.answer)
}

function readinessFinding(status: ProbeResult<OwnerStatus>, nodes: ProbeResult<readonly NodeStatus[]>): Finding {
  const remedy = 'Fix the cause. Until then, balancers that check /readyz send no requests to this node.'
  if (!('answer' in status))
    return finding('ready', 'error', `This node is not ready: it does not report its state. ${status.reason}`, remedy)
  const { state, reason } = status.answer
  if (state === 'ready' && reason === null) return finding('ready', 'ok', 'This node accepts commands.')
  const isDraining =
    'answer' in nodes && nodes.answer.some((node) => node.state === 'draining' && reason?.includes(`'${node.name}' drains`))
  const found = `This node is not ready. ${reason ?? `The app is ${state}.`}`
  return isDraining ? finding('ready', 'info', found) : finding('ready', 'error', found, remedy)
}
