/**
 * One connection to RabbitMQ, opened when somebody needs it.
 *
 * States: away → connecting → up → away …, and closed from anywhere.
 *
 * - It connects again as long as somebody waits for it, with a pause that
 *   doubles, with jitter. A connection that breaks soon after it was opened
 *   counts as a failure, so a broker that accepts and drops is not hammered.
 * - A refusal (password, virtual host, rights) ends the waiting at once: trying
 *   again would change nothing, and locks accounts.
 * - Nobody waits longer than asked for.
 * - Channels for which it has no room are opened on a further one, which closes with it.
 * - When it is lost or closed its socket is destroyed, also one that still connects: a
 *   peer that is silent keeps nothing alive, and calls on its channels end at once.
 */
import { EventEmitter } from 'node:events'
import type { Socket } from 'node:net'
import { type ChannelModel, connect } from 'amqplib'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError, isTlsFailure } from '../../std/errors/errors.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { escapeForDisplay } from '../../std/text/escape.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { queueClosed } from '../contract.ts'
import { connectError, isChannelLimit } from './errors.ts'
import type { ResolvedOptions } from './options.ts'

const reconnectBaseMs = 50
const reconnectMaxMs = 5_000
/** A connection that lasted this long was a good one. */
const stableMs = 5_000
const closeTimeoutMs = 2_000
/** Connections of one role, where `channel_max` of the broker is too low for one. */
const connectionsMax = 64

/** `lost` when the connection ended; `blocked` and `unblocked` as the broker says. */
interface ConnectionEvents {
  lost: []
  blocked: []
  unblocked: []
}

export class RabbitConnection extends EventEmitter<ConnectionEvents> {
  readonly #options: ResolvedOptions
  readonly #role: string
  readonly #number: number
  #overflow: RabbitConnection | null = null
  readonly #waiters = new Set<Deferred<ChannelModel>>()
  readonly #lifetime = new Lifetime(queueClosed)
  /** Of the newest socket, from before it connects. */
  #socketLifetime = new Lifetime()
  #model: ChannelModel | null = null
  #isConnecting = false
  #hasWarnedOfLimit = false
  #failures = 0
  #upSince = 0
  #openCount = 0
  #blockedReason: string | null = null
  #lastError: HeadraceError | null = null

  constructor(options: ResolvedOptions, role: string, number = 1) {
    super()
    this.setMaxListeners(0)
    this.#options = options
    this.#role = role
    this.#number = number
  }

  get isUp(): boolean {
    return this.#model !== null
  }

  get isClosed(): boolean {
    return this.#lifetime.isClosed
  }

  /** Why the broker takes no messages from us; null while it does. */
  get blocked(): string | null {
    return this.#blockedReason
  }

  /** Calls `tell` when the broker says that it takes no messages. Returns what takes that back. */
  onBlocked(listener: () => void): () => void {
    this.on('blocked', listener)
    return () => this.off('blocked', listener)
  }

  /** How often it was opened again, further ones included. */
  get reconnects(): number {
    return Math.max(0, this.#openCount - 1) + (this.#overflow?.reconnects ?? 0)
  }

  get lastError(): HeadraceError | null {
    return this.#lastError
  }

  /** The open connection. Rejects after `timeoutMs`, or at once when the broker refuses us. */
  async acquire(timeoutMs: number): Promise<ChannelModel> {
    this.#lifetime.throwIfClosed()
    if (this.#model !== null) return this.#model
    const waiter = deferred<ChannelModel>()
    this.#waiters.add(waiter)
    if (!this.#isConnecting) detach(this.#connect())
    try {
      return await withTimeout(this.#lifetime.untilClosed(waiter.promise), timeoutMs, () => {
        throw this.#lastError ?? connectError(this.#options.target, new Error('connect ETIMEDOUT'))
      })
    } finally {
      this.#waiters.delete(waiter)
    }
  }

  /** The next connection, for channels that this one has no room for. */
  overflowConnection(): RabbitConnection {
    this.#lifetime.throwIfClosed()
    if (this.#number >= connectionsMax)
      throw new HeadraceError(
        'engine-unavailable',
        `All channels of ${connectionsMax} connections to RabbitMQ at ${this.#options.target.address} are in use. Raise channel_max on the broker: each consumed partition uses two channels.`,
      )
    this.#overflow ??= new RabbitConnection(this.#options, this.#role, this.#number + 1)
    return this.#overflow
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      const overflowClosed = this.#overflow?.close()
      const model = this.#model
      if (model !== null) await withTimeout(this.#socketLifetime.untilClosed(model.close()), closeTimeoutMs).catch(() => {})
      this.#socketLifetime.end()
      await overflowClosed
    })
  }

  async #connect(): Promise<void> {
    this.#isConnecting = true
    while (this.#waiters.size > 0 && !this.isClosed) {
      if (this.#failures > 0) await pause(backoffMs(this.#failures - 1, reconnectBaseMs, reconnectMaxMs), this.#lifetime.signal)
      if (this.#waiters.size === 0 || this.isClosed) break
      const socketLifetime = new Lifetime()
      this.#socketLifetime = socketLifetime
      try {
        const model = await this.#open(socketLifetime.signal)
        this.#attach(model, socketLifetime)
        for (const waiter of this.#waiters) waiter.resolve(model)
        this.#waiters.clear()
      } catch (error) {
        socketLifetime.end()
        if (!this.isClosed) this.#onConnectFailed(connectError(this.#options.target, error))
      }
    }
    this.#isConnecting = false
  }

  #onConnectFailed(error: HeadraceError): void {
    this.#failures += 1
    this.#lastError = error
    // TLS that has never worked is a wrong setting; later it is a certificate that will be renewed.
    if (error.retryable && !(isTlsFailure(error) && this.#openCount === 0)) return
    for (const waiter of this.#waiters) waiter.reject(error)
    this.#waiters.clear()
  }

  /**
   * `signal` destroys the socket, with an error, by which the client ends its channels and
   * its heartbeats. By itself it only ends a socket, which a silent peer keeps half open for minutes.
   */
  #open(signal: AbortSignal): Promise<ChannelModel> {
    const { target, tls, connectTimeoutMs, heartbeatSeconds } = this.#options
    const { protocol, hostname, port, username, password, vhost } = target
    const socket = { ...target.tlsOptions(), ...tls, signal }
    return connect(
      // The client decodes the virtual host.
      { protocol, hostname, port, username, password, vhost: encodeURIComponent(vhost), heartbeat: heartbeatSeconds },
      {
        ...socket,
        noDelay: true,
        timeout: connectTimeoutMs,
        clientProperties: { connection_name: `headrace ${this.#role} (${process.pid})` },
      },
    )
  }

  #attach(model: ChannelModel, socketLifetime: Lifetime): void {
    model.on('error', (error) => {
      if (!socketLifetime.isClosed) this.#lastError = connectError(this.#options.target, error)
    })
    const { stream } = model.connection as { readonly stream?: Socket }
    // Its end may have come in one piece with its beginning, before anybody listened.
    if (stream?.writable === false) throw new Error('it has closed the connection')
    if (stream !== undefined) coalesceWrites(stream)
    this.#model = model
    this.#upSince = performance.now()
    this.#openCount += 1
    this.#lastError = null
    socketLifetime.onClose(() => this.#onLost())
    model.on('close', (error) => {
      if (error !== undefined && !this.isClosed) {
        this.#lastError = connectError(this.#options.target, error)
        if (isChannelLimit(error)) this.#warnOfLimit(this.#lastError)
        this.#publishNotice(
          `The ${this.#role} connection to RabbitMQ at ${this.#options.target.address} was lost: ${this.#options.target.redact(errorMessage(error))}`,
        )
      }
      socketLifetime.end()
    })
    model.on('blocked', (reason) => {
      this.#blockedReason = this.#options.target.redact(reason)
      this.#publishNotice(
        `RabbitMQ at ${this.#options.target.address} is not accepting messages: ${this.#blockedReason}. Free up memory or disk space on the broker. Publishing then resumes automatically.`,
      )
      this.emit('blocked')
    })
    model.on('unblocked', () => {
      this.#blockedReason = null
      this.emit('unblocked')
    })
  }

  #onLost(): void {
    this.#model = null
    this.#blockedReason = null
    this.#failures = performance.now() - this.#upSince < stableMs ? this.#failures + 1 : 0
    this.emit('lost')
  }

  /** Calls hear only that their channel has ended. */
  #warnOfLimit({ message }: HeadraceError): void {
    if (!this.#hasWarnedOfLimit) process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_CHANNEL_LIMIT' })
    this.#hasWarnedOfLimit = true
  }

  #publishNotice(message: string): void {
    publish('headrace:notice', () => ({ app: 'rabbitmq', level: 'warn', message }))
  }
}

/**
 * The client writes every frame by itself, and each write is a call of the
 * system and often a packet. What it writes in one turn goes out together, at
 * the end of that turn.
 */
function coalesceWrites(socket: Socket): void {
  const write = socket.write.bind(socket) as (...args: unknown[]) => boolean
  let corked = false
  const uncork = (): void => {
    corked = false
    socket.uncork()
  }
  socket.write = ((...args: unknown[]) => {
    if (!corked) {
      corked = true
      socket.cork()
      process.nextTick(uncork)
    }
    return write(...args)
  }) as Socket['write']
}
