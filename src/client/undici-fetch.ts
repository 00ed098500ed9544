/**
 * The client's default `fetch` in Node.js.
 *
 * Node's `fetch` costs the client several times as much as the command costs the server. Most of that cost is for
 * streams and objects that a small JSON document does not need. Simple requests therefore go directly to undici's
 * global dispatcher, which `fetch` uses too. Its connections, proxy and certificates still apply, and tracing still
 * sees the requests.
 *
 * A request is left to `fetch` if `fetch` would change its headers, or if its server redirects or compresses.
 *
 * `npm run bench -- embedded client` compares the two. Remove this file if it stops being faster.
 */
import { getGlobalDispatcher } from 'undici'
import { dispatch } from './undici-dispatch.ts'
import type { Fetch, FetchInit } from './single-request.ts'
import { replyBytesMax } from './response-body.ts'

const plainValue = /^[\x21-\x7e]+(?: +[\x21-\x7e]+)*$/
/** The headers that `fetch` sets itself, drops or refuses. */
const fetchManagedHeaders = /^(?:accept-encoding|connection|content-length|expect|host|keep-alive|range|transfer-encoding|upgrade|sec-.*)$/

export function undiciFetch(): Fetch {
  /** The origins that have sent a redirect or a compressed response. Later requests to these origins use the real `fetch`. */
  const fetchOnlyOrigins = new Set<string>()
  return async (url, init) => {
    const headers = plainHeaders(init)
    const { origin, pathname, search } = new URL(url)
    if (headers === null || fetchOnlyOrigins.has(origin)) return globalThis.fetch(url, init)
    const request = { origin, path: pathname + search, method: init.method, headers, body: init.body }
    const reply = await dispatch(getGlobalDispatcher(), request, init.signal, replyBytesMax).catch((cause: unknown) => {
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

/** Returns the headers for the dispatcher, or null if `fetch` would not send the given headers unchanged. */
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
