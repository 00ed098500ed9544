/**
 * Puts a balancer in front of the nodes of an app, and keeps it on them:
 *
 *   const balance = await startBalancer({ program: 'haproxy', nodes: ['http://10.0.0.5:8080'] })
 *   balance.url // takes requests for all nodes
 *   await balance.close()
 *
 * When no node answers, or the balancer refuses what it is told, everything
 * stays as it was, and the next round tries again.
 */
import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { formatAddress } from '../std/net/address.ts'
import type { Algorithm, Balancer, Endpoint, BalancerSettings, Target } from './contract.ts'
import { type ListedNode, type Listing, NodeDiscovery } from './node-discovery.ts'

/** Between two looks at the list of the nodes, in milliseconds. */
const pollMs = 500
/** Header fields that are let through, in bytes: what a node takes by default, and what it can be told to take. */
const headerBytesRange = { min: 16 * 1024, max: 1024 * 1024 }

export interface BalanceOptions {
  readonly program: 'haproxy' | 'nginx'
  /** Urls of one or more nodes; they tell the others. */
  readonly nodes: readonly string[]
  /** As the nodes were started with. */
  readonly adminToken?: string | undefined
  /** Where a program that is started takes requests. Default: a free port of this machine alone. */
  readonly endpoint?: Endpoint | undefined
  /** The runtime socket of a HAProxy that runs, or the file that a running nginx includes: then none is started. */
  readonly running?: { readonly socket: string } | { readonly include: string; readonly config?: string | undefined } | undefined
  /** The backend of HAProxy, or the upstream of nginx. Default: headrace. */
  readonly name?: string | undefined
  /** Default: least-connections. */
  readonly algorithm?: Algorithm | undefined
  /** The share of nodes that do not have 1, by host:port. */
  readonly weights?: Readonly<Record<string, number>> | undefined
  /** Hears the nodes when they have changed, and the balancer has taken the change. */
  readonly onNodes?: (nodes: readonly ListedNode[]) => void
  /** Hears what is wrong when it begins, and null when all is well again. */
  readonly onProblem?: (problem: Error | null) => void
}

export interface RunningBalancer {
  /** Where requests go to; null when the program was running, and only its owner knows. */
  readonly url: string | null
  /** Resolves when the program that was started ends by itself. */
  readonly failure: Promise<Error>
  /** Follows no more. A program that was started here finishes what it has, and ends. Repeated calls share one closing. */
  close(): Promise<void>
}

/** Resolves when the balancer has its nodes. Throws 'nodes-unreachable', 'admin-refused' and the errors that begin with 'balancer-'. */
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
 * A configuration for somebody who starts the program by other means: with the
 * nodes of this moment, or ready to be followed, when `running` says by what.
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

/** A program that runs must take the nodes at once, or its owner is to hear why not. */
async function initializeAdopted(balancer: Balancer, targets: readonly Target[]): Promise<Balancer> {
  try {
    await balancer.setTargets(targets)
    return balancer
  } catch (error) {
    await balancer.close()
    throw error
  }
}

/** Gives what makes one round: it asks for the nodes, and tells the balancer. */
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
      // Also when no node answers: the balancer may have been started anew by others, or a node have died.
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

/** A node that was started anew on its old address is listed twice for a while, and counts as the better of the two. */
function targetsOf(nodes: readonly ListedNode[], weights: BalanceOptions['weights'] = {}): Target[] {
  // When all seem gone, nobody could tell: they lost their database, and wait for it with their callers.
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

async function freePort(): Promise<number> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  server.close()
  await once(server, 'close')
  return port
}
