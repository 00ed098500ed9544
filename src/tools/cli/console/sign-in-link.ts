/** Gets a link that opens a node's console signed in. */
import { shellWord } from '../../../std/text/shell-quoting.ts'
import { defaultUrl, type RemoteOptions, requestNodeJson } from '../shell/node-requests.ts'

/** The link is a secret for ten minutes, so it must not reach a log. */
export async function signInLink(options: RemoteOptions): Promise<string> {
  const { ticket } = await requestNodeJson<{ ticket: string }>(options, 'POST', '/console/api/ticket')
  return `${reachableUrl(options.url)}/console/#ticket=${encodeURIComponent(ticket)}`
}

export function consoleCommand(url: string): string {
  const reachable = reachableUrl(url)
  const port = /^http:\/\/127\.0\.0\.1(:\d+)$/.exec(reachable)?.[1]
  return `npx headrace console${reachable === defaultUrl ? '' : ` --url ${port ?? shellWord(reachable)}`}`
}

/** A server may listen on 0.0.0.0, but browsers refuse that address. */
export const reachableUrl = (url: string): string => url.replace('//0.0.0.0:', '//127.0.0.1:')
