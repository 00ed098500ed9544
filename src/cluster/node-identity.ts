/** What a node is called. Apart from the rest, so that an edge does not load the owner. */
import { randomUUID } from 'node:crypto'
import { hostname } from 'node:os'
import type { NodeIdentity } from '../home/cluster-contract.ts'

/** The name of a node that was given none: its machine, and what tells it from others there. */
export function newNodeIdentity(): NodeIdentity {
  return { name: `${hostname()}-${randomUUID().slice(0, 4)}`, life: randomUUID() }
}
