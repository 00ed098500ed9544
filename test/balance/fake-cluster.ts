/**
 * Fake nodes for testing where a balancer routes requests. Each fake node responds with its own address, and serves a
 * node list that the test controls.
 */
import { once } from 'node:events'
import { createServer, type IncomingHttpHeaders, type Server } from 'node:http'
import { freePort } from '../../src/std/net/free-port.ts'
import { afterTest } from '../support/apps.ts'

export type State = 'ready' | 'draining' | 'gone'

export interface FakeNode {
  readonly url: string
  /** The node's `host:port`, which is also the body of its responses. */
  readonly address: string
  ready: boolean
  /** The URL that the node list shows for this node's operations port. */
  operationsUrl?: string | undefined
  /**
   * If not null, the node does not respond to health checks, and delays its other responses. Each function in the array
   * sends one delayed response.
   */
  held: (() => void)[] | null
  /** The headers of the last client request. Health checks and requests for the node list do not count. */
  headers: IncomingHttpHeaders
  /** The number of open event streams. A stream sends the node's address as its only result. */
  streams: number
  /** If true, new connections get no response to a health check, as if they waited behind a crowd. */
  isCrowded: boolean
  /** The number of health checks that the node has ignored because of `isCrowded`. */
  missedChecks: number
  stop(): void
}

export class FakeCluster {
  readonly all: FakeNode[] = []
  readonly states = new Map<FakeNode, State>()
  /** The route prefix, which real nodes report if they run as a Fastify plugin. */
  pluginPrefix: string | undefined
  headerBytesMax: number | undefined
  /** A node that is listed without a URL, like a real node whose process has just restarted. */
  unnamed: FakeNode | null = null

  static async start(count: number): Promise<FakeCluster> {
    const cluster = new FakeCluster()
    for (let index = 0; index < count; index++) await cluster.add()
    return cluster
  }

  async add(state: State = 'ready'): Promise<FakeNode> {
    const known = new WeakSet<object>()
    const server: Server = createServer({ maxHeaderSize: this.headerBytesMax }, ({ url, headers, socket }, response) => {
      response.setHeader('content-type', 'application/json')
      if (!node.isCrowded) known.add(socket)
      if (url === '/readyz' && !known.has(socket)) {
        node.missedChecks++
      } else if (node.held !== null && url !== '/admin/nodes') {
        if (url !== '/readyz') node.held.push(() => response.end(JSON.stringify(node.address)))
      } else if (url === '/readyz') {
        response.statusCode = node.ready ? 200 : 503
        response.end('{}')
      } else if (url === '/admin/nodes') {
        response.end(JSON.stringify(this.document()))
      } else if (headers.accept === 'text/event-stream') {
        node.streams++
        // HAProxy notices that a client has left only when it writes to the client.
        const heartbeat = setTimeout(() => response.write(':\n\n', () => heartbeat.refresh()), 500)
        response.once('close', () => {
          clearTimeout(heartbeat)
          node.streams--
        })
        response.writeHead(200, { 'content-type': 'text/event-stream', connection: 'close' }).write(`retry: 100\n\ndata: ${address}\n\n`)
      } else {
        node.headers = headers
        if (headers.cookie !== undefined) response.setHeader('set-cookie', headers.cookie.slice(0, 8_000))
        response.end(JSON.stringify(node.address))
      }
    })
    // The port is reserved, so that no other test's server responds in place of a node that has stopped.
    const port = await freePort()
    await once(server.listen(port, '127.0.0.1'), 'listening')
    const address = `127.0.0.1:${port}`
    const node: FakeNode = {
      address,
      url: `http://${address}`,
      ready: true,
      held: null,
      headers: {},
      streams: 0,
      isCrowded: false,
      missedChecks: 0,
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

  /** Returns the node list in the format of `GET /admin/nodes`. */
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

/** Sends the given number of requests, each over a new connection. Returns how many requests each server handled. */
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
