/** One call of an app: a command until its outcome, or a query. */
import type { Outcome } from '../app/contract.ts'
import { pause } from '../std/backoff.ts'
import { ClientError, type ClientErrorOptions } from './error.ts'
import type { Reply } from './exchange.ts'
import { without } from './fields.ts'
import { reasonOf } from './network-error.ts'
import { documentOf, type Problem, problemOf } from './problem.ts'
import type { Effort, Ended, Requests } from './requests.ts'
import type { HeaderFields } from './types.ts'

export interface Call extends Effort {
  /** The name of the command or query. */
  readonly name: string
  readonly headers: HeaderFields
}

const pollMs = 1_000
const bodyFields = ['content-type']

/** `body` is the input as JSON. Throws ClientError. */
export async function sendCommand(requests: Requests, call: Call, id: string, body: string | null): Promise<Outcome> {
  const { name, headers, timeoutMs, signal } = call
  const storedId = unquoted(id)
  const read = (reply: Reply): ReturnType<typeof outcomeIn> => outcomeIn(reply, storedId)
  const endAt = performance.now() + timeoutMs
  let ended = await requests.send(
    {
      method: 'POST',
      path: `/commands/${name}`,
      headers: { ...without(headers, bodyFields), 'content-type': 'application/json', 'idempotency-key': id },
      body,
      read,
      prefersWait: true,
    },
    call,
  )
  // The node has written it down, and tells the outcome when it is asked.
  const kept = ended.answer === 'pending'
  while (ended.answer === 'pending') {
    await pause(Math.min(ended.reply.retryAfterMs ?? pollMs, endAt - performance.now()), signal)
    const request = { method: 'GET', path: `/outcomes/${name}/${encodeURIComponent(storedId)}`, headers, body: null, read } as const
    const left = endAt - performance.now()
    if (left <= 0 || signal?.aborted === true) break
    ended = await requests.send(request, { timeoutMs: left, signal })
  }
  if (typeof ended.answer === 'object') return ended.answer
  throw errorOf(call, ended, id, kept)
}

/** Throws ClientError. */
export async function sendQuery(requests: Requests, call: Call, parameters: string): Promise<unknown> {
  const ended = await requests.send(
    {
      method: 'GET',
      path: `/queries/${call.name}${parameters === '' ? '' : `?${parameters}`}`,
      headers: call.headers,
      body: null,
      read: answerIn,
      lingers: true,
    },
    call,
  )
  if (typeof ended.answer === 'object') return ended.answer.value
  throw errorOf(call, ended)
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

/** `id` is that of a command, and `kept` says that a node has it on disk. */
function errorOf({ name, signal }: Call, { reply, inDoubt }: Ended<unknown>, id?: string, kept = false): ClientError {
  const problem = problemOf(reply)
  const { status, error } = reply
  const options = { id, status, problem: problem ?? undefined, cause: error }
  const why = reasonIn(reply, problem)
  const again = 'Call it again with the same input and id to learn its outcome.'
  if (signal?.aborted === true) return waitAborted(name, signal, options)
  if (kept) return new ClientError('outcome-pending', `${name} is safe, and not applied yet. ${again} (${why})`, options)
  if (id !== undefined && inDoubt)
    return new ClientError('outcome-unknown', `${name} may have been applied or not: ${why} ${again}`, options)
  const code = problem?.code ?? (status === 0 ? 'node-unreachable' : status < 500 && status >= 400 ? 'refused' : 'answer-unreadable')
  return new ClientError(code, `${name}: ${why}`, options)
}

export function waitAborted(name: string, signal: AbortSignal, options: ClientErrorOptions): ClientError {
  return new ClientError('wait-aborted', `The wait for ${name} was ended.`, { ...options, cause: signal.reason })
}

/** Characters of a strange reply that an error quotes. */
const quotedMax = 60

function reasonIn({ url, status, text, error }: Reply, problem: Problem | null): string {
  if (problem !== null) return `${String(problem['detail'] ?? problem.code)} (${url})`
  if (status === 0) return `${url} gave no answer: ${reasonOf(error)}.`
  const quoted = error !== undefined ? ` with ${reasonOf(error)}` : text === '' ? '' : ` with ${JSON.stringify(text.slice(0, quotedMax))}`
  return `${url} answered ${status}${quoted}. Is it the address of a Headrace app?`
}
