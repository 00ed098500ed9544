/** The path that the routes lie under. In the server of a user it may have parameters, such as '/:shop'. */

/** The prefix as a request has it, whose route has so many segments behind the prefix. */
export function resolvePrefix(prefix: string, url: string, segments: number): string {
  if (!prefix.includes(':')) return prefix
  const [path = ''] = url.replace(/^https?:\/\/[^/]*/i, '').split(/[?#]/, 1)
  const all = path.split('/').filter((segment) => segment !== '')
  // A backslash at its start would make a browser take the first segment for a host.
  return all
    .slice(0, all.length - segments)
    .map((segment) => `/${segment.replaceAll('\\', '%5C')}`)
    .join('')
}

/** The OpenAPI document for a request that lies under no prefix, so that the parameters stay open. */
export function withServerVariables(document: string, prefix: string): string {
  const variables: Record<string, { readonly default: string }> = {}
  const url = prefix.replace(/::|:(\w+)(?:\(.*?\)(?=[/.-]|$))?/g, (_, name: string | undefined) => {
    if (name === undefined) return ':'
    variables[name] = { default: name }
    return `{${name}}`
  })
  return url === prefix ? document : JSON.stringify({ ...JSON.parse(document), servers: [{ url, variables }] })
}
