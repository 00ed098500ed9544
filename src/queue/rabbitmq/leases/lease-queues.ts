/** The queues on which leases are asked for (`lease-token.ts`): made when somebody asks for one first. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isRetryable } from '../../../std/async/retry.ts'
import { withChannel } from '../channel-calls.ts'
import { probeQueue } from '../inspection/queue-probes.ts'
import { LeaseToken, type BrokerContext } from './lease-token.ts'
import { declareLease } from '../topology.ts'

/** How long a queue may take to be ready, in milliseconds; then it is asked for again. */
const readyTimeoutMs = 1_000

export class LeaseQueues {
  readonly #host: BrokerContext
  readonly #ready = new Set<string>()

  constructor(host: BrokerContext) {
    this.#host = host
  }

  /** Null while somebody else has the lease. */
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
      // A claim that cannot succeed would count as a delivery of the record, and a policy may limit those.
      if (this.#host.publisher.isBlocked) await this.checkClaimable()
      return await LeaseToken.claim(this.#host, queue)
    } catch (error) {
      // Somebody deleted it: the next call makes it again.
      if (HeadraceError.is(error) && error.code === 'topic-unknown') this.#ready.delete(queue)
      throw error
    }
  }

  /** Throws while no lease can be claimed: that takes a message. */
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
   * A quorum queue that another process makes at this moment is there before its
   * leader is. Whoever consumes it then loses the connection, with all of its
   * leases (3.10): a message that the queue confirms tells that it is ready.
   */
  async #probeReady(queue: string): Promise<boolean> {
    const ready = { exchange: '', routingKey: queue, content: Buffer.alloc(0), properties: { messageId: 'ready' } }
    try {
      return (await this.#host.publisher.send([ready], readyTimeoutMs))[0] === 'confirmed'
    } catch (error) {
      // A missing right, or an alarm of the broker, would pass for a lease that somebody else has.
      if (isRetryable(error) && !this.#host.publisher.isBlocked) return false
      throw error
    }
  }
}
