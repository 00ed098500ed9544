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
import { addressOf } from '../std/net/address.ts'
import type { Algorithm, Balancer, Endpoint, Shape, Target } from './contract.ts'
import { type ListedNode, type Listing, Nodes } from './node-discovery.ts'

/** Between two looks at the list of the nodes, in milliseconds. */
const lookMs = 500
/** Header fields that are let through, in bytes: what a node takes by default, and what it can be told to take. */
const headerBytes = { least: 16 * 1024, most: 1024 * 1024 }

export interface BalanceOptions {
  readonly program: 'haproxy' | 'nginx'
  /** Urls of one or more nodes; they tell the others. */
  readonly nodes: readonly string[]
  /** As the nodes were started with. */
  readonly adminToken?: string | undefined
  /** Where a program that is started takes requests. Default: a free port of this machine alone. */
  readonly place?: Endpoint | undefined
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
  readonly onTrouble?: (trouble: Error | null) => void
}

export interface Balance {
  /** Where requests go to; null when the program was running, and only its owner knows. */
  readonly url: string | null
  /** Resolves when the program that was started ends by itself. */
  readonly failure: Promise<Error>
  /** Follows no more. A program that was started here finishes what it has, and ends. Repeated calls share one closing. */
  close(): Promise<void>
}

/** Resolves when the balancer has its nodes. Throws 'nodes-unreachable', 'admin-refused' and the errors that begin with 'balancer-'. */
export async function startBalancer(options: BalanceOptions): Promise<Balance> {
  const { running, place: given } = options
  const nodes = new Nodes(options.nodes, options.adminToken)
  const listing = await nodes.list()
  const first = listing.nodes
  const place = running === undefined ? (given ?? { host: '127.0.0.1', port: await freePort() }) : null
  const balancer = await open(options, shapeOf(options, listing), place, targetsOf(first, options.weights))
  const life = new Lifetime()
  const close = (): Promise<void> => life.close(() => life.settled().then(() => balancer.close()))
  try {
    options.onNodes?.(first)
  } catch (error) {
    await close()
    throw error
  }
  life.every(lookMs, 'busy', rounds(balancer, nodes, first, options, life))
  return { url: place === null ? null : `http://${addressOf(place)}`, failure: balancer.failure, close }
}

/**
 * A configuration for somebody who starts the program by other means: with the
 * nodes of this moment, or ready to be followed, when `running` says by what.
 */
export async function configurationOf(options: BalanceOptions, place: Endpoint): Promise<string> {
  const { program, running, nodes, adminToken, weights } = options
  const listing = nodes.length === 0 ? null : await new Nodes(nodes, adminToken).list()
  const shape = shapeOf(options, listing)
  if (listing?.trouble) options.onTrouble?.(listing.trouble)
  const targets = targetsOf(listing?.nodes ?? [], weights)
  if (program === 'haproxy') {
    const { configuration } = await import('./haproxy/configuration.ts')
    return configuration(
      shape,
      place,
      running !== undefined && 'socket' in running ? running.socket : '/run/headrace-haproxy.sock',
      targets,
    )
  }
  const { server, upstream } = await import('./nginx/configuration.ts')
  const include = running !== undefined && 'include' in running ? running.include : null
  return `${include === null ? upstream(shape, targets) : `include ${include};\n`}\n${server(shape, place, include)}`
}

function shapeOf({ name = 'headrace', algorithm = 'least-connections' }: BalanceOptions, listing: Listing | null): Shape {
  const { least, most } = headerBytes
  return { name, algorithm, headerBytesMax: Math.min(Math.max(listing?.headerBytesMax ?? least, least), most) }
}

async function open(options: BalanceOptions, shape: Shape, place: Endpoint | null, targets: readonly Target[]): Promise<Balancer> {
  const { program, running } = options
  if (program === 'haproxy') {
    const { adoptHaproxy, startHaproxy } = await import('./haproxy/engine.ts')
    if (place !== null) return startHaproxy(shape, place, targets)
    if (running !== undefined && 'socket' in running) return taken(adoptHaproxy(running.socket, shape.name), targets)
  } else {
    const { adoptNginx, startNginx } = await import('./nginx/engine.ts')
    if (place !== null) return startNginx(shape, place, targets)
    if (running !== undefined && 'include' in running) return taken(adoptNginx(running.include, shape, running.config), targets)
  }
  throw new HeadraceError(
    'option-invalid',
    'A running HAProxy is updated through its socket, and a running nginx through a file that it includes.',
  )
}

/** A program that runs must take the nodes at once, or its owner is to hear why not. */
async function taken(balancer: Balancer, targets: readonly Target[]): Promise<Balancer> {
  try {
    await balancer.follow(targets)
    return balancer
  } catch (error) {
    await balancer.close()
    throw error
  }
}

/** Gives what makes one round: it asks for the nodes, and tells the balancer. */
function rounds(
  balancer: Balancer,
  nodes: Nodes,
  first: readonly ListedNode[],
  { weights, onNodes, onTrouble }: BalanceOptions,
  life: Lifetime,
): () => Promise<void> {
  let known = first
  let taken = first
  let trouble: string | null = null
  return async () => {
    let error: Error | null = null
    try {
      const listing = await nodes.list()
      known = listing.nodes
      error = listing.trouble
    } catch (cause) {
      error = cause as Error
    }
    if (life.isOver) return
    try {
      // Also when no node answers: the balancer may have been started anew by others, or a node have died.
      await balancer.follow(targetsOf(known, weights))
      if (textOf(taken) !== textOf(known)) onNodes?.(known)
      taken = known
    } catch (cause) {
      error = cause as Error
    }
    if ((error?.message ?? null) === trouble) return
    trouble = error?.message ?? null
    onTrouble?.(error)
  }
}

const textOf = (nodes: readonly ListedNode[]): string => nodes.map(({ name, url, state }) => `${name} ${url} ${state}`).join('\n')

/** A node that was started anew on its old address is listed twice for a while, and counts as the better of the two. */
function targetsOf(nodes: readonly ListedNode[], weights: BalanceOptions['weights'] = {}): Target[] {
  // When all seem gone, nobody could tell: they lost their database, and wait for it with their callers.
  const open: ReadonlySet<ListedNode['state']> = new Set([nodes.some(({ state }) => state === 'ready') ? 'ready' : 'gone'])
  const targets = new Map<string, Target>()
  for (const node of nodes) {
    const { host, port, url, state } = node
    const address = addressOf(node)
    const { check } = nodes.findLast((each) => each.state !== 'gone' && addressOf(each) === address) ?? node
    const weight = weights[address] ?? weights[new URL(url).host] ?? 1
    targets.set(address, { host, port, check, weight, open: open.has(state) || targets.get(address)?.open === true })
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
