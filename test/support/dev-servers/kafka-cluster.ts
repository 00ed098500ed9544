/** Starts several Kafka brokers as one cluster. */
import { freePort } from '../../../src/std/net/free-port.ts'
import { startBroker } from '../../../src/tools/dev-servers/kafka.ts'
import type { Server } from '../../../src/tools/dev-servers/server-process.ts'

/** Each topic has one replica per broker, and a write needs a majority of the replicas. */
export async function startKafkaCluster(brokers: number): Promise<Server[]> {
  const controllers = await Promise.all(Array.from({ length: brokers }, freePort))
  const started = await Promise.allSettled(controllers.map((_, index) => startBroker(index + 1, controllers, {})))
  const servers = started.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : []))
  const failure = started.find((each) => each.status === 'rejected')
  if (failure === undefined) return servers
  await Promise.all(servers.map((server) => server.stop()))
  throw failure.reason
}
