/**
 * The owner's end of the link. It passes calls from the edges to the owner, and sends each reply to the edge that made
 * the call.
 *
 * If an edge sends invalid data or stops reading its replies (see `reply-writer.ts`), the server only closes that
 * connection. The edge then reconnects and resends its calls.
 *
 * Replies are sent once per event loop turn. They are also sent before a batch is applied (`flush`), because handlers
 * may block the thread for a long time.
 */
import { createServer, type ListenOptions, type Server, type Socket } from 'node:net'
import { Connection, type ConnectionDependencies } from './connection.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { inheritPermissions } from '../std/os/private-files.ts'
import { withTimeout } from '../std/async/timeout.ts'
import type { Link } from './contract.ts'

/** How long an edge may take to read its final replies when the server closes. A paused edge would never read them. */
const endMsMax = 2_000

export interface LinkServerOptions extends Pick<ConnectionDependencies, 'watch' | 'past' | 'toNodes'> {
  readonly at: Pick<ListenOptions, 'path' | 'host' | 'port'>
  /** Default: a plain server that accepts any client that can reach it. */
  readonly createServer?: (accept: (socket: Socket) => void) => Server
}

export class LinkServer {
  readonly #dependencies: ConnectionDependencies
  /** The first server is the one that `open` has started. */
  readonly #servers: Server[] = []
  readonly #connections = new Set<Connection>()
  readonly #lifetime = new Lifetime()

  /** Resolves when edges can connect. */
  static async open(link: Link, options: LinkServerOptions): Promise<LinkServer> {
    const server = new LinkServer({ ...options, link, description: JSON.stringify(await link.describe()) })
    await server.acceptAt(options)
    return server
  }

  private constructor(dependencies: ConnectionDependencies) {
    this.#dependencies = dependencies
  }

  /** Accepts connections at a further address. Resolves with the TCP port, or with 0 for a path. */
  async acceptAt({ at, createServer: create = createServer }: Pick<LinkServerOptions, 'at' | 'createServer'>): Promise<number> {
    const server = create((socket) => {
      const connection: Connection = new Connection(
        socket,
        this.#dependencies,
        () => this.#collectMetrics(connection),
        () => this.#dropEarlier(connection),
      )
      this.#connections.add(connection)
      socket.on('close', () => this.#connections.delete(connection))
    })
    // Keep the 'error' listener after startup. A failed accept also emits 'error', which is harmless, since the edge retries.
    await new Promise<void>((resolve, reject) => server.on('error', reject).listen(at, resolve))
    if (this.#lifetime.isClosed) server.close()
    else this.#servers.push(server)
    if (at.path !== undefined) inheritPermissions(at.path)
    return portOf(server)
  }

  /** 0 if the server does not listen on a TCP port. */
  get port(): number {
    return portOf(this.#servers[0])
  }

  /** Sends all pending replies. They have left the process when this method returns, unless an edge is not reading. */
  flush(): void {
    for (const connection of this.#connections) connection.flush()
  }

  /** Stops accepting new calls on the existing connections. */
  pause(): void {
    for (const connection of this.#connections) connection.pause()
  }

  /** Destroys all connections, so that the clients find the next owner and resend their calls to it. */
  drop(): void {
    for (const connection of this.#connections) connection.drop()
  }

  /** Sends all pending replies, and then closes the connections and the server. */
  close(): Promise<void> {
    return this.#lifetime.close(() => {
      const closed = Promise.all(this.#servers.map((server) => new Promise((resolve) => server.close(resolve))))
      for (const connection of this.#connections) connection.end()
      return withTimeout(closed, endMsMax, () => this.drop())
    })
  }

  /** A node that has reconnected has abandoned its earlier connections, so calls that still arrive on them are obsolete. */
  #dropEarlier(newest: Connection): void {
    if (this.#dependencies.toNodes !== true) return
    for (const connection of this.#connections) {
      if (connection === newest) return
      if (connection.client === newest.client) connection.drop()
    }
  }

  async #collectMetrics(requester: Connection): Promise<string> {
    const others = [...this.#connections].filter((connection) => connection !== requester)
    return joinMetrics(
      await Promise.all([this.#dependencies.link.operations.metrics(), ...others.map((connection) => connection.requestMetrics())]),
    )
  }
}

export function joinMetrics(lists: readonly string[]): string {
  const items = lists.map((list) => list.slice(1, -1)).filter((text) => text !== '')
  return `[${items.join()}]`
}

function portOf(server: Server | undefined): number {
  const address = server?.address()
  return typeof address === 'object' && address !== null ? address.port : 0
}
