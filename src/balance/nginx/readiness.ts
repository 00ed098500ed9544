/** Asks nodes whether they take requests, since nginx only notices those that refuse or hang. */
import { formatAddress } from '../../std/net/address.ts'
import type { Target } from '../contract.ts'

/** Longest wait for an answer, in milliseconds. */
const responseTimeoutMs = 1_000
/** Failures in a row after which a node gets no more requests. */
const failuresMax = 2

export class ReadinessProbe {
  /** Failures in a row, by address. */
  #failures = new Map<string, number>()

  /** Those that take requests. When none seems to, all of them: a request may then find one that does. */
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
