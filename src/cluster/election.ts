/**
 * Who owns home next. These rules may be wrong about who lives: then home changes
 * its owner without need. They can do no harm, since whoever opens home shuts out
 * every owner before it.
 */
import type { ClusterState, NodeRow } from '../home/cluster-contract.ts'
import type { FailureDetector } from './failure-detector.ts'

/** An owner that gave no sign for so long is gone, in milliseconds. */
const heartbeatTimeoutMs = 2_000
/** The same when its session has ended. Its own node has this time to start its process anew: it knows what the process died of. */
const sessionEndedTimeoutMs = 1_500
/** The same for a node that has just started, by the clock of the server, since it has timed nothing yet. */
const sessionEndedAtStartTimeoutMs = 750
/** How long a node that was named has to take home, in milliseconds. */
const successorTimeoutMs = 1_000
/** A node without a sign for so long is not handed home. */
const successorSilentMsMax = 1_000

export interface ElectionState {
  /** The name of this node. */
  readonly self: string
  readonly clusterState: ClusterState
  readonly failureDetector: FailureDetector
  /** This node has not stood by yet. */
  readonly isStarting: boolean
  /** How long home has been left by its last owner, in milliseconds. */
  readonly vacantMs: number
}

/** Whether this node is to open home now. */
export function shouldTakeOver({ self, clusterState, failureDetector, isStarting, vacantMs }: ElectionState): boolean {
  const { ownership, nodes } = clusterState
  // Its own process before this one has ended: this one knows what of, and the others hear this one. When it drains, it hands home over next.
  if (ownership?.node === self && !ownership.closed) return true
  const isDraining = nodes.find(({ name }) => name === self)?.draining === true
  if (isDraining && successorOf({ self, clusterState, failureDetector }) !== null) return false
  if (ownership === null) return true
  if (ownership.closed) return ownership.successor === null || ownership.successor === self || vacantMs >= successorTimeoutMs
  if (nodes.find(({ name }) => name === ownership.node)?.about.fit === false) return true
  const silentMs = failureDetector.silentMs(ownership.node)
  if (silentMs >= heartbeatTimeoutMs) return true
  return ownership.ended && (silentMs >= sessionEndedTimeoutMs || (isStarting && ownership.silentMs >= sessionEndedAtStartTimeoutMs))
}

/** Whether the owner has been silent for so long that home may soon be free. */
export function isOwnerLate({
  clusterState: { ownership },
  failureDetector,
}: Pick<ElectionState, 'clusterState' | 'failureDetector'>): boolean {
  return ownership !== null && failureDetector.silentMs(ownership.node) >= sessionEndedTimeoutMs
}

/** The node that an owner hands home to: the newest that can serve it, since it may have the newest version of the app. Null when there is none. */
export function successorOf({
  self,
  clusterState,
  failureDetector,
}: Pick<ElectionState, 'self' | 'clusterState' | 'failureDetector'>): string | null {
  const candidates = clusterState.nodes.filter(
    ({ name, draining, about }) => name !== self && !draining && about.fit && failureDetector.silentMs(name) < successorSilentMsMax,
  )
  return candidates.sort((a, b) => b.joined - a.joined)[0]?.name ?? null
}

/** Whether this node should own home since it has commands that the owner does not know: it came later, so its app is the newer one. */
export function hasNewerCommands({ self, clusterState }: Pick<ElectionState, 'self' | 'clusterState'>): boolean {
  const find = (nodeName: string | undefined): NodeRow | undefined => clusterState.nodes.find(({ name }) => name === nodeName)
  const [ownNode, owner] = [find(self), find(clusterState.ownership?.node)]
  if (ownNode === undefined || owner === undefined || ownNode === owner || ownNode.draining || ownNode.joined < owner.joined) return false
  const known = new Set(owner.about.commands)
  return ownNode.about.commands.some((command) => !known.has(command))
}
