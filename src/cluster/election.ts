/**
 * The rules that decide which node becomes the next owner of home. The rules can mistake a live node for dead, which
 * causes an unnecessary takeover. Such a takeover is safe, because a node that opens home fences off all previous
 * owners.
 */
import type { ClusterState, NodeRow } from '../home/cluster-contract.ts'
import type { FailureDetector } from './failure-detector.ts'

const heartbeatTimeoutMs = 2_000
/** The owner's node gets this time to restart the process, because only that node knows why the process died. */
const sessionEndedTimeoutMs = 1_500
/** A node that has just started has not timed any heartbeats yet, so this timeout is measured on the database server's clock. */
const sessionEndedAtStartTimeoutMs = 750
/** The time that a named successor has to take over. */
const successorTimeoutMs = 1_000
const successorSilentMsMax = 1_000

export interface ElectionState {
  readonly self: string
  readonly clusterState: ClusterState
  readonly failureDetector: FailureDetector
  /** True until this node has been a standby. */
  readonly isStarting: boolean
  /** The time since the last owner released home. */
  readonly vacantMs: number
  /** True if this process was started to take over a partition. */
  readonly isWanted?: boolean
}

export function shouldTakeOver({ self, clusterState, failureDetector, isStarting, vacantMs, isWanted }: ElectionState): boolean {
  const { ownership, nodes } = clusterState
  // This node's previous process was the owner. The node takes over again, because it knows why the process exited, and
  // the other nodes still see its heartbeats. If it is draining, it hands over afterwards.
  if (ownership?.node === self && !ownership.closed) return true
  const isDraining = nodes.find(({ name }) => name === self)?.draining === true
  if (isDraining && successorOf({ self, clusterState, failureDetector }) !== null) return false
  if (ownership === null) return true
  if (ownership.closed) return ownership.successor === null || ownership.successor === self || vacantMs >= successorTimeoutMs
  if (nodes.find(({ name }) => name === ownership.node)?.about.fit === false) return true
  const silentMs = failureDetector.silentMs(ownership.node)
  if (silentMs >= heartbeatTimeoutMs) return true
  // The node has already waited for the owner before it started this process, which the clock of the database server confirms.
  if (isWanted === true && ownership.silentMs >= heartbeatTimeoutMs && silentMs >= sessionEndedAtStartTimeoutMs) return true
  return ownership.ended && (silentMs >= sessionEndedTimeoutMs || (isStarting && ownership.silentMs >= sessionEndedAtStartTimeoutMs))
}

/** Returns true if the owner's heartbeat is so late that a takeover may soon be allowed. */
export function isOwnerLate({
  clusterState: { ownership },
  failureDetector,
}: Pick<ElectionState, 'clusterState' | 'failureDetector'>): boolean {
  return ownership !== null && failureDetector.silentMs(ownership.node) >= sessionEndedTimeoutMs
}

export const canSucceed = ({ name, draining, about }: NodeRow, failureDetector: FailureDetector): boolean =>
  !draining && about.fit && failureDetector.silentMs(name) < successorSilentMsMax

/** Chooses the eligible node that joined last, because it may run the newest version of the app. Null if none qualifies. */
export function successorOf({
  self,
  clusterState,
  failureDetector,
}: Pick<ElectionState, 'self' | 'clusterState' | 'failureDetector'>): string | null {
  const candidates = clusterState.nodes.filter((node) => node.name !== self && canSucceed(node, failureDetector))
  return candidates.sort((a, b) => b.joined - a.joined)[0]?.name ?? null
}

/** A node that joined later than the owner, and has commands or databases that the owner lacks, runs the newer app. */
export function hasNewerCommands({ self, clusterState }: Pick<ElectionState, 'self' | 'clusterState'>): boolean {
  const find = (nodeName: string | undefined): NodeRow | undefined => clusterState.nodes.find(({ name }) => name === nodeName)
  const [ownNode, owner] = [find(self), find(clusterState.ownership?.node)]
  if (ownNode === undefined || owner === undefined || ownNode === owner || ownNode.draining || ownNode.joined < owner.joined) return false
  const namesOf = ({ about }: NodeRow): string[] => [
    ...about.commands,
    ...(about.internal ?? []),
    ...(about.servers ?? []).map((server) => `database ${server}`),
  ]
  const known = new Set(namesOf(owner))
  return namesOf(ownNode).some((command) => !known.has(command))
}
