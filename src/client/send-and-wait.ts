/** Performs one client call: sends a command and waits for its outcome, or runs a query. */
import type { Outcome } from '../process/app-contract.ts'
import { pause } from '../std/async/backoff.ts'
import { ClientError, type ClientErrorOptions } from './error.ts'
import type { Reply } from './single-request.ts'
import { getHeader, omitHeaders } from './header-fields.ts'
import { reasonOf } from './network-error.ts'
import type { QueryParameters } from './query-parameters.ts'
import { documentOf, isGatewayStatus, type Problem, problemOf } from './problem-document.ts'
import { redirectAdvice, isCausedByRedirect } from './redirect.ts'
import type { SendLimits, SendResult, RetryLoop } from './retry-loop.ts'
import type { HeaderFields } from './types.ts'

export interface Call extends SendLimits {
  readonly name: string
  readonly headers: HeaderFields
}

const pollMs = 1_000
/** The headers that the client sets itself on a command request. They replace the user's headers with the same names. */
const commandHeaderNames = ['content-type', 'idempotency-key', 'prefer']
/**
 * A refusal from one node is not final while another attempt is in flight. Another node may have applied the command,
 * for example because it runs a different version, or because a token expired between the two attempts.
 */
const commandHedge = { kind: 'command', isRefusal: (result: unknown) => result === 'refused' } as const
const queryHedge = {
  kind: 'query',
  isRefusal: (_: unknown, { status }: Reply) => status === 401 || status === 403 || status === 404,
} as const

/** `body` is the input as JSON text. Throws `ClientError`. */
export async function sendCommand(retryLoop: RetryLoop, call: Call, id: string, body: string | null): Promise<Outcome> {
  const { name, headers, timeoutMs, signal } = call
  const storedId = unquoted(id)
  const read = (reply: Reply): ReturnType<typeof readOutcome> => readOutcome(reply, storedId)
  const endAt = performance.now() + timeoutMs
  const outcomePath = (): string => `/outcomes/${name}/${encodeURIComponent(storedId)}`
  let path = `/commands/${name}`
  let sent = await retryLoop.send(
    {
      method: 'POST',
      path,
      headers: { ...omitHeaders(headers, commandHeaderNames), 'content-type': 'application/json', 'idempotency-key': id },
      body,
      read,
      prefersWait: true,
      healthCheck: () => ({ path: `${outcomePath()}?probe`, headers }),
      keepsRunning: true,
      hedge: commandHedge,
    },
    call,
  )
  // 'pending' means that the node has persisted the command. The client then polls for the outcome.
  const isPersisted = sent.result === 'pending'
  // In an app with partitions, another partition may have a different command with the same id.
  const routingValue = isPersisted ? documentOf(sent.reply.text)?.['routingValue'] : undefined
  const query = typeof routingValue === 'string' ? `?routingValue=${encodeURIComponent(routingValue)}` : ''
  while (sent.result === 'pending') {
    await pause(Math.min(sent.reply.retryAfterMs ?? pollMs, endAt - performance.now()), signal)
    const leftMs = endAt - performance.now()
    if (leftMs <= 0 || signal?.aborted === true) break
    path = outcomePath()
    sent = await retryLoop.send(
      { method: 'GET', path: path + query, headers, body: null, read, hedge: commandHedge },
      { timeoutMs: leftMs, signal },
    )
  }
  if (typeof sent.result === 'object') return sent.result
  throw errorOf(call, path, sent, id, isPersisted)
}

/** The error codes which mean that the query's schema refused the input or threw an exception. */
export const schemaErrorCodes: ReadonlySet<unknown> = new Set(['input-invalid', 'handler-failed'])

export async function sendQuery(retryLoop: RetryLoop, call: Call, { exact, asText }: QueryParameters): Promise<unknown> {
  const endAt = performance.now() + call.timeoutMs
  const send = (parameters: string, limits: SendLimits) => {
    const path = queryPathOf(call.name, parameters)
    const request = { method: 'GET', path, headers: call.headers, body: null, read: readQueryResult } as const
    return retryLoop.send({ ...request, keepsRunning: true, hedge: queryHedge }, limits)
  }
  const isSchemaError = ({ result, reply }: SendResult<unknown>): boolean =>
    result === 'refused' && schemaErrorCodes.has(problemOf(reply)?.code)
  checkUrlLength(call.name, exact)
  let sent = await send(exact, call)
  // After a schema error, retry with every value as a string, because the schema may expect strings.
  if (asText !== null && isSchemaError(sent) && performance.now() < endAt) {
    const second = await send(asText, { ...call, timeoutMs: endAt - performance.now() })
    if (!isSchemaError(second)) sent = second
  }
  if (typeof sent.result === 'object') return sent.result.value
  throw queryErrorOf(call, exact, sent.reply)
}

export function queryPathOf(name: string, parameters: string): string {
  return parameters === '' ? `/queries/${name}` : `/queries/${name}?${parameters}`
}

export function queryErrorOf(call: Call, exact: string, reply: Reply): ClientError {
  const error = errorOf(call, queryPathOf(call.name, ''), { result: undefined, reply, inDoubt: false })
  const isTooLong = error.status === 414 || (error.status === 431 && exact.length > JSON.stringify(call.headers).length)
  return isTooLong ? new ClientError(error.code, `${call.name}: ${tooLongMessage(exact)}`, error) : error
}

/** No node accepts a longer URL, regardless of its `headerBytesMax`. */
const urlBytesMax = 1024 ** 2

export function checkUrlLength(name: string, parameters: string): void {
  if (parameters.length > urlBytesMax) throw new ClientError('parameter-invalid', `${name}: ${tooLongMessage(parameters)}`)
}

function tooLongMessage(parameters: string): string {
  return `its input takes ${parameters.length} bytes in the URL, which is too long. Request less at a time, or raise the node's headerBytesMax and the limit of each proxy.`
}

/** If an id is in quotation marks, like an ETag, a node stores only the text between them. */
function unquoted(id: string): string {
  return /^"((?:[^"\\]|\\.)*)"/.exec(id)?.[1]?.replace(/\\(.)/g, '$1') ?? id
}

/** Returns 'refused' for a final refusal, and undefined if the reply is not a valid response to the command. */
function readOutcome(reply: Reply, id: string): Outcome | 'pending' | 'refused' | undefined {
  if (reply.hadOutcome === true) return 'pending'
  const document = documentOf(reply.text)
  // Trust `status` only if the id matches, because the JSON error page of a gateway may also have a `status` field.
  const status = document?.['id'] === id ? document['status'] : undefined
  if (status === 'committed' || status === 'rejected' || status === 'failed') return document as unknown as Outcome
  return status === 'pending' ? status : readRefusal(reply)
}

function readQueryResult(reply: Reply): { readonly value: unknown } | 'refused' | undefined {
  if (reply.status !== 200) return readRefusal(reply)
  try {
    return { value: JSON.parse(reply.text) }
  } catch {
    return undefined
  }
}

/** Any 4xx reply is a refusal, because a proxy may refuse in its own format. A 5xx reply needs a problem document. */
export function readRefusal(reply: Reply): 'refused' | undefined {
  return reply.status >= 400 && (reply.status < 500 || problemOf(reply) !== null) ? 'refused' : undefined
}

/** `path` is the path of the last request. `isPersisted` is true if a node has stored the command durably. */
function errorOf(
  { name, signal, headers }: Call,
  path: string,
  { reply, inDoubt }: SendResult<unknown>,
  id?: string,
  isPersisted = false,
): ClientError {
  const problem = problemOf(reply)
  const { url, status, error, redirect } = reply
  const options = { id, status, problem: problem ?? undefined, cause: error }
  const hadCredentials = (getHeader(headers, 'authorization') ?? getHeader(headers, 'cookie')) !== undefined
  // True if the server sent an unrelated page with a success status, such as a login page.
  const isPage = problem === null && status < 300
  const isRedirected = redirect !== undefined && (isPage || isCausedByRedirect(redirect, url, status, hadCredentials))
  const reason = isRedirected ? redirectAdvice(redirect, url, path) : describeFailure(reply, problem)
  const retryAdvice = 'Call it again with the same input and id to get its outcome.'
  if (signal?.aborted === true) return waitAbortedError(name, signal, options)
  if (isPersisted)
    return new ClientError('outcome-pending', `${name} is safely stored but not applied yet. ${retryAdvice} (${reason})`, options)
  if (id !== undefined && inDoubt)
    return new ClientError('outcome-unknown', `${name} may or may not have been applied: ${reason} ${retryAdvice}`, options)
  return new ClientError(isRedirected ? 'url-redirected' : (problem?.code ?? codeOf(reply)), `${name}: ${reason}`, options)
}

function codeOf({ status, unreadable }: Reply): ClientError['code'] {
  if (status === 0 && unreadable !== true) return 'node-unreachable'
  return status >= 400 && status < 500 ? 'refused' : 'answer-unreadable'
}

export function waitAbortedError(name: string, signal: AbortSignal, options: ClientErrorOptions): ClientError {
  return new ClientError('wait-aborted', `The wait for ${name} was aborted.`, { ...options, cause: signal.reason })
}

const quotedMax = 60

function describeFailure({ url, status, text, error, unreadable }: Reply, problem: Problem | null): string {
  if (problem !== null) return `${String(problem['detail'] ?? problem.code)} (${url})`
  if (unreadable === true) return `${url} responded, but the response from fetch cannot be read: ${reasonOf(error)}.`
  if (status === 0) return `${url} did not respond: ${reasonOf(error)}.`
  const quoted = error !== undefined ? ` with ${reasonOf(error)}` : text === '' ? '' : ` with ${JSON.stringify(text.slice(0, quotedMax))}`
  const advice =
    status >= 520 || isGatewayStatus(status) ? 'A proxy got no valid response from the app.' : 'Is it the address of a Headrace app?'
  return `${url} responded ${status}${quoted}. ${advice}`
}
