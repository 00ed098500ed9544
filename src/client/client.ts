/** Defines `createClient`, which returns an object whose methods send an app's commands and queries to its nodes over HTTP. */
import type { App } from '../process/app-contract.ts'
import { findUnknownName, unknownNameMessage } from '../std/options/option-names.ts'
import { fieldOf } from '../std/errors/thrown-values.ts'
import { type Call, checkUrlLength, sendCommand, sendQuery, waitAbortedError } from './send-and-wait.ts'
import { ClientError } from './error.ts'
import type { Fetch } from './single-request.ts'
import { normalizeHeaders, mergeHeaders } from './header-fields.ts'
import { checkedId, newId } from './ids.ts'
import { Deadline } from './deadline.ts'
import { parametersOf } from './query-parameters.ts'
import { NodeSelector, platformClock } from './node-selector.ts'
import { RetryLoop } from './retry-loop.ts'
import { SharedStreams } from './shared-streams.ts'
import type { CallOptions, Client, CommandOptions, GivenHeaders, HeadersOption, WatchOptions, WithAnyHeaders } from './types.ts'
import type { WatchRequest } from './watch-loop.ts'

export interface ClientOptions {
  /**
   * The app's base URL including the route prefix, or a list with one URL per node. In a browser, a path such as
   * '/shop' is also allowed.
   */
  readonly urls: string | readonly string[]
  /**
   * Headers to send with every call, such as `authorization`, or a function that returns them.
   *
   * ```ts
   * headers: async () => ({ authorization: `Bearer ${await getAccessToken()}` }),
   * ```
   *
   * The function is called before each call, and its run time counts toward that call's timeout.
   */
  readonly headers?: HeadersOption | undefined
  /** The timeout for a call including all its retries, in milliseconds. Default: 30,000. */
  readonly timeoutMs?: number | undefined
  /** Limits the retries of requests that overloaded nodes have refused, as a fraction of all calls. Default: 0.2. */
  readonly retryShare?: number | undefined
  /** The `fetch` implementation to use. Default: undici's global dispatcher in Node.js, and the global `fetch` elsewhere. */
  readonly fetch?: Fetch | undefined
}

const optionNames = ['urls', 'headers', 'timeoutMs', 'retryShare', 'fetch']
const queryOptionNames = ['headers', 'signal', 'timeoutMs']
const commandOptionNames = ['id', ...queryOptionNames]
const watchOptionNames = ['onError', 'whileHidden', ...queryOptionNames]
/** The longest delay that `setTimeout` supports. */
const timeoutMsMax = 2 ** 31 - 1

/**
 * Creates a client for an app.
 *
 * ```ts
 * const client = createClient<typeof app>({ urls: 'http://localhost:8080' })
 *
 * const outcome = await client.order.buy({ sku: 'tea', buyer: 'ann', units: 2 })
 * if (outcome.status === 'rejected') console.log(outcome.code) // sold-out
 * console.log(await client.query.stock.left({ sku: 'tea' }))
 * ```
 *
 * For typed inputs, results and rejection codes, import `app` as a type. The client loads none of the app's code.
 *
 * Throws 'option-invalid' or 'option-unknown'.
 */
export function createClient<Of extends App = App>(options: ClientOptions): Client<Of> {
  return createClientWith(platformFetch, options)
}

const platformFetch: Fetch = (url, init) => globalThis.fetch(url, init)

/** The platform's `fetch` for an endless response, which no HTTP cache may buffer. */
const streamingFetch: Fetch = (url, init) => {
  const uncached = { ...init, cache: 'no-store' as const }
  return globalThis.fetch(url, uncached)
}

/** `defaultFetch` sends the commands and queries, unless the options have a `fetch`. */
export function createClientWith<Of extends App>(defaultFetch: Fetch, options: ClientOptions): Client<Of> {
  checkNames('A client', options, optionNames)
  const { headers, retryShare = 0.2, fetch = defaultFetch } = options
  const timeoutMsDefault = checkedNumber('timeoutMs', options.timeoutMs ?? 30_000, 1, timeoutMsMax)
  const urls = urlsOf(options.urls)
  const retryLoop = new RetryLoop({
    urls,
    retryShare: checkedNumber('retryShare', retryShare, 0, Number.POSITIVE_INFINITY),
    fetch,
  })
  if (typeof headers !== 'function') normalizeHeaders(headers)

  const prepareCall = async (
    name: string,
    { timeoutMs, signal, headers: callHeaders }: WithAnyHeaders<CallOptions>,
    id?: string,
  ): Promise<Call> => {
    const ownHeaders = callHeaders === undefined || typeof callHeaders === 'function' ? callHeaders : normalizeHeaders(callHeaders)
    const limitMs = timeoutMs === undefined ? timeoutMsDefault : checkedNumber('timeoutMs', timeoutMs, 1, timeoutMsMax)
    const bounds = { name, timeoutMs: limitMs, signal }
    const call =
      typeof headers === 'function' ? await withResolvedHeaders(headers, bounds, id) : { ...bounds, headers: normalizeHeaders(headers) }
    if (ownHeaders === undefined) return call
    const withOwnHeaders =
      typeof ownHeaders === 'function' ? await withResolvedHeaders(ownHeaders, call, id) : { ...call, headers: ownHeaders }
    return { ...withOwnHeaders, headers: mergeHeaders(call.headers, withOwnHeaders.headers) }
  }
  // Read the input and the options before the first `await`, because the caller may modify these objects for its next call.
  const command = async (name: string, input: unknown, options: WithAnyHeaders<CommandOptions> = {}): Promise<unknown> => {
    checkNames(name, options, commandOptionNames)
    const id = options.id === undefined ? newId() : checkedId(options.id)
    const body = JSON.stringify(input) ?? null
    return sendCommand(retryLoop, await prepareCall(name, options, id), id, body)
  }
  const query = async (name: string, input: unknown, options: WithAnyHeaders<CallOptions> = {}): Promise<unknown> => {
    checkNames(name, options, queryOptionNames)
    const parameters = parametersOf(input)
    return sendQuery(retryLoop, await prepareCall(name, options), parameters)
  }
  // Watches have their own node selector, so that commands never wait for a probe behind reconnecting watches.
  const watchTransport = { nodes: new NodeSelector(urls, platformClock), shared: new SharedStreams(options.fetch ?? streamingFetch) }
  const prepareWatch: PrepareWatch = (name, input, options) => {
    checkNames(name, options, watchOptionNames)
    const { onError } = options
    if (onError !== undefined && typeof onError !== 'function') throw new ClientError('option-invalid', 'onError must be a function.')
    const timeoutMs = checkedNumber('timeoutMs', options.timeoutMs ?? timeoutMsDefault, 1, timeoutMsMax)
    const headers = typeof options.headers === 'function' ? options.headers : normalizeHeaders(options.headers)
    const parameters = parametersOf(input)
    checkUrlLength(name, parameters.exact)
    return {
      ...watchTransport,
      name,
      parameters,
      timeoutMs,
      onError,
      signal: options.signal,
      whileHidden: options.whileHidden === true,
      prepareCall: (signal) => prepareCall(name, { headers, timeoutMs, signal }),
    }
  }
  return createCallProxy(command, null, '', new Map([['query', createCallProxy(query, prepareWatch, '')]])) as Client<Of>
}

type PrepareWatch = (name: string, input: unknown, options: WatchOptions) => WatchRequest

/** The query methods of all clients. */
const queryMethods = new WeakMap<object, { readonly name: string; readonly prepareWatch: PrepareWatch }>()

/** Validates the arguments of `watch`, and combines them with the options of the client that `query` belongs to. */
export function watchRequestOf(query: object, input: unknown, options: WatchOptions): WatchRequest {
  const method = queryMethods.get(query)
  if (method !== undefined) return method.prepareWatch(method.name, input, options)
  throw new ClientError(
    'option-invalid',
    'watch needs a query of a client, as in watch(client.query.seat.map, input). It cannot watch a command, another function or a promise.',
  )
}

/** The wait counts toward the call's timeout. Throws 'request-timeout', 'wait-aborted', or the error of `getHeaders`. */
async function withResolvedHeaders(
  getHeaders: () => GivenHeaders | Promise<GivenHeaders>,
  call: Omit<Call, 'headers'>,
  id?: string,
): Promise<Call> {
  const { name, timeoutMs, signal } = call
  const returned = getHeaders()
  if (!isThenable(returned)) return { ...call, headers: normalizeHeaders(returned) }
  const endAt = performance.now() + timeoutMs
  const deadline = new Deadline(timeoutMs, signal)
  try {
    const headers = normalizeHeaders(await deadline.race(returned))
    return { ...call, headers, timeoutMs: Math.max(1, endAt - performance.now()) }
  } catch (error) {
    if (signal?.aborted === true) throw waitAbortedError(name, signal, { id })
    if (!deadline.isExpired) throw error
    throw new ClientError('request-timeout', `${name} was not sent: the headers function did not return within ${timeoutMs} ms.`, { id })
  } finally {
    deadline.end()
  }
}

function isThenable(fields: GivenHeaders | Promise<GivenHeaders>): fields is Promise<GivenHeaders> {
  return typeof fieldOf(fields, 'then') === 'function'
}

type Send = (name: string, input: unknown, options?: WithAnyHeaders<CallOptions>) => Promise<unknown>

/** One dot-separated segment of a name. The proxy ignores other properties, such as `toJSON`, which runtimes look up. */
const nameSegmentPattern = /^[a-z0-9_-]+$/

/** Turns property paths into names, so that `calls.order.buy(input)` sends 'order.buy'. */
function createCallProxy(send: Send, prepareWatch: PrepareWatch | null, name: string, children = new Map<string, unknown>()): unknown {
  const call = (input: unknown, options?: WithAnyHeaders<CallOptions>): Promise<unknown> => send(name, input, options)
  const proxy = new Proxy(call, {
    get(_call, key) {
      // The proxy must not have a `then` method, or it would be mistaken for a promise.
      if (typeof key !== 'string' || key === 'then' || !nameSegmentPattern.test(key)) return undefined
      const child = children.get(key) ?? createCallProxy(send, prepareWatch, name === '' ? key : `${name}.${key}`)
      children.set(key, child)
      return child
    },
  })
  if (prepareWatch !== null && name !== '') queryMethods.set(proxy, { name, prepareWatch })
  return proxy
}

function urlsOf(configured: string | readonly string[]): string[] {
  const urls = typeof configured === 'string' ? [configured] : configured
  if (!Array.isArray(urls) || urls.length === 0)
    throw new ClientError('option-invalid', "A client needs urls, such as 'https://api.example.com'.")
  // A path without an origin is allowed only in a browser, which resolves it against the URL of the page.
  const isBrowser = 'location' in globalThis
  return urls.map((url) => {
    if (/^https?:\/\/[^/@?#]+(\/[^?#]*)?$/.test(url) || (isBrowser && /^(\/[^?#]*)?$/.test(url))) return url.replace(/\/+$/, '')
    throw new ClientError(
      'option-invalid',
      `'${url}' is not a valid app URL. It must look like https://api.example.com or https://api.example.com/prefix, without a password.`,
    )
  })
}

function checkNames(owner: string, options: object, known: readonly string[]): void {
  const name = findUnknownName(options, known)
  if (name !== undefined) throw new ClientError('option-unknown', unknownNameMessage(owner, name, known))
}

function checkedNumber(name: string, value: number, min: number, max: number): number {
  if (typeof value === 'number' && value >= min && value <= max) return value
  throw new ClientError('option-invalid', `${name} must be a number from ${min} to ${max}, not ${String(value)}.`)
}
