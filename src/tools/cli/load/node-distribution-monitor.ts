/**
 * Measures how the requests of a load run were distributed over the nodes. Each node's count is compared with an even
 * share, which is N / M for N requests and M nodes.
 *
 * Also measures the processing time per request and per command, from which `headrace plan` estimates how many nodes
 * are needed.
 */
import { evenSpread, spreadOf } from '../../../operate/models/load-distribution.ts'
import { type MetricSample, parseSamples } from '../shell/prometheus-text.ts'
import { requestNode, requestNodeJson, type RemoteOptions } from '../shell/node-requests.ts'

/** A node as listed by GET /admin/nodes. */
interface ListedNode {
  readonly name: string
  readonly url: string | null
  readonly operationsUrl?: string | null
  readonly state: 'ready' | 'draining' | 'gone'
  readonly owner: boolean
}

/** A node's counters since it started. Times are in milliseconds, and are summed over all processes of the same kind. */
export interface NodeCounts {
  /** The start time of the node's owner process. A different start time means a different process. */
  readonly process: number
  readonly requests: number
  readonly edges: number
  readonly edgeBusyMs: number
  readonly ownerBusyMs: number
  /** The number of processes that run a partition. */
  readonly partitions: number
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
    readonly owner: boolean
    readonly requests: number
    /** The fraction of the time in which the node's edges were busy. Null if the edge runs inside the owner process. */
    readonly edgesBusy: number | null
    /** With partitions, this is the mean over the node's partitions. */
    readonly ownerBusy: number
  }[]
  readonly predicted: {
    readonly requests: number
    /**
     * The standard deviation of a node's count if requests, connections or keys are assigned at random. `keys` is null
     * if uncounted.
     */
    readonly deviation: { readonly requests: number; readonly connections: number; readonly keys: number | null }
  }
  readonly costs: NodeCosts
}

export interface NodeCosts {
  /** The average number of edge processes per node. */
  readonly edges: number
  /** The time that an edge spends on one request. Null if the edge runs inside the owner process. */
  readonly requestMs: number | null
  /**
   * The owner's fixed time per batch. `commandMs` is the additional time per command. Both are null if it applied no
   * commands.
   */
  readonly batchMs: number | null
  readonly commandMs: number | null
}

/** What a load balancer may have distributed over the nodes. A key here is one set of parameter values of the test's query. */
export interface BalancedRun {
  readonly connections: number
  /** The number of requests for each key. Null if the keys were not counted. */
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

  /** Monitors all nodes that the node at `options.url` lists, or only that node if it returns no list. */
  static async start(options: RemoteOptions): Promise<NodeDistributionMonitor> {
    const singleNode: ListedNode = { name: options.url, url: options.url, state: 'ready', owner: true }
    const { nodes = [] } = await requestNodeJson<{ nodes?: readonly ListedNode[] }>(options, 'GET', '/admin/nodes').catch(() => ({
      nodes: [],
    }))
    const listed = nodes.length > 1 ? nodes.filter(({ state }) => state !== 'gone') : [singleNode]
    const baselines = await Promise.all(listed.map(async (node) => ({ node, first: await scrapeCounts(node) })))
    return new NodeDistributionMonitor(baselines.flatMap(({ node, first }) => (first === null ? [] : [{ node, first }])))
  }

  /** Returns null if no node reports its counters, or if a node restarted during the test. */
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

/** Returns null if the text does not come from a Headrace node of this version. */
function parseCounts(text: string): NodeCounts | null {
  const samples = parseSamples(text, 'headrace_')
  const sum = (name: string, matchesLabels: (labels: MetricSample['labels']) => boolean = () => true): number =>
    samples.reduce(
      (total, sample) => (sample.name === `headrace_${name}` && matchesLabels(sample.labels) ? total + sample.value : total),
      0,
    )
  const isProcess = (wanted: string) => (labels: MetricSample['labels']) => labels['process'] === wanted
  const isPartition = (labels: MetricSample['labels']): boolean => 'app_partition' in labels
  const partitions = sum('processes', isPartition)
  if (!samples.some(({ name }) => name === 'headrace_http_requests_total')) return null
  return {
    process: sum('start_time_seconds'),
    requests: sum('http_requests_total'),
    edges: sum('processes', isProcess('edge')),
    edgeBusyMs: sum('busy_seconds_total', isProcess('edge')) * 1_000,
    ownerBusyMs: sum('busy_seconds_total', partitions > 0 ? isPartition : isProcess('owner')) * 1_000,
    partitions,
    commands: sum('batch_size_commands_sum'),
    batches: sum('batch_size_commands_count'),
    batchMs: sum('batch_duration_seconds_sum') * 1_000,
    commitMs: sum('batch_phase_duration_seconds_sum', ({ phase }) => phase === 'commit') * 1_000,
  }
}

function computeDistribution(nodes: readonly WatchedNode[], ms: number, { connections, keys }: BalancedRun): NodeDistribution {
  const deltas = nodes.map(({ name, owner, first, last }) => {
    const delta = (counter: keyof NodeCounts): number => last[counter] - first[counter]
    return { name, owner, delta, edges: last.edges, owners: Math.max(1, last.partitions) }
  })
  const sum = (counter: keyof NodeCounts): number => deltas.reduce((total, { delta }) => total + delta(counter), 0)
  const [requests, commands, batches, commitMs] = [sum('requests'), sum('commands'), sum('batches'), sum('commitMs')]
  const edges = deltas.reduce((total, node) => total + node.edges, 0)
  // The owner's time consists of processing batches, waiting for its databases, and work outside of batches. Batch time covers
  // the first two, and busy time covers the first and the last, so use the larger figure.
  const ownerMs = deltas
    .filter(({ delta }) => delta('batches') > 0)
    .reduce((total, { delta }) => total + Math.max(delta('batchMs'), delta('ownerBusyMs')), 0)
  const randomDeviation = (pieces: number): number => evenSpread(requests, pieces, nodes.length).deviation
  return {
    measured: deltas.map(({ name, owner, delta, edges: edgeCount, owners }) => ({
      name,
      owner,
      requests: delta('requests'),
      edgesBusy: edgeCount === 0 ? null : delta('edgeBusyMs') / ms / edgeCount,
      ownerBusy: delta('ownerBusyMs') / ms / owners,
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

/** A difference of more than this many standard deviations is not attributed to chance. */
const deviationsMax = 3

/** Explains why some nodes received more or fewer requests than an even share. Returns null if the distribution was even. */
export function explainImbalance({ measured, predicted: { requests, deviation } }: NodeDistribution): string | null {
  const differenceMax = Math.max(...measured.map((node) => Math.abs(node.requests - requests)))
  const explains = (expectedDeviation: number | null): boolean =>
    expectedDeviation !== null && differenceMax <= deviationsMax * expectedDeviation
  if (explains(deviation.requests)) return null
  if (explains(deviation.connections)) return 'Uneven, but within chance for a balancer that distributes connections rather than requests.'
  if (explains(deviation.keys)) return 'Uneven, but within chance for a balancer that distributes keys: some keys get far more requests.'
  return 'More uneven than chance explains. A node may have been down, or the balancer may prefer one node.'
}
