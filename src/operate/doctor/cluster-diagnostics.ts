/**
 * Derives findings for `headrace doctor` and for the log from the lists of nodes and partitions: whether home has an owner,
 * which nodes have stopped sending heartbeats, and which partitions are unavailable or overloaded.
 */
import { formatCount, formatElapsed, pluralize } from '../../std/text/format.ts'
import type { NodeStatus } from '../../link/contract.ts'
import { asSentence, type Finding, finding } from '../../link/doctor-report-contract.ts'
import type { PartitionView } from '../../link/partition-contract.ts'

const namedMax = 5
/** The load counts as uneven from this skew on, but only if the busiest partition finishes this many commands per second. */
const unevenSkewMin = 1.5
const unevenRateMin = 100

export function nodeFindings(nodes: readonly NodeStatus[]): Finding[] {
  const owner = nodes.find((node) => node.owner)
  const gone = nodes.filter(({ state }) => state === 'gone')
  const draining = nodes.filter(({ state }) => state === 'draining')
  // With partitions, `partitionFindings` reports on the owners.
  const findings = nodes.some(({ partitions }) => partitions !== undefined) ? [] : [ownerFinding(owner)]
  if (gone.length > 0)
    findings.push(
      finding(
        'nodes',
        'error',
        `No heartbeat from ${listNodes(gone, ({ name, silentMs }) => `'${name}' for ${formatElapsed(silentMs)}`)}.`,
        'Unless a new node has replaced it, restart it, or check its machine and its connection to the database. It leaves the list after a minute.',
        { gone: gone.map(({ name }) => name) },
      ),
    )
  if (draining.length > 0)
    findings.push(
      finding(
        'draining',
        'warn',
        `Draining: ${listNodes(draining, ({ name }) => `'${name}'`)}.`,
        'To stop draining: headrace nodes resume NAME',
        {
          draining: draining.map(({ name }) => name),
        },
      ),
    )
  if (gone.length === 0) findings.push(finding('nodes', 'ok', `${pluralize(nodes.length, 'node')}, none gone.`))
  return findings
}

function ownerFinding(owner: NodeStatus | undefined): Finding {
  if (owner !== undefined && owner.state !== 'gone') return finding('owner', 'ok', `The node '${owner.name}' applies the commands.`)
  return finding(
    'owner',
    'error',
    owner === undefined ? 'No node owns home, so no command is applied.' : `The owner '${owner.name}' is gone, and no node has taken over.`,
    "If this lasts, look for 'This node cannot become the owner' in the logs of the nodes, and resume a node that is draining.",
  )
}

export function partitionFindings(views: readonly PartitionView[]): Finding[] {
  const report = (level: 'error' | 'warn', some: readonly PartitionView[], found: string, remedy: string): Finding => {
    const partitions = some.map(({ partition }) => partition)
    return finding('partitions', level, `${partitionsLabel(partitions)}: ${found}`, remedy, { partitions })
  }
  const unavailable = Map.groupBy(
    views.filter(({ problem }) => problem !== null),
    ({ problem }) => problem as string,
  )
  const findings = [...unavailable]
    .slice(0, namedMax)
    .map(([problem, same]) =>
      report('error', same, `Commands cannot be applied. ${asSentence(problem)}`, "If this lasts, look for the cause in the nodes' logs."),
    )
  const waiting = views.filter(({ state }) => state === 'waiting')
  if (waiting.length > 0) findings.push(report('warn', waiting, 'Commands wait for a new owner.', 'Run the check again in a few seconds.'))
  if (findings.length > 0) return findings
  const owners = new Set(views.map(({ owner }) => owner))
  const owned = finding(
    'partitions',
    'ok',
    `${pluralize(views.length, 'partition')} on ${pluralize(owners.size, 'node')}, each with an owner.`,
  )
  const { partition, perSecond, skew } = views.reduce((a, b) => (b.perSecond > a.perSecond ? b : a))
  if (skew === null || skew < unevenSkewMin || perSecond < unevenRateMin) return [owned]
  return [
    owned,
    finding(
      'skew',
      'warn',
      `The load is uneven: partition ${partition} applies ${formatCount(perSecond)} commands per second, which is ${skew.toFixed(1)} times the mean.`,
      'One routing value always stays in one partition. Look for the hottest keys in the console, or choose a partitionBy with more values.',
      { partition, perSecond, skew },
    ),
  ]
}

/** Names partitions at the start of a sentence, as in 'Partitions 0–3, 7'. The indexes must be in ascending order. */
export function partitionsLabel(indexes: readonly number[]): string {
  const runs = Map.groupBy(indexes.entries(), ([at, index]) => index - at).values()
  const ranges = [...runs].map((run) => (run.length === 1 ? `${run[0][1]}` : `${run[0][1]}–${run.at(-1)?.[1]}`))
  return `${indexes.length === 1 ? 'Partition' : 'Partitions'} ${ranges.join(', ')}`
}

function listNodes(nodes: readonly NodeStatus[], describe: (node: NodeStatus) => string): string {
  const more = nodes.length > namedMax ? [`${nodes.length - namedMax} more`] : []
  return [...nodes.slice(0, namedMax).map(describe), ...more].join(', ')
}
