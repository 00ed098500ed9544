/**
 * A TCP proxy for tests that breaks the network in the ways it breaks: holding
 * everything back (a black hole), holding one direction back, cutting
 * connections, refusing new ones. What is held back is sent on when it heals.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net'

type Direction = 'up' | 'down'

export class TcpProxy {
  readonly #server: Server
  readonly #pairs = new Set<{ readonly client: Socket; readonly target: Socket }>()
  readonly #blackholed = new WeakSet<object>()
  readonly #heldDirections = new Set<Direction>()
  #beforeChunk: (() => unknown) | null = null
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
    server.on('connection', (client) => proxy.#forward(client))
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
  hold(...directions: readonly Direction[]): void {
    for (const direction of directions.length === 0 ? (['up', 'down'] as const) : directions) this.#heldDirections.add(direction)
    this.#updateFlow()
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
    for (const pair of this.#pairs) this.#blackholed.add(pair)
    this.#updateFlow()
  }

  /** Leads to another port from now on, as an address does that moves to another server. */
  leadTo(targetPort: number): void {
    this.#targetPort = targetPort
    this.drop()
  }

  /** Calls `step` before each piece is passed on, either way: a fault that it makes holds for that piece. Returns what ends this. */
  beforeEachPiece(step: () => unknown): () => void {
    this.#beforeChunk = step
    return () => {
      this.#beforeChunk = null
    }
  }

  heal(): void {
    this.#heldDirections.clear()
    this.#refusing = false
    this.#updateFlow()
  }

  async close(): Promise<void> {
    this.drop()
    this.#server.close()
    await once(this.#server, 'close')
  }

  #forward(client: Socket): void {
    if (this.#refusing) {
      client.resetAndDestroy()
      return
    }
    const target = connect(this.#targetPort, '127.0.0.1')
    const pair = { client, target }
    this.#pairs.add(pair)
    for (const socket of [client, target]) {
      socket.setNoDelay(true)
      socket.on('error', () => this.#updateFlow())
      socket.on('close', () => this.#updateFlow())
    }
    client.on('data', (chunk) => this.#send(chunk, client, target, 'up'))
    target.on('data', (chunk) => this.#send(chunk, target, client, 'down'))
    this.#updateFlow()
  }

  #send(chunk: Buffer, from: Socket, to: Socket, direction: Direction): void {
    this.#beforeChunk?.()
    if (from.destroyed || !this.#heldDirections.has(direction)) to.write(chunk)
    else from.unshift(chunk)
  }

  #updateFlow(): void {
    for (const pair of this.#pairs) {
      const { client, target } = pair
      if (this.#blackholed.has(pair)) {
        if (client.destroyed && target.destroyed) this.#pairs.delete(pair)
        client.pause()
        target.pause()
        continue
      }
      // An end is held back, too.
      if (
        (client.destroyed && (target.destroyed || !this.#heldDirections.has('up'))) ||
        (target.destroyed && !this.#heldDirections.has('down'))
      ) {
        this.#pairs.delete(pair)
        client.destroy()
        target.destroy()
        continue
      }
      if (this.#heldDirections.has('up')) client.pause()
      else client.resume()
      if (this.#heldDirections.has('down')) target.pause()
      else target.resume()
    }
  }
}
