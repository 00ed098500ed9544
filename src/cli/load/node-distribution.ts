/**
 * The requests of a run on each of the nodes that took it: what the nodes counted,
 * and beside it N / M. And what a request and a command cost them, from which
 * `headrace plan` tells how many nodes are needed.
 */
import { evenSpread, spreadOf } from '../../models/load-distribution.ts'
import { type MetricSample, samplesIn } from '../shell/prometheus-text.ts'
import { askNode, askNodeJson, type RemoteOptions } from '../shell/node-requests.ts'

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

export interface NodesFigures {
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
export interface PlacedRun {
  readonly connections: number
  /** How often each key was asked for; null when that was not counted. */
  readonly keys: readonly number[] | null
}

interface Begun {
  readonly node: ListedNode
  readonly first: NodeCounts
}

export class NodesWatch {
  readonly #startedAt = performance.now()
  readonly #nodes: readonly Begun[]

  private constructor(nodes: readonly Begun[]) {
    this.#nodes = nodes
  }

  /** Looks at all nodes that the one at the address knows; at that one alone when it does not tell. */
  static async begin(options: RemoteOptions): Promise<NodesWatch> {
    const alone: ListedNode = { name: options.url, url: options.url, state: 'ready', owner: true }
    const { nodes = [] } = await askNodeJson<{ nodes?: readonly ListedNode[] }>(options, 'GET', '/admin/nodes').catch(() => ({ nodes: [] }))
    const listed = nodes.length > 1 ? nodes.filter(({ state }) => state !== 'gone') : [alone]
    const looks = await Promise.all(listed.map(async (node) => ({ node, first: await lookAt(node) })))
    return new NodesWatch(looks.flatMap(({ node, first }) => (first === null ? [] : [{ node, first }])))
  }

  /** Null when no node tells what it has counted, or when one was started anew meanwhile. */
  async end(run: PlacedRun): Promise<NodesFigures | null> {
    const ms = performance.now() - this.#startedAt
    const nodes = await Promise.all(
      this.#nodes.map(async ({ node, first }) => ({ name: node.name, owner: node.owner, first, last: await lookAt(node) })),
    )
    const seen = nodes.filter((node): node is WatchedNode => node.last?.process === node.first.process)
    return seen.length === 0 || seen.length < nodes.length ? null : nodesFigures(seen, ms, run)
  }
}

async function lookAt(node: ListedNode): Promise<NodeCounts | null> {
  const url = node.operationsUrl ?? node.url
  if (url === null) return null
  const reply = await askNode({ url }, 'GET', '/metrics').catch(() => null)
  return reply?.status === 200 ? countsIn(reply.text) : null
}

/** What a scrape tells; null when it is none of a node of this version. */
function countsIn(text: string): NodeCounts | null {
  const samples = samplesIn(text, 'headrace_')
  const sum = (name: string, is: (labels: MetricSample['labels']) => boolean = () => true): number =>
    samples.reduce((total, sample) => (sample.name === `headrace_${name}` && is(sample.labels) ? total + sample.value : total), 0)
  const of = (wanted: string) => (labels: MetricSample['labels']) => labels['process'] === wanted
  if (!samples.some(({ name }) => name === 'headrace_http_requests_total')) return null
  return {
    process: sum('start_time_seconds'),
    requests: sum('http_requests_total'),
    edges: sum('processes', of('edge')),
    edgeBusyMs: sum('busy_seconds_total', of('edge')) * 1_000,
    ownerBusyMs: sum('busy_seconds_total', of('owner')) * 1_000,
    commands: sum('batch_size_commands_sum'),
    batches: sum('batch_size_commands_count'),
    batchMs: sum('batch_duration_seconds_sum') * 1_000,
    commitMs: sum('batch_phase_duration_seconds_sum', ({ phase }) => phase === 'commit') * 1_000,
  }
}

function nodesFigures(nodes: readonly WatchedNode[], ms: number, { connections, keys }: PlacedRun): NodesFigures {
  const did = nodes.map(({ name, owner, first, last }) => {
    const by = (what: keyof NodeCounts): number => last[what] - first[what]
    return { name, owner, by, edges: last.edges }
  })
  const sum = (what: keyof NodeCounts): number => did.reduce((total, { by }) => total + by(what), 0)
  const [requests, commands, batches, commitMs] = [sum('requests'), sum('commands'), sum('batches'), sum('commitMs')]
  const edges = did.reduce((total, node) => total + node.edges, 0)
  // The owner works on a batch, or waits for its databases, or does what is to be done beside batches.
  const ownerMs = did.filter(({ by }) => by('batches') > 0).reduce((total, { by }) => total + Math.max(by('batchMs'), by('ownerBusyMs')), 0)
  const chance = (pieces: number): number => evenSpread(requests, pieces, nodes.length).deviation
  return {
    measured: did.map(({ name, owner, by, edges: own }) => ({
      name,
      owner,
      requests: by('requests'),
      edgesBusy: own === 0 ? null : by('edgeBusyMs') / ms / own,
      ownerBusy: by('ownerBusyMs') / ms,
    })),
    predicted: {
      requests: requests / nodes.length,
      deviation: {
        requests: chance(requests),
        connections: chance(connections),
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
const chanceMax = 3

/** Why the nodes got more and fewer than their part, in words; null where they did not. */
export function whyUneven({ measured, predicted: { requests, deviation } }: NodesFigures): string | null {
  const most = Math.max(...measured.map((node) => Math.abs(node.requests - requests)))
  const explains = (by: number | null): boolean => by !== null && most <= chanceMax * by
  if (explains(deviation.requests)) return null
  if (explains(deviation.connections)) return 'Uneven, but within chance for a balancer that distributes connections rather than requests.'
  if (explains(deviation.keys)) return 'Uneven, but within chance for a balancer that distributes keys: some keys get far more requests.'
  return 'More uneven than chance explains. A node may have been down, or the balancer may prefer one node.'
}
