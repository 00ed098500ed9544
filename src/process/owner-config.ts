/** Defines what a supervisor passes to the process of an owner, an agent or a partition (`owner-main.ts`). */
import type { NodeIdentity } from '../home/cluster-contract.ts'
import type { NodeAddress, PreviousOwner } from '../link/contract.ts'
import type { PartitionLaunch } from '../partitions/contract.ts'
import type { LaunchConfig } from './launch-config.ts'
import type { PreviousMessageRefs } from './owner-heartbeats.ts'
import type { NodePaths } from './paths.ts'

export interface OwnerConfig extends LaunchConfig {
  readonly paths: NodePaths
  readonly nodeIdentity: NodeIdentity
  /** Null if the node's address is not known yet. */
  readonly address: NodeAddress | null
  readonly logCommands: boolean
  readonly previousOwner: (PreviousOwner & { readonly sent: PreviousMessageRefs }) | null
  /** Present in the process of a partition. `agent` is the socket of the node's agent. */
  readonly launch?: PartitionLaunch & { readonly agent: string }
}
