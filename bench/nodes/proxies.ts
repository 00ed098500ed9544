/** The process that is the network of `network.ts`: its work must not hold up the callers whose waits are measured. */
import { TcpProxy } from '../../src/testing/tcp-proxy.ts'

export type ProxyRequest =
  | { readonly action: 'open'; readonly route: string; readonly port: number }
  | { readonly action: 'forget'; readonly routes: readonly string[]; readonly port: number }
  | { readonly action: 'hold' | 'heal'; readonly routes: readonly string[] }

const proxies = new Map<string, TcpProxy>()

/** Resolves with the port of a new proxy. */
async function handleRequest(request: ProxyRequest): Promise<number> {
  if (request.action === 'open') {
    const proxy = await TcpProxy.to(request.port)
    proxies.set(request.route, proxy)
    return proxy.port
  }
  for (const route of request.routes) {
    const proxy = proxies.get(route) as TcpProxy
    if (request.action === 'forget') proxy.forget(request.port)
    else proxy[request.action]()
  }
  return 0
}

process.on('message', (request: ProxyRequest) => {
  handleRequest(request).then(
    (port) => process.send?.(port),
    () => process.exit(1),
  )
})
process.on('disconnect', () => process.exit())
process.send?.(0)
