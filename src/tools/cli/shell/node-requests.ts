/** Sends HTTP requests to a running node, for the subcommands that inspect or repair its state. */
import { fetchAdmin } from '../../../connections/admin/fetch-admin.ts'
import { reasonOf as networkReasonOf } from '../../../client/network-error.ts'
import { type Redirect, redirectAdvice, redirectOf, isCausedByRedirect } from '../../../client/redirect.ts'
import { certificateTimeRemedy } from '../../../connections/tls.ts'
import type { NodeStatus } from '../../../link/contract.ts'
import { version } from '../../../process/package-info.ts'
import { fieldOf, textFieldOf } from '../../../std/errors/thrown-values.ts'
import { CliError, exitCodes } from './exit-codes.ts'

export interface RemoteOptions {
  readonly url: string
  readonly adminToken?: string | undefined
  /** The request body as JSON text. It is sent only to admin routes. */
  readonly body?: string | undefined
}

export interface RemoteReply {
  readonly status: number
  readonly text: string
  readonly redirect?: Redirect | undefined
}

const replyTimeoutMs = 10_000
/** This is short, so that the doctor soon gets to a node whose app hangs. */
const versionTimeoutMs = 2_000

export const defaultUrl = 'http://127.0.0.1:8080'

const needsSecret = (path: string): boolean => path.startsWith('/admin/') || path.startsWith('/console/')

/** Throws an error with the exit code `unavailable` if the node cannot be reached, or if a redirect made the request fail. */
export async function requestNode(
  options: RemoteOptions,
  method: 'GET' | 'POST',
  path: string,
  headers: Readonly<Record<string, string>> = {},
): Promise<RemoteReply> {
  const reply = await fetchReply(options, method, path, headers)
  const hadCredentials = needsSecret(path) || Object.keys(headers).some((name) => /^(authorization|cookie)$/i.test(name))
  if (reply.redirect !== undefined && isCausedByRedirect(reply.redirect, options.url, reply.status, hadCredentials))
    throw redirectError(reply.redirect, options.url, path)
  return reply
}

export function redirectError(redirect: Redirect, url: string, path: string): CliError {
  return new CliError(exitCodes.unavailable, 'url-redirected', redirectAdvice(redirect, url, path))
}

async function fetchReply(
  options: RemoteOptions,
  method: 'GET' | 'POST',
  path: string,
  headers: Readonly<Record<string, string>>,
): Promise<RemoteReply> {
  try {
    const signal = AbortSignal.timeout(replyTimeoutMs)
    const response = needsSecret(path)
      ? await fetchAdmin(options.url + path, { method, token: options.adminToken, body: options.body, signal })
      : await fetch(options.url + path, { method, headers, signal })
    return { status: response.status, text: await response.text(), redirect: redirectOf(response, options.url + path) }
  } catch (error) {
    throw new CliError(
      exitCodes.unavailable,
      'node-unreachable',
      `Cannot reach ${options.url}: ${reasonOf(error)}.`,
      unreachableHint(error),
    )
  }
}

function reasonOf(error: unknown): string {
  if (fieldOf(error, 'name') === 'TimeoutError') return `no answer in ${replyTimeoutMs / 1000} s`
  const code = textFieldOf(fieldOf(error, 'cause'), 'code')
  return code === 'ECONNREFUSED'
    ? 'nothing listens there'
    : code === 'ENOTFOUND'
      ? 'the host name cannot be resolved'
      : networkReasonOf(error)
}

export function unreachableHint(error: unknown): string {
  return certificateTimeRemedy(networkReasonOf(error)) ?? 'Start the node (headrace start app.ts), or specify its address: --url http://…'
}

/** If the status is 400 or higher, throws a `CliError` with the code and the message from the response. */
export async function requestNodeJson<T>(
  options: RemoteOptions,
  method: 'GET' | 'POST',
  path: string,
  headers: Readonly<Record<string, string>> = {},
): Promise<T> {
  // The list of nodes shows their versions, and an operator may have to drain the old nodes.
  if (path.startsWith('/admin/') && !path.startsWith('/admin/nodes')) await refuseOtherVersion(options)
  const { status, text, redirect } = await requestNode(options, method, path, headers)
  let document: unknown
  try {
    document = JSON.parse(text)
  } catch {
    if (redirect !== undefined) throw redirectError(redirect, options.url, path)
    throw new CliError(
      exitCodes.unavailable,
      'answer-unreadable',
      `${options.url}${path} answered ${status} with something that is not JSON.`,
      'Is it a Headrace node?',
    )
  }
  if (status >= 400) throw problemError(options, path, status, document)
  return document as T
}

/** The URLs whose nodes have been asked for their version. */
const checkedUrls = new Set<string>()

/** A node of another version may ignore a parameter, such as a filter. If the node does not list the nodes, the next request reports why. */
async function refuseOtherVersion({ url, adminToken }: RemoteOptions): Promise<void> {
  if (checkedUrls.has(url)) return
  const other = await fetchAdmin(`${url}/admin/nodes`, { token: adminToken, signal: AbortSignal.timeout(versionTimeoutMs) })
    .then((response) => response.json() as Promise<{ readonly nodes: readonly NodeStatus[] }>)
    .then(({ nodes }) => nodes.find((node) => node.state !== 'gone' && node.version !== version))
    .catch(() => undefined)
  if (other !== undefined)
    throw new CliError(
      exitCodes.failed,
      'node-version-differs',
      `The node '${other.name}' runs Headrace ${other.version}, and this command line is Headrace ${version}.`,
      'Use the command line of the version that the node runs, or upgrade the nodes.',
    )
  checkedUrls.add(url)
}

function problemError(options: RemoteOptions, path: string, status: number, document: unknown): CliError {
  const { code, detail, title } = document as { code?: unknown; detail?: unknown; title?: unknown }
  const name = typeof code === 'string' ? code : `http-${status}`
  const hint =
    name === 'admin-refused'
      ? "Run this command on the node's machine, as the user who runs the node. Or set HEADRACE_ADMIN_TOKEN."
      : status === 404 &&
          path.startsWith('/admin/') &&
          !['dead-letter-unknown', 'follow-up-unknown', 'outcome-missing', 'command-unknown'].includes(name)
        ? 'Specify the operations port, such as --url :9090. That port is set by --operations-port or, in your own server, by the plugin option operations: { port: 9090 }.'
        : status === 404 && path.startsWith('/console/')
          ? 'Specify the operations port if the node has one, such as --url :9090. In your own server, add the prefix of the plugin, such as --url :3000/hr.'
          : undefined
  return new CliError(
    exitCodes.failed,
    name,
    typeof detail === 'string' ? detail : typeof title === 'string' ? title : `${options.url}${path} answered ${status}.`,
    hint,
  )
}
