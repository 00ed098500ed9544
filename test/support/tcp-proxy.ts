/**
 * A TCP proxy that simulates network faults in tests. It can hold back traffic in both directions (a black hole) or in
 * one direction, reset connections, and refuse new connections. Data that was held back is delivered after `heal()`.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net'

type Direction = 'up' | 'down'

interface Pair {
  readonly client: Socket
  readonly target: Socket
}

export class TcpProxy {
  readonly #server: Server
  readonly #pairs = new Set<Pair>()
  readonly #blackholed = new WeakSet<object>()
  readonly #heldDirections = new Set<Direction>()
  readonly #heldPairs = new Set<Pair>()
  #beforeChunk: Parameters<TcpProxy['beforeEachPiece']>[0] | null = null
  #targetPort: number
  #refusing = false

  private constructor(server: Server, targetPort: number) {
    this.#server = server
    this.#targetPort = targetPort
  }

  /** Starts a proxy that listens on a free port of 127.0.0.1, and forwards all traffic to `targetPort` on the same address. */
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

  /**
   * Holds back traffic in the given directions, or in both by default. Connections stay open, but no data is delivered.
   * `up` is the direction from the client to the server.
   */
  hold(...directions: readonly Direction[]): void {
    for (const direction of directions.length === 0 ? (['up', 'down'] as const) : directions) this.#heldDirections.add(direction)
    this.#updateFlow()
  }

  /** Resets all open connections, and refuses new connections. */
  cut(): void {
    this.#refusing = true
    this.drop()
  }

  /** Resets all open connections, but still accepts new connections. */
  drop(): void {
    for (const { client, target } of this.#pairs) {
      client.resetAndDestroy()
      target.resetAndDestroy()
    }
  }

  /**
   * Makes all open connections permanently silent, as when a firewall drops its state for them. New connections work,
   * and are forwarded to `targetPort`.
   */
  forget(targetPort = this.#targetPort): void {
    this.#targetPort = targetPort
    for (const pair of this.#pairs) this.#blackholed.add(pair)
    this.#updateFlow()
  }

  /** Resets the open connections and forwards new connections to `targetPort`. This simulates an address that moves to another server. */
  leadTo(targetPort: number): void {
    this.#targetPort = targetPort
    this.drop()
  }

  /**
   * Calls `step` before each chunk of data is forwarded, in either direction. A fault that `step` injects already
   * applies to that chunk. Returns a function that removes the hook.
   */
  beforeEachPiece(
    step: (piece: {
      readonly data: Buffer
      readonly direction: 'up' | 'down'
      /** The same object for all chunks of one connection. */
      readonly connection: object
      /** Holds back this chunk and all further traffic of its connection until `heal()`. Other connections continue. */
      hold(): void
    }) => unknown,
  ): () => void {
    this.#beforeChunk = step
    return () => {
      this.#beforeChunk = null
    }
  }

  heal(): void {
    this.#heldDirections.clear()
    this.#heldPairs.clear()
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
    client.on('data', (chunk: Buffer) => this.#send(chunk, pair, 'up'))
    target.on('data', (chunk: Buffer) => this.#send(chunk, pair, 'down'))
    this.#updateFlow()
  }

  #send(data: Buffer, pair: Pair, direction: Direction): void {
    const [from, to] = direction === 'up' ? [pair.client, pair.target] : [pair.target, pair.client]
    const hold = (): void => {
      this.#heldPairs.add(pair)
      this.#updateFlow()
    }
    this.#beforeChunk?.({ data, direction, connection: pair, hold })
    if (from.destroyed || !this.#isHeld(pair, direction)) to.write(data)
    else from.unshift(data)
  }

  #isHeld(pair: Pair, direction: Direction): boolean {
    return this.#heldDirections.has(direction) || this.#heldPairs.has(pair)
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
      // While traffic is held back in one direction, the closing of a connection is not forwarded in that direction either.
      if ((client.destroyed && (target.destroyed || !this.#isHeld(pair, 'up'))) || (target.destroyed && !this.#isHeld(pair, 'down'))) {
        this.#pairs.delete(pair)
        client.destroy()
        target.destroy()
        continue
      }
      if (this.#isHeld(pair, 'up')) client.pause()
      else client.resume()
      if (this.#isHeld(pair, 'down')) target.pause()
      else target.resume()
    }
  }
}
