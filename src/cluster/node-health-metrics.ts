/** The health metrics that a node on a shared home reports about itself and about the other nodes (see `link/health-contract.ts`). */
import type { SharedHome } from '../home/cluster-contract.ts'
import type { LinkClient } from '../link/client.ts'
import type { HealthMetrics } from '../link/health-contract.ts'
import { storageFaultOf } from '../owner/health/write-health.ts'
import { Coalescer } from '../std/async/coalescer.ts'
import { withTimeout } from '../std/async/timeout.ts'
import type { OwnershipController } from './ownership-controller.ts'

/** A whole scrape must finish within one second. */
const connectionCountMsMax = 400

export class NodeHealthMetrics {
  readonly #name: string
  readonly #ownership: OwnershipController
  readonly #connectionCounts: Coalescer<number>

  constructor(name: string, home: Pick<SharedHome, 'connectionsLeft'>, ownership: OwnershipController) {
    this.#name = name
    this.#ownership = ownership
    this.#connectionCounts = new Coalescer(() => home.connectionsLeft())
  }

  async read(): Promise<HealthMetrics> {
    const wasOwner = this.#ownership.role === 'owner'
    const connectionsLeft = await withTimeout(this.#connectionCounts.run(), connectionCountMsMax, () => null).catch(() => null)
    const { role, owner, link, heartbeats } = this.#ownership
    const ownerMetrics = role === 'owner' ? owner?.healthMetrics : undefined
    // A failed heartbeat is not reported as "home is unavailable", because only this node may be disconnected. Home counts as
    // unavailable only if it responds to no node.
    const heartbeatFault = storageFaultOf(heartbeats.lastError)
    return {
      hasOwner: ownerMetrics?.hasOwner ?? (link as LinkClient | null)?.state === 'owned',
      troubles: [...(ownerMetrics?.troubles ?? []), ...(heartbeatFault === 'full' || heartbeatFault === 'crowded' ? [heartbeatFault] : [])],
      // If this node became the owner during the scrape, omit the owner's metrics. The rest of the scrape used the status of a
      // standby, which counts no dead letters.
      owner: wasOwner ? (ownerMetrics?.owner ?? null) : null,
      shared: {
        name: this.#name,
        homeSilentMs: performance.now() - heartbeats.lastSuccessAt,
        connectionsLeft,
        nodes: heartbeats.missingNodes.read(),
      },
    }
  }
}
