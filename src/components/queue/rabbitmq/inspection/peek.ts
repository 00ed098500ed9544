/**
 * Implements `peek`, which shows the next messages of a partition. RabbitMQ can show a message only by delivering it,
 * and a delivery cannot be undone. The delivery counts towards a `delivery-limit` that clients cannot see, makes the
 * message appear to have been interrupted by a crash, and can change the order (see `browse.ts`).
 *
 * `peek` therefore returns only the messages that the consumers in this process already hold. If they hold none, it
 * returns an empty list when the partition is known to be empty. Otherwise it throws an error that contains the
 * broker's counts.
 */
import { HeadraceError } from '../../../../std/errors/errors.ts'
import { partitionName, type QueueMessage, sharedPartition } from '../../contract.ts'
import { queueStateOf, withChannel } from '../channel-calls.ts'
import type { RabbitmqLease } from '../leases/lease.ts'
import { countIntake, type InspectionHost } from './inspection-lock.ts'
import { againQueueName, partitionQueueName } from '../topology.ts'

/** `leases` returns the leases that this process holds on the partition. */
export async function peek(
  host: InspectionHost,
  group: string,
  partition: number,
  limit: number,
  leases: () => readonly RabbitmqLease[],
): Promise<QueueMessage[]> {
  const { name, consuming, options } = host
  const held = (): QueueMessage[] =>
    leases()
      .flatMap((lease) => lease.peek(partition, limit))
      .slice(0, limit)
  const first = held()
  if (first.length > 0) return first
  return withChannel(consuming, options, async (channel) => {
    const intake = await countIntake(host, channel)
    const partitionState = await queueStateOf(channel, options, partitionQueueName(name, group, partition))
    const againState = await queueStateOf(channel, options, againQueueName(name, group))
    const depth = partitionState.ready + (partition === sharedPartition ? againState.ready : 0)
    const consumers = Math.max(0, Math.max(partitionState.consumers, partition < 0 ? againState.consumers : 0) - leases().length)
    const arrived = held()
    if (arrived.length > 0 || depth + consumers + intake === 0) return arrived
    throw new HeadraceError(
      'queue-unsupported',
      `RabbitMQ cannot show messages without taking them. Partition ${partitionName(partition)} of '${name}' has ${depth} waiting for '${group}', in addition to the messages that its consumers in other processes (${consumers}) hold${intake === 0 ? '' : `, and the intake of the topic has ${intake}`}. Use counts, or peek in the process that consumes the partition.`,
      { details: { topic: name, group, partition, depth, consumers, intake } },
    )
  })
}
