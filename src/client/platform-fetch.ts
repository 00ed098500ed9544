/**
 * The `fetch` of the platform, and in Node.js a short way past it.
 *
 * There `fetch` costs a caller several times what the node spends on the command, most of
 * it for streams and objects that a small JSON document does not need. So plain requests
 * go straight to the dispatcher that `fetch` itself would use: its connections, proxy and
 * certificates hold, and tracing sees them. All else is left to `fetch`: another platform,
 * a `fetch` that somebody has replaced, header fields that it would change, and a server
 * that redirects or compresses.
 *
 * `npm run bench -- balance` measures it beside `fetch`. When it no longer pays, it goes.
 */
import { fieldOf, textFieldOf } from '../std/errors/thrown.ts'
import { type Dispatcher, dispatch } from './undici-dispatch.ts'
import type { Fetch, FetchInit } from './single-request.ts'
import { replyBytesMax } from './response-body.ts'

/** Where `fetch` finds its dispatcher, by the version of undici in Node.js. With another version nothing is passed by. */
const dispatcherKeys: Readonly<Record<number, symbol>> = {
  6: Symbol.for('undici.globalDispatcher.1'),
  7: Symbol.for('undici.globalDispatcher.1'),
  8: Symbol.for('undici.globalDispatcher.2'),
}

const plainValue = /^[\x21-\x7e]+(?: +[\x21-\x7e]+)*$/
/** What `fetch` sets by itself, drops or refuses. */
const fetchManagedHeaders = /^(?:accept-encoding|connection|content-length|expect|host|keep-alive|range|transfer-encoding|upgrade|sec-.*)$/

export function platformFetch(): Fetch {
  /** Servers that have redirected or compressed. */
  const fetchOnlyOrigins = new Set<string>()
  return async (url, init) => {
    const dispatcher = dispatcherOfFetch()
    const headers = dispatcher === undefined ? null : plainHeaders(init)
    if (dispatcher === undefined || headers === null) return globalThis.fetch(url, init)
    const { origin, pathname, search } = new URL(url)
    if (fetchOnlyOrigins.has(origin)) return globalThis.fetch(url, init)
    const request = { origin, path: pathname + search, method: init.method, headers, body: init.body }
    const reply = await dispatch(dispatcher, request, init.signal, replyBytesMax).catch((cause: unknown) => {
      // As `fetch` rejects.
      throw init.signal?.aborted === true ? cause : new TypeError('fetch failed', { cause })
    })
    const redirects = reply.status >= 300 && reply.status <= 308
    if (!redirects && reply.headers.get('content-encoding') === null) return reply
    fetchOnlyOrigins.add(origin)
    // A command that was answered has had its effect. Its next try is the caller's, who then knows that.
    return redirects || init.method === 'GET' ? globalThis.fetch(url, init) : reply
  }
}

let cached: { readonly fetch: unknown; readonly key: symbol | undefined } | undefined

/** Undefined unless `fetch` is Node's own, which names where it is made. It has a dispatcher from its first call on. */
function dispatcherOfFetch(): Dispatcher | undefined {
  const { fetch } = globalThis
  if (cached === undefined || cached.fetch !== fetch) {
    const isNodeFetch = typeof fetch === 'function' && Function.prototype.toString.call(fetch).includes('internal/deps/undici/undici')
    const version = textFieldOf(fieldOf(fieldOf(globalThis, 'process'), 'versions'), 'undici')
    cached = { fetch, key: isNodeFetch ? dispatcherKeys[Number.parseInt(version, 10)] : undefined }
  }
  return cached.key === undefined ? undefined : (Reflect.get(globalThis, cached.key) as Dispatcher | undefined)
}

/** The fields to send; null when `fetch` would not send the given ones as they are. */
function plainHeaders({ method, headers }: FetchInit): Record<string, string> | null {
  const names = new Set<string>()
  for (const [originalName, value] of Object.entries(headers)) {
    const name = originalName.toLowerCase()
    if (names.has(name) || fetchManagedHeaders.test(name) || typeof value !== 'string' || !plainValue.test(value)) return null
    names.add(name)
  }
  const fields = { ...headers }
  // Gateways refuse requests without these two, and compress the long answers of queries for who asks.
  if (!names.has('accept')) fields['accept'] = '*/*'
  if (!names.has('user-agent')) fields['user-agent'] = 'node'
  fields['accept-encoding'] = method === 'GET' ? 'gzip' : 'identity'
  return fields
}
