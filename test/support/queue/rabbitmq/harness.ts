/**
 * A harness for the queue conformance suites. Its clients reach one RabbitMQ broker through proxies, so that tests can
 * cut their connections.
 */
import { rabbitmqQueue, rabbitmqQueueCapabilities } from '../../../../src/entries/rabbitmq.ts'
import { TcpProxy } from '../../tcp-proxy.ts'
import type { QueueHarness } from '../conformance.ts'
import type { QueueEngine } from '../../../../src/components/queue/contract.ts'

/** Creates the harness. `url` is called only when a test opens a client, and `close` closes all proxies to the broker. */
export function rabbitmqHarness(url: () => string): QueueHarness & { close(): Promise<unknown> } {
  const proxies = new Map<QueueEngine, TcpProxy>()
  return {
    capabilities: rabbitmqQueueCapabilities,
    isOpaque: true,
    prefetches: true,
    async open() {
      const { port } = new URL(url())
      const proxy = await TcpProxy.to(Number(port))
      const engine = rabbitmqQueue({ url: url().replace(port, String(proxy.port)) })
      proxies.set(engine, proxy)
      return engine
    },
    async crash(engine) {
      proxies.get(engine)?.cut()
    },
    close: () => Promise.all([...proxies.values()].map((proxy) => proxy.close())),
  }
}
