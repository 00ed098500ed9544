/**
 * Reads the body of a response as text, up to a size limit. Depending on the `fetch` implementation, the body is a web
 * stream, a Node.js stream, or available only through `text()`.
 */
import { fieldOf } from '../std/errors/thrown-values.ts'

export interface ReplyBody {
  readonly headers: { get(name: string): string | null }
  /** The body is read in chunks if it is a web stream or an async iterable. Otherwise the client calls `text()`. */
  readonly body?: WebStream | object | null | undefined
  text(): Promise<string>
}

interface WebStream {
  getReader(): { read(): Promise<ReadResult>; cancel(): Promise<void> }
}

interface ReadResult {
  readonly done?: boolean | undefined
  readonly value?: Uint8Array | string | undefined
}

export const replyBytesMax = 64 * 1024 ** 2

/** Returns null if the body exceeds `replyBytesMax`. Reads in chunks if possible, because a response may be endless. */
export async function readBodyText(reply: ReplyBody): Promise<string | null> {
  const reader = typeof TextDecoder === 'function' ? readerOf(reply.body) : null
  if (reader === null) {
    // A null `body` means that there is no stream, and that the size of the response was already limited when it was received.
    if (reply.body === null) return reply.text()
    if (Number(reply.headers.get('content-length')) > replyBytesMax) return null
    const text = await reply.text()
    return text.length > replyBytesMax ? null : text
  }
  const decoder = new TextDecoder()
  let text = ''
  let bytes = 0
  for (;;) {
    const { done, value } = await reader.read()
    if (done === true || value === undefined) return text + decoder.decode()
    bytes += value.length
    if (bytes > replyBytesMax) break
    text += typeof value === 'string' ? value : decoder.decode(value, { stream: true })
  }
  reader.cancel().catch(() => undefined)
  return null
}

/** Returns null if the body is not a stream. */
export function readerOf(body: ReplyBody['body']): ReturnType<WebStream['getReader']> | null {
  if (body === null || body === undefined) return null
  if (typeof fieldOf(body, 'getReader') === 'function') return (body as WebStream).getReader()
  const chunks = (body as Partial<AsyncIterable<Uint8Array | string>>)[Symbol.asyncIterator]?.()
  return chunks === undefined ? null : { read: () => chunks.next(), cancel: async () => void (await chunks.return?.()) }
}
