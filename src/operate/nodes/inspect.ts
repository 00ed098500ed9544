/** What an operator may see of the nodes that share a home, and do with them. */
import { pluralize } from '../../std/text/format.ts'
import type { NodeStatus, Operations } from '../../link/contract.ts'
import type { PartitionView } from '../../link/partition-contract.ts'

export interface NodeInspection {
  list(): Promise<{ readonly nodes: readonly NodeStatus[] }>
  /** Throws 'route-unknown' if the app has no partitions. */
  listPartitions(): Promise<{ readonly partitions: readonly PartitionView[] }>
  /** Throws 'node-unknown', or 'node-alone' if no other node could replace a node that is to be drained. */
  act(action: 'drain' | 'resume', node: string): Promise<{ readonly node: string; readonly done: 'drain' | 'resume' }>
}

export const inspectNodes = (operations: Pick<Operations, 'nodes' | 'partitions' | 'drain'>): NodeInspection => ({
  list: async () => ({ nodes: await operations.nodes() }),
  listPartitions: async () => ({ partitions: await operations.partitions() }),
  act: (done, node) => operations.drain(node, done === 'drain').then(() => ({ node, done })),
})

/**
 * The node's `lag` is deliberately not shown, because a standby has no copy of the data that could fall behind. It has
 * only cached query results, and checks them before it serves them.
 */
export function roleOf({ owner, epoch, partitions }: Pick<NodeStatus, 'owner' | 'epoch' | 'partitions'>): string {
  if (!owner) return 'standby'
  if (partitions !== undefined) return pluralize(partitions.length, 'partition')
  return epoch === null ? 'owner' : `owner, epoch ${epoch}`
}
