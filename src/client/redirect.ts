/**
 * Redirects. `fetch` follows them, which serves many calls, and is all that some platforms
 * can do. It also turns a POST into a GET after 301, 302 and 303, and drops the credentials
 * on the way to another origin. So a call that fails is looked at afterwards.
 * (Without `URL`, which React Native has only in part.)
 */

/** What a reply of `fetch` tells of the way that it came. */
export interface Redirectable {
  readonly status: number
  readonly headers: { get(name: string): string | null }
  readonly redirected?: boolean | undefined
  readonly url?: string | undefined
  readonly type?: string | undefined
}

export interface Redirect {
  /** The address without its parameters; empty where the platform hides it. */
  readonly to: string
  /** The reply is that of `to`. */
  readonly followed: boolean
}

const redirectStatuses: ReadonlySet<number> = new Set([301, 302, 303, 307, 308])

/** `requestUrl` is the address of the request. */
export function redirectOf(reply: Redirectable, requestUrl: string): Redirect | undefined {
  const { status, redirected, url = '' } = reply
  if (reply.type === 'opaqueredirect') return { to: '', followed: false }
  if (redirectStatuses.has(status)) {
    const to = stripQuery(reply.headers.get('location') ?? '')
    return { to: /^\/(?!\/)/.test(to) ? originOf(requestUrl) + to : to, followed: false }
  }
  // React Native tells only where the reply came from.
  const followed = redirected ?? (url !== '' && originOf(requestUrl) !== '' && normalizeUrl(url) !== normalizeUrl(requestUrl))
  return followed ? { to: stripQuery(url), followed } : undefined
}

/** Whether an answer of a node with this status comes from the redirect, and not from the request. */
export function isCausedByRedirect({ to, followed }: Redirect, url: string, status: number, hadCredentials: boolean): boolean {
  if (!followed || status === 405) return true
  return (status === 401 || status === 403) && hadCredentials && originOf(normalizeUrl(to)) !== originOf(normalizeUrl(url))
}

/** Names the address that would be right. `url` is that of the app, and `path` that of the route. */
export function redirectAdvice({ to }: Redirect, url: string, path: string): string {
  if (to === '') return `${url} redirects, and the platform does not expose the target. Use the URL that it redirects to.`
  const route = stripQuery(path)
  if (!to.endsWith(route)) return `${url} redirects to ${to}, which is not a route of an app. Does a gateway require a login?`
  const correctUrl = to.slice(0, -route.length) || '/'
  return `${url} redirects to ${correctUrl}, and a redirect can lose the body or the credentials of a request. Use ${correctUrl} as the url.`
}

const stripQuery = (address: string): string => address.replace(/[?#].*/, '')
const originOf = (address: string): string => /^https?:\/\/[^/]+/i.exec(address)?.[0] ?? ''
const normalizeUrl = (address: string): string =>
  stripQuery(address)
    .toLowerCase()
    .replace(/:(?:80|443)(?=\/|$)/, '')
