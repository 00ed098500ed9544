/** Asks the admin routes of a node: with the token that is given, or with the key that this user has for the node. */
import { isLoopback } from '../std/net/loopback.ts'
import { readAdminKey } from './admin-key.ts'

export interface AdminRequest {
  readonly method?: 'GET' | 'POST'
  readonly token?: string | undefined
  readonly signal?: AbortSignal
  /** As JSON text. */
  readonly body?: string | undefined
}

/** `url` is that of the route. Rejects as `fetch` does. */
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
    // The environment may have the token of other nodes.
    const response = await send(url, token)
    if (response.status !== 403) return response
    await response.body?.cancel()
  }
  return send(local.url, local.key)
}

/** The key for a url, and the url by the address of that key: a name may lead to somebody else. */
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
