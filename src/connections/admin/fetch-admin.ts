/**
 * Sends requests to a node's admin routes. A request is authenticated with the given token, or with the current user's
 * admin key for that node.
 */
import { isLoopback } from '../../std/net/loopback.ts'
import { readAdminKey } from './admin-key.ts'

export interface AdminRequest {
  readonly method?: 'GET' | 'POST'
  readonly token?: string | undefined
  readonly signal?: AbortSignal
  /** The request body, as JSON text. */
  readonly body?: string | undefined
}

/** Rejects with the same errors as `fetch`. */
export async function fetchAdmin(url: string, { token, body, ...request }: AdminRequest = {}): Promise<Response> {
  const send = (target: string, secret: string | undefined): Promise<Response> =>
    fetch(target, {
      ...request,
      ...(body !== undefined && { body }),
      headers: {
        ...(secret !== undefined && { authorization: `Bearer ${secret}` }),
        ...(body !== undefined && { 'content-type': 'application/json' }),
      },
    })
  const local = findLocalNode(url)
  if (local === null) return send(url, token)
  if (token !== undefined) {
    // A token from the environment may be meant for other nodes, so a 403 falls back to the admin key.
    const response = await send(url, token)
    if (response.status !== 403) return response
    await response.body?.cancel()
  }
  return send(local.url, local.key)
}

/**
 * Finds the admin key for a URL on this machine, or returns null. The returned URL contains the IP address that the key
 * belongs to, because a host name could resolve to another user's server.
 */
function findLocalNode(urlText: string): { readonly url: string; readonly key: string } | null {
  const url = new URL(urlText)
  if (url.protocol !== 'http:') return null
  const host = url.hostname.replace(/^\[|\]$/g, '')
  const addresses = host === 'localhost' ? ['127.0.0.1', '::1'] : host === '0.0.0.0' ? ['127.0.0.1'] : [host]
  for (const address of addresses.filter(isLoopback)) {
    const key = readAdminKey({ address, port: Number(url.port || 80) })
    if (key === null) continue
    url.hostname = address === '::1' ? '[::1]' : address
    return { url: url.href, key }
  }
  return null
}
