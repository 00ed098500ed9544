/** A `node:net` socket on the simulated network. It implements only the parts that Headrace and its dependencies use. */
import { EventEmitter } from 'node:events'
import { runAs, type Process, currentProcess, world } from '../world.ts'
import { Connection, socketError, onKernelExit, network, type Packet, type Endpoint } from './network.ts'

/**
 * The connect timeout of the Linux kernel, followed by the initial and the maximum delay between connection attempts.
 * All are in milliseconds.
 */
const connectMsMax = 127_000
const retryMs = 1_000
const retryMsMax = 64_000

export class Socket extends EventEmitter implements Endpoint {
  readonly process: Process = currentProcess()
  writable = false
  readable = true
  destroyed = false
  connecting = false
  readonly writableLength = 0
  bytesRead = 0
  localAddress = this.process.host
  /** The pre-shared key that this end of a TLS connection uses. */
  secret: Buffer | undefined
  /** The TLS identity that belongs to the pre-shared key. */
  identity = ''
  connection: Connection | null = null
  #chunks: Buffer[] = []
  #corked = 0
  #paused = false
  #buffered: Packet[] = []

  // The following socket options have no effect in the simulation.
  setNoDelay(): this {
    return this
  }
  setKeepAlive(): this {
    return this
  }
  ref(): this {
    return this
  }
  unref(): this {
    return this
  }
  setTimeout(ms: number, onTimeout?: () => void): this {
    if (ms > 0 && onTimeout !== undefined) globalThis.setTimeout(() => (this.destroyed ? undefined : onTimeout()), ms)
    return this
  }

  connect(port: number | { readonly path?: string; readonly port?: number; readonly host?: string }, host?: string): this {
    const at = typeof port === 'number' ? { port, host } : port
    const name = ('path' in at ? at.path : undefined) ?? `${at.host}:${at.port}`
    const to = 'path' in at && at.path !== undefined ? this.process.host : String(at.host)
    this.connecting = this.writable = true
    openSockets(this.process).add(this)
    const startedAt = world.now
    const attempt = (pauseMs: number): void => {
      if (this.destroyed) return
      if (!network.isBlocked(this.process.host, to)) this.#establish(name, to)
      else if (world.now - startedAt > connectMsMax) this.fail(socketError('ETIMEDOUT', 'connect'))
      else world.schedule(pauseMs, this.process, () => attempt(Math.min(pauseMs * 2, retryMsMax)))
    }
    world.schedule(0, this.process, () => attempt(retryMs))
    return this
  }

  #establish(name: string, host: string): void {
    const listener = network.listeners.get(name)
    world.schedule(network.delayMs(this.process.host, host) * 2, this.process, () => {
      if (this.destroyed) return
      if (listener === undefined || !listener.process.alive || network.listeners.get(name) !== listener) {
        this.fail(socketError('ECONNREFUSED', `connect to ${name}`))
        return
      }
      const peer = runAs(listener.process, () => new Socket())
      peer.writable = true
      peer.secret = this.secret
      peer.identity = this.identity
      openSockets(listener.process).add(peer)
      this.connection = peer.connection = new Connection(this, peer)
      this.connecting = false
      // The kernel completes the connection even if the listening process is paused.
      world.schedule(0, listener.process, () => listener.accept(peer))
      this.emit('connect')
      this.#flush()
    })
  }

  write(chunk: Buffer | string, encoding?: unknown, done?: () => void): boolean {
    if (this.destroyed || !this.writable || !this.process.alive) return false
    this.#chunks.push(typeof chunk === 'string' ? Buffer.from(chunk) : chunk)
    if (this.#corked === 0) this.#flush()
    const callback = typeof encoding === 'function' ? (encoding as () => void) : done
    if (callback !== undefined) process.nextTick(callback)
    return true
  }

  cork(): void {
    this.#corked += 1
  }

  uncork(): void {
    this.#corked -= 1
    if (this.#corked === 0) this.#flush()
  }

  #flush(): void {
    const { connection, process } = this
    const chunks = this.#chunks
    if (chunks.length === 0 || connection === null || !process.alive) return
    const bytes = chunks.length === 1 ? (chunks[0] as Buffer) : Buffer.concat(chunks)
    this.#chunks = []
    process.writesLeft -= 1
    if (process.writesLeft < 0) {
      process.kill('killed while it wrote')
      return
    }
    if (bytes.length > 2 && world.random.chance(0.02)) {
      const at = 1 + world.random.int(bytes.length - 1)
      connection.send(this, bytes.subarray(0, at))
      connection.send(this, bytes.subarray(at))
    } else connection.send(this, bytes)
  }

  receive(packet: Packet): void {
    if (this.destroyed) {
      // The kernel responds with a reset when data arrives for a closed socket.
      if (typeof packet !== 'string') this.connection?.send(this, 'reset')
    } else if (packet === 'reset') this.fail(socketError('ECONNRESET', 'read'))
    else if (this.#paused) this.#buffered.push(packet)
    else if (packet === 'end') {
      this.readable = false
      this.emit('end')
      this.#flush()
      this.destroy()
    } else {
      this.bytesRead += packet.length
      this.emit('data', packet)
    }
  }

  pause(): this {
    this.#paused = true
    return this
  }

  resume(): this {
    if (!this.#paused) return this
    this.#paused = false
    for (const packet of this.#buffered.splice(0)) world.schedule(0, this.process, () => this.receive(packet))
    return this
  }

  end(chunk?: Buffer | string): this {
    if (chunk !== undefined) this.write(chunk)
    if (this.destroyed || !this.writable) return this
    this.#flush()
    this.writable = false
    this.connection?.send(this, 'end')
    return this
  }

  destroy(): this {
    if (this.destroyed) return this
    if (this.writable && this.process.alive) this.connection?.send(this, 'end')
    this.#finish()
    return this
  }

  destroySoon(): void {
    this.end()
    this.destroy()
  }

  #finish(): void {
    this.destroyed = true
    this.writable = this.readable = false
    openSockets(this.process).delete(this)
    this.connection?.onEndpointClosed()
    if (this.process.alive) world.schedule(0, this.process, () => this.emit('close', false))
  }

  fail(error: Error): void {
    if (this.destroyed || !this.process.alive) return
    this.#finish()
    this.emit('error', error)
  }

  /** Closes the socket as the kernel does when the socket's process exits. */
  closeOnExit(): void {
    if (this.destroyed) return
    this.destroyed = true
    this.connection?.send(this, 'end')
    this.connection?.onEndpointClosed()
  }
}

const socketsByProcess = new WeakMap<Process, Set<Socket>>()

/** Returns the open sockets of a process. The simulated kernel closes these sockets when the process exits. */
function openSockets(process: Process): Set<Socket> {
  const known = socketsByProcess.get(process)
  if (known !== undefined) return known
  const sockets = new Set<Socket>()
  socketsByProcess.set(process, sockets)
  onKernelExit(process, () => {
    for (const socket of sockets) socket.closeOnExit()
  })
  return sockets
}
