/**
 * Manages the RabbitMQ queues through which consumers compete for partition leases (see `lease-token.ts`). Each queue
 * is created when its lease is first requested.
 */
import { HeadraceError } from '../../../../std/errors/errors.ts'
import { isRetryable } from '../../../../std/async/retry.ts'
import { withChannel } from '../channel-calls.ts'
import { probeQueue } from '../inspection/queue-probes.ts'
import { LeaseToken, type BrokerContext } from './lease-token.ts'
import { declareLease } from '../topology.ts'

/** If a new queue is not ready within this time, the claim fails, and the next claim probes the queue again. */
const readyTimeoutMs = 1_000

export class LeaseQueues {
  readonly #host: BrokerContext
  readonly #ready = new Set<string>()

  constructor(host: BrokerContext) {
    this.#host = host
  }

  /** Returns null if another consumer holds the lease, or if the queue is not ready yet. */
  async claim(queue: string): Promise<LeaseToken | null> {
    const { consuming, options } = this.#host
    if (!this.#ready.has(queue)) {
      await withChannel(consuming, options, (channel) => declareLease(channel, options, queue))
      if (!(await this.#probeReady(queue))) return null
      this.#ready.add(queue)
    }
    try {
      const { consumers } = await probeQueue(consuming, options, queue)
      if (consumers > 0) return null
      // Do not claim if a broker alarm would block the claim. Each claim counts as a delivery of the lease's token, and
      // a policy may limit the number of deliveries.
      if (this.#host.publisher.isBlocked) await this.checkClaimable()
      return await LeaseToken.claim(this.#host, queue)
    } catch (error) {
      // The queue has been deleted. The next call recreates it.
      if (HeadraceError.is(error) && error.code === 'topic-unknown') this.#ready.delete(queue)
      throw error
    }
  }

  /** Throws 'engine-unavailable' during a broker alarm, because a claim requires publishing a message. */
  async checkClaimable(): Promise<void> {
    const { publisher, options } = this.#host
    const alarm = await publisher.probeAlarm()
    if (alarm === null) return
    throw new HeadraceError(
      'engine-unavailable',
      `RabbitMQ at ${options.target.address} is not accepting messages (${alarm}), so no consumer can take a partition. This consumer keeps its current partitions. Free up memory or disk space on the broker.`,
    )
  }

  /**
   * A queue that confirms a test message is ready. A quorum queue that another process is creating becomes visible
   * before it has a leader. On RabbitMQ 3.10, a client that consumes the queue at that moment loses its connection, and
   * with it all of its leases.
   */
  async #probeReady(queue: string): Promise<boolean> {
    const ready = { exchange: '', routingKey: queue, content: Buffer.alloc(0), properties: { messageId: 'ready' } }
    try {
      return (await this.#host.publisher.send([ready], readyTimeoutMs))[0] === 'confirmed'
    } catch (error) {
      // Rethrow a missing permission or a broker alarm. Returning false would make them look like a lease that another consumer holds.
      if (isRetryable(error) && !this.#host.publisher.isBlocked) return false
      throw error
    }
  }
}
