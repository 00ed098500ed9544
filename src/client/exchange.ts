/** One request, and one whole reply within limits of time and length. Never rejects: what went wrong is in the reply. */
import { Limit } from './limit.ts'
import { withheldIn } from './network-error.ts'

/** As much of `fetch` as the client needs, so that another one may take its place. */
export type Fetch = (url: string, init: FetchInit) => Promise<FetchReply>

export interface FetchInit {
  readonly method: 'GET' | 'POST'
  readonly headers: Record<string, string>
  readonly body: string | null
  /** Null when the reply has no other limits than those of this fetch. */
  readonly signal: AbortSignal | null
}

export interface FetchReply {
  readonly status: number
  readonly headers: { get(name: string): string | null }
  /** Null when `text` gives a reply whose length is limited already. */
  readonly body: { getReader(): FetchReader } | null
  text(): Promise<string>
  /** The request went out more than once. */
  readonly repeated?: boolean | undefined
}

interface FetchReader {
  read(): Promise<{ readonly done: boolean; readonly value?: Uint8Array | undefined }>
  cancel(): Promise<void>
}

export interface Reply {
  /** The node that was asked. */
  readonly url: string
  /** The HTTP status; 0 when no whole reply came. */
  readonly status: number
  readonly text: string
  /** How long to wait before another try; null when the reply does not say. */
  readonly retryAfterMs: number | null
  /** Why there is no whole reply. */
  readonly error?: unknown
  /** None came in time: the node may be slow, or hang. */
  readonly late?: boolean
  /** It is late, and still on its way. Whoever gets this must abort it in the end. */
  readonly lingering?: Lingering
  /** A dispatcher has sent the request more than once, and this is the reply to the last. */
  readonly repeated?: boolean
  /** It had the outcome of a command, and a dispatcher has dropped its text. */
  readonly hadOutcome?: boolean
}

export interface Lingering {
  /** May reject, and may never end. */
  readonly reply: Promise<Reply>
  readonly abort: () => void
}

/** Longest reply that is taken, in bytes. */
export const replyBytesMax = 64 * 1024 ** 2

/** `limitMs` may be infinite. With `lingers` a request that is late goes on. */
export async function exchange(
  fetch: Fetch,
  url: string,
  { method, path, headers, body }: Omit<FetchInit, 'signal'> & { readonly path: string },
  limitMs: number,
  outer: AbortSignal | undefined,
  lingers = false,
): Promise<Reply> {
  const limit = limitMs === Number.POSITIVE_INFINITY && outer === undefined ? null : new Limit(limitMs, outer, lingers)
  let reply: Promise<Reply> | undefined
  try {
    reply = replyOf(fetch(url + path, { method, headers, body, signal: limit?.signal ?? null }), url)
    return await (limit?.on(reply) ?? reply)
  } catch (error) {
    if (limit?.late === true) {
      const late = { url, status: 0, text: '', retryAfterMs: null, error: new Error(`no answer in ${Math.round(limitMs)} ms`), late: true }
      return lingers && reply !== undefined ? { ...late, lingering: { reply, abort: limit.abort } } : late
    }
    const { status, field } = withheldIn(error)
    return { url, status, text: '', retryAfterMs: retryAfterOf(field('retry-after')), error, hadOutcome: field('headrace-status') !== null }
  } finally {
    limit?.end()
  }
}

async function replyOf(fetched: Promise<FetchReply>, url: string): Promise<Reply> {
  const reply = await fetched
  const { status } = reply
  const text = await textOf(reply)
  if (text === null) return { url, status, text: '', retryAfterMs: null, error: new Error(`more than ${replyBytesMax} bytes`) }
  const retryAfterMs = status === 200 ? null : retryAfterOf(reply.headers.get('retry-after'))
  return { url, status, text, retryAfterMs, repeated: reply.repeated === true }
}

/** Piece by piece, since a reply may have no end. Null when it is too long. */
async function textOf(reply: FetchReply): Promise<string | null> {
  if (reply.body === null) return reply.text()
  const reader = reply.body.getReader()
  const pieces: Uint8Array[] = []
  let bytes = 0
  for (;;) {
    const { done, value } = await reader.read()
    if (done || value === undefined) break
    pieces.push(value)
    bytes += value.length
    if (bytes <= replyBytesMax) continue
    reader.cancel().catch(() => undefined)
    return null
  }
  const decoder = new TextDecoder()
  let text = ''
  for (const piece of pieces) text += decoder.decode(piece, { stream: true })
  return text + decoder.decode()
}

/** Retry-After in seconds; the form with a date is taken as well (RFC 9110, section 10.2.3). */
function retryAfterOf(value: string | null): number | null {
  if (value === null) return null
  const ms = /^\d+(\.\d+)?$/.test(value) ? Number(value) * 1_000 : Date.parse(value) - Date.now()
  return Number.isFinite(ms) ? Math.max(0, ms) : null
}
