/** A socket of `node:net` on the simulated network, as far as the code and its packages use one. */
import { EventEmitter } from 'node:events'
import { as, type Process, running, world } from '../world.ts'
import { Connection, failure, kernelSays, network, type Sent, type Side } from './network.ts'

/** How long a kernel tries to connect, in milliseconds (Linux), and its pauses between two tries. */
const connectMsMax = 127_000
const retryMs = 1_000
const retryMsMax = 64_000

export class Socket extends EventEmitter implements Side {
  readonly process: Process = running()
  writable = false
  readable = true
  destroyed = false
  connecting = false
  readonly writableLength = 0
  bytesRead = 0
  localAddress = this.process.host
  /** The secret that this side of a TLS connection has. */
  secret: Buffer | undefined
  /** The name under which it has that secret. */
  identity = ''
  connection: Connection | null = null
  #pieces: Buffer[] = []
  #corked = 0
  #paused = false
  #held: Sent[] = []

  // What makes no difference here.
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
  setTimeout(ms: number, late?: () => void): this {
    if (ms > 0 && late !== undefined) globalThis.setTimeout(() => (this.destroyed ? undefined : late()), ms)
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
      if (!network.blocked(this.process.host, to)) this.#reach(name, to)
      else if (world.now - startedAt > connectMsMax) this.fail(failure('ETIMEDOUT', 'connect'))
      else world.after(pauseMs, this.process, () => attempt(Math.min(pauseMs * 2, retryMsMax)))
    }
    world.after(0, this.process, () => attempt(retryMs))
    return this
  }

  #reach(name: string, host: string): void {
    const listener = network.listening.get(name)
    world.after(network.delayMs(this.process.host, host) * 2, this.process, () => {
      if (this.destroyed) return
      if (listener === undefined || !listener.process.alive || network.listening.get(name) !== listener) {
        this.fail(failure('ECONNREFUSED', `connect to ${name}`))
        return
      }
      const other = as(listener.process, () => new Socket())
      other.writable = true
      other.secret = this.secret
      other.identity = this.identity
      openSockets(listener.process).add(other)
      this.connection = other.connection = new Connection(this, other)
      this.connecting = false
      // The kernel takes the connection, also when the process is stopped.
      world.after(0, listener.process, () => listener.accept(other))
      this.emit('connect')
      this.#flush()
    })
  }

  write(chunk: Buffer | string, encoding?: unknown, done?: () => void): boolean {
    if (this.destroyed || !this.writable || !this.process.alive) return false
    this.#pieces.push(typeof chunk === 'string' ? Buffer.from(chunk) : chunk)
    if (this.#corked === 0) this.#flush()
    const then = typeof encoding === 'function' ? (encoding as () => void) : done
    if (then !== undefined) process.nextTick(then)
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
    const pieces = this.#pieces
    if (pieces.length === 0 || connection === null || !process.alive) return
    const bytes = pieces.length === 1 ? (pieces[0] as Buffer) : Buffer.concat(pieces)
    this.#pieces = []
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

  arrive(sent: Sent): void {
    if (this.destroyed) {
      // The kernel answers for a process that has closed the connection.
      if (typeof sent !== 'string') this.connection?.send(this, 'reset')
    } else if (sent === 'reset') this.fail(failure('ECONNRESET', 'read'))
    else if (this.#paused) this.#held.push(sent)
    else if (sent === 'end') {
      this.readable = false
      this.emit('end')
      this.#flush()
      this.destroy()
    } else {
      this.bytesRead += sent.length
      this.emit('data', sent)
    }
  }

  pause(): this {
    this.#paused = true
    return this
  }

  resume(): this {
    if (!this.#paused) return this
    this.#paused = false
    for (const sent of this.#held.splice(0)) world.after(0, this.process, () => this.arrive(sent))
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
    this.connection?.closed()
    if (this.process.alive) world.after(0, this.process, () => this.emit('close', false))
  }

  fail(error: Error): void {
    if (this.destroyed || !this.process.alive) return
    this.#finish()
    this.emit('error', error)
  }

  /** Its process has ended: the kernel closes it. */
  abandon(): void {
    if (this.destroyed) return
    this.destroyed = true
    this.connection?.send(this, 'end')
    this.connection?.closed()
  }
}

const open = new WeakMap<Process, Set<Socket>>()

/** The sockets that a process has open. The kernel closes them when it ends. */
function openSockets(process: Process): Set<Socket> {
  const known = open.get(process)
  if (known !== undefined) return known
  const sockets = new Set<Socket>()
  open.set(process, sockets)
  kernelSays(process, () => {
    for (const socket of sockets) socket.abandon()
  })
  return sockets
}
