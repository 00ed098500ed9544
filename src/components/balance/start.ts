/**
 * Puts a balancer in front of the nodes of an app, and keeps the balancer's node list up to date:
 *
 *   const balance = await startBalancer({ program: 'haproxy', nodes: ['http://10.0.0.5:8080'] })
 *   balance.url // accepts requests for all nodes
 *   await balance.close()
 *
 * If no node responds, or if the balancer refuses an update, the balancer keeps its current nodes. The next poll
 * retries the update.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { formatAddress } from '../../std/net/address.ts'
import { freePort } from '../../std/net/free-port.ts'
import type { Algorithm, Balancer, Endpoint, BalancerSettings, Target } from './contract.ts'
import { type ListedNode, type Listing, NodeDiscovery } from './node-discovery.ts'

const pollMs = 500
/** The minimum is a node's default limit, and the maximum is the highest limit that a node allows. */
const headerBytesRange = { min: 16 * 1024, max: 1024 * 1024 }

export interface BalanceOptions {
  readonly program: 'haproxy' | 'nginx'
  /** The URLs of one or more nodes. The remaining nodes are discovered through these nodes. */
  readonly nodes: readonly string[]
  /** The admin token that the nodes were started with. */
  readonly adminToken?: string | undefined
  /** The address on which a newly started balancer accepts requests. Default: a free port on 127.0.0.1. */
  readonly endpoint?: Endpoint | undefined
  /**
   * The runtime socket of a running HAProxy, or the file that a running nginx includes. If this option is set, no new
   * balancer is started.
   */
  readonly running?: { readonly socket: string } | { readonly include: string; readonly config?: string | undefined } | undefined
  /** The name of the HAProxy backend or of the nginx upstream. Default: headrace. */
  readonly name?: string | undefined
  /** The balancing algorithm. Default: least-connections. */
  readonly algorithm?: Algorithm | undefined
  /** The relative weights of nodes, by host:port. A node that is not listed has the weight 1. */
  readonly weights?: Readonly<Record<string, number>> | undefined
  /** Called with the nodes at startup, and again whenever a change of the nodes has been applied to the balancer. */
  readonly onNodes?: (nodes: readonly ListedNode[]) => void
  /** Called with the error when a problem begins, and with null when the problem is resolved. */
  readonly onProblem?: (problem: Error | null) => void
}

export interface RunningBalancer {
  /** The URL at which the balancer accepts requests. Null if the balancer was already running, because its address is then unknown. */
  readonly url: string | null
  /** Resolves if a balancer that this process started exits unexpectedly. */
  readonly failure: Promise<Error>
  /**
   * Stops updating the balancer. If this process started the balancer, the balancer finishes its requests in flight and
   * exits. Repeated calls wait for the same shutdown.
   */
  close(): Promise<void>
}

/**
 * Resolves when the balancer has been configured with the nodes. Throws 'nodes-unreachable', 'admin-refused', or an
 * error whose code begins with 'balancer-'.
 */
export async function startBalancer(options: BalanceOptions): Promise<RunningBalancer> {
  const { running, endpoint: configured } = options
  const nodes = new NodeDiscovery(options.nodes, options.adminToken)
  const listing = await nodes.list()
  const initialNodes = listing.nodes
  const endpoint = running === undefined ? (configured ?? { host: '127.0.0.1', port: await freePort() }) : null
  const balancer = await openBalancer(options, settingsOf(options, listing), endpoint, targetsOf(initialNodes, options.weights))
  const lifetime = new Lifetime()
  const close = (): Promise<void> => lifetime.close(() => lifetime.settled().then(() => balancer.close()))
  try {
    options.onNodes?.(initialNodes)
  } catch (error) {
    await close()
    throw error
  }
  lifetime.every(pollMs, 'busy', createPoll(balancer, nodes, initialNodes, options, lifetime))
  return { url: endpoint === null ? null : `http://${formatAddress(endpoint)}`, failure: balancer.failure, close }
}

/**
 * Returns a configuration with the current nodes, for users who start the balancer themselves. With the option
 * `running`, the balancer is configured to receive changes through that socket or file.
 */
export async function configurationOf(options: BalanceOptions, endpoint: Endpoint): Promise<string> {
  const { program, running, nodes, adminToken, weights } = options
  const listing = nodes.length === 0 ? null : await new NodeDiscovery(nodes, adminToken).list()
  const settings = settingsOf(options, listing)
  if (listing?.problem) options.onProblem?.(listing.problem)
  const targets = targetsOf(listing?.nodes ?? [], weights)
  if (program === 'haproxy') {
    const { configuration } = await import('./haproxy/configuration.ts')
    return configuration(
      settings,
      endpoint,
      running !== undefined && 'socket' in running ? running.socket : '/run/headrace-haproxy.sock',
      targets,
    )
  }
  const { server, upstream } = await import('./nginx/configuration.ts')
  const include = running !== undefined && 'include' in running ? running.include : null
  return `${include === null ? upstream(settings, targets) : `include ${include};\n`}\n${server(settings, endpoint, include)}`
}

function settingsOf({ name = 'headrace', algorithm = 'least-connections' }: BalanceOptions, listing: Listing | null): BalancerSettings {
  const { min, max } = headerBytesRange
  return { name, algorithm, headerBytesMax: Math.min(Math.max(listing?.headerBytesMax ?? min, min), max) }
}

async function openBalancer(
  options: BalanceOptions,
  settings: BalancerSettings,
  endpoint: Endpoint | null,
  targets: readonly Target[],
): Promise<Balancer> {
  const { program, running } = options
  if (program === 'haproxy') {
    const { adoptHaproxy, startHaproxy } = await import('./haproxy/engine.ts')
    if (endpoint !== null) return startHaproxy(settings, endpoint, targets)
    if (running !== undefined && 'socket' in running) return initializeAdopted(adoptHaproxy(running.socket, settings.name), targets)
  } else {
    const { adoptNginx, startNginx } = await import('./nginx/engine.ts')
    if (endpoint !== null) return startNginx(settings, endpoint, targets)
    if (running !== undefined && 'include' in running)
      return initializeAdopted(adoptNginx(running.include, settings, running.config), targets)
  }
  throw new HeadraceError(
    'option-invalid',
    'A running HAProxy is updated through its socket, and a running nginx through a file that it includes.',
  )
}

/** If the running balancer does not accept the nodes immediately, the error is thrown so that the operator sees the reason. */
async function initializeAdopted(balancer: Balancer, targets: readonly Target[]): Promise<Balancer> {
  try {
    await balancer.setTargets(targets)
    return balancer
  } catch (error) {
    await balancer.close()
    throw error
  }
}

function createPoll(
  balancer: Balancer,
  nodes: NodeDiscovery,
  initialNodes: readonly ListedNode[],
  { weights, onNodes, onProblem }: BalanceOptions,
  lifetime: Lifetime,
): () => Promise<void> {
  let known = initialNodes
  let applied = initialNodes
  let lastProblem: string | null = null
  return async () => {
    let error: Error | null = null
    try {
      const listing = await nodes.list()
      known = listing.nodes
      error = listing.problem
    } catch (cause) {
      error = cause as Error
    }
    if (lifetime.isClosed) return
    try {
      // Update the balancer even if no node responded. The balancer may have been restarted externally, or a node may have crashed.
      await balancer.setTargets(targetsOf(known, weights))
      if (describeNodes(applied) !== describeNodes(known)) onNodes?.(known)
      applied = known
    } catch (cause) {
      error = cause as Error
    }
    if ((error?.message ?? null) === lastProblem) return
    lastProblem = error?.message ?? null
    onProblem?.(error)
  }
}

const describeNodes = (nodes: readonly ListedNode[]): string => nodes.map(({ name, url, state }) => `${name} ${url} ${state}`).join('\n')

/** A node that restarted on the same address is listed twice for a while. Its target accepts requests if either entry does. */
function targetsOf(nodes: readonly ListedNode[], weights: BalanceOptions['weights'] = {}): Target[] {
  // If no node is ready, send requests to the nodes that are listed as 'gone', because they may still be running. Nodes that have
  // lost their database all seem gone, but they keep requests waiting until the database is back.
  const acceptingStates: ReadonlySet<ListedNode['state']> = new Set([nodes.some(({ state }) => state === 'ready') ? 'ready' : 'gone'])
  const targets = new Map<string, Target>()
  for (const node of nodes) {
    const { host, port, url, state } = node
    const address = formatAddress(node)
    const { check } = nodes.findLast((each) => each.state !== 'gone' && formatAddress(each) === address) ?? node
    const weight = weights[address] ?? weights[new URL(url).host] ?? 1
    targets.set(address, {
      host,
      port,
      check,
      weight,
      acceptsRequests: acceptingStates.has(state) || targets.get(address)?.acceptsRequests === true,
    })
  }
  return [...targets.values()]
}
