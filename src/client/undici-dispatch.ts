/**
 * Sends a request directly through an undici dispatcher and buffers the complete reply, without creating the streams
 * and objects that `fetch` creates.
 */
import type { FetchInit, FetchReply } from './single-request.ts'
import { wasNeverSent } from './network-error.ts'

export interface Dispatcher {
  dispatch(request: DispatchRequest, handler: ReturnType<typeof createHandler>): unknown
}

export interface DispatchRequest extends Omit<FetchInit, 'signal'> {
  readonly origin: string
  readonly path: string
}

type Fields = Readonly<Record<string, string | readonly string[] | undefined>>

interface Abortable {
  abort(reason: Error): void
}

/** Stops reading as soon as the body exceeds `bytesMax`. */
export function dispatch(
  dispatcher: Dispatcher,
  request: DispatchRequest,
  signal: AbortSignal | null,
  bytesMax: number,
): Promise<FetchReply> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted()
    dispatcher.dispatch(request, createHandler(resolve, reject, request.method, signal, bytesMax))
  })
}

/** Like the handler of `fetch`, this is a plain object, because an interceptor may copy its properties. */
function createHandler(
  resolve: (reply: FetchReply) => void,
  reject: (error: unknown) => void,
  method: DispatchRequest['method'],
  signal: AbortSignal | null,
  bytesMax: number,
) {
  const reply = new BufferedReply()
  let bytes = 0
  let request: Abortable | undefined
  // The listener need not be removed, because the signal belongs only to this request.
  signal?.addEventListener('abort', () => {
    reject(signal.reason)
    request?.abort(signal.reason)
  })
  const start = (started: Abortable): void => {
    reply.repeated = request !== undefined
    request = started
    if (signal?.aborted === true) started.abort(signal.reason)
  }
  const head = (status: number, fields: Fields): boolean => {
    Object.assign(reply, { status, fields })
    return true
  }
  const data = (chunk: Uint8Array): boolean => {
    reply.chunks.push(chunk)
    bytes += chunk.length
    if (bytes <= bytesMax) return true
    resolve(reply.markTooLong())
    request?.abort(new Error('the reply is too long'))
    return false
  }
  const end = (): void => resolve(reply)
  // A dispatcher that retries reports only the error of its last attempt, although an earlier attempt may have taken effect.
  // Replace that error, so that the command does not appear to be unsent.
  const fail = (error: unknown): void => {
    const hidesAttempt = method === 'POST' && request !== undefined && (reply.repeated || wasNeverSent(error))
    reject(hidesAttempt ? new Error('the dispatcher sent the request, and its retries failed') : error)
  }
  return {
    onRequestStart: start,
    onResponseStart: (_request: unknown, status: number, fields: Fields) => head(status, fields),
    onResponseData: (_request: unknown, chunk: Uint8Array) => data(chunk),
    onResponseEnd: end,
    onResponseError: (_request: unknown, error: Error) => fail(error),
    // The same callbacks under the names that undici uses before version 7.
    onConnect: (abort: (reason?: Error) => void) => start({ abort }),
    onHeaders: (status: number, namesAndValues: readonly unknown[]) => head(status, fieldsOf(namesAndValues)),
    onData: data,
    onComplete: end,
    onError: fail,
  }
}

function fieldsOf(namesAndValues: readonly unknown[]): Fields {
  const fields: Record<string, string> = {}
  for (let at = 0; at < namesAndValues.length; at += 2) fields[String(namesAndValues[at]).toLowerCase()] = String(namesAndValues[at + 1])
  return fields
}

/** Created on first use, because some platforms that load the client have no `TextDecoder`. */
let decoder: InstanceType<typeof TextDecoder> | undefined

class BufferedReply implements FetchReply {
  status = 0
  repeated = false
  fields: Fields = {}
  body: FetchReply['body'] = null
  readonly chunks: Uint8Array[] = []

  get headers(): FetchReply['headers'] {
    return { get: (name) => this.fields[name]?.toString() ?? null }
  }

  async text(): Promise<string> {
    decoder ??= new TextDecoder()
    let text = ''
    for (const [index, chunk] of this.chunks.entries()) text += decoder.decode(chunk, { stream: index < this.chunks.length - 1 })
    return text
  }

  /** Exposes the buffered chunks as a stream in `body`, on which `readBodyText` enforces its size limit. */
  markTooLong(): this {
    const chunks = this.chunks.values()
    this.body = { getReader: () => ({ read: async () => ({ done: false, value: chunks.next().value }), cancel: async () => {} }) }
    return this
  }
}
