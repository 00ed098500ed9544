/** Probes the readiness of the nodes, because nginx itself detects only nodes that refuse connections or hang. */
import { formatAddress } from '../../std/net/address.ts'
import type { Target } from '../contract.ts'

/** The timeout of a readiness probe, in milliseconds. */
const responseTimeoutMs = 1_000
/** The number of consecutive failed probes after which a node receives no more requests. */
const failuresMax = 2

export class ReadinessProbe {
  /** The number of consecutive failed probes, by node address. */
  #failures = new Map<string, number>()

  /**
   * Returns the nodes that are ready for requests. If no node seems ready, returns all nodes, because a request may
   * still reach a working node.
   */
  async filterReady(targets: readonly Target[]): Promise<readonly Target[]> {
    const results = await Promise.all(targets.map((target) => isReady(formatAddress(target.check ?? target))))
    this.#failures = new Map(
      targets.map((target, index) => {
        const address = formatAddress(target)
        return [address, results[index] === true ? 0 : (this.#failures.get(address) ?? 0) + 1]
      }),
    )
    const ready = targets.filter((target) => (this.#failures.get(formatAddress(target)) ?? 0) < failuresMax)
    return ready.length === 0 ? targets : ready
  }
}

async function isReady(address: string): Promise<boolean> {
  try {
    const response = await fetch(`http://${address}/readyz`, { signal: AbortSignal.timeout(responseTimeoutMs) })
    await response.body?.cancel()
    return response.status === 200
  } catch {
    return false
  }
}
