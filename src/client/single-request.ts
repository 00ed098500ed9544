/** One request, and one whole reply within limits of time and length. Never rejects: what went wrong is in the reply. */
import { fieldOf } from '../std/errors/thrown.ts'
import type { Deadline } from './deadline.ts'
import { responseHeadIn } from './network-error.ts'
import { type Redirect, type Redirectable, redirectOf } from './redirect.ts'
import { type ReplyBody, replyBytesMax, readBodyText } from './response-body.ts'

/** As much of `fetch` as the client needs, so that another one may take its place. */
export type Fetch = (url: string, init: FetchInit) => Promise<FetchReply>

export interface FetchInit {
  readonly method: 'GET' | 'POST'
  readonly headers: Record<string, string>
  readonly body: string | null
  /** Null when the reply has no other limits than those of this fetch. */
  readonly signal: AbortSignal | null
}

export interface FetchReply extends Redirectable, ReplyBody {
  /** The request went out more than once. */
  readonly repeated?: boolean | undefined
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
  readonly timedOut?: boolean
  /** It is late, and still on its way. Whoever gets this must abort it in the end. */
  readonly inFlight?: InFlightRequest
  /** A dispatcher has sent the request more than once, and this is the reply to the last. */
  readonly repeated?: boolean
  /** It had the outcome of a command, and a dispatcher has dropped its text. */
  readonly hadOutcome?: boolean
  /** A reply has come, and reading it has failed with no sign of a broken connection: the `fetch` may have a defect. */
  readonly unreadable?: boolean
  /** `url` has sent the request elsewhere. */
  readonly redirect?: Redirect | undefined
}

export interface InFlightRequest {
  /** May reject, and may never end. */
  readonly reply: Promise<Reply>
  readonly abort: () => void
}

/** Ends `deadline`. Without one the reply has no other limits than those of `fetch`. */
export async function sendRequest(
  fetch: Fetch,
  url: string,
  { method, path, headers, body }: Omit<FetchInit, 'signal'> & { readonly path: string },
  deadline: Deadline | null,
): Promise<Reply> {
  let reply: Promise<Reply> | undefined
  try {
    reply = readReply(fetch(url + path, { method, headers, body, signal: deadline?.signal ?? null }), url, path)
    return await (deadline?.race(reply) ?? reply)
  } catch (error) {
    if (deadline?.isExpired === true) {
      const timeoutReply = {
        url,
        status: 0,
        text: '',
        retryAfterMs: null,
        error: new Error(deadline.expiredEarly ? 'the node stopped responding' : `timed out after ${Math.round(deadline.ms)} ms`),
        timedOut: true,
      }
      return deadline.keepsRunning && reply !== undefined ? { ...timeoutReply, inFlight: { reply, abort: deadline.abort } } : timeoutReply
    }
    const { status, field } = responseHeadIn(error)
    return { url, status, text: '', retryAfterMs: retryAfterOf(field('retry-after')), error, hadOutcome: field('headrace-status') !== null }
  } finally {
    deadline?.end()
  }
}

async function readReply(fetched: Promise<FetchReply>, url: string, path: string): Promise<Reply> {
  const reply = await fetched
  try {
    const { status } = reply
    const redirect = redirectOf(reply, url + path)
    const text = await readBodyText(reply)
    if (text === null) return { url, status, text: '', retryAfterMs: null, error: new Error(`more than ${replyBytesMax} bytes`) }
    const retryAfterMs = status === 200 ? null : retryAfterOf(reply.headers.get('retry-after'))
    return { url, status, text, retryAfterMs, repeated: reply.repeated === true, redirect }
  } catch (error) {
    return {
      url,
      status: 0,
      text: '',
      retryAfterMs: null,
      error,
      unreadable: (fieldOf(error, 'code') ?? fieldOf(error, 'cause')) === undefined,
    }
  }
}

/** Retry-After in seconds; the form with a date is taken as well (RFC 9110, section 10.2.3). */
function retryAfterOf(value: string | null): number | null {
  if (value === null) return null
  const ms = /^\d+(\.\d+)?$/.test(value) ? Number(value) * 1_000 : Date.parse(value) - Date.now()
  return Number.isFinite(ms) ? Math.max(0, ms) : null
}
