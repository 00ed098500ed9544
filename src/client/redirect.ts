/**
 * Detects HTTP redirects, and explains the failures that they cause.
 *
 * The client lets `fetch` follow redirects, because that works for many calls and some platforms offer no alternative.
 * However, `fetch` turns a POST into a GET after 301, 302 and 303, and drops the credentials when it is redirected to
 * another origin. So after a call has failed, the client checks whether a redirect was the cause.
 *
 * This file does not use `URL`, because React Native implements it only partially.
 */

export interface Redirectable {
  readonly status: number
  readonly headers: { get(name: string): string | null }
  readonly redirected?: boolean | undefined
  readonly url?: string | undefined
  readonly type?: string | undefined
}

export interface Redirect {
  /** The target URL of the redirect, without its query string. Empty if the platform hides the target. */
  readonly to: string
  /** True if `fetch` followed the redirect, so that the reply came from the target URL. */
  readonly followed: boolean
}

const redirectStatuses: ReadonlySet<number> = new Set([301, 302, 303, 307, 308])

export function redirectOf(reply: Redirectable, requestUrl: string): Redirect | undefined {
  const { status, redirected, url = '' } = reply
  if (reply.type === 'opaqueredirect') return { to: '', followed: false }
  if (redirectStatuses.has(status)) {
    const to = stripQuery(reply.headers.get('location') ?? '')
    return { to: /^\/(?!\/)/.test(to) ? originOf(requestUrl) + to : to, followed: false }
  }
  // React Native does not set `redirected`, so compare the URL of the response with the URL of the request.
  const followed = redirected ?? (url !== '' && originOf(requestUrl) !== '' && normalizeUrl(url) !== normalizeUrl(requestUrl))
  return followed ? { to: stripQuery(url), followed } : undefined
}

/** Returns true if the redirect, and not the request itself, is the reason why the response has this status. */
export function isCausedByRedirect({ to, followed }: Redirect, url: string, status: number, hadCredentials: boolean): boolean {
  if (!followed || status === 405) return true
  return (status === 401 || status === 403) && hadCredentials && originOf(normalizeUrl(to)) !== originOf(normalizeUrl(url))
}

/** Names the URL that the client should use. `url` is the app's base URL, and `path` is the path of the route. */
export function redirectAdvice({ to }: Redirect, url: string, path: string): string {
  if (to === '') return `${url} redirects, and the platform does not expose the target. Use the URL that it redirects to.`
  const route = stripQuery(path)
  if (!to.endsWith(route)) return `${url} redirects to ${to}, which is not a route of an app. Does a gateway require a login?`
  const correctUrl = to.slice(0, -route.length) || '/'
  return `${url} redirects to ${correctUrl}, and a redirect can lose the body or the credentials of a request. Use ${correctUrl} as the url.`
}

const stripQuery = (address: string): string => address.replace(/[?#].*/, '')
export const originOf = (address: string): string => /^https?:\/\/[^/]+/i.exec(address)?.[0] ?? ''
const normalizeUrl = (address: string): string =>
  stripQuery(address)
    .toLowerCase()
    .replace(/:(?:80|443)(?=\/|$)/, '')
