/**
 * Sends one HTTP request and reads the complete reply, within a timeout and a size limit. `sendRequest` never rejects.
 * It reports failures in the returned `Reply`.
 */
import { fieldOf } from '../std/errors/thrown-values.ts'
import type { Deadline } from './deadline.ts'
import { responseHeadIn } from './network-error.ts'
import { type Redirect, type Redirectable, redirectOf } from './redirect.ts'
import { type ReplyBody, replyBytesMax, readBodyText } from './response-body.ts'

/** The subset of `fetch` that the client needs. Any implementation with this signature can be used. */
export type Fetch = (url: string, init: FetchInit) => Promise<FetchReply>

export interface FetchInit {
  readonly method: 'GET' | 'POST'
  readonly headers: Record<string, string>
  readonly body: string | null
  /** Aborts the request. Null if only the timeouts of the `fetch` implementation apply. */
  readonly signal: AbortSignal | null
}

export interface FetchReply extends Redirectable, ReplyBody {
  /** True if the request was sent more than once. */
  readonly repeated?: boolean | undefined
}

export interface Reply {
  /** The base URL of the node to which the request was sent. */
  readonly url: string
  /** The HTTP status, or 0 if no complete reply arrived. */
  readonly status: number
  readonly text: string
  /** Null if the reply specifies no delay. */
  readonly retryAfterMs: number | null
  readonly error?: unknown
  /** True if no reply arrived before the deadline. The node may be slow, or may hang. */
  readonly timedOut?: boolean
  /** Set if the request has timed out but is still in flight. The receiver must eventually call `inFlight.abort`. */
  readonly inFlight?: InFlightRequest
  /** True if an undici dispatcher sent the request more than once. The reply then belongs to the last attempt. */
  readonly repeated?: boolean
  /** True if the response contained a command's outcome, but an undici dispatcher discarded the body. */
  readonly hadOutcome?: boolean
  /** True if reading a response failed although the connection seems intact. The `fetch` implementation may have a bug. */
  readonly unreadable?: boolean
  readonly redirect?: Redirect | undefined
}

export interface InFlightRequest {
  /** The promise may reject, or may never settle. */
  readonly reply: Promise<Reply>
  readonly abort: () => void
}

/** Calls `deadline.end()` before it returns. If `deadline` is null, only the timeouts of `fetch` apply. */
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

export async function readReply(fetched: Promise<FetchReply>, url: string, path: string): Promise<Reply> {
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

/** Accepts both a number of seconds and a date (RFC 9110, section 10.2.3). */
function retryAfterOf(value: string | null): number | null {
  if (value === null) return null
  const ms = /^\d+(\.\d+)?$/.test(value) ? Number(value) * 1_000 : Date.parse(value) - Date.now()
  return Number.isFinite(ms) ? Math.max(0, ms) : null
}
