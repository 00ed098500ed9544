/**
 * An HTTP client for services that take part in sagas, TCC and three-phase commit.
 *
 * Invariants:
 * - Only the origins in `allow` are called, even if untrusted input was inserted into a URL.
 * - A redirect is refused, because it could lead to an origin that is not allowed.
 * - A response is limited in size, in JSON nesting depth, and in time from the first byte sent to the last byte read.
 * - Calls in flight, connections and retries are limited separately for each origin. A service that hangs therefore
 *   does not delay calls to other services.
 */
import type { Agent, request } from 'undici'
import { ioTimeout } from '../../../std/async/io-timeout.ts'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { backoffMs } from '../../../std/async/backoff.ts'
import { isRetryable } from '../../../std/async/retry.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { parseResponse, type HttpAnswer } from './response.ts'
import { callHeaders } from './idempotency-barrier.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import { pauseUnlessAborted, processClock } from '../clock.ts'
import { type Semaphore, SemaphoresByName } from '../../../std/async/semaphore.ts'

export interface HttpClientOptions {
  /** The origins that may be called, such as `https://wallet.internal:8443`. Calls to any other origin are refused. */
  readonly allow: readonly string[]
  /** The timeout of one attempt, up to the last byte of the response, in milliseconds. Default: 10000. */
  readonly timeoutMs?: number | undefined
  /** The maximum size of a response body, in bytes. Default: 65536. */
  readonly answerBytesMax?: number | undefined
  /** The maximum size of a request body, in bytes. Default: 65536. */
  readonly requestBytesMax?: number | undefined
  /** The maximum number of connections to one origin. Default: 32. */
  readonly connectionsMax?: number | undefined
  /** The maximum number of concurrent calls to one origin. Default: 256. */
  readonly callsMax?: number | undefined
  /** The maximum number of queued calls to one origin. Further calls fail with 'overloaded'. Default: 1000. */
  readonly waitersMax?: number | undefined
  /**
   * How many times a call is retried after a transient failure. Default: 3. `httpStep` and `httpParticipant` ignore
   * this option, because the orchestrator retries their calls.
   */
  readonly retriesMax?: number | undefined
  /** The delay before the first retry, in milliseconds. It doubles with each retry, with jitter. Default: 50. */
  readonly retryBaseMs?: number | undefined
  /** The maximum delay before a retry, in milliseconds. It also caps a service's `Retry-After` header. Default: 2000. */
  readonly retryMaxMs?: number | undefined
  /** Headers that are sent with every request, such as `authorization`. */
  readonly headers?: Readonly<Record<string, string>> | undefined
}

export interface HttpRequest {
  /** An absolute URL. Its origin must be in the client's `allow` list. */
  readonly url: string
  /** The HTTP method. Default: POST. */
  readonly method?: 'POST' | 'PUT' | 'PATCH' | 'DELETE' | undefined
  /** The request body, which is sent as JSON. Default: null. */
  readonly body?: unknown
  readonly headers?: Readonly<Record<string, string>> | undefined
}

export interface HttpCall extends HttpRequest {
  readonly gid: string
  readonly branch: string
  readonly operation: string
  /** The attempt number, starting at 1. The client increments it for each of its own retries. */
  readonly attempt: number
  readonly idempotencyKey: string
  readonly signal?: AbortSignal | undefined
  /** How many times this call is retried after a transient failure. Default: the client's `retriesMax`. */
  readonly retriesMax?: number | undefined
}

export interface HttpClient extends AsyncDisposable {
  /**
   * Sends one call to a service, and returns the response.
   *
   * Throws:
   * - 'service-forbidden' if the URL is not allowed.
   * - 'service-refused' for a 4xx status other than 408, 425 and 429.
   * - 'service-answer' if the response is a redirect, is not JSON, or is too long.
   * - 'service-failed' for a 5xx, 408, 425 or 429 status, a lost connection or a timeout. This failure may be
   *   transient, and the call may have taken effect.
   * - 'overloaded' if too many calls are queued.
   * - 'stopping' if the client is closed.
   *
   * The error for a status of 300 or higher has `details.status`, and `details.code` if the response contains a code.
   * Its message quotes the reason that the service gave.
   */
  call(call: HttpCall): Promise<HttpAnswer>
  /** Aborts all queued calls and calls in flight, and closes the connections. */
  close(): Promise<void>
}

const limitTable = {
  timeoutMs: [10_000, 1, 3_600_000],
  answerBytesMax: [65_536, 2, 67_108_864],
  requestBytesMax: [65_536, 2, 67_108_864],
  connectionsMax: [32, 1, 10_000],
  callsMax: [256, 1, 100_000],
  waitersMax: [1_000, 0, 1_000_000],
  retriesMax: [3, 0, 100],
  retryBaseMs: [50, 1, 3_600_000],
  retryMaxMs: [2_000, 1, 3_600_000],
} as const

type Limits = { readonly [K in keyof typeof limitTable]: number }

const responseHeaderBytesMax = 16_384
const reservedHeaders: ReadonlySet<string> = new Set([
  ...Object.values(callHeaders),
  ...[
    'idempotency-key',
    'host',
    'content-length',
    'content-type',
    'transfer-encoding',
    'connection',
    'accept-encoding',
    'expect',
    'upgrade',
  ],
])

/**
 * Creates an HTTP client for the services that take part in sagas, TCC and three-phase commit.
 *
 * ```ts
 * await using http = createHttpClient({
 *   allow: ['https://wallet.internal'],
 *   headers: { authorization: `Bearer ${process.env.WALLET_TOKEN}` },
 * })
 * ```
 *
 * Pass the client to `httpStep` or `httpParticipant`. Throws 'option-unknown' or 'option-invalid' for bad options.
 */
export function createHttpClient(options: HttpClientOptions): HttpClient {
  checkNames('createHttpClient', options, ['allow', 'headers', ...Object.keys(limitTable)])
  const limits = Object.fromEntries(
    Object.entries(limitTable).map(([name, [defaultValue, min, max]]) => {
      const value = options[name as keyof Limits] ?? defaultValue
      checkInteger(name, value, min, max)
      return [name, value]
    }),
  ) as Limits
  if (limits.retryBaseMs > limits.retryMaxMs) throw new HeadraceError('option-invalid', 'retryMaxMs must be at least retryBaseMs.')
  if (!Array.isArray(options.allow) || options.allow.length === 0)
    throw new HeadraceError('option-invalid', 'allow must list the origins that may be called, such as https://wallet.internal.')
  return new UndiciClient(new Set(options.allow.map(parseOrigin)), limits, checkHeaders(options.headers ?? {}))
}

class UndiciClient implements HttpClient {
  readonly #allowed: ReadonlySet<string>
  readonly #limits: Limits
  readonly #headers: Readonly<Record<string, string>>
  #connections: Promise<{ readonly agent: Agent; readonly send: typeof request }> | null = null
  readonly #slots: SemaphoresByName
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping', 'The HTTP client is closed.'))

  constructor(allowed: ReadonlySet<string>, limits: Limits, headers: Readonly<Record<string, string>>) {
    this.#allowed = allowed
    this.#limits = limits
    this.#headers = headers
    this.#slots = new SemaphoresByName(limits.callsMax)
  }

  async call(call: HttpCall): Promise<HttpAnswer> {
    const { retriesMax = this.#limits.retriesMax, signal } = call
    const url = this.#checkUrl(call.url)
    const body = this.#serializeBody(call)
    const { retryBaseMs, retryMaxMs } = this.#limits
    const slots = this.#slots.of(url.origin)
    this.#lifetime.throwIfClosed()
    if (!slots.tryAcquire()) await this.#waitForSlot(slots, url, signal)
    try {
      for (let retry = 0; ; retry += 1) {
        try {
          return await this.#attempt(url, { ...call, attempt: call.attempt + retry }, body)
        } catch (error) {
          if (!isRetryable(error) || retry >= retriesMax || isAborted(signal)) throw error
          const ms = Math.max(backoffMs(retry, retryBaseMs, retryMaxMs), Math.min(error.retryAfterMs ?? 0, retryMaxMs))
          await pauseUnlessAborted(processClock, ms, [signal, this.#lifetime.signal])
          if (isAborted(signal)) throw abortError(signal)
          if (this.#lifetime.isClosed) throw error
        }
      }
    } finally {
      slots.release()
    }
  }

  /** The calls in flight fail with their connections. Their slots pass to the queued calls, which are then refused. */
  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      const connections = await this.#connections?.catch(() => undefined)
      await connections?.agent.destroy()
    })
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #waitForSlot(slots: Semaphore, url: URL, signal: AbortSignal | undefined): Promise<void> {
    const { callsMax, waitersMax } = this.#limits
    if (slots.waiting >= waitersMax)
      throw new HeadraceError(
        'overloaded',
        `${callsMax} calls to ${url.origin} are in progress and ${waitersMax} are queued (callsMax, waitersMax).`,
      )
    if (!(await slots.acquire(signal))) throw abortError(signal)
  }

  /** Loads undici on the first call, so that applications that only coordinate databases never load it. */
  async #connect(): Promise<{ readonly agent: Agent; readonly send: typeof request }> {
    const undici = await import('undici')
    const { connectionsMax, timeoutMs } = this.#limits
    const agent = new undici.Agent({
      connections: connectionsMax,
      // Send one request at a time on each connection, so that a lost connection fails only one call.
      pipelining: 1,
      connectTimeout: timeoutMs,
      // Disable undici's own timeouts, because `#attempt` applies one timeout to the whole request.
      headersTimeout: 0,
      bodyTimeout: 0,
      maxHeaderSize: responseHeaderBytesMax,
    })
    return { agent, send: undici.request }
  }

  async #attempt(url: URL, call: HttpCall, body: string): Promise<HttpAnswer> {
    const { timeoutMs } = this.#limits
    this.#lifetime.throwIfClosed()
    const timeout = new AbortController()
    const signal = call.signal === undefined ? timeout.signal : AbortSignal.any([call.signal, timeout.signal])
    let cancelTimeout: (() => void) | undefined
    try {
      this.#connections ??= this.#connect()
      const { agent, send } = await this.#connections
      this.#lifetime.throwIfClosed()
      signal.throwIfAborted()
      cancelTimeout = ioTimeout(timeoutMs, () => timeout.abort(new Error(`no response within ${timeoutMs} ms`)))
      const sent = send(url, {
        dispatcher: agent,
        method: call.method ?? 'POST',
        headers: {
          ...this.#headers,
          ...checkHeaders(call.headers ?? {}),
          'accept': 'application/json',
          'accept-encoding': 'identity',
          'content-type': 'application/json',
          'idempotency-key': call.idempotencyKey,
          [callHeaders.gid]: call.gid,
          [callHeaders.branch]: call.branch,
          [callHeaders.operation]: call.operation,
          [callHeaders.attempt]: String(call.attempt),
        },
        body,
        signal,
      })
      // undici reacts to the abort signal only after the request has a connection, so watch the signal here too.
      const { statusCode, headers, body: stream } = await withAbort(sent, signal, () => Promise.reject<never>(signal.reason))
      return parseResponse(url, statusCode, headers, await this.#readBody(stream, url, statusCode))
    } catch (error) {
      if (HeadraceError.is(error)) throw error
      if (call.signal?.aborted === true) throw abortError(call.signal)
      const reason = errorMessage(signal.aborted ? signal.reason : error, 200)
      throw new HeadraceError('service-failed', `${url.origin} failed: ${reason}. The call may have taken effect.`, { cause: error })
    } finally {
      cancelTimeout?.()
    }
  }

  async #readBody(stream: AsyncIterable<Buffer> & { destroy(): unknown }, url: URL, status: number): Promise<string> {
    const chunks: Buffer[] = []
    let bytes = 0
    for await (const chunk of stream) {
      bytes += chunk.length
      if (bytes > this.#limits.answerBytesMax) {
        stream.destroy()
        // The start of the body is enough to say why a request failed.
        if (status >= 300) return Buffer.concat([...chunks, chunk], this.#limits.answerBytesMax).toString('utf8')
        throw new HeadraceError(
          'service-answer',
          `The response from ${url.origin} is longer than ${this.#limits.answerBytesMax} bytes (answerBytesMax).`,
        )
      }
      chunks.push(chunk)
    }
    return Buffer.concat(chunks).toString('utf8')
  }

  #checkUrl(value: string): URL {
    let url: URL
    try {
      url = new URL(value)
    } catch {
      throw new HeadraceError('service-forbidden', `${JSON.stringify(String(value).slice(0, 200))} is not an absolute URL.`)
    }
    if (url.username !== '' || url.password !== '')
      throw new HeadraceError('service-forbidden', `A URL of ${url.origin} contains credentials. Send them as a header.`)
    if (this.#allowed.has(url.origin)) return url
    throw new HeadraceError('service-forbidden', `${url.origin} is not allowed. Allowed: ${[...this.#allowed].join(', ')}.`, {
      details: { origin: url.origin },
    })
  }

  #serializeBody({ body = null, branch }: HttpCall): string {
    let text: string | undefined
    try {
      text = JSON.stringify(body)
    } catch (error) {
      throw new HeadraceError('input-invalid', `The body for '${branch}' cannot be sent as JSON.`, { cause: error })
    }
    if (text !== undefined && Buffer.byteLength(text) <= this.#limits.requestBytesMax) return text
    throw new HeadraceError(
      'input-invalid',
      `The body for '${branch}' must be JSON of at most ${this.#limits.requestBytesMax} bytes (requestBytesMax).`,
    )
  }
}

const isAborted = (signal: AbortSignal | undefined): boolean => signal?.aborted === true

function parseOrigin(value: unknown): string {
  try {
    const url = new URL(String(value))
    if ((url.protocol === 'http:' || url.protocol === 'https:') && url.href === `${url.origin}/`) return url.origin
  } catch {
    // An invalid URL is reported by the error below.
  }
  throw new HeadraceError('option-invalid', `allow: ${JSON.stringify(value)} is not an origin such as https://wallet.internal:8443.`)
}

function checkHeaders(headers: Readonly<Record<string, string>>): Record<string, string> {
  const checked: Record<string, string> = {}
  for (const [name, value] of Object.entries(headers)) {
    const key = name.toLowerCase()
    if (reservedHeaders.has(key)) throw new HeadraceError('option-invalid', `The header ${key} is set by the client itself.`)
    checked[key] = value
  }
  return checked
}

function abortError(signal: AbortSignal | undefined): HeadraceError {
  const { reason } = signal as AbortSignal
  if (HeadraceError.is(reason)) return reason
  return new HeadraceError('service-failed', 'The call was aborted. It may have taken effect.', { cause: reason })
}
