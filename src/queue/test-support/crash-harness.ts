/**
 * Clients that die as kill -9 ends a process, on stores where a lease outlives its
 * client. What a dead one held runs out at once: no test needs leases so short
 * that a busy machine would lose those of the living.
 */
import type { LeaseOptions, QueueEngine, QueueTopic } from '../contract.ts'

export interface DeadLease extends Pick<LeaseOptions, 'group' | 'partition'> {
  readonly topic: string
  readonly epoch: number
}

/** `expireLeases` ends the time of leases in the store. */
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
    /** Closing releases nothing. */
    async crash(engine) {
      await engine.close()
      await expireLeases(granted.get(engine) ?? [])
    },
  }
}
