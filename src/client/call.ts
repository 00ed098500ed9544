/** One call of an app: a command until its outcome, or a query. */
import type { Outcome } from '../app/contract.ts'
import { pause } from '../std/async/backoff.ts'
import { ClientError, type ClientErrorOptions } from './error.ts'
import type { Reply } from './single-request.ts'
import { fieldIn, without } from './header-fields.ts'
import { reasonOf } from './network-error.ts'
import type { Parameters } from './query-parameters.ts'
import { documentOf, type Problem, problemOf } from './problem-document.ts'
import { redirectAdvice, spoils } from './redirect.ts'
import type { Effort, Ended, Requests } from './retry-loop.ts'
import type { HeaderFields } from './types.ts'

export interface Call extends Effort {
  /** The name of the command or query. */
  readonly name: string
  readonly headers: HeaderFields
}

const pollMs = 1_000
/** What the client sets itself. */
const commandFields = ['content-type', 'idempotency-key', 'prefer']
/** One node may refuse what another one has applied: it is of another version, or a token has expired in between. */
const ofCommands = { kind: 'command', isRefusal: (answer: unknown) => answer === 'refused' } as const
const ofQueries = {
  kind: 'query',
  isRefusal: (_: unknown, { status }: Reply) => status === 401 || status === 403 || status === 404,
} as const

/** `body` is the input as JSON. Throws ClientError. */
export async function sendCommand(requests: Requests, call: Call, id: string, body: string | null): Promise<Outcome> {
  const { name, headers, timeoutMs, signal } = call
  const storedId = unquoted(id)
  const read = (reply: Reply): ReturnType<typeof outcomeIn> => outcomeIn(reply, storedId)
  const endAt = performance.now() + timeoutMs
  let path = `/commands/${name}`
  let ended = await requests.send(
    {
      method: 'POST',
      path,
      headers: { ...without(headers, commandFields), 'content-type': 'application/json', 'idempotency-key': id },
      body,
      read,
      prefersWait: true,
      hedge: ofCommands,
    },
    call,
  )
  // The node has written it down, and tells the outcome when it is asked.
  const kept = ended.answer === 'pending'
  while (ended.answer === 'pending') {
    await pause(Math.min(ended.reply.retryAfterMs ?? pollMs, endAt - performance.now()), signal)
    const left = endAt - performance.now()
    if (left <= 0 || signal?.aborted === true) break
    path = `/outcomes/${name}/${encodeURIComponent(storedId)}`
    ended = await requests.send({ method: 'GET', path, headers, body: null, read, hedge: ofCommands }, { timeoutMs: left, signal })
  }
  if (typeof ended.answer === 'object') return ended.answer
  throw errorOf(call, path, ended, id, kept)
}

/** A schema has refused the input, or has thrown at it. */
const ofSchemas: ReadonlySet<unknown> = new Set(['input-invalid', 'handler-failed'])

/** Throws ClientError. */
export async function sendQuery(requests: Requests, call: Call, { exact, asText }: Parameters): Promise<unknown> {
  const endAt = performance.now() + call.timeoutMs
  const path = `/queries/${call.name}`
  const ask = (parameters: string, effort: Effort) => {
    const address = parameters === '' ? path : `${path}?${parameters}`
    const request = { method: 'GET', path: address, headers: call.headers, body: null, read: answerIn } as const
    return requests.send({ ...request, lingers: true, hedge: ofQueries }, effort)
  }
  const isOfSchema = ({ answer, reply }: Ended<unknown>): boolean => answer === 'refused' && ofSchemas.has(problemOf(reply)?.code)
  if (exact.length > addressBytesMax) throw new ClientError('parameter-invalid', `${call.name}: ${tooLong(exact)}`)
  let ended = await ask(exact, call)
  // The schema may be written for text. Or it is strict, on a node of a release, which takes `$json` for a field.
  if (asText !== null && isOfSchema(ended) && performance.now() < endAt) {
    const second = await ask(asText, { ...call, timeoutMs: endAt - performance.now() })
    if (!isOfSchema(second)) ended = second
  }
  if (typeof ended.answer === 'object') return ended.answer.value
  const error = errorOf(call, path, ended)
  const isTooLong = error.status === 414 || (error.status === 431 && exact.length > JSON.stringify(call.headers).length)
  throw isTooLong ? new ClientError(error.code, `${call.name}: ${tooLong(exact)}`, error) : error
}

/** No node takes a longer address, whatever its `headerBytesMax`. */
const addressBytesMax = 1024 ** 2

function tooLong(parameters: string): string {
  return `its input takes ${parameters.length} bytes in the URL, which is too long. Request less at a time, or raise the node's headerBytesMax and the limit of each proxy.`
}

/** A node reads an id in quotation marks, such as an ETag, as the text between them. */
function unquoted(id: string): string {
  return /^"((?:[^"\\]|\\.)*)"/.exec(id)?.[1]?.replace(/\\(.)/g, '$1') ?? id
}

/** 'refused' stands for a final no; why is in the reply. */
function outcomeIn(reply: Reply, id: string): Outcome | 'pending' | 'refused' | undefined {
  if (reply.hadOutcome === true) return 'pending'
  const document = documentOf(reply.text)
  // The error page of a gateway may have a `status`, too.
  const status = document?.['id'] === id ? document['status'] : undefined
  if (status === 'committed' || status === 'rejected' || status === 'failed') return document as unknown as Outcome
  return status === 'pending' ? status : refusalIn(reply)
}

function answerIn(reply: Reply): { readonly value: unknown } | 'refused' | undefined {
  if (reply.status !== 200) return refusalIn(reply)
  try {
    return { value: JSON.parse(reply.text) }
  } catch {
    return undefined
  }
}

/** What stands between client and node, such as a gateway, may refuse in words of its own. */
function refusalIn(reply: Reply): 'refused' | undefined {
  return reply.status >= 400 && (reply.status < 500 || problemOf(reply) !== null) ? 'refused' : undefined
}

/** `path` is that of the last request, `id` is that of a command, and `kept` says that a node has it on disk. */
function errorOf(
  { name, signal, headers }: Call,
  path: string,
  { reply, inDoubt }: Ended<unknown>,
  id?: string,
  kept = false,
): ClientError {
  const problem = problemOf(reply)
  const { url, status, error, redirect } = reply
  const options = { id, status, problem: problem ?? undefined, cause: error }
  const hadCredentials = (fieldIn(headers, 'authorization') ?? fieldIn(headers, 'cookie')) !== undefined
  // A page where an answer should be, such as that of a login.
  const isPage = problem === null && status < 300
  const isRedirected = redirect !== undefined && (isPage || spoils(redirect, url, status, hadCredentials))
  const why = isRedirected ? redirectAdvice(redirect, url, path) : reasonIn(reply, problem)
  const again = 'Call it again with the same input and id to get its outcome.'
  if (signal?.aborted === true) return waitAborted(name, signal, options)
  if (kept) return new ClientError('outcome-pending', `${name} is safely stored but not applied yet. ${again} (${why})`, options)
  if (id !== undefined && inDoubt)
    return new ClientError('outcome-unknown', `${name} may or may not have been applied: ${why} ${again}`, options)
  return new ClientError(isRedirected ? 'url-redirected' : (problem?.code ?? codeOf(reply)), `${name}: ${why}`, options)
}

/** Of a reply that is no problem document. */
function codeOf({ status, unreadable }: Reply): ClientError['code'] {
  if (status === 0 && unreadable !== true) return 'node-unreachable'
  return status >= 400 && status < 500 ? 'refused' : 'answer-unreadable'
}

export function waitAborted(name: string, signal: AbortSignal, options: ClientErrorOptions): ClientError {
  return new ClientError('wait-aborted', `The wait for ${name} was aborted.`, { ...options, cause: signal.reason })
}

/** Characters of a strange reply that an error quotes. */
const quotedMax = 60

function reasonIn({ url, status, text, error, unreadable }: Reply, problem: Problem | null): string {
  if (problem !== null) return `${String(problem['detail'] ?? problem.code)} (${url})`
  if (unreadable === true) return `${url} responded, but the response from fetch cannot be read: ${reasonOf(error)}.`
  if (status === 0) return `${url} did not respond: ${reasonOf(error)}.`
  const quoted = error !== undefined ? ` with ${reasonOf(error)}` : text === '' ? '' : ` with ${JSON.stringify(text.slice(0, quotedMax))}`
  return `${url} responded ${status}${quoted}. Is it the address of a Headrace app?`
}
