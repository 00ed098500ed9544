/**
 * Simulates a `kill -9` of a queue client, for stores in which a lease outlives its client. The leases of a crashed
 * client expire immediately. Tests therefore need no short leases, which live clients could lose on a busy machine.
 */
import type { LeaseOptions, QueueEngine, QueueTopic } from '../../../src/components/queue/contract.ts'

export interface DeadLease extends Pick<LeaseOptions, 'group' | 'partition'> {
  readonly topic: string
  readonly epoch: number
}

/** Returns `open` and `crash` functions for a test harness. `expireLeases` must make the given leases expire in the store. */
export function crashableClients(
  open: () => QueueEngine,
  expireLeases: (leases: readonly DeadLease[]) => Promise<void>,
): { open(): Promise<QueueEngine>; crash(engine: QueueEngine): Promise<void> } {
  const granted = new WeakMap<QueueEngine, DeadLease[]>()
  return {
    async open() {
      const engine = open()
      const leases: DeadLease[] = []
      granted.set(engine, leases)
      const trackLeases = (topic: QueueTopic): QueueTopic => {
        const lease = topic.lease.bind(topic)
        return Object.assign(topic, {
          lease: async (options: LeaseOptions) => {
            const own = await lease(options)
            if (own !== null) leases.push({ topic: topic.name, group: own.group, partition: own.partition, epoch: own.epoch })
            return own
          },
        })
      }
      const [declare, find] = [engine.declare.bind(engine), engine.open.bind(engine)]
      engine.declare = async (options) => trackLeases(await declare(options))
      engine.open = async (name) => trackLeases(await find(name))
      return engine
    },
    /** Closes the client, and then expires its leases, because closing does not release them. */
    async crash(engine) {
      await engine.close()
      await expireLeases(granted.get(engine) ?? [])
    },
  }
}
