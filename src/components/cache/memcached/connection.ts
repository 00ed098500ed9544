/**
 * A connection to Memcached. It offers the commands `get`, `gets`, `cas`, `add` and `set` on binary values, and adds
 * our prefix to every key.
 *
 * It is built on the package memcache-client, which has compare-and-swap, a timeout on every call, and a parser that
 * works on buffers. Two better-known packages do not fit:
 * - memjs has no compare-and-swap, and uses the binary protocol, which Memcached has deprecated.
 * - memcached was last released in 2016.
 *
 * Invariants: no call waits longer than `timeoutMs`, and every error is a `HeadraceError`.
 */
import { createHash } from 'node:crypto'
import { MemcacheClient } from 'memcache-client'
import { serverName, tlsOptions, tlsFailure } from '../../../connections/tls.ts'
import { parseServerUrl } from '../../../connections/url.ts'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'

export interface MemcachedOptions {
  /** The URL of the server. Add `?sslmode=require` for TLS. Default: memcached://127.0.0.1:11211 */
  readonly url?: string | undefined
  /** The prefix of every key: 1 to 32 letters, digits, `:`, `_`, `.` or `-`. Default: 'headrace:' */
  readonly prefix?: string | undefined
  /** The timeout of one call, in milliseconds. Default: 1000. */
  readonly timeoutMs?: number | undefined
  /** The maximum number of connections. Default: 2. */
  readonly connectionsMax?: number | undefined
  /** The size of the largest item that the server accepts (its `-I` option), in bytes. Default: 1 MiB. */
  readonly itemBytesMax?: number | undefined
}

/** Memcached limits keys to 250 bytes. The rest is room for bytes that are added to the key. */
const keyBytesMax = 240
/** Memcached interprets a larger expiration value as a Unix timestamp instead of a duration. */
const relativeSecondsMax = 30 * 86_400

export interface Item {
  readonly value: Buffer
  readonly cas: string
}

export type WriteResult = 'stored' | 'conflict' | 'too-large'

export class MemcachedConnection {
  readonly address: string
  readonly #client: MemcacheClient
  readonly #prefix: string
  readonly #timeoutMs: number
  #closed = false

  constructor(options: MemcachedOptions) {
    checkNames('memcachedCache', options, ['url', 'prefix', 'timeoutMs', 'connectionsMax', 'itemBytesMax'])
    const { url = 'memcached://127.0.0.1:11211', prefix = 'headrace:', timeoutMs = 1_000, connectionsMax = 2 } = options
    const server = /^memcached:\/\/([A-Za-z0-9._-]+:\d{1,5})(\?|$)/.exec(url)?.[1]
    if (server === undefined) throw new HeadraceError('option-invalid', 'The url of Memcached must be memcached://host:port.')
    const { tls } = parseServerUrl('Memcached', url, { parameters: [] })
    if (!/^[A-Za-z0-9:_.-]{1,32}$/.test(prefix))
      throw new HeadraceError('option-invalid', 'prefix must be 1 to 32 letters, digits, colons, dots, dashes or underscores.')
    checkInteger('timeoutMs', timeoutMs, 10, 60_000)
    checkInteger('connectionsMax', connectionsMax, 1, 1_000)
    this.address = server
    this.#prefix = prefix
    this.#timeoutMs = timeoutMs
    const noop = (): void => {}
    this.#client = new MemcacheClient({
      server: { server, maxConnections: connectionsMax },
      ...(tls ? { tls: tlsOptions('Memcached', tls, serverName(server.replace(/:\d+$/, ''))) } : {}),
      cmdTimeout: timeoutMs,
      connectTimeout: timeoutMs,
      noDelay: true,
      logger: { debug: noop, info: noop, warn: noop, error: noop },
    })
  }

  async get(key: string): Promise<Buffer | null> {
    const found = await this.#call('reading the cache', () => this.#client.get<Buffer>(this.#serverKey(key)))
    return bufferOf(found)
  }

  /** Like `get`, but also returns the compare-and-swap token that `cas` requires. */
  async gets(key: string): Promise<Item | null> {
    const found = (await this.#call('reading the cache', () => this.#client.gets<Buffer>(this.#serverKey(key)))) as
      | { casUniq?: string | number }
      | undefined
    const value = bufferOf(found)
    return value === null ? null : { value, cas: String(found?.casUniq) }
  }

  /** Writes the value, unless another client has written the key since the `gets` call. */
  cas(key: string, { cas }: Item, value: Buffer, keepMs: number): Promise<WriteResult> {
    return this.#store(() => this.#client.cas(this.#serverKey(key), value, { casUniq: cas, lifetime: expirationOf(keepMs) }))
  }

  add(key: string, value: Buffer, keepMs: number): Promise<WriteResult> {
    return this.#store(() => this.#client.add(this.#serverKey(key), value, { lifetime: expirationOf(keepMs) }))
  }

  set(key: string, value: Buffer, keepMs: number): Promise<WriteResult> {
    return this.#store(() => this.#client.set(this.#serverKey(key), value, { lifetime: expirationOf(keepMs) }))
  }

  close(): Promise<void> {
    this.#closed = true
    this.#client.shutdown()
    return Promise.resolve()
  }

  async #store(run: () => Promise<unknown>): Promise<WriteResult> {
    try {
      const reply = await this.#call('writing to the cache', run)
      return String(reply) === 'STORED' ? 'stored' : 'conflict'
    } catch (error) {
      const reason = HeadraceError.is(error) ? error.details?.['answer'] : undefined
      if (reason === 'NOT_STORED' || reason === 'EXISTS' || reason === 'NOT_FOUND') return 'conflict'
      if (typeof reason === 'string' && reason.includes('too large')) return 'too-large'
      throw error
    }
  }

  async #call<T>(operation: string, run: () => Promise<T>): Promise<T> {
    if (this.#closed) throw new HeadraceError('engine-unavailable', `The connection to Memcached at ${this.address} is closed.`)
    try {
      return await run()
    } catch (error) {
      throw this.#translateError(operation, errorMessage(error))
    }
  }

  #translateError(operation: string, message: string): HeadraceError {
    const where = `Memcached at ${this.address}`
    const details = { details: { answer: message } }
    const failure = tlsFailure(where, message, details.details)
    if (failure !== null) return failure
    if (/timeout/i.test(message))
      return new HeadraceError('engine-timeout', `${where} did not answer within ${this.#timeoutMs} ms while ${operation}.`, details)
    if (/^(NOT_STORED|EXISTS|NOT_FOUND)/.test(message))
      return new HeadraceError('engine-failed', `${where} returned ${message} while ${operation}.`, {
        details: { answer: message.split(' ')[0] },
      })
    if (/out of memory/.test(message))
      return new HeadraceError('engine-refused', `${where} has no memory left for this write. Raise its memory limit (-m).`, details)
    if (/^(SERVER_ERROR|CLIENT_ERROR|ERROR)/.test(message))
      return new HeadraceError('engine-failed', `${where} returned an error while ${operation}: ${message.slice(0, 200)}.`, details)
    return new HeadraceError('engine-unavailable', `${where} cannot be reached while ${operation}: ${message.slice(0, 200)}.`, details)
  }

  /**
   * Memcached accepts only keys of up to 250 bytes without spaces or control characters. Any other key is replaced by
   * its SHA-256 digest.
   */
  #serverKey(key: string): string {
    const plain = this.#prefix + key
    if (plain.length <= keyBytesMax && /^[\x21-\x7e]+$/.test(plain)) return plain
    return `${this.#prefix}#${createHash('sha256').update(key).digest('base64url')}`
  }
}

function bufferOf(found: unknown): Buffer | null {
  const value = (found as { value?: unknown } | undefined)?.value
  return Buffer.isBuffer(value) ? value : null
}

function expirationOf(keepMs: number): number {
  const seconds = Math.max(1, Math.ceil(keepMs / 1_000))
  return seconds <= relativeSecondsMax ? seconds : Math.floor(Date.now() / 1_000) + seconds
}
