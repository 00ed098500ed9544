/** Servers that answer with their own address, and tell the list of nodes that a test gives them: for where a balancer sends what. */
import { once } from 'node:events'
import { createServer, type IncomingHttpHeaders, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { afterTest } from '../support/apps.ts'

export type State = 'ready' | 'draining' | 'gone'

export interface FakeNode {
  readonly url: string
  /** host:port, which it answers with. */
  readonly address: string
  ready: boolean
  /** What it tells as its port for operators. */
  operationsUrl?: string | undefined
  /** While this is a list, the node answers no check, and keeps its requests here until they are called. */
  held: (() => void)[] | null
  /** Of the last request that was none of a balancer. */
  headers: IncomingHttpHeaders
  stop(): void
}

export class FakeCluster {
  readonly all: FakeNode[] = []
  readonly states = new Map<FakeNode, State>()
  /** As nodes inside Fastify tell it. */
  pluginPrefix: string | undefined
  headerBytesMax: number | undefined
  /** Does not tell its address, as a node whose process was just started anew. */
  unnamed: FakeNode | null = null

  static async start(count: number): Promise<FakeCluster> {
    const cluster = new FakeCluster()
    for (let index = 0; index < count; index++) await cluster.add()
    return cluster
  }

  async add(state: State = 'ready'): Promise<FakeNode> {
    const server: Server = createServer({ maxHeaderSize: this.headerBytesMax }, ({ url, headers }, response) => {
      response.setHeader('content-type', 'application/json')
      if (node.held !== null && url !== '/admin/nodes') {
        if (url !== '/readyz') node.held.push(() => response.end(JSON.stringify(node.address)))
      } else if (url === '/readyz') {
        response.statusCode = node.ready ? 200 : 503
        response.end('{}')
      } else if (url === '/admin/nodes') {
        response.end(JSON.stringify(this.document()))
      } else {
        node.headers = headers
        if (headers.cookie !== undefined) response.setHeader('set-cookie', headers.cookie.slice(0, 8_000))
        response.end(JSON.stringify(node.address))
      }
    })
    server.listen(0, '127.0.0.1')
    await once(server, 'listening')
    const address = `127.0.0.1:${(server.address() as AddressInfo).port}`
    const node: FakeNode = {
      address,
      url: `http://${address}`,
      ready: true,
      held: null,
      headers: {},
      stop: () => {
        server.close()
        server.closeAllConnections()
      },
    }
    afterTest(node.stop)
    this.all.push(node)
    this.states.set(node, state)
    return node
  }

  /** As nodes answer it. */
  document(): object {
    return {
      pluginPrefix: this.pluginPrefix,
      headerBytesMax: this.headerBytesMax,
      nodes: [...this.states].map(([node, state]) => ({
        name: node.address,
        url: node === this.unnamed ? null : node.url,
        operationsUrl: node.operationsUrl,
        state,
      })),
    }
  }
}

/** Which servers answer so many requests, each over a connection of its own, and how many each. */
export async function countResponders(
  url: string,
  requests: number,
  headers: Readonly<Record<string, string>> = {},
): Promise<Map<string, number>> {
  const counts = new Map<string, number>()
  for (let index = 0; index < requests; index++) {
    const response = await fetch(url, { headers: { connection: 'close', ...headers } })
    const responder = response.ok ? ((await response.json()) as string) : `status ${response.status}`
    counts.set(responder, (counts.get(responder) ?? 0) + 1)
  }
  return counts
}
