/**
 * Keeps nodes of different Headrace versions apart. Each node records its version in its row in home.
 *
 * A node does not join while a node of another version is alive. Two versions can still meet: a paused node wakes up,
 * or a node without this check starts later. So a node also leaves the other versions out of its cluster state. It
 * then does not echo their challenges, without which no link can open (`cluster/peer-challenge.ts`), and it hands
 * nothing over to them. While such a node owns home, this node's heartbeats fail, so this node is not ready.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ClusterState, NodeRow } from '../cluster-contract.ts'

export const otherVersionError = ({ name, about }: NodeRow, version: string): HeadraceError =>
  new HeadraceError(
    'node-version-differs',
    `The node '${name}' runs Headrace ${about.version}, and this node runs Headrace ${version}. Nodes of different versions cannot run together. Stop the old nodes first, and then start the new ones.`,
    { details: { node: name, nodeVersion: about.version, version } },
  )

/** `others` are the live nodes of other versions. Throws 'node-version-differs' if one of them owns home. */
export function withoutOtherVersions(state: ClusterState, others: readonly NodeRow[], version: string): ClusterState {
  const { ownership } = state
  const owner = others.find(({ name }) => name === ownership?.node)
  if (owner !== undefined && ownership?.closed === false) throw otherVersionError(owner, version)
  const nodes = state.nodes.filter(({ about }) => about.version === version)
  if (ownership === null || !others.some(({ name }) => name === ownership.successor)) return { ...state, nodes }
  return { ...state, nodes, ownership: { ...ownership, successor: null } }
}
