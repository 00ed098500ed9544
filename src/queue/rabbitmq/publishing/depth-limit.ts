/**
 * How much room partitions have.
 *
 * A bound in the queue's arguments could never be changed, so it is held here:
 * the broker is asked how many messages wait, and what we add meanwhile is
 * counted. So the bound is near, not exact: it does not see what other
 * processes add within `ageMaxMs`, nor what consumers hold.
 */
import type { Channel } from 'amqplib'
import { Coalescer } from '../../../std/async/coalescer.ts'
import { queueStateOf, withChannel } from '../channel-calls.ts'
import type { BrokerContext } from '../leases/lease-token.ts'
import { partitionQueueName } from '../topology.ts'

/** How long an answer of the broker is good, in milliseconds. */
const ageMaxMs = 1_000

interface Depth {
  count: number
  fetchedAt: number
}

export class DepthLimit {
  readonly #host: BrokerContext
  readonly #topic: string
  readonly #groups: () => Iterable<string>
  readonly #depths = new Map<number, Depth>()
  readonly #refreshes = new Coalescer(() => this.#refreshRequested())
  #stalePartitions = new Set<number>()

  constructor(host: BrokerContext, topic: string, groups: () => Iterable<string>) {
    this.#host = host
    this.#topic = topic
    this.#groups = groups
  }

  /** How many of the messages asked for, by partition, have room. Those are counted as added. */
  async reserve(requested: ReadonlyMap<number, number>, messagesMax: number): Promise<Map<number, number>> {
    const now = performance.now()
    const urgent = new Set<number>()
    for (const [partition, count] of requested) {
      const depth = this.#depths.get(partition)
      if (depth === undefined || depth.count + count > messagesMax) urgent.add(partition)
      else if (now - depth.fetchedAt > ageMaxMs) {
        // Far from the bound: the answer may come later.
        depth.fetchedAt = now
        this.#refresh([partition]).catch(() => {})
      }
    }
    if (urgent.size > 0) await this.#refresh(urgent)
    const capacity = new Map<number, number>()
    for (const [partition, count] of requested) {
      const depth = this.#depths.get(partition) ?? { count: 0, fetchedAt: now }
      const granted = Math.max(0, Math.min(count, messagesMax - depth.count))
      depth.count += granted
      this.#depths.set(partition, depth)
      capacity.set(partition, granted)
    }
    return capacity
  }

  #refresh(partitions: Iterable<number>): Promise<void> {
    for (const partition of partitions) this.#stalePartitions.add(partition)
    return this.#refreshes.run()
  }

  async #refreshRequested(): Promise<void> {
    const partitions = [...this.#stalePartitions]
    this.#stalePartitions = new Set()
    const { consuming, options } = this.#host
    await withChannel(consuming, options, async (channel) => {
      for (const partition of partitions)
        this.#depths.set(partition, { count: await this.#slowestGroupDepth(channel, partition), fetchedAt: performance.now() })
    })
  }

  async #slowestGroupDepth(channel: Channel, partition: number): Promise<number> {
    let depth = 0
    for (const group of this.#groups()) {
      const { ready } = await queueStateOf(channel, this.#host.options, partitionQueueName(this.#topic, group, partition))
      depth = Math.max(depth, ready)
    }
    return depth
  }
}
