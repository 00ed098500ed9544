/** Describes the nodes that share a home to operators and load balancers. */
import { isIPv6 } from 'node:net'
import type { NodeRow } from '../home/cluster-contract.ts'
import { nodeFindings } from '../operate/doctor/cluster-diagnostics.ts'
import type { NodeAddress, NodeStatus } from '../link/contract.ts'
import { asSentence, finding, quotedCharactersMax } from '../link/doctor-report-contract.ts'
import type { DetectedProblem } from '../operate/doctor/problem-log.ts'
import { pause } from '../std/async/backoff.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import type { HeartbeatLoop } from './heartbeat-loop.ts'
import { proofMsMax } from './peer-challenge.ts'

/** A node is listed as 'gone' after this long without a heartbeat. */
const silentMsMax = 2_000
const challengePollMs = 25

export type NodeUrls = Pick<NodeStatus, 'url' | 'operationsUrl' | 'ownServer'>

/** Returns the URLs to publish. If the server listens on all interfaces, they get `host`, at which other nodes reach this node. */
export function urlsOf([url, operationsUrl, ownServer]: NodeAddress, host = '0.0.0.0'): NodeUrls {
  const toPublicUrl = (listenUrl: string): string => listenUrl.replace('//0.0.0.0:', `//${isIPv6(host) ? `[${host}]` : host}:`)
  return {
    url: toPublicUrl(url),
    ...(operationsUrl === undefined ? {} : { operationsUrl: operationsUrl && toPublicUrl(operationsUrl) }),
    ...(ownServer && { ownServer }),
  }
}

/**
 * Lists the nodes, after waiting briefly for them to prove that they use this database. Without the wait, a node that
 * has just started would be listed as 'gone', and would list the other nodes as 'gone'.
 */
export async function listNodes(heartbeats: HeartbeatLoop, lifetime: Lifetime): Promise<NodeStatus[]> {
  const until = performance.now() + proofMsMax
  while (heartbeats.peerChallenge.hasPendingProof && performance.now() < until && !lifetime.isClosed) {
    heartbeats.trigger()
    await pause(challengePollMs, lifetime.signal)
  }
  return nodeStatusesOf(heartbeats)
}

/** While home is unreachable, only that problem is reported, because the information about the other nodes is stale. */
export function detectClusterProblems(heartbeats: HeartbeatLoop): DetectedProblem[] {
  if (heartbeats.lastError === null)
    return nodeFindings(nodeStatusesOf(heartbeats)).flatMap((found) =>
      found.level === 'error' ? [{ check: found.check, explain: () => [found] }] : [],
    )
  const found = `This node cannot reach home. ${asSentence(errorMessage(heartbeats.lastError, quotedCharactersMax))}`
  const remedy = "Check home's database server, and the network between that server and this node."
  return [{ check: 'database', hides: ['owner', 'nodes'], explain: () => [finding('database', 'error', found, remedy)] }]
}

/** A restarted node gets a new name unless `nodeName` is set, but it listens where it listened before. */
const hasAddressOf = (later: NodeRow, { joined, about }: NodeRow): boolean =>
  later.joined > joined && about.url !== null && later.about.url === about.url && later.about.host === about.host

/**
 * Leaves out the earlier names of restarted nodes. An unproven node (`peer-challenge.ts`) is listed without URLs,
 * because balancers and load tests send requests to the listed URLs.
 */
function nodeStatusesOf({ clusterState: { ownership, batch, nodes }, failureDetector, peerChallenge }: HeartbeatLoop): NodeStatus[] {
  const isRestarted = (node: NodeRow): boolean =>
    failureDetector.silentMs(node.name) > silentMsMax && nodes.some((later) => hasAddressOf(later, node))
  return nodes
    .filter((node) => !isRestarted(node))
    .map((node) => {
      const { name, about } = node
      const draining = node.draining || about.partitions?.mode === 'draining'
      const { version, seen } = about
      const isProven = peerChallenge.isProven(node)
      const { url, operationsUrl, ownServer }: NodeUrls = isProven ? about : { url: null }
      const silentMs = Math.round(failureDetector.silentMs(name))
      const partitions = about.partitions?.processes.flatMap(({ partition, state }) => (state === 'owner' ? [partition] : []))
      const owner = partitions === undefined ? ownership?.node === name && !ownership.closed : partitions.length > 0
      return {
        name,
        url,
        ...(operationsUrl === undefined ? {} : { operationsUrl }),
        ...(ownServer && { ownServer }),
        state: !isProven || silentMs > silentMsMax ? 'gone' : draining ? 'draining' : 'ready',
        owner,
        epoch: owner && partitions === undefined ? (ownership?.epoch ?? null) : null,
        lag: owner || seen === 0 ? 0 : Math.max(0, batch - seen),
        version,
        silentMs,
        ...(partitions !== undefined && { partitions }),
      }
    })
}
