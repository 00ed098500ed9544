/** The path prefix of the routes. In the user's own server, the prefix may contain parameters, such as '/:shop'. */

/**
 * Fills in the parameters from the request's URL. `segments` is the number of path segments that the route has after
 * the prefix.
 */
export function resolvePrefix(prefix: string, url: string, segments: number): string {
  if (!prefix.includes(':')) return prefix
  const [path = ''] = url.replace(/^https?:\/\/[^/]*/i, '').split(/[?#]/, 1)
  const all = path.split('/').filter((segment) => segment !== '')
  // Escape backslashes. If the path started with a backslash, a browser would interpret the first segment as a host name.
  return all
    .slice(0, all.length - segments)
    .map((segment) => `/${segment.replaceAll('\\', '%5C')}`)
    .join('')
}

/** Turns the parameters into OpenAPI server variables, for a request outside the prefix, where their values are unknown. */
export function withServerVariables(document: string, prefix: string): string {
  const variables: Record<string, { readonly default: string }> = {}
  const url = prefix.replace(/::|:(\w+)(?:\(.*?\)(?=[/.-]|$))?/g, (_, name: string | undefined) => {
    if (name === undefined) return ':'
    variables[name] = { default: name }
    return `{${name}}`
  })
  return url === prefix ? document : JSON.stringify({ ...JSON.parse(document), servers: [{ url, variables }] })
}
