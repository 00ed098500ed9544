/** What a node on a shared home tells of its health, and of the other nodes (`link/health-contract.ts`). */
import type { SharedHome } from '../home/cluster-contract.ts'
import type { LinkClient } from '../link/client.ts'
import type { Vitals } from '../link/health-contract.ts'
import { troubleIn } from '../owner/health/health-metrics.ts'
import { Rounds } from '../std/async/coalescer.ts'
import { within } from '../std/async/timeout.ts'
import type { Tenure } from './ownership.ts'

/** Longest wait for home to count its connections, in milliseconds: a scrape has a second. */
const countMsMax = 400

export class NodeVitals {
  readonly #name: string
  readonly #tenure: Tenure
  readonly #counting: Rounds<number>

  constructor(name: string, home: Pick<SharedHome, 'connectionsLeft'>, tenure: Tenure) {
    this.#name = name
    this.#tenure = tenure
    this.#counting = new Rounds(() => home.connectionsLeft())
  }

  async read(): Promise<Vitals> {
    const wasOwner = this.#tenure.role === 'owner'
    const connectionsLeft = await within(this.#counting.next(), countMsMax, () => null).catch(() => null)
    const { role, owner, link, beats } = this.#tenure
    const own = role === 'owner' ? owner?.vitals : undefined
    // Whether home is away, its silence for all nodes tells: this one may be cut off.
    const ofSigns = troubleIn(beats.trouble)
    return {
      hasOwner: own?.hasOwner ?? (link as LinkClient | null)?.state === 'owned',
      troubles: [...(own?.troubles ?? []), ...(ofSigns === 'full' || ofSigns === 'crowded' ? [ofSigns] : [])],
      // The status of the same scrape was then that of a standby, which counts no dead letters.
      owner: wasOwner ? (own?.owner ?? null) : null,
      shared: { name: this.#name, homeSilentMs: performance.now() - beats.heardAt, connectionsLeft, nodes: beats.missed.read() },
    }
  }
}
