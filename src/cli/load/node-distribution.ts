/**
 * The requests of a run on each of the nodes that took it: what the nodes counted,
 * and beside it N / M. And what a request and a command cost them, from which
 * `headrace plan` tells how many nodes are needed.
 */
import { evenSpread, spreadOf } from '../../models/load-distribution.ts'
import { type MetricSample, parseSamples } from '../shell/prometheus-text.ts'
import { requestNode, requestNodeJson, type RemoteOptions } from '../shell/node-requests.ts'

/** A node, as GET /admin/nodes tells of it. */
interface ListedNode {
  readonly name: string
  readonly url: string | null
  readonly operationsUrl?: string | null
  readonly state: 'ready' | 'draining' | 'gone'
  readonly owner: boolean
}

/** What a node has counted since its start; times in milliseconds, over all processes of a kind. */
export interface NodeCounts {
  /** When its owner was started: another time is another process. */
  readonly process: number
  readonly requests: number
  readonly edges: number
  readonly edgeBusyMs: number
  readonly ownerBusyMs: number
  readonly commands: number
  readonly batches: number
  readonly batchMs: number
  readonly commitMs: number
}

export interface WatchedNode {
  readonly name: string
  readonly owner: boolean
  readonly first: NodeCounts
  readonly last: NodeCounts
}

export interface NodeDistribution {
  readonly measured: readonly {
    readonly name: string
    /** Whether it applied the commands. */
    readonly owner: boolean
    readonly requests: number
    /** Share of the time in which its edges had something to do; null where they are in the process of the owner. */
    readonly edgesBusy: number | null
    readonly ownerBusy: number
  }[]
  readonly predicted: {
    /** N / M. */
    readonly requests: number
    /** Standard deviation by chance, by what a balancer places; that of keys is null where they are not known. */
    readonly deviation: { readonly requests: number; readonly connections: number; readonly keys: number | null }
  }
  readonly costs: NodeCosts
}

/** What the work of the run has cost, in milliseconds of one process. */
export interface NodeCosts {
  /** Edges of a node, on average. */
  readonly edges: number
  /** A request, at the edge; null where the edge is in the process of the owner. */
  readonly requestMs: number | null
  /** A batch, whatever is in it, and each command, at the owner; null when it applied none. */
  readonly batchMs: number | null
  readonly commandMs: number | null
}

/** What a balancer had to place. */
export interface BalancedRun {
  readonly connections: number
  /** How often each key was asked for; null when that was not counted. */
  readonly keys: readonly number[] | null
}

interface NodeBaseline {
  readonly node: ListedNode
  readonly first: NodeCounts
}

export class NodeDistributionMonitor {
  readonly #startedAt = performance.now()
  readonly #nodes: readonly NodeBaseline[]

  private constructor(nodes: readonly NodeBaseline[]) {
    this.#nodes = nodes
  }

  /** Looks at all nodes that the one at the address knows; at that one alone when it does not tell. */
  static async start(options: RemoteOptions): Promise<NodeDistributionMonitor> {
    const singleNode: ListedNode = { name: options.url, url: options.url, state: 'ready', owner: true }
    const { nodes = [] } = await requestNodeJson<{ nodes?: readonly ListedNode[] }>(options, 'GET', '/admin/nodes').catch(() => ({
      nodes: [],
    }))
    const listed = nodes.length > 1 ? nodes.filter(({ state }) => state !== 'gone') : [singleNode]
    const baselines = await Promise.all(listed.map(async (node) => ({ node, first: await scrapeCounts(node) })))
    return new NodeDistributionMonitor(baselines.flatMap(({ node, first }) => (first === null ? [] : [{ node, first }])))
  }

  /** Null when no node tells what it has counted, or when one was started anew meanwhile. */
  async finish(run: BalancedRun): Promise<NodeDistribution | null> {
    const ms = performance.now() - this.#startedAt
    const nodes = await Promise.all(
      this.#nodes.map(async ({ node, first }) => ({ name: node.name, owner: node.owner, first, last: await scrapeCounts(node) })),
    )
    const comparable = nodes.filter((node): node is WatchedNode => node.last?.process === node.first.process)
    return comparable.length === 0 || comparable.length < nodes.length ? null : computeDistribution(comparable, ms, run)
  }
}

async function scrapeCounts(node: ListedNode): Promise<NodeCounts | null> {
  const url = node.operationsUrl ?? node.url
  if (url === null) return null
  const reply = await requestNode({ url }, 'GET', '/metrics').catch(() => null)
  return reply?.status === 200 ? parseCounts(reply.text) : null
}

/** What a scrape tells; null when it is none of a node of this version. */
function parseCounts(text: string): NodeCounts | null {
  const samples = parseSamples(text, 'headrace_')
  const sum = (name: string, matchesLabels: (labels: MetricSample['labels']) => boolean = () => true): number =>
    samples.reduce(
      (total, sample) => (sample.name === `headrace_${name}` && matchesLabels(sample.labels) ? total + sample.value : total),
      0,
    )
  const isProcess = (wanted: string) => (labels: MetricSample['labels']) => labels['process'] === wanted
  if (!samples.some(({ name }) => name === 'headrace_http_requests_total')) return null
  return {
    process: sum('start_time_seconds'),
    requests: sum('http_requests_total'),
    edges: sum('processes', isProcess('edge')),
    edgeBusyMs: sum('busy_seconds_total', isProcess('edge')) * 1_000,
    ownerBusyMs: sum('busy_seconds_total', isProcess('owner')) * 1_000,
    commands: sum('batch_size_commands_sum'),
    batches: sum('batch_size_commands_count'),
    batchMs: sum('batch_duration_seconds_sum') * 1_000,
    commitMs: sum('batch_phase_duration_seconds_sum', ({ phase }) => phase === 'commit') * 1_000,
  }
}

function computeDistribution(nodes: readonly WatchedNode[], ms: number, { connections, keys }: BalancedRun): NodeDistribution {
  const deltas = nodes.map(({ name, owner, first, last }) => {
    const delta = (counter: keyof NodeCounts): number => last[counter] - first[counter]
    return { name, owner, delta, edges: last.edges }
  })
  const sum = (counter: keyof NodeCounts): number => deltas.reduce((total, { delta }) => total + delta(counter), 0)
  const [requests, commands, batches, commitMs] = [sum('requests'), sum('commands'), sum('batches'), sum('commitMs')]
  const edges = deltas.reduce((total, node) => total + node.edges, 0)
  // The owner works on a batch, or waits for its databases, or does what is to be done beside batches.
  const ownerMs = deltas
    .filter(({ delta }) => delta('batches') > 0)
    .reduce((total, { delta }) => total + Math.max(delta('batchMs'), delta('ownerBusyMs')), 0)
  const randomDeviation = (pieces: number): number => evenSpread(requests, pieces, nodes.length).deviation
  return {
    measured: deltas.map(({ name, owner, delta, edges: edgeCount }) => ({
      name,
      owner,
      requests: delta('requests'),
      edgesBusy: edgeCount === 0 ? null : delta('edgeBusyMs') / ms / edgeCount,
      ownerBusy: delta('ownerBusyMs') / ms,
    })),
    predicted: {
      requests: requests / nodes.length,
      deviation: {
        requests: randomDeviation(requests),
        connections: randomDeviation(connections),
        keys: keys === null ? null : spreadOf(keys, nodes.length).deviation,
      },
    },
    costs: {
      edges: edges / nodes.length,
      requestMs: edges === 0 || requests === 0 ? null : sum('edgeBusyMs') / requests,
      batchMs: batches === 0 ? null : commitMs / batches,
      commandMs: commands === 0 ? null : Math.max(0, ownerMs - commitMs) / commands,
    },
  }
}

/** More standard deviations than chance brings. */
const deviationsMax = 3

/** Why the nodes got more and fewer than their part, in words; null where they did not. */
export function explainImbalance({ measured, predicted: { requests, deviation } }: NodeDistribution): string | null {
  const differenceMax = Math.max(...measured.map((node) => Math.abs(node.requests - requests)))
  const explains = (expectedDeviation: number | null): boolean =>
    expectedDeviation !== null && differenceMax <= deviationsMax * expectedDeviation
  if (explains(deviation.requests)) return null
  if (explains(deviation.connections)) return 'Uneven, but within chance for a balancer that distributes connections rather than requests.'
  if (explains(deviation.keys)) return 'Uneven, but within chance for a balancer that distributes keys: some keys get far more requests.'
  return 'More uneven than chance explains. A node may have been down, or the balancer may prefer one node.'
}
