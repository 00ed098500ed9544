/**
 * Sends a request directly through an undici dispatcher and buffers the complete reply, without creating the streams
 * and objects that `fetch` creates.
 */
import type { Dispatcher } from 'undici'
import type { FetchInit, FetchReply } from './single-request.ts'
import { wasNeverSent } from './network-error.ts'

interface DispatchRequest extends Omit<FetchInit, 'signal'> {
  readonly origin: string
  readonly path: string
}

type Fields = Readonly<Record<string, string | readonly string[] | undefined>>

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
): Dispatcher.DispatchHandler {
  const reply = new BufferedReply()
  let bytes = 0
  let request: Dispatcher.DispatchController | undefined
  // The listener need not be removed, because the signal belongs only to this request.
  signal?.addEventListener('abort', () => {
    reject(signal.reason)
    request?.abort(signal.reason)
  })
  return {
    onRequestStart(started) {
      reply.repeated = request !== undefined
      request = started
      if (signal?.aborted === true) started.abort(signal.reason)
    },
    onResponseStart(_request, status, fields) {
      reply.status = status
      reply.fields = fields
    },
    onResponseData(_request, chunk) {
      reply.chunks.push(chunk)
      bytes += chunk.length
      if (bytes <= bytesMax) return
      resolve(reply.markTooLong())
      request?.abort(new Error('the reply is too long'))
    },
    onResponseEnd: () => resolve(reply),
    // A dispatcher that retries reports only the error of its last attempt, although an earlier attempt may have taken effect.
    // Replace that error, so that the command does not appear to be unsent.
    onResponseError(_request, error) {
      const hidesAttempt = method === 'POST' && request !== undefined && (reply.repeated || wasNeverSent(error))
      reject(hidesAttempt ? new Error('the dispatcher sent the request, and its retries failed') : error)
    },
  }
}

const decoder = new TextDecoder()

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
    return decoder.decode(Buffer.concat(this.chunks))
  }

  /** Exposes the buffered chunks as a stream in `body`, on which `readBodyText` enforces its size limit. */
  markTooLong(): this {
    const chunks = this.chunks.values()
    this.body = { getReader: () => ({ read: async () => ({ done: false, value: chunks.next().value }), cancel: async () => {} }) }
    return this
  }
}
