/**
 * Simulates the network routes between callers, nodes and PostgreSQL. Each route is a TCP proxy that can stop
 * forwarding data. A route is named after its two endpoints, as in 'a>home'.
 */
import type { ChildProcess } from 'node:child_process'
import { freePort, type Server } from '../../test/support/dev-servers/servers.ts'
import { endChild, forkChild, nextMessage } from '../embedded/child.ts'
import { names } from './group.ts'
import type { ProxyRequest } from './proxies.ts'

export const toHome = (nodes: readonly string[] = names): string[] => nodes.map((name) => `${name}>home`)
export const toNodes = (node: string): string[] =>
  names.filter((name) => name !== node).flatMap((other) => [`${node}>${other}`, `${other}>${node}`])
export const fromCallers = (node: string): string[] => [`callers>${node}`]

export class Network {
  /** The environment variables for starting each node, by node name. */
  readonly environments = new Map<string, Record<string, string>>()
  /** The URL at which callers reach each node through a proxy, by node name. */
  readonly urls = new Map<string, string>()
  readonly #child: ChildProcess

  private constructor(child: ChildProcess) {
    this.#child = child
  }

  static async start(server: Server): Promise<Network> {
    const network = new Network((await forkChild('../nodes/proxies.ts', [])).child)
    const open = (route: string, port: number): Promise<number> => network.send({ action: 'open', route, port })
    const links = new Map<string, number>()
    for (const name of names) links.set(name, await freePort())
    for (const name of names) {
      const detours: Record<number, number> = {}
      for (const [other, port] of links) if (other !== name) detours[port] = await open(`${name}>${other}`, port)
      const port = await freePort()
      network.urls.set(name, `http://127.0.0.1:${await open(`callers>${name}`, port)}`)
      network.environments.set(name, {
        BENCH_URL: server.url.replace(`:${server.port}/`, `:${await open(`${name}>home`, server.port)}/`),
        BENCH_DETOURS: JSON.stringify(detours),
        NODE_OPTIONS: `--import=${new URL('./detour.mjs', import.meta.url).href}`,
        HEADRACE_LINK_PORT: String(links.get(name)),
        HEADRACE_PORT: String(port),
      })
    }
    return network
  }

  /** Sends a request to the process that runs the proxies, and waits for the reply. Only one request may be in flight at a time. */
  send(request: ProxyRequest): Promise<number> {
    this.#child.send(request)
    return nextMessage(this.#child)
  }

  close(): Promise<void> {
    return endChild(this.#child)
  }
}
