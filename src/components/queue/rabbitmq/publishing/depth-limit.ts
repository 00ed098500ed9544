/**
 * Enforces the limit on the number of messages in each partition.
 *
 * A limit in a queue's arguments could never be changed, so the publisher enforces the limit instead. It queries the
 * broker for the number of waiting messages, and adds the messages that it has published since. The limit is therefore
 * approximate. It misses the messages that other processes published within the last `ageMaxMs`, and the messages that
 * consumers hold.
 */
import type { Channel } from 'amqplib'
import { Coalescer } from '../../../../std/async/coalescer.ts'
import { queueStateOf, withChannel } from '../channel-calls.ts'
import type { BrokerContext } from '../leases/lease-token.ts'
import { partitionQueueName } from '../topology.ts'

/** How long a depth that the broker reported stays valid. */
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

  /** Returns how many of the requested messages fit into each partition, and adds them to the cached depth. */
  async reserve(requested: ReadonlyMap<number, number>, messagesMax: number): Promise<Map<number, number>> {
    const now = performance.now()
    const urgent = new Set<number>()
    for (const [partition, count] of requested) {
      const depth = this.#depths.get(partition)
      if (depth === undefined || depth.count + count > messagesMax) urgent.add(partition)
      else if (now - depth.fetchedAt > ageMaxMs) {
        // The partition is still within its limit, so refresh its depth in the background.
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
