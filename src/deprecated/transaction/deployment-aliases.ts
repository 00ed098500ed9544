/** Supports two deprecated names: `Site` for `Deployment`, and `fences` for the transaction option `epochs`. */
import type { ConnectOptions, PartitionEpoch } from '../../databases/participant-contract.ts'
import type { OldOptions } from '../../std/options/deprecation.ts'
import { type Deployment, type DeploymentOptions, openDeployment } from '../../components/transaction/coordinator/deployment-databases.ts'

/** @deprecated Use `coordinator.deployment`. */
export interface Site extends Deployment {
  readonly deployment: string
}

/** @deprecated Use `CoordinatorOptions`. */
export type SiteOptions = DeploymentOptions

export const siteOf = (deployment: Deployment): Site => ({ ...deployment, deployment: deployment.name })

/** @deprecated Use `createCoordinator({ …, recovery: false })`. */
export async function openSite(options: SiteOptions, connect: ConnectOptions = {}): Promise<Site> {
  return siteOf(await openDeployment(options, connect))
}

export interface OldBeginOptions {
  /** @deprecated Use `epochs`. */
  readonly fences?: readonly PartitionEpoch[] | undefined
}

export const oldBeginOptions: OldOptions = { fences: { now: 'epochs' } }
