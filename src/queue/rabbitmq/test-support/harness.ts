/** Clients of one RabbitMQ whose connections can be cut, for the suites of the contract. */
import { rabbitmqQueue, rabbitmqQueueCapabilities } from '../../../entries/rabbitmq.ts'
import { TcpProxy } from '../../../testing/tcp-proxy.ts'
import type { QueueHarness } from '../../test-support/conformance.ts'
import type { QueueEngine } from '../../contract.ts'

/** `url` is asked when a test begins; `close` ends what leads there. */
export function rabbitmqHarness(url: () => string): QueueHarness & { close(): Promise<unknown> } {
  const proxies = new Map<QueueEngine, TcpProxy>()
  return {
    capabilities: rabbitmqQueueCapabilities,
    isOpaque: true,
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
