/**
 * Probes the readiness of the nodes over connections that stay open. A new connection may wait for seconds behind a
 * crowd in the node's listen backlog, so a probe over a new connection would take a busy node for a dead one.
 */
import { Agent, get } from 'node:http'
import { withTimeout } from '../../std/async/timeout.ts'
import { formatAddress } from '../../std/net/address.ts'
import type { Target } from './contract.ts'

/** After this time, a probe counts as failed. It keeps running, because aborting it would close its connection. */
const responseTimeoutMs = 1_000
const silentMsMax = 10_000
/** The number of consecutive failed probes after which a node receives no more requests. */
const failuresMax = 2

export class ReadinessProbe {
  /** Idle connections do not keep the process alive, and close by their timeout. */
  readonly #agent = new Agent({ keepAlive: true, timeout: silentMsMax })
  readonly #inFlight = new Map<string, Promise<boolean>>()
  #failures = new Map<string, number>()

  /**
   * Returns the nodes that are ready for requests. If no node seems ready, returns all nodes, because a request may
   * still reach a working node.
   */
  async filterReady(targets: readonly Target[]): Promise<readonly Target[]> {
    const results = await Promise.all(targets.map((target) => withTimeout(this.isReady(target), responseTimeoutMs)))
    this.#failures = new Map(
      targets.map((target, index) => {
        const address = formatAddress(target)
        return [address, results[index] === true ? 0 : (this.#failures.get(address) ?? 0) + 1]
      }),
    )
    const ready = targets.filter((target) => (this.#failures.get(formatAddress(target)) ?? 0) < failuresMax)
    return ready.length === 0 ? targets : ready
  }

  /** Concurrent calls for one node share a request. Never rejects. */
  isReady(target: Target): Promise<boolean> {
    const address = formatAddress(target.check ?? target)
    return this.#inFlight.getOrInsertComputed(address, () => this.#send(address).finally(() => this.#inFlight.delete(address)))
  }

  #send(address: string): Promise<boolean> {
    return new Promise((resolve) => {
      const request = get(`http://${address}/readyz`, { agent: this.#agent }, (response) => {
        response.on('close', () => resolve(response.statusCode === 200)).resume()
      })
      request.on('socket', (socket) => socket.unref())
      request.on('timeout', () => request.destroy()).on('error', () => resolve(false))
    })
  }
}
