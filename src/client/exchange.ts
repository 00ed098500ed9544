/** One request, and one whole reply within limits of time and length. Never rejects: what went wrong is in the reply. */
import { answerLimit } from '../std/answer-limit.ts'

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
}

/** Longest reply that is taken, in bytes. */
export const replyBytesMax = 64 * 1024 ** 2

/** `limitMs` may be infinite. */
export async function exchange(
  fetch: Fetch,
  url: string,
  { method, path, headers, body }: Omit<FetchInit, 'signal'> & { readonly path: string },
  limitMs: number,
  outer: AbortSignal | undefined,
): Promise<Reply> {
  const limit = limitMs === Number.POSITIVE_INFINITY && outer === undefined ? null : new Limit(limitMs, outer)
  try {
    const reply = await fetch(url + path, { method, headers, body, signal: limit?.signal ?? null })
    const text = await textOf(reply)
    if (text === null)
      return { url, status: reply.status, text: '', retryAfterMs: null, error: new Error(`more than ${replyBytesMax} bytes`) }
    const retryAfter = reply.status === 200 ? null : reply.headers.get('retry-after')
    return { url, status: reply.status, text, retryAfterMs: retryAfter === null ? null : retryAfterOf(retryAfter) }
  } catch (error) {
    const late = limit?.late === true
    return { url, status: 0, text: '', retryAfterMs: null, error: late ? new Error(`no answer in ${Math.round(limitMs)} ms`) : error, late }
  } finally {
    limit?.end()
  }
}

/** Aborts a request when its time is over, or with another signal. */
class Limit {
  readonly #controller = new AbortController()
  readonly #outer: AbortSignal | undefined
  readonly #endLimit: (() => void) | undefined
  late = false

  constructor(limitMs: number, outer: AbortSignal | undefined) {
    this.#outer = outer
    if (outer?.aborted === true) this.#abort()
    outer?.addEventListener('abort', this.#abort)
    if (limitMs === Number.POSITIVE_INFINITY) return
    this.#endLimit = answerLimit(limitMs, () => {
      this.late = true
      this.#abort()
    })
  }

  get signal(): AbortSignal {
    return this.#controller.signal
  }

  readonly #abort = (): void => this.#controller.abort(this.#outer?.reason)

  end(): void {
    this.#endLimit?.()
    this.#outer?.removeEventListener('abort', this.#abort)
  }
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
function retryAfterOf(value: string): number | null {
  const ms = /^\d+(\.\d+)?$/.test(value) ? Number(value) * 1_000 : Date.parse(value) - Date.now()
  return Number.isFinite(ms) ? Math.max(0, ms) : null
}
