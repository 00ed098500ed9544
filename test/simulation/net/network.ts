/**
 * TCP between simulated hosts: bytes arrive in order, late, in pieces; or not for
 * a while, or never. The kernel of a host goes on when a process on it is stopped,
 * and says that a process has ended; a host without power says nothing.
 */
import { type Event, type Process, world } from '../world.ts'

/** How long a kernel sends again what nobody acknowledges, in milliseconds (Linux). */
const retransmitTimeoutMs = 924_000
/** The longest pause between two tries to send it again, in milliseconds. */
const retransmitDelayMsMax = 120_000

/** What goes over a connection. */
export type Packet = Buffer | 'end' | 'reset'

/** One end of a connection, as the network sees it. */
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
  /** By `host:port`, or the path of a socket in a file. */
  readonly listeners = new Map<string, Listener>()
  readonly connections = new Set<Connection>()
  /** How many times slower than usual. */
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

  /** Whether nothing passes between two hosts now. */
  isBlocked(a: string, b: string): boolean {
    if (this.#downHosts.size === 0 && this.#cuts.size === 0) return false
    if (this.#downHosts.has(a) || this.#downHosts.has(b)) return true
    for (const cut of this.#cuts) if ((cut.a.has(a) && cut.b.has(b)) || (cut.a.has(b) && cut.b.has(a))) return true
    return false
  }

  /** Nothing passes between these hosts, and nobody is told; ends the cut when called. */
  cut(a: readonly string[], b: readonly string[]): () => void {
    const cut = { a: new Set(a), b: new Set(b) }
    this.#cuts.add(cut)
    const at = world.now
    return () => {
      if (this.#cuts.delete(cut)) this.#retransmit(world.now - at)
    }
  }

  /** The host and its processes are gone, and nobody is told; it has power again when the result is called. */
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

  /** A firewall forgets a connection: both sides are told, one later than the other. */
  reset(connection: Connection): void {
    for (const { endpoint } of connection.directions)
      world.schedule(world.random.next() * 50, endpoint.process, () => endpoint.fail(resetError()))
  }

  /** From one host to another, in milliseconds. */
  delayMs(from: string, to: string): number {
    const { random } = world
    if (from === to) return 0.02 + random.next() * 0.03
    const tail = random.chance(0.01) ? random.next() * 30 : 0
    return (0.1 + random.next() * 0.4 + tail) * this.latencyFactor
  }

  /** What was held back is sent again, after a pause that grew meanwhile. */
  #retransmit(lastedMs: number): void {
    for (const connection of this.connections) connection.retransmit(lastedMs)
  }
}

export let network: Network

/** What the kernel says when a process ends: not when the host has no power. */
const kernelExitHandlers = new WeakSet<() => void>()
export function onKernelExit(process: Process, handler: () => void): void {
  kernelExitHandlers.add(handler)
  process.exitHandlers.push(handler)
}

/** One direction: what it carries arrives in order. */
class Direction {
  readonly endpoint: Endpoint
  readonly backlog: Packet[] = []
  /** Nothing passes: the kernel tries again. */
  isBlocked = false
  /** The host has lost its power since, and does not know the connection. */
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
    // A host that has started anew does not know the connection, and says so.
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
      // The kernel sends it, also when the process is gone.
      world.schedule(retransmitDelayMs, to.endpoint.process, () => {
        direction.isBlocked = false
        for (const packet of direction.backlog.splice(0)) this.send(direction.endpoint, packet)
      })
    }
  }

  resetByHost(host: string): void {
    for (const direction of this.directions) if (direction.endpoint.process.host === host) direction.isReset = true
  }

  /** One side has closed. */
  onEndpointClosed(): void {
    if (this.directions.every(({ endpoint, isReset }) => endpoint.destroyed || isReset)) network.connections.delete(this)
  }
}
