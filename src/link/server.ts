/**
 * The owner's end of the link: hands what edges send to the owner, and its
 * answers back to the edge that asked.
 *
 * An edge that sends garbage, or reads none of its answers (`reply-writer.ts`), loses its
 * connection, and nothing else: it connects again, and asks again.
 *
 * Answers go out once a turn of the event loop, and before a batch is applied
 * (`flush`), since handlers may hold the thread for long.
 */
import { createServer, type ListenOptions, type Server, type Socket } from 'node:net'
import { Connection, type ConnectionDependencies } from './connection.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { inheritPermissions } from '../std/os/private-files.ts'
import { withTimeout } from '../std/async/timeout.ts'
import type { Link } from './contract.ts'

/** How long an edge has to read its last answers, in milliseconds: one that stands still never does. */
const endMsMax = 2_000

export interface LinkServerOptions extends Pick<ConnectionDependencies, 'watch' | 'past' | 'toNodes'> {
  /** The path of a socket or the name of a pipe, or a host and a port. */
  readonly at: Pick<ListenOptions, 'path' | 'host' | 'port'>
  /** Makes the server that accepts connections. Default: one that takes everybody who can reach it. */
  readonly make?: (accept: (socket: Socket) => void) => Server
}

export class LinkServer {
  readonly #dependencies: ConnectionDependencies
  readonly #server: Server
  readonly #connections = new Set<Connection>()
  readonly #lifetime = new Lifetime()

  /** Resolves when edges can connect. */
  static async open(link: Link, options: LinkServerOptions): Promise<LinkServer> {
    const server = new LinkServer({ ...options, link, description: JSON.stringify(await link.describe()) })
    // The listener stays: a connection that cannot be accepted is an error, too, and its edge tries again.
    await new Promise<void>((resolve, reject) => server.#server.on('error', reject).listen(options.at, resolve))
    if (options.at.path !== undefined) inheritPermissions(options.at.path)
    return server
  }

  private constructor(dependencies: ConnectionDependencies & Pick<LinkServerOptions, 'make'>) {
    this.#dependencies = dependencies
    this.#server = (dependencies.make ?? createServer)((socket) => {
      const connection: Connection = new Connection(
        socket,
        dependencies,
        () => this.#collectMetrics(connection),
        () => this.#dropEarlier(connection),
      )
      this.#connections.add(connection)
      socket.on('close', () => this.#connections.delete(connection))
    })
  }

  /** The port, where it listens on one. */
  get port(): number {
    const address = this.#server.address()
    return typeof address === 'object' && address !== null ? address.port : 0
  }

  /** Sends what was answered. It has left the process when this returns, unless an edge does not read. */
  flush(): void {
    for (const connection of this.#connections) connection.flush()
  }

  /** Takes nothing more from those who are connected. */
  pause(): void {
    for (const connection of this.#connections) connection.pause()
  }

  /** Lets everybody look for another owner, and ask that one again. */
  drop(): void {
    for (const connection of this.#connections) connection.drop()
  }

  /** Sends what was answered, and ends the connections. */
  close(): Promise<void> {
    return this.#lifetime.close(() => {
      const closed = new Promise<void>((resolve) => this.#server.close(() => resolve()))
      for (const connection of this.#connections) connection.end()
      return withTimeout(closed, endMsMax, () => this.drop())
    })
  }

  /** A node that connects again has given its last connection up: what that still brings, nobody counts on any more. */
  #dropEarlier(newest: Connection): void {
    if (this.#dependencies.toNodes !== true) return
    for (const connection of this.#connections) {
      if (connection === newest) return
      if (connection.client === newest.client) connection.drop()
    }
  }

  /** What the owner and all other edges count. */
  async #collectMetrics(requester: Connection): Promise<string> {
    const others = [...this.#connections].filter((connection) => connection !== requester)
    return joinMetrics(
      await Promise.all([this.#dependencies.link.operations.metrics(), ...others.map((connection) => connection.requestMetrics())]),
    )
  }
}

/** The metrics of several processes, each a JSON list, as one list. */
export function joinMetrics(lists: readonly string[]): string {
  const items = lists.map((list) => list.slice(1, -1)).filter((text) => text !== '')
  return `[${items.join()}]`
}
