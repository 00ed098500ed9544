/**
 * The child process that runs the TCP proxies for `network.ts`. The proxies run in a separate process so that their
 * work does not delay the callers whose waits are measured.
 */
import { TcpProxy } from '../../src/deprecated/testing/tcp-proxy.ts'

export type ProxyRequest =
  | { readonly action: 'open'; readonly route: string; readonly port: number }
  | { readonly action: 'forget'; readonly routes: readonly string[]; readonly port: number }
  | { readonly action: 'hold' | 'heal'; readonly routes: readonly string[] }

const proxies = new Map<string, TcpProxy>()

/** Handles a request from the parent process. Resolves with the port of the new proxy for 'open', and with 0 otherwise. */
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
