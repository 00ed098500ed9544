/**
 * Reads one event stream of watched queries, and reports why the stream ended.
 *
 * The request has no `Last-Event-ID`. That header needs a CORS preflight, so a server that does not allow the header
 * would serve the first stream and fail every reconnect. The stream of a single query therefore starts with a result.
 */
import { ioTimeout } from '../std/async/io-timeout.ts'
import { isInstance } from '../std/errors/thrown-values.ts'
import { Deadline } from './deadline.ts'
import { ClientError } from './error.ts'
import { EventStreamParser, type StreamEvent } from './event-stream-parser.ts'
import { mergeHeaders } from './header-fields.ts'
import { isPage } from './page-state.ts'
import { originOf } from './redirect.ts'
import { readerOf, replyBytesMax } from './response-body.ts'
import type { Call } from './send-and-wait.ts'
import { type Fetch, type FetchReply, type Reply, readReply } from './single-request.ts'

export interface WatchResult {
  readonly text: string
  readonly value: unknown
  readonly digest: string | undefined
}

export const resultOf = ({ data, id }: StreamEvent): WatchResult => ({ text: data, value: JSON.parse(data), digest: id })

export interface StreamEnd extends Reply {
  /** True if the client closed a working stream, because the page needs the connection for other requests. */
  readonly isPoll?: boolean
  /** True if a shared stream has not accepted the watch. The next attempt can follow at once. */
  readonly isDeclined?: boolean
  /** True if a shared stream has failed without a refusal by Headrace, or because the ticket is outdated. */
  readonly isBroken?: boolean
}

interface OpenStream {
  ended(how: Partial<StreamEnd>): StreamEnd
  /** Returns false if a page already has this many HTTP/1 streams to the origin. */
  mayStayOpen(streamsMax: number): boolean
}

/** The default of a node. It applies if CORS hides the `headrace-heartbeat-ms` header. */
const heartbeatMsDefault = 15_000
const heartbeatMsMax = 24 * 3_600_000
/** A stream is dead after two heartbeat intervals and this margin without any data. */
const silenceMarginMs = 1_000
/** A browser opens only six HTTP/1 connections to an origin. The other two remain for commands and other requests. */
export const pageStreamsMax = 4
/** The open HTTP/1 streams of this page, with their origins. */
const pageStreams = new Map<Deadline, string>()

/** A `problem` event is returned as the text of a reply. With `onTicket`, asks for a ticket in place of the results. */
export function readStream(
  fetch: Fetch,
  url: string,
  path: string,
  call: Call,
  onResult: (result: WatchResult) => void,
  onTicket?: (ticket: StreamEvent) => void,
): Promise<StreamEnd> {
  const onEvents = (events: readonly StreamEvent[], { ended, mayStayOpen }: OpenStream): StreamEnd | undefined => {
    const [result, problem, ticket] = ['message', 'problem', 'ticket'].map((name) => events.filter(({ type }) => type === name).pop())
    if (ticket !== undefined) onTicket?.(ticket)
    if (result !== undefined) onResult(resultOf(result))
    if (problem !== undefined) return ended({ status: 200, text: problem.data })
    if (result === undefined || mayStayOpen(pageStreamsMax)) return undefined
    const message = `${call.name}: The page has ${pageStreamsMax} HTTP/1 streams, so this watch polls. Use HTTP/2. (${url})`
    return ended({ status: 200, error: new ClientError('streams-full', message, { status: 200 }), isPoll: true })
  }
  return readEvents(fetch, url, path, call, onEvents, onTicket === undefined ? '' : '; ticket=1')
}

/**
 * Calls `onEvents` until it returns an end, the stream ends, or the call's signal aborts. The call's timeout limits the
 * wait for the response head. Never rejects.
 */
export async function readEvents(
  fetch: Fetch,
  url: string,
  path: string,
  call: Call,
  onEvents: (events: readonly StreamEvent[], stream: OpenStream) => StreamEnd | undefined,
  acceptParameters = '',
): Promise<StreamEnd> {
  const connection = new Deadline(Number.POSITIVE_INFINITY, call.signal)
  let parser: EventStreamParser | undefined
  let reader: ReturnType<typeof readerOf> = null
  let silence: Error | undefined
  const abortAfter = (ms: number): (() => void) =>
    ioTimeout(ms, () => {
      silence = new Error(`nothing arrived for ${Math.round(ms)} ms`)
      connection.abort()
    })
  let cancelTimer = abortAfter(call.timeoutMs)
  const ended = (how: Partial<StreamEnd>): StreamEnd => ({ url, status: 0, text: '', retryAfterMs: parser?.retryMs ?? null, ...how })
  const failed = (code: ClientError['code'], reason: string): StreamEnd =>
    ended({ status: 200, error: new ClientError(code, `${call.name}: ${reason} (${url})`, { status: 200 }) })
  try {
    const headers = mergeHeaders(call.headers, { accept: `text/event-stream${acceptParameters}` })
    const response = await connection.race(fetch(url + path, { method: 'GET', headers, body: null, signal: connection.signal }))
    if (isOfType(response, 'application/json'))
      return failed('answer-unreadable', 'The response is JSON, not an event stream. Let proxies forward the Accept header.')
    if (!isOfType(response, 'text/event-stream')) return await connection.race(readReply(Promise.resolve(response), url, path))
    reader = typeof TextDecoder === 'function' ? readerOf(response.body) : null
    if (reader === null) return failed('option-invalid', 'watch needs TextDecoder, and a fetch that streams the body of a response.')
    parser = new EventStreamParser()
    const stream = { ended, mayStayOpen: (max: number) => pageStreams.has(connection) || reserveConnection(connection, response, max) }
    const silentMsMax = 2 * heartbeatMsOf(response) + silenceMarginMs
    while (parser.bufferedLength <= replyBytesMax) {
      cancelTimer()
      cancelTimer = abortAfter(silentMsMax)
      const { value: chunk } = await connection.race(reader.read())
      if (connection.signal.aborted) throw connection.signal.reason
      if (chunk === undefined) return failed('node-unreachable', 'The stream has ended.')
      const end = onEvents(parser.push(chunk), stream)
      if (end !== undefined) return end
    }
    return failed('answer-unreadable', `A result has more than ${replyBytesMax} bytes.`)
  } catch (error) {
    return ended({ error: silence ?? error, timedOut: silence !== undefined, unreadable: isInstance(error, SyntaxError) })
  } finally {
    cancelTimer()
    pageStreams.delete(connection)
    // A user's `fetch` may ignore the signal, so also cancel the body.
    reader?.cancel().catch(() => undefined)
    connection.abort()
    connection.end()
  }
}

function isOfType({ status, headers }: FetchReply, mediaType: string): boolean {
  return status === 200 && headers.get('content-type')?.toLowerCase().startsWith(mediaType) === true
}

function heartbeatMsOf({ headers }: FetchReply): number {
  const ms = Number(headers.get('headrace-heartbeat-ms'))
  return ms > 0 ? Math.min(ms, heartbeatMsMax) : heartbeatMsDefault
}

function reserveConnection(connection: Deadline, { url = '', headers }: FetchReply, streamsMax: number): boolean {
  // Browsers use HTTP/2 only with TLS, and HTTP/2 has no Connection header.
  const isHttp1 = url.startsWith('http:') || headers.get('connection') !== null
  if (!isHttp1 || !isPage()) return true
  const origin = originOf(url)
  if ([...pageStreams.values()].filter((each) => each === origin).length >= streamsMax) return false
  pageStreams.set(connection, origin)
  return true
}
