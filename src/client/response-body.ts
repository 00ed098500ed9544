/** The text of a reply within a limit of length, from whatever body a `fetch` gives: a web stream, a stream of Node.js, or none. */
import { fieldOf } from '../std/errors/thrown.ts'

export interface ReplyBody {
  readonly headers: { get(name: string): string | null }
  /** Read piece by piece where it is a web stream or an async iterable. Otherwise `text` is asked. */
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

/** Longest reply that is taken, in bytes. */
export const replyBytesMax = 64 * 1024 ** 2

/** Piece by piece where that is possible, since a reply may have no end. Null when it is too long. */
export async function readBodyText(reply: ReplyBody): Promise<string | null> {
  const reader = typeof TextDecoder === 'function' ? readerOf(reply.body) : null
  if (reader === null) {
    // Null is the body of a reply whose length is limited already.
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

function readerOf(body: ReplyBody['body']): ReturnType<WebStream['getReader']> | null {
  if (body === null || body === undefined) return null
  if (typeof fieldOf(body, 'getReader') === 'function') return (body as WebStream).getReader()
  const chunks = (body as Partial<AsyncIterable<Uint8Array | string>>)[Symbol.asyncIterator]?.()
  return chunks === undefined ? null : { read: () => chunks.next(), cancel: async () => void (await chunks.return?.()) }
}
