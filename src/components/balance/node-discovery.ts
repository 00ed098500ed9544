/**
 * Discovers the nodes of an app. Every node can return the list of all nodes.
 *
 * The same node, called the source, is queried for as long as it responds. If the source fails, all known nodes are
 * queried, and the first node to respond becomes the new source. The nodes that were specified at startup therefore do
 * not have to stay available. A node that reports all nodes as 'gone' has lost its database, so its list is used only
 * if no node returns a better list.
 *
 * Only nodes that serve the same routes can share a balancer. Either they all run Headrace's own server, or they all
 * run the plugin in a user's server under the same prefix.
 */
import { lookup } from 'node:dns/promises'
import { networkInterfaces } from 'node:os'
import { fetchAdmin } from '../../connections/admin/fetch-admin.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isLoopback } from '../../std/net/loopback.ts'
import { formatAddress } from '../../std/net/address.ts'
import type { Endpoint } from './contract.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown-values.ts'

const responseTimeoutMs = 1_000

export interface ListedNode extends Endpoint {
  readonly name: string
  readonly url: string
  /** The address at which the node serves /readyz, if it uses a separate port for that route. */
  readonly check?: Endpoint
  readonly state: 'ready' | 'draining' | 'gone'
}

export interface Listing {
  /** The nodes that the balancer can use. The `host` of each node is an IP address. */
  readonly nodes: readonly ListedNode[]
  /** Explains why some nodes were left out, or why the list is empty. */
  readonly problem: HeadraceError | null
  /** The source's limit, if it has reported a valid one. */
  readonly headerBytesMax: number | undefined
}

/** The fields of `NodeStatus` in `link/contract.ts` that say where a node listens. */
type Urls = { readonly url: string; readonly operationsUrl?: string | null; readonly ownServer?: true }

/** The fields of the response to `GET /admin/nodes` that this file uses. */
interface NodesDocument {
  readonly nodes: readonly (Omit<Urls, 'url'> & Pick<ListedNode, 'name' | 'state'> & { readonly url: string | null })[]
  /** The route prefix of the plugin. It is reported only by a node that runs inside a user's server. */
  readonly pluginPrefix?: string
  readonly headerBytesMax?: unknown
}

export class NodeDiscovery {
  readonly #seedUrls: readonly string[]
  readonly #token: string | undefined
  /** The URLs from the previous list. A restarted node reports its URLs only after a short delay. */
  #urlsByName: ReadonlyMap<string, Urls> = new Map()
  #discoveredUrls: readonly string[] = []
  #source: string | null = null
  /** The last resolved IP address of each host name, for use while DNS is unavailable. */
  readonly #addresses = new Map<string, string>()

  constructor(urls: readonly string[], token: string | undefined) {
    this.#seedUrls = urls
    this.#token = token
  }

  /** Throws 'nodes-unreachable' if no node responds, or 'admin-refused' if the nodes deny access to the list. */
  async list(): Promise<Listing> {
    const { nodes: all, pluginPrefix, headerBytesMax } = await this.#fetchList()
    const routes = pluginPrefix === undefined ? null : new URL(`http://host${pluginPrefix}`).pathname
    const withUrls = all.flatMap(({ url, ...node }) => {
      const urls = url === null ? this.#urlsByName.get(node.name) : { url }
      return urls === undefined ? [] : [{ ...node, ...urls }]
    })
    this.#urlsByName = new Map(withUrls.map(({ name, state: _, ...urls }) => [name, urls]))
    const found = await Promise.all(withUrls.map(async (node) => ({ node, located: await this.#locate(node, routes) })))
    const nodes = found.flatMap(({ located }) => (typeof located === 'string' ? [] : [located]))
    const problems = found.flatMap(({ node: { name, url, state }, located }) =>
      typeof located === 'string' && state !== 'gone' ? [`${name} at ${url} is left out: ${located}.`] : [],
    )
    this.#discoveredUrls = nodes.map((node) => `http://${formatAddress(node.check ?? node)}`)
    // A program without an HTTP server is also a node, but has no URL. This is a problem only if no node has a URL.
    if (withUrls.length === 0)
      problems.push('No node reports its address, so every request gets 503. Inside Fastify, the server must listen on a TCP port.')
    const problem = problems.length === 0 ? null : new HeadraceError('nodes-unusable', problems.sort().join(' '))
    return { nodes, problem, headerBytesMax: typeof headerBytesMax === 'number' ? headerBytesMax : undefined }
  }

  /**
   * Returns a listed node with its resolved addresses, or the reason why a balancer cannot use it. `routes` is the path
   * at which the source mounts the plugin, or null if the source runs Headrace's own server.
   */
  async #locate(
    { name, state, url, operationsUrl, ownServer }: NodesDocument['nodes'][number] & Urls,
    routes: string | null,
  ): Promise<ListedNode | string> {
    const { protocol, pathname } = new URL(url)
    if ((operationsUrl === undefined || ownServer === true ? null : pathname) !== routes)
      return `its routes differ from the routes of ${this.#source}`
    if (protocol !== 'http:') return 'the balancer connects to nodes only over HTTP without TLS'
    const endpoint = await this.#resolveEndpoint(url)
    if (endpoint === null) return 'its host name cannot be resolved'
    if (operationsUrl === undefined) return { name, url, state, ...endpoint }
    const check = operationsUrl === null ? null : await this.#resolveEndpoint(operationsUrl)
    // If a node on another machine reports a loopback address, a health check to that address would reach this machine instead.
    if (check === null || (isLoopback(check.host) && !isLocalAddress(endpoint.host)))
      return `its health check is not reachable from this machine. Give ${ownServer === true ? 'it --operations-host and --admin-token' : 'its plugin operations: { port, host, token }'}`
    if (isLoopback(endpoint.host) && !isLocalAddress(check.host))
      return "it is reachable only from its own machine. Make its server listen with host: '0.0.0.0'"
    return { name, url, state, ...endpoint, check }
  }

  /**
   * Balancers are given IP addresses, because they would resolve a name only once, and would refuse a name that does
   * not resolve.
   */
  async #resolveEndpoint(url: string): Promise<Endpoint | null> {
    const { hostname, port } = new URL(url)
    // Only a standalone node reports the host 0.0.0.0, so such a URL must belong to the source.
    const effectiveHostname = hostname === '0.0.0.0' ? new URL(this.#source ?? url).hostname : hostname
    const bareHostname = effectiveHostname.replace(/^\[|\]$/g, '')
    const addresses = await lookup(bareHostname, { all: true }).catch(() => [])
    // Sort the addresses, because a DNS server may rotate them in each response.
    const [host = this.#addresses.get(bareHostname)] = addresses.map(({ address }) => address).sort()
    if (host === undefined) return null
    this.#addresses.set(bareHostname, host)
    return { host, port: Number(port || 80) }
  }

  async #fetchList(): Promise<NodesDocument> {
    if (this.#source !== null) {
      const document = await this.#fetchListFrom(this.#source).catch(() => null)
      if (document !== null && !reportsAllGone(document)) return document
      this.#source = null
    }
    const known = [...new Set([...this.#seedUrls, ...this.#discoveredUrls])]
    const requests = known.map(async (url) => [url, await this.#fetchListFrom(url)] as const)
    const usable = requests.map(async (each) => (reportsAllGone((await each)[1]) ? Promise.reject(new Error('all seem gone')) : each))
    try {
      // Later responses must not change `#source`, because the list is interpreted with the source's address.
      const [source, document] = await Promise.any(usable).catch(() => Promise.any(requests))
      this.#source = source
      return document
    } catch (error) {
      const { errors } = error as AggregateError
      // A refusal is more informative than the error of an unreachable node.
      throw errors.find((each) => HeadraceError.is(each) && each.code !== 'nodes-unreachable') ?? errors[0]
    }
  }

  async #fetchListFrom(url: string): Promise<NodesDocument> {
    let status = 0
    let document: unknown
    try {
      const response = await fetchAdmin(`${url}/admin/nodes`, { token: this.#token, signal: AbortSignal.timeout(responseTimeoutMs) })
      status = response.status
      document = await response.json().catch(() => null)
    } catch (error) {
      throw new HeadraceError(
        'nodes-unreachable',
        `Cannot get the list of nodes: ${url} does not respond (${errorMessage(fieldOf(error, 'cause') ?? error)}).`,
      )
    }
    if (status === 403)
      throw new HeadraceError(
        'admin-refused',
        `${url} refused to list its nodes without authorization. Run this command on the node's machine as the node's user. Or start the nodes with --admin-token (inside Fastify: operations.token), and pass the same token here.`,
      )
    if (!isNodesDocument(document))
      throw new HeadraceError(
        'nodes-unreachable',
        `${url}/admin/nodes responded with ${status} and no list of nodes. Check that it is a Headrace node. If it has an operations port, specify that port.`,
      )
    return document
  }
}

function isNodesDocument(document: unknown): document is NodesDocument {
  const { nodes } = (document ?? {}) as { nodes?: unknown }
  return (
    Array.isArray(nodes) &&
    nodes.every(
      ({ name, url, operationsUrl, state }: Record<string, unknown>) =>
        typeof name === 'string' &&
        typeof state === 'string' &&
        (url === null || isUrl(url)) &&
        ((operationsUrl ?? null) === null || isUrl(operationsUrl)),
    )
  )
}

const reportsAllGone = ({ nodes }: NodesDocument): boolean => nodes.length > 0 && nodes.every(({ state }) => state === 'gone')

const isUrl = (text: unknown): boolean => typeof text === 'string' && URL.canParse(text)

function isLocalAddress(host: string): boolean {
  return isLoopback(host) || Object.values(networkInterfaces()).some((own) => own?.some(({ address }) => address === host))
}
