/**
 * Derives findings for `headrace doctor` and for the log from the list of nodes: whether home has an owner, and which
 * nodes have stopped sending heartbeats.
 */
import { formatElapsed, pluralize } from '../std/text/format.ts'
import type { NodeStatus } from './contract.ts'
import { type Finding, finding } from './doctor-report-contract.ts'

/** The maximum number of nodes that one finding lists by name. */
const namedMax = 5

export function nodeFindings(nodes: readonly NodeStatus[]): Finding[] {
  const owner = nodes.find((node) => node.owner)
  const gone = nodes.filter(({ state }) => state === 'gone')
  const draining = nodes.filter(({ state }) => state === 'draining')
  const findings = [ownerFinding(owner)]
  if (gone.length > 0)
    findings.push(
      finding(
        'nodes',
        'error',
        `No heartbeat from ${listNodes(gone, ({ name, silentMs }) => `'${name}' for ${formatElapsed(silentMs)}`)}.`,
        'Restart the node, or check its machine and its connection to the database. The node is removed from the list after a minute.',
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

function listNodes(nodes: readonly NodeStatus[], describe: (node: NodeStatus) => string): string {
  const more = nodes.length > namedMax ? [`${nodes.length - namedMax} more`] : []
  return [...nodes.slice(0, namedMax).map(describe), ...more].join(', ')
}
