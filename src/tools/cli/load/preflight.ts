/** Checks the target node once before a load test, so that ten thousand requests do not all fail for the same reason. */
import { reasonOf } from '../../../client/network-error.ts'
import { documentOf } from '../../../client/problem-document.ts'
import { nearestWord } from '../../../std/text/nearest-word.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { redirectError, unreachableHint } from '../shell/node-requests.ts'
import type { Transport } from './transport.ts'

/** A query as described in the node's OpenAPI document. */
export interface QueryDescription {
  readonly name: string
  /** Null if the node does not describe the query's parameters. */
  readonly parameters: readonly string[] | null
  readonly required: readonly string[] | null
  /** Null if the query is not cached, or if the node does not report the time. */
  readonly ttlMs: number | null
}

interface PreflightTargets {
  readonly command: string | null
  readonly query: string | null
}

type Paths = Readonly<Record<string, { readonly get?: Readonly<Record<string, unknown>> }>>

/** Returns null if the test has no query. Throws 'node-unreachable', 'command-unknown' or 'query-unknown'. */
export async function runPreflight(
  transport: Transport,
  url: string,
  { command, query }: PreflightTargets,
): Promise<QueryDescription | null> {
  const reply = await transport.get('/openapi.json')
  if (reply.status === 0)
    throw new CliError(
      exitCodes.unavailable,
      'node-unreachable',
      `Cannot reach ${url}: ${reasonOf(reply.error)}.`,
      unreachableHint(reply.error),
    )
  if (reply.redirect?.to.endsWith('/openapi.json') === true) throw redirectError(reply.redirect, reply.url, '/openapi.json')
  const described = documentOf(reply.text)?.['paths']
  // A proxy may hide the OpenAPI document. In that case, assume that the node has the command and the query.
  const paths = reply.status === 200 && typeof described === 'object' && described !== null ? (described as Paths) : {}
  if (command !== null) requireRoute(url, 'command', paths, command)
  if (query === null) return null
  requireRoute(url, 'query', paths, query)
  return parseQueryDescription(query, paths[`/queries/${query}`]?.get)
}

function requireRoute(url: string, kind: 'command' | 'query', paths: Paths, name: string): void {
  const prefix = kind === 'command' ? '/commands/' : '/queries/'
  const known = Object.keys(paths)
    .filter((path) => path.startsWith(prefix))
    .map((path) => path.slice(prefix.length))
  if (known.includes(name) || (known.length === 0 && Object.keys(paths).length === 0)) return
  const suggestion = nearestWord(name, known)
  throw new CliError(
    exitCodes.usage,
    `${kind}-unknown`,
    `${url} has no ${kind} '${name}'${suggestion === null ? '' : `; did you mean '${suggestion}'?`}`,
    known.length === 0 ? `It has no ${kind === 'command' ? 'commands' : 'queries'} at all.` : `It has ${known.join(', ')}.`,
  )
}

interface Parameter {
  readonly name?: unknown
  readonly in?: unknown
  readonly required?: unknown
}

function parseQueryDescription(name: string, get: Readonly<Record<string, unknown>> | undefined): QueryDescription {
  const list = Array.isArray(get?.['parameters']) ? (get['parameters'] as Parameter[]) : []
  const parameters = list.filter((each) => each.in === 'query' && typeof each.name === 'string' && each.name !== '$input')
  const cache = get?.['x-headrace-cache'] as { readonly ttlMs?: unknown } | undefined
  // An empty list counts as unknown, because the list is also empty if the app's schema library cannot describe its schemas.
  const hasParameters = parameters.length > 0
  return {
    name,
    parameters: hasParameters ? parameters.map((each) => String(each.name)) : null,
    required: hasParameters ? parameters.filter((each) => each.required === true).map((each) => String(each.name)) : null,
    ttlMs: typeof cache?.ttlMs === 'number' ? cache.ttlMs : null,
  }
}
