/**
 * Decides which node runs which partition. Every node computes the same plan from the announcements of the live nodes,
 * and carries out only its own part. Nodes may briefly disagree. That costs a needless process or handover, but is safe,
 * because the fence of a partition's home lets only one owner commit.
 *
 * A partition moves in three steps:
 *
 *   1 The new node starts a process, which joins the partition's home as a standby.
 *   2 That process is now the better of two, so it requests ownership, and the old owner hands over.
 *   3 The old node stops its process.
 */
import type { ProcessReport, ProcessState } from '../home/partition-contract.ts'
import type { LiveNode } from './contract.ts'

export type PlacedNode = Pick<LiveNode, 'name' | 'joined' | 'mode' | 'unreachable'> & {
  readonly processes: readonly Pick<ProcessReport, 'partition' | 'state' | 'epoch'>[]
}

export interface Placement {
  /** For each partition, the name of the node that should own it. Null if no node can run it. */
  readonly chosen: readonly (string | null)[]
  readonly isMoving: boolean
}

interface Candidate {
  readonly node: PlacedNode
  readonly process?: PlacedNode['processes'][number] | undefined
}

const activeStates: ReadonlySet<string> = new Set(['starting', 'standby', 'owner'])
const modeRanks = { ready: 0, draining: 1, leaving: 2 } as const

/** A replaced owner may still report that it is the owner, so the later epoch wins. */
const ownerRank = ({ process }: Candidate): number => (process?.state === 'owner' ? -1 - process.epoch : 0)

export function place(count: number, nodes: readonly PlacedNode[]): Placement {
  const loads = new Map(nodes.map((node) => [node, 0]))
  const loadOf = (node: PlacedNode): number => loads.get(node) as number
  const compare = (a: Candidate, b: Candidate): number =>
    modeRanks[a.node.mode] - modeRanks[b.node.mode] ||
    loadOf(a.node) - loadOf(b.node) ||
    ownerRank(a) - ownerRank(b) ||
    a.node.joined - b.node.joined ||
    (a.node.name < b.node.name ? -1 : 1)
  const bestOf = (candidates: readonly Candidate[]): PlacedNode | undefined =>
    candidates.reduce<Candidate | undefined>((best, each) => (best === undefined || compare(each, best) < 0 ? each : best), undefined)?.node

  const partitions = Array.from({ length: count }, (_, index) => {
    const candidates = nodes
      .filter(({ unreachable }) => !unreachable.includes(index))
      .map((node): Candidate => ({ node, process: node.processes.find(({ partition }) => partition === index) }))
    return {
      index,
      active: candidates.filter(({ process }) => process !== undefined && activeStates.has(process.state)),
      free: candidates.filter(({ node, process }) => process === undefined && node.mode !== 'leaving'),
      isStopping: candidates.some(({ process }) => process?.state === 'stopping'),
    }
  })
  const chosen: (PlacedNode | undefined)[] = partitions.map(() => undefined)
  const choose = (index: number, node: PlacedNode | undefined): void => {
    chosen[index] = node
    if (node !== undefined) loads.set(node, loadOf(node) + 1)
  }
  // The partitions that leave no choice come first, so that the choices for the others count them.
  for (const { index, active } of partitions) if (active.length === 1) choose(index, bestOf(active))
  for (const { index, active } of partitions) if (active.length > 1) choose(index, bestOf(active))
  for (const { index, active, free } of partitions) if (active.length === 0) choose(index, bestOf(free))

  // A leaving node has little time, and one of its handovers may wait for a call of `perform`. So all of its partitions move at once.
  for (const { index, active, free } of partitions) {
    const to = active.length === 1 && active[0]?.node.mode === 'leaving' ? bestOf(free) : undefined
    if (to !== undefined) choose(index, to)
  }

  const isMoving = partitions.some(
    ({ index, active, isStopping }) =>
      isStopping ||
      (chosen[index] !== undefined && (active.length !== 1 || active[0]?.process?.state !== 'owner' || active[0].node !== chosen[index])),
  )
  const result = (): Placement['chosen'] => chosen.map((node) => node?.name ?? null)
  if (isMoving) return { chosen: result(), isMoving }

  // One partition leaves the node that has the most reason to give one away.
  const owned = partitions.flatMap(({ index, active: [from], free }) => (from === undefined ? [] : [{ index, from, to: bestOf(free) }]))
  const move = owned
    .filter(({ from, to }) => to?.mode === 'ready' && (from.node.mode !== 'ready' || loadOf(from.node) > loadOf(to) + 1))
    .sort((a, b) => (a.from.node === b.from.node ? b.index - a.index : compare({ node: b.from.node }, { node: a.from.node })))[0]
  if (move !== undefined) chosen[move.index] = move.to
  return { chosen: result(), isMoving: move !== undefined }
}

/** Returns true if one of the `others` could take over a partition, but none has a process for it in one of the `states`. */
export function awaitsSuccessor(partition: number, others: readonly PlacedNode[], states: readonly ProcessState[]): boolean {
  const hasSuccessor = others.some(({ processes }) => processes.some((each) => each.partition === partition && states.includes(each.state)))
  return !hasSuccessor && others.some(({ mode, unreachable }) => mode !== 'leaving' && !unreachable.includes(partition))
}

/** Returns the node that owns a partition, with its process, or undefined if no live node reports that. */
export function ownerOf<Node extends PlacedNode>(
  partition: number,
  nodes: readonly Node[],
): { readonly node: Node; readonly process: Node['processes'][number] } | undefined {
  return nodes
    .flatMap((node) =>
      node.processes.flatMap((process) => (process.partition === partition && process.state === 'owner' ? [{ node, process }] : [])),
    )
    .sort((a, b) => ownerRank(a) - ownerRank(b))[0]
}
