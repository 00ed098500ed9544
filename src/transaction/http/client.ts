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
import { answerLimit } from '../../std/async/io-timeout.ts'
import { checkNames, checkWhole } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { isPassing } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { answerOf, type HttpAnswer } from './response.ts'
import { callHeaders } from './barrier.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { unless } from '../../std/async/timeout.ts'
import { processClock } from '../clock.ts'
import { type Permits, PermitsByName } from '../../std/async/semaphore.ts'
import { linked, pauseUnless } from '../combine-signals.ts'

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

const numbers = {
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

type Limits = { readonly [K in keyof typeof numbers]: number }

const answerHeaderBytesMax = 16_384
/** Headers that only the client sets. */
const ownHeaders: ReadonlySet<string> = new Set([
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
  checkNames('createHttpClient', options, ['allow', 'headers', ...Object.keys(numbers)])
  const limits = Object.fromEntries(
    Object.entries(numbers).map(([name, [standard, min, max]]) => {
      const value = options[name as keyof Limits] ?? standard
      checkWhole(name, value, min, max)
      return [name, value]
    }),
  ) as Limits
  if (limits.retryBaseMs > limits.retryMaxMs) throw new HeadraceError('option-invalid', 'retryMaxMs must be at least retryBaseMs.')
  if (!Array.isArray(options.allow) || options.allow.length === 0)
    throw new HeadraceError('option-invalid', 'allow must list the origins that may be called, such as https://wallet.internal.')
  return new UndiciClient(new Set(options.allow.map(originOf)), limits, checkHeaders(options.headers ?? {}))
}

class UndiciClient implements HttpClient {
  readonly #allowed: ReadonlySet<string>
  readonly #limits: Limits
  readonly #headers: Readonly<Record<string, string>>
  #connections: Promise<{ readonly agent: Agent; readonly send: typeof request }> | null = null
  readonly #places: PermitsByName
  readonly #life = new Lifetime(() => new HeadraceError('stopping', 'The HTTP client is closed.'))

  constructor(allowed: ReadonlySet<string>, limits: Limits, headers: Readonly<Record<string, string>>) {
    this.#allowed = allowed
    this.#limits = limits
    this.#headers = headers
    this.#places = new PermitsByName(limits.callsMax)
  }

  async call(call: HttpCall): Promise<HttpAnswer> {
    const { retriesMax = this.#limits.retriesMax, signal } = call
    const url = this.#allow(call.url)
    const body = this.#bodyOf(call)
    const { retryBaseMs, retryMaxMs } = this.#limits
    const places = this.#places.of(url.origin)
    this.#life.check()
    if (!places.takeNow()) await this.#turn(places, url, signal)
    try {
      for (let retry = 0; ; retry += 1) {
        try {
          return await this.#attempt(url, { ...call, attempt: call.attempt + retry }, body)
        } catch (error) {
          if (!isPassing(error) || retry >= retriesMax || isOver(signal)) throw error
          const ms = Math.max(backoffMs(retry, retryBaseMs, retryMaxMs), Math.min(error.retryAfterMs ?? 0, retryMaxMs))
          await pauseUnless(processClock, ms, [signal, this.#life.signal])
          if (isOver(signal)) throw aborted(signal)
          if (this.#life.isOver) throw error
        }
      }
    } finally {
      places.give()
    }
  }

  /** Calls under way fail with their connections, and hand their places to calls that are refused at once. */
  close(): Promise<void> {
    return this.#life.close(async () => {
      const connections = await this.#connections?.catch(() => undefined)
      await connections?.agent.destroy()
    })
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #turn(places: Permits, url: URL, signal: AbortSignal | undefined): Promise<void> {
    const { callsMax, waitersMax } = this.#limits
    if (places.waiting >= waitersMax)
      throw new HeadraceError(
        'overloaded',
        `${callsMax} calls to ${url.origin} are in progress and ${waitersMax} are queued (callsMax, waitersMax).`,
      )
    if (!(await places.take(signal))) throw aborted(signal)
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
      maxHeaderSize: answerHeaderBytesMax,
    })
    return { agent, send: undici.request }
  }

  async #attempt(url: URL, call: HttpCall, body: string): Promise<HttpAnswer> {
    const { timeoutMs } = this.#limits
    this.#life.check()
    const { controller: over, unlink } = linked([call.signal])
    let endLimit: (() => void) | undefined
    try {
      this.#connections ??= this.#connect()
      const { agent, send } = await this.#connections
      this.#life.check()
      over.signal.throwIfAborted()
      endLimit = answerLimit(timeoutMs, () => over.abort(new Error(`no response within ${timeoutMs} ms`)))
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
        signal: over.signal,
      })
      // undici hears the signal only once the request has a connection.
      const { statusCode, headers, body: stream } = await unless(sent, over.signal, () => Promise.reject<never>(over.signal.reason))
      return answerOf(url, statusCode, headers, await this.#read(stream, url, statusCode))
    } catch (error) {
      if (HeadraceError.is(error)) throw error
      if (call.signal?.aborted === true) throw aborted(call.signal)
      const why = errorMessage(over.signal.aborted ? over.signal.reason : error, 200)
      throw new HeadraceError('service-failed', `${url.origin} failed: ${why}. The call may have taken effect.`, { cause: error })
    } finally {
      endLimit?.()
      unlink()
    }
  }

  async #read(stream: AsyncIterable<Buffer> & { destroy(): unknown }, url: URL, status: number): Promise<string> {
    const parts: Buffer[] = []
    let bytes = 0
    for await (const part of stream) {
      bytes += part.length
      if (bytes > this.#limits.answerBytesMax) {
        stream.destroy()
        // The status of a failure says enough.
        if (status >= 300) return ''
        throw new HeadraceError(
          'service-answer',
          `The response from ${url.origin} is longer than ${this.#limits.answerBytesMax} bytes (answerBytesMax).`,
        )
      }
      parts.push(part)
    }
    return Buffer.concat(parts).toString('utf8')
  }

  #allow(given: string): URL {
    let url: URL
    try {
      url = new URL(given)
    } catch {
      throw new HeadraceError('service-forbidden', `${JSON.stringify(String(given).slice(0, 200))} is not an absolute URL.`)
    }
    if (url.username !== '' || url.password !== '')
      throw new HeadraceError('service-forbidden', `A URL of ${url.origin} contains credentials. Send them as a header.`)
    if (this.#allowed.has(url.origin)) return url
    throw new HeadraceError('service-forbidden', `${url.origin} is not allowed. Allowed: ${[...this.#allowed].join(', ')}.`, {
      details: { origin: url.origin },
    })
  }

  #bodyOf({ body = null, branch }: HttpCall): string {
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

const isOver = (signal: AbortSignal | undefined): boolean => signal?.aborted === true

function originOf(given: unknown): string {
  try {
    const url = new URL(String(given))
    if ((url.protocol === 'http:' || url.protocol === 'https:') && url.href === `${url.origin}/`) return url.origin
  } catch {
    // Refused below.
  }
  throw new HeadraceError('option-invalid', `allow: ${JSON.stringify(given)} is not an origin such as https://wallet.internal:8443.`)
}

function checkHeaders(headers: Readonly<Record<string, string>>): Record<string, string> {
  const checked: Record<string, string> = {}
  for (const [name, value] of Object.entries(headers)) {
    const key = name.toLowerCase()
    if (ownHeaders.has(key)) throw new HeadraceError('option-invalid', `The header ${key} is set by the client itself.`)
    checked[key] = value
  }
  return checked
}

function aborted(signal: AbortSignal | undefined): HeadraceError {
  const { reason } = signal as AbortSignal
  if (HeadraceError.is(reason)) return reason
  return new HeadraceError('service-failed', 'The call was aborted. It may have taken effect.', { cause: reason })
}
