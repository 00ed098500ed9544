/** Generates the identity of a node. This is a separate module so that an edge can import it without loading the owner's code. */
import { randomUUID } from 'node:crypto'
import { hostname } from 'node:os'
import type { NodeIdentity } from '../home/cluster-contract.ts'

/** The random suffix of the default name distinguishes nodes on the same host. */
export function newNodeIdentity(): NodeIdentity {
  return { name: `${hostname()}-${randomUUID().slice(0, 4)}`, life: randomUUID() }
}
