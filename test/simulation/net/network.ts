/**
 * Simulates TCP between hosts. Bytes arrive in order, but delayed and in pieces. During a fault they may be held back
 * for a while, or never arrive.
 *
 * The kernel of a host keeps working while a process on that host is paused, and it notifies the peers when a process
 * exits. A host without power sends nothing.
 */
import { type Event, type Process, world } from '../world.ts'

/** How long the Linux kernel retransmits unacknowledged data before it gives up, in milliseconds. */
const retransmitTimeoutMs = 924_000
/** The maximum delay between two retransmissions, in milliseconds. */
const retransmitDelayMsMax = 120_000

/** A unit that is sent over a connection: data, an orderly close (FIN), or a reset (RST). */
export type Packet = Buffer | 'end' | 'reset'

/** The interface through which the simulated network uses one end of a connection. */
export interface Endpoint {
  readonly process: Process
  readonly destroyed: boolean
  receive(packet: Packet): void
  fail(error: Error): void
}

export interface Listener {
  readonly process: Process
  accept(endpoint: Endpoint): void
}

export const socketError = (code: string, syscall: string): Error => Object.assign(new Error(`${syscall} ${code}`), { code })
const resetError = (): Error => socketError('ECONNRESET', 'read')

export class Network {
  /** The listening sockets, keyed by `host:port` or by the path of a Unix socket. */
  readonly listeners = new Map<string, Listener>()
  readonly connections = new Set<Connection>()
  /** The factor by which the latency between hosts is currently multiplied. */
  latencyFactor = 1
  readonly #downHosts = new Set<string>()
  readonly #cuts = new Set<{ readonly a: ReadonlySet<string>; readonly b: ReadonlySet<string> }>()
  #ports = 20_000

  constructor() {
    network = this
  }

  freePort(): number {
    return this.#ports++
  }

  hasPower(host: string): boolean {
    return !this.#downHosts.has(host)
  }

  /** Returns true if no packets can currently travel between the two hosts. */
  isBlocked(a: string, b: string): boolean {
    if (this.#downHosts.size === 0 && this.#cuts.size === 0) return false
    if (this.#downHosts.has(a) || this.#downHosts.has(b)) return true
    for (const cut of this.#cuts) if ((cut.a.has(a) && cut.b.has(b)) || (cut.a.has(b) && cut.b.has(a))) return true
    return false
  }

  /** Silently blocks all traffic between the hosts in `a` and the hosts in `b`. Returns a function that ends the partition. */
  cut(a: readonly string[], b: readonly string[]): () => void {
    const cut = { a: new Set(a), b: new Set(b) }
    this.#cuts.add(cut)
    const at = world.now
    return () => {
      if (this.#cuts.delete(cut)) this.#retransmit(world.now - at)
    }
  }

  /** Cuts the power of a host, which kills its processes without notifying their peers. Returns a function that restores the power. */
  powerOff(host: string, processes: readonly Process[]): () => void {
    const at = world.now
    this.#downHosts.add(host)
    for (const connection of this.connections) connection.resetByHost(host)
    for (const process of processes) {
      process.exitHandlers = process.exitHandlers.filter((handler) => !kernelExitHandlers.has(handler))
      process.kill('no power')
    }
    for (const [name, { process }] of this.listeners) if (process.host === host) this.listeners.delete(name)
    return () => {
      this.#downHosts.delete(host)
      this.#retransmit(world.now - at)
    }
  }

  /** Resets a connection, as a firewall does when it drops the connection's state. The two ends get ECONNRESET at different times. */
  reset(connection: Connection): void {
    for (const { endpoint } of connection.directions)
      world.schedule(world.random.next() * 50, endpoint.process, () => endpoint.fail(resetError()))
  }

  /** Returns a random one-way latency between two hosts, in milliseconds. */
  delayMs(from: string, to: string): number {
    const { random } = world
    if (from === to) return 0.02 + random.next() * 0.03
    const tail = random.chance(0.01) ? random.next() * 30 : 0
    return (0.1 + random.next() * 0.4 + tail) * this.latencyFactor
  }

  /** Retransmits the packets that an outage held back. The retransmission delay grows with the duration of the outage. */
  #retransmit(lastedMs: number): void {
    for (const connection of this.connections) connection.retransmit(lastedMs)
  }
}

export let network: Network

/** The exit handlers that represent the kernel's cleanup after a process exits. They do not run when the host loses power. */
const kernelExitHandlers = new WeakSet<() => void>()
export function onKernelExit(process: Process, handler: () => void): void {
  kernelExitHandlers.add(handler)
  process.exitHandlers.push(handler)
}

/** One direction of a connection. Its packets arrive in the order in which they were sent. */
class Direction {
  readonly endpoint: Endpoint
  readonly backlog: Packet[] = []
  /** True while packets cannot be delivered and are waiting for retransmission. */
  isBlocked = false
  /** True if the endpoint's host has lost power since the connection was opened, and therefore no longer knows the connection. */
  isReset = false
  timeout: Event | null = null
  arrivesAt = 0

  constructor(endpoint: Endpoint) {
    this.endpoint = endpoint
  }
}

export class Connection {
  readonly directions: readonly [Direction, Direction]

  constructor(a: Endpoint, b: Endpoint) {
    this.directions = [new Direction(a), new Direction(b)]
    network.connections.add(this)
  }

  get clientHost(): string {
    return this.directions[0].endpoint.process.host
  }

  send(from: Endpoint, packet: Packet): void {
    const [a, b] = this.directions
    const [direction, to] = a.endpoint === from ? [a, b] : [b, a]
    if (direction.isBlocked) {
      direction.backlog.push(packet)
      return
    }
    const { process } = from
    const host = to.endpoint.process.host
    if (network.isBlocked(process.host, host)) {
      direction.backlog.push(packet)
      direction.isBlocked = true
      direction.timeout = world.schedule(retransmitTimeoutMs, process, () => from.fail(socketError('ETIMEDOUT', 'read')))
      return
    }
    // A host that has rebooted does not know the connection, and responds with a reset.
    if (to.isReset) {
      world.schedule(1, process, () => from.fail(resetError()))
      return
    }
    direction.arrivesAt = Math.max(direction.arrivesAt + 0.0001, world.now + network.delayMs(process.host, host))
    const { endpoint } = to
    world.schedule(direction.arrivesAt - world.now, endpoint.process, () => endpoint.receive(packet))
  }

  retransmit(lastedMs: number): void {
    const [a, b] = this.directions
    for (const [direction, to] of [
      [a, b],
      [b, a],
    ] as const) {
      if (!direction.isBlocked || direction.isReset || network.isBlocked(direction.endpoint.process.host, to.endpoint.process.host))
        continue
      if (direction.timeout !== null) direction.timeout.isActive = false
      const retransmitDelayMs = Math.min(retransmitDelayMsMax, 1 + lastedMs * world.random.next())
      // The kernel retransmits the data even if the sending process has exited.
      world.schedule(retransmitDelayMs, to.endpoint.process, () => {
        direction.isBlocked = false
        for (const packet of direction.backlog.splice(0)) this.send(direction.endpoint, packet)
      })
    }
  }

  resetByHost(host: string): void {
    for (const direction of this.directions) if (direction.endpoint.process.host === host) direction.isReset = true
  }

  /** Called when one end closes. Removes the connection from the network once both ends are closed or reset. */
  onEndpointClosed(): void {
    if (this.directions.every(({ endpoint, isReset }) => endpoint.destroyed || isReset)) network.connections.delete(this)
  }
}
