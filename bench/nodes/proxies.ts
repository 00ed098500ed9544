/** The process that is the network of `network.ts`: its work must not hold up the callers whose waits are measured. */
import { TcpProxy } from '../../src/testing/tcp-proxy.ts'

export type Order =
  | { readonly verb: 'open'; readonly way: string; readonly port: number }
  | { readonly verb: 'forget'; readonly ways: readonly string[]; readonly port: number }
  | { readonly verb: 'hold' | 'heal'; readonly ways: readonly string[] }

const proxies = new Map<string, TcpProxy>()

/** Resolves with the port of a new proxy. */
async function obey(order: Order): Promise<number> {
  if (order.verb === 'open') {
    const proxy = await TcpProxy.to(order.port)
    proxies.set(order.way, proxy)
    return proxy.port
  }
  for (const way of order.ways) {
    const proxy = proxies.get(way) as TcpProxy
    if (order.verb === 'forget') proxy.forget(order.port)
    else proxy[order.verb]()
  }
  return 0
}

process.on('message', (order: Order) => {
  obey(order).then(
    (port) => process.send?.(port),
    () => process.exit(1),
  )
})
process.on('disconnect', () => process.exit())
process.send?.(0)
