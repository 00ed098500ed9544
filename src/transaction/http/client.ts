/**
 * Calls services over HTTP that take part in sagas, TCC and three-phase commit.
 *
 *   const http = createHttpClient({ allow: ['https://wallet.internal'] })
 *   await http.call({ url: 'https://wallet.internal/debit', body, gid, branch, operation, attempt, idempotencyKey })
 *
 * What must hold:
 * - only origins of the list are called, whatever an input was pasted into a URL;
 * - a redirect is refused, not followed: it would leave the list;
 * - an answer is bounded in bytes, in time from the first byte sent to the last
 *   one read, and in depth;
 * - calls under way, connections and retries are bounded, for each origin by itself:
 *   a service that hangs holds up no other.
 */
import type { Agent, request } from 'undici'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { isRetryable } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { parseResponse, type HttpAnswer } from './response.ts'
import { callHeaders } from './barrier.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { withAbort } from '../../std/async/timeout.ts'
import { processClock } from '../clock.ts'
import { type Semaphore, SemaphoresByName } from '../../std/async/semaphore.ts'
import { combineSignals, pauseUnlessAborted } from '../combine-signals.ts'

export interface HttpClientOptions {
  /** Origins that may be called: `https://wallet.internal:8443`. Nothing else is. */
  readonly allow: readonly string[]
  /** Longest time of one attempt, to the last byte of the answer, in milliseconds. Default: 10000. */
  readonly timeoutMs?: number | undefined
  /** Longest body of an answer. Default: 65536. */
  readonly answerBytesMax?: number | undefined
  /** Longest body of a request. Default: 65536. */
  readonly requestBytesMax?: number | undefined
  /** Connections to one origin. Default: 32. */
  readonly connectionsMax?: number | undefined
  /** Calls to one origin that are under way at once. Default: 256. */
  readonly callsMax?: number | undefined
  /** Calls to one origin that wait for their turn; past it 'overloaded'. Default: 1000. */
  readonly waitersMax?: number | undefined
  /** How often a call is repeated after a failure that may pass. Default: 3. Steps and participants repeat by themselves. */
  readonly retriesMax?: number | undefined
  /** First pause before a retry, in milliseconds; doubles, with jitter. Default: 50. */
  readonly retryBaseMs?: number | undefined
  /** Longest pause before a retry, in milliseconds; a service that asks for more gets this. Default: 2000. */
  readonly retryMaxMs?: number | undefined
  /** Sent with every request, such as authorization. */
  readonly headers?: Readonly<Record<string, string>> | undefined
}

export interface HttpRequest {
  /** Absolute; of an allowed origin. */
  readonly url: string
  /** Default: POST. */
  readonly method?: 'POST' | 'PUT' | 'PATCH' | 'DELETE' | undefined
  /** Sent as JSON. Default: null. */
  readonly body?: unknown
  readonly headers?: Readonly<Record<string, string>> | undefined
}

export interface HttpCall extends HttpRequest {
  readonly gid: string
  readonly branch: string
  readonly operation: string
  /** From 1; retries of the client count on from it. */
  readonly attempt: number
  readonly idempotencyKey: string
  readonly signal?: AbortSignal | undefined
  /** Default: that of the client. */
  readonly retriesMax?: number | undefined
}

export interface HttpClient extends AsyncDisposable {
  /**
   * Throws 'service-forbidden', 'service-refused' (4xx: `details.status`, and
   * `details.code` when the answer names one), 'service-answer' (a redirect, no
   * JSON, too long), 'service-failed' (5xx, 408, 425, 429, lost, too late: may
   * pass, and may have been done), 'overloaded', 'stopping'.
   */
  call(call: HttpCall): Promise<HttpAnswer>
  /** Ends the calls that are under way or wait, and the connections. */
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
/** Headers that only the client sets. */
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

/** Throws 'option-unknown' and 'option-invalid'. */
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

  /** Calls under way fail with their connections, and hand their places to calls that are refused at once. */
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

  /** Loads undici with the first call: whoever coordinates databases alone does not need it. */
  async #connect(): Promise<{ readonly agent: Agent; readonly send: typeof request }> {
    const undici = await import('undici')
    const { connectionsMax, timeoutMs } = this.#limits
    const agent = new undici.Agent({
      connections: connectionsMax,
      // One request at a time on a connection: what is lost with it is lost for one call.
      pipelining: 1,
      connectTimeout: timeoutMs,
      // Each attempt bounds the whole of its call.
      headersTimeout: 0,
      bodyTimeout: 0,
      maxHeaderSize: responseHeaderBytesMax,
    })
    return { agent, send: undici.request }
  }

  async #attempt(url: URL, call: HttpCall, body: string): Promise<HttpAnswer> {
    const { timeoutMs } = this.#limits
    this.#lifetime.throwIfClosed()
    const { controller, unlink } = combineSignals([call.signal])
    let cancelTimeout: (() => void) | undefined
    try {
      this.#connections ??= this.#connect()
      const { agent, send } = await this.#connections
      this.#lifetime.throwIfClosed()
      controller.signal.throwIfAborted()
      cancelTimeout = ioTimeout(timeoutMs, () => controller.abort(new Error(`no response within ${timeoutMs} ms`)))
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
        signal: controller.signal,
      })
      // undici hears the signal only once the request has a connection.
      const {
        statusCode,
        headers,
        body: stream,
      } = await withAbort(sent, controller.signal, () => Promise.reject<never>(controller.signal.reason))
      return parseResponse(url, statusCode, headers, await this.#readBody(stream, url, statusCode))
    } catch (error) {
      if (HeadraceError.is(error)) throw error
      if (call.signal?.aborted === true) throw abortError(call.signal)
      const reason = errorMessage(controller.signal.aborted ? controller.signal.reason : error, 200)
      throw new HeadraceError('service-failed', `${url.origin} failed: ${reason}. The call may have taken effect.`, { cause: error })
    } finally {
      cancelTimeout?.()
      unlink()
    }
  }

  async #readBody(stream: AsyncIterable<Buffer> & { destroy(): unknown }, url: URL, status: number): Promise<string> {
    const chunks: Buffer[] = []
    let bytes = 0
    for await (const chunk of stream) {
      bytes += chunk.length
      if (bytes > this.#limits.answerBytesMax) {
        stream.destroy()
        // The status of a failure says enough.
        if (status >= 300) return ''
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
    // Refused below.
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
