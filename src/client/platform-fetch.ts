/**
 * Wraps the platform's `fetch`, and adds a fast path for Node.js.
 *
 * In Node.js, `fetch` costs the client several times as much as the command costs the server. Most of that cost is for
 * streams and objects that a small JSON document does not need. Simple requests therefore go directly to the undici
 * dispatcher that `fetch` itself would use. The dispatcher's connections, proxy and certificates still apply, and
 * tracing still sees the requests.
 *
 * The real `fetch` is used on other platforms, if the global `fetch` has been replaced, if `fetch` would change the
 * request's headers, and for servers that redirect or compress.
 *
 * `npm run bench -- embedded client` compares the fast path with `fetch`. Remove the fast path if it stops being faster.
 */
import { fieldOf, textFieldOf } from '../std/errors/thrown-values.ts'
import { type Dispatcher, dispatch } from './undici-dispatch.ts'
import type { Fetch, FetchInit } from './single-request.ts'
import { replyBytesMax } from './response-body.ts'

/** Where `fetch` finds its dispatcher, by the major version of the bundled undici. Other versions get no fast path. */
const dispatcherKeys: Readonly<Record<number, symbol>> = {
  6: Symbol.for('undici.globalDispatcher.1'),
  7: Symbol.for('undici.globalDispatcher.1'),
  8: Symbol.for('undici.globalDispatcher.2'),
}

const plainValue = /^[\x21-\x7e]+(?: +[\x21-\x7e]+)*$/
/** The headers that `fetch` sets itself, drops or refuses. */
const fetchManagedHeaders = /^(?:accept-encoding|connection|content-length|expect|host|keep-alive|range|transfer-encoding|upgrade|sec-.*)$/

export function platformFetch(): Fetch {
  /** The origins that have sent a redirect or a compressed response. Later requests to these origins use the real `fetch`. */
  const fetchOnlyOrigins = new Set<string>()
  return async (url, init) => {
    const dispatcher = dispatcherOfFetch()
    const headers = dispatcher === undefined ? null : plainHeaders(init)
    if (dispatcher === undefined || headers === null) return globalThis.fetch(url, init)
    const { origin, pathname, search } = new URL(url)
    if (fetchOnlyOrigins.has(origin)) return globalThis.fetch(url, init)
    const request = { origin, path: pathname + search, method: init.method, headers, body: init.body }
    const reply = await dispatch(dispatcher, request, init.signal, replyBytesMax).catch((cause: unknown) => {
      // Reject with the same errors as `fetch` does.
      throw init.signal?.aborted === true ? cause : new TypeError('fetch failed', { cause })
    })
    const redirects = reply.status >= 300 && reply.status <= 308
    if (!redirects && reply.headers.get('content-encoding') === null) return reply
    fetchOnlyOrigins.add(origin)
    // Only the real `fetch` can handle a redirect or compression. A command whose response is compressed has already
    // taken effect, so its retry is left to the caller, which then knows that the command may have been applied.
    return redirects || init.method === 'GET' ? globalThis.fetch(url, init) : reply
  }
}

/** The platform's `fetch` for an endless response, which neither the fast path nor an HTTP cache may buffer. */
export const streamingFetch: Fetch = (url, init) => {
  const uncached = { ...init, cache: 'no-store' as const }
  return globalThis.fetch(url, uncached)
}

let cached: { readonly fetch: unknown; readonly key: symbol | undefined } | undefined

/**
 * The built-in `fetch` is recognized by a module path in its source text. Returns undefined for any other `fetch`, and
 * before the first call to `fetch` has created the dispatcher.
 */
function dispatcherOfFetch(): Dispatcher | undefined {
  const { fetch } = globalThis
  if (cached === undefined || cached.fetch !== fetch) {
    const isNodeFetch = typeof fetch === 'function' && Function.prototype.toString.call(fetch).includes('internal/deps/undici/undici')
    const version = textFieldOf(fieldOf(fieldOf(globalThis, 'process'), 'versions'), 'undici')
    cached = { fetch, key: isNodeFetch ? dispatcherKeys[Number.parseInt(version, 10)] : undefined }
  }
  return cached.key === undefined ? undefined : (Reflect.get(globalThis, cached.key) as Dispatcher | undefined)
}

/** Returns the headers for the fast path, or null if `fetch` would not send the given headers unchanged. */
function plainHeaders({ method, headers }: FetchInit): Record<string, string> | null {
  const names = new Set<string>()
  for (const [originalName, value] of Object.entries(headers)) {
    const name = originalName.toLowerCase()
    if (names.has(name) || fetchManagedHeaders.test(name) || typeof value !== 'string' || !plainValue.test(value)) return null
    names.add(name)
  }
  const fields = { ...headers }
  // Some gateways refuse requests that lack `accept` or `user-agent`. Gateways also compress long query results if the request
  // allows it, so a GET accepts gzip.
  if (!names.has('accept')) fields['accept'] = '*/*'
  if (!names.has('user-agent')) fields['user-agent'] = 'node'
  fields['accept-encoding'] = method === 'GET' ? 'gzip' : 'identity'
  return fields
}
