/**
 * One connection to RabbitMQ, opened on demand.
 *
 * States: disconnected → connecting → up → disconnected, and so on. The connection can be closed in any state.
 *
 * - Connecting is retried as long as a caller is waiting, with exponential backoff and jitter. A connection that breaks
 *   soon after opening counts as a failure, so the backoff also applies to a broker that accepts connections and then
 *   drops them.
 * - If the broker refuses the password, the virtual host or the permissions, the waiting callers fail immediately.
 *   Retrying would not help, and can lock the account.
 * - No caller waits longer than its timeout.
 * - Channels beyond the channel limit are opened on an overflow connection, which is closed together with this
 *   connection.
 * - When the connection is lost or closed, its socket is destroyed, even if the socket is still connecting. An
 *   unresponsive peer therefore keeps no resources alive, and calls on the channels fail immediately.
 */
import { EventEmitter } from 'node:events'
import type { Socket } from 'node:net'
import { type ChannelModel, connect } from 'amqplib'
import { notify } from '../../../std/diagnostics.ts'
import { HeadraceError, isTlsFailure } from '../../../std/errors/errors.ts'
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { queueClosed } from '../contract.ts'
import { connectError, isChannelLimit } from './errors.ts'
import type { ResolvedOptions } from './options.ts'

const reconnectBaseMs = 50
const reconnectMaxMs = 5_000
/** A connection that stayed open for this long resets the reconnect backoff. */
const stableMs = 5_000
const closeTimeoutMs = 2_000
/** The limit per role, publisher or consumer. More than one connection is needed only if `channel_max` is too low. */
const connectionsMax = 64

/** `blocked` and `unblocked` are emitted when the broker stops and resumes accepting messages. */
interface ConnectionEvents {
  lost: []
  blocked: []
  unblocked: []
}

export class RabbitmqConnection extends EventEmitter<ConnectionEvents> {
  readonly #options: ResolvedOptions
  readonly #role: string
  readonly #number: number
  #overflow: RabbitmqConnection | null = null
  readonly #waiters = new Set<PromiseWithResolvers<ChannelModel>>()
  readonly #lifetime = new Lifetime(queueClosed)
  /** Belongs to the most recent socket, and starts before the socket connects. */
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

  /** The reason why the broker is not accepting messages on this connection, or null if it is accepting them. */
  get blocked(): string | null {
    return this.#blockedReason
  }

  onBlocked(listener: () => void): () => void {
    this.on('blocked', listener)
    return () => this.off('blocked', listener)
  }

  /** Includes the overflow connections. */
  get reconnects(): number {
    return Math.max(0, this.#openCount - 1) + (this.#overflow?.reconnects ?? 0)
  }

  get lastError(): HeadraceError | null {
    return this.#lastError
  }

  /** Connects if necessary. Rejects after `timeoutMs`, or immediately if the broker refuses access. */
  async acquire(timeoutMs: number): Promise<ChannelModel> {
    this.#lifetime.throwIfClosed()
    if (this.#model !== null) return this.#model
    const waiter = Promise.withResolvers<ChannelModel>()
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

  overflowConnection(): RabbitmqConnection {
    this.#lifetime.throwIfClosed()
    if (this.#number >= connectionsMax)
      throw new HeadraceError(
        'engine-unavailable',
        `All channels of ${connectionsMax} connections to RabbitMQ at ${this.#options.target.address} are in use. Raise channel_max on the broker: each consumed partition uses two channels.`,
      )
    this.#overflow ??= new RabbitmqConnection(this.#options, this.#role, this.#number + 1)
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
    // If TLS has never worked, a TLS failure indicates wrong settings, so fail immediately. After an earlier success, assume that
    // a certificate is about to be renewed, and retry.
    if (error.retryable && !(isTlsFailure(error) && this.#openCount === 0)) return
    for (const waiter of this.#waiters) waiter.reject(error)
    this.#waiters.clear()
  }

  /**
   * Aborting `signal` destroys the socket with an error, which makes amqplib close its channels and stop its
   * heartbeats. amqplib itself would only end the socket, and an unresponsive peer could then keep it half open for
   * minutes.
   */
  #open(signal: AbortSignal): Promise<ChannelModel> {
    const { target, tls, connectTimeoutMs, heartbeatSeconds } = this.#options
    const { protocol, hostname, port, username, password, vhost } = target
    const socket = { ...target.tlsOptions(), ...tls, signal }
    return connect(
      // Encode the virtual host, because amqplib URL-decodes it.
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
    // The broker may have closed the connection just as the handshake ended, before any listener was attached.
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
        notify(
          'rabbitmq',
          'warn',
          `The ${this.#role} connection to RabbitMQ at ${this.#options.target.address} was lost: ${this.#options.target.redact(errorMessage(error))}`,
        )
      }
      socketLifetime.end()
    })
    model.on('blocked', (reason) => {
      this.#blockedReason = this.#options.target.redact(reason)
      notify(
        'rabbitmq',
        'warn',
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

  /** The failed calls cannot report the broker's channel limit, because they only see that their channel was closed. */
  #warnOfLimit({ message }: HeadraceError): void {
    if (!this.#hasWarnedOfLimit) process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_CHANNEL_LIMIT' })
    this.#hasWarnedOfLimit = true
  }
}

/** Combines the writes of one tick. amqplib writes each frame separately, which costs a system call and often a packet. */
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
