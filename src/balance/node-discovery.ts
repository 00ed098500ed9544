/**
 * The nodes of an app, as they tell themselves: any node has the list of all.
 * One is asked as long as it answers; then whichever of those that are known
 * answers first, so the ones that were given may be gone later. One that takes
 * all for gone has lost its database, and is heard only when none knows better.
 *
 * Only nodes that serve the same routes share a balancer: either servers of our
 * own, or servers of a user that have the plugin under one prefix.
 */
import { lookup } from 'node:dns/promises'
import { networkInterfaces } from 'node:os'
import { fetchAdmin } from '../admin/request.ts'
import type { NodeStatus } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { isLoopback } from '../std/net/loopback.ts'
import { formatAddress } from '../std/net/address.ts'
import type { Endpoint } from './contract.ts'
import { errorMessage, fieldOf } from '../std/errors/thrown.ts'

/** Longest wait for the list, in milliseconds. */
const responseTimeoutMs = 1_000

/** A node that can be reached. */
export interface ListedNode extends Endpoint {
  readonly name: string
  readonly url: string
  /** Where it answers /readyz, when that is another port. */
  readonly check?: Endpoint
  readonly state: NodeStatus['state']
}

export interface Listing {
  /** Each host is an IP address. */
  readonly nodes: readonly ListedNode[]
  /** Why nodes are left out, or why there is none. */
  readonly problem: HeadraceError | null
  /** Of the node that was asked; those of earlier versions do not tell it. */
  readonly headerBytesMax: number | undefined
}

type Urls = Pick<NodeStatus, 'operationsUrl' | 'ownServer'> & { readonly url: string }

/** What `GET /admin/nodes` answers, as far as it is read here. */
interface NodesDocument {
  readonly nodes: readonly Pick<NodeStatus, 'name' | 'url' | 'operationsUrl' | 'ownServer' | 'state'>[]
  /** Told by a node inside the server of a user. */
  readonly pluginPrefix?: string
  readonly headerBytesMax?: unknown
}

export class NodeDiscovery {
  readonly #seedUrls: readonly string[]
  readonly #token: string | undefined
  /** Urls by name, of the last list. A node whose process was started anew tells its own a moment later. */
  #urlsByName: ReadonlyMap<string, Urls> = new Map()
  /** Where the nodes of the last list tell the others. */
  #discoveredUrls: readonly string[] = []
  /** Who answered last. */
  #source: string | null = null
  /** Addresses by name, for when a name server is away. */
  readonly #addresses = new Map<string, string>()

  constructor(urls: readonly string[], token: string | undefined) {
    this.#seedUrls = urls
    this.#token = token
  }

  /** The nodes at this moment. Throws 'nodes-unreachable' when none answers, and 'admin-refused' when none may tell. */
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
    // Programs without HTTP are nodes too, and beside others no trouble.
    if (withUrls.length === 0)
      problems.push('No node reports its address, so every request gets 503. Inside Fastify, the server must listen on a TCP port.')
    const problem = problems.length === 0 ? null : new HeadraceError('nodes-unusable', problems.sort().join(' '))
    return { nodes, problem, headerBytesMax: typeof headerBytesMax === 'number' ? headerBytesMax : undefined }
  }

  /** The node, or why a balancer cannot use it. `routes` is the path of the plugin in the node that was asked; null for a server of our own. */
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
    // The loopback address of another machine would lead to this one.
    if (check === null || (isLoopback(check.host) && !isLocalAddress(endpoint.host)))
      return `its health check is not reachable from this machine. Give ${ownServer === true ? 'it --operations-host and --admin-token' : 'its plugin operations: { port, host, token }'}`
    if (isLoopback(endpoint.host) && !isLocalAddress(check.host))
      return "it is reachable only from its own machine. Make its server listen with host: '0.0.0.0'"
    return { name, url, state, ...endpoint, check }
  }

  /** Balancers get addresses: they would look a name up once, and refuse an unknown one. */
  async #resolveEndpoint(url: string): Promise<Endpoint | null> {
    const { hostname, port } = new URL(url)
    // Only a node that is alone says so: it is the one that was asked.
    const effectiveHostname = hostname === '0.0.0.0' ? new URL(this.#source ?? url).hostname : hostname
    const bareHostname = effectiveHostname.replace(/^\[|\]$/g, '')
    const addresses = await lookup(bareHostname, { all: true }).catch(() => [])
    // In order, since a name server may turn them each time.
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
      // Those that answer later are not heard: the list is read with the address of its source.
      const [source, document] = await Promise.any(usable).catch(() => Promise.any(requests))
      this.#source = source
      return document
    } catch (error) {
      const { errors } = error as AggregateError
      // One that answers and refuses says more than one that is away.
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

/** Whether this machine has the address. */
function isLocalAddress(host: string): boolean {
  return isLoopback(host) || Object.values(networkInterfaces()).some((own) => own?.some(({ address }) => address === host))
}
