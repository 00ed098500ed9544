/**
 * A TCP proxy for tests that breaks the network in the ways it breaks: holding
 * everything back (a black hole), holding one direction back, cutting
 * connections, refusing new ones. What is held back is sent on when it heals.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net'

type Way = 'up' | 'down'

export class TcpProxy {
  readonly #server: Server
  readonly #pairs = new Set<{ readonly client: Socket; readonly target: Socket }>()
  readonly #forgotten = new WeakSet<object>()
  readonly #held = new Set<Way>()
  #beforePiece: (() => unknown) | null = null
  #targetPort: number
  #refusing = false

  private constructor(server: Server, targetPort: number) {
    this.#server = server
    this.#targetPort = targetPort
  }

  /** Listens on a free port of 127.0.0.1 and passes everything on to another port of it. */
  static async to(targetPort: number): Promise<TcpProxy> {
    const server = createServer()
    const proxy = new TcpProxy(server, targetPort)
    server.on('connection', (client) => proxy.#pass(client))
    server.listen(0, '127.0.0.1')
    await once(server, 'listening')
    return proxy
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port
  }

  get connections(): number {
    return this.#pairs.size
  }

  /** Holds everything back: connections stay open and nothing arrives. `up` is towards the server. */
  hold(...ways: readonly Way[]): void {
    for (const way of ways.length === 0 ? (['up', 'down'] as const) : ways) this.#held.add(way)
    this.#flow()
  }

  /** Cuts all connections and refuses new ones. */
  cut(): void {
    this.#refusing = true
    this.drop()
  }

  /** Cuts the connections there are; new ones are taken. */
  drop(): void {
    for (const { client, target } of this.#pairs) {
      client.resetAndDestroy()
      target.resetAndDestroy()
    }
  }

  /** The connections there are fall silent for good, as when a firewall forgets them; new ones work, and lead to `targetPort`. */
  forget(targetPort = this.#targetPort): void {
    this.#targetPort = targetPort
    for (const pair of this.#pairs) this.#forgotten.add(pair)
    this.#flow()
  }

  /** Leads to another port from now on, as an address does that moves to another server. */
  leadTo(targetPort: number): void {
    this.#targetPort = targetPort
    this.drop()
  }

  /** Calls `step` before each piece is passed on, either way: a fault that it makes holds for that piece. Returns what ends this. */
  beforeEachPiece(step: () => unknown): () => void {
    this.#beforePiece = step
    return () => {
      this.#beforePiece = null
    }
  }

  heal(): void {
    this.#held.clear()
    this.#refusing = false
    this.#flow()
  }

  async close(): Promise<void> {
    this.drop()
    this.#server.close()
    await once(this.#server, 'close')
  }

  #pass(client: Socket): void {
    if (this.#refusing) {
      client.resetAndDestroy()
      return
    }
    const target = connect(this.#targetPort, '127.0.0.1')
    const pair = { client, target }
    this.#pairs.add(pair)
    for (const socket of [client, target]) {
      socket.setNoDelay(true)
      socket.on('error', () => this.#flow())
      socket.on('close', () => this.#flow())
    }
    client.on('data', (piece) => this.#send(piece, client, target, 'up'))
    target.on('data', (piece) => this.#send(piece, target, client, 'down'))
    this.#flow()
  }

  #send(piece: Buffer, from: Socket, to: Socket, way: Way): void {
    this.#beforePiece?.()
    if (from.destroyed || !this.#held.has(way)) to.write(piece)
    else from.unshift(piece)
  }

  #flow(): void {
    for (const pair of this.#pairs) {
      const { client, target } = pair
      if (this.#forgotten.has(pair)) {
        if (client.destroyed && target.destroyed) this.#pairs.delete(pair)
        client.pause()
        target.pause()
        continue
      }
      // An end is held back, too.
      if ((client.destroyed && (target.destroyed || !this.#held.has('up'))) || (target.destroyed && !this.#held.has('down'))) {
        this.#pairs.delete(pair)
        client.destroy()
        target.destroy()
        continue
      }
      if (this.#held.has('up')) client.pause()
      else client.resume()
      if (this.#held.has('down')) target.pause()
      else target.resume()
    }
  }
}
