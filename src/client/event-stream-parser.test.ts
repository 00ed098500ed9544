/** Tests the parser of server-sent events with generated streams. */
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { EventStreamParser } from './event-stream-parser.ts'

/** Parses the bytes in chunks of the given sizes, followed by one chunk with the remaining bytes. */
function parse(bytes: Uint8Array, sizes: readonly number[] = []) {
  const parser = new EventStreamParser()
  let end = 0
  const events = [...sizes, bytes.length].flatMap((size) => {
    end += size
    return parser.push(bytes.subarray(end - size, end))
  })
  return { events, retryMs: parser.retryMs }
}

const chunkSizes = fc.array(fc.nat(5), { maxLength: 200, size: 'max' })

test('returns the events that were written, for any line ending and any chunks', async () => {
  const line = fc.string({ unit: fc.constantFrom('a', ' ', ':', 'ä', '€', '🎷', '\u2028', '\ufeff', 'data: ') })
  const event = fc.record({ type: fc.constantFrom('message', 'problem'), lines: fc.array(line, { minLength: 1, maxLength: 3 }) })
  await fc.assert(
    fc.property(fc.array(event), fc.constantFrom('\n', '\r', '\r\n'), chunkSizes, (written, ending, sizes) => {
      const fields = written.flatMap(({ type, lines }) => [
        type === 'message' ? 'id: 1' : `event:${type}`,
        ...lines.map((text) => `data: ${text}`),
        '',
        ':',
        '',
      ])
      const stream = ['\ufeffretry: 7', '', ...fields, 'retry: soon', 'data: unfinished', ''].join(ending)
      const events = written.map(({ type, lines }) => ({ type, data: lines.join('\n'), id: type === 'message' ? '1' : undefined }))
      expect(parse(Buffer.from(stream), sizes)).toEqual({ events, retryMs: 7 })
    }),
  )
})

test('the chunks do not affect how a malformed stream is parsed', async () => {
  const token = fc.constantFrom('\ndata', 'event:', 'retry:', ':', ' ', '1', '\r', '\n', '\r\n', '🎷').map((text) => Buffer.from(text))
  await fc.assert(
    fc.property(fc.array(fc.oneof(token, token, fc.uint8Array({ maxLength: 2 })), { size: 'medium' }), chunkSizes, (parts, sizes) => {
      expect(parse(Buffer.concat(parts), sizes)).toEqual(parse(Buffer.concat(parts)))
    }),
  )
})

test('parses a large event in small chunks in linear time', () => {
  // A parser that scanned its buffer for each chunk would read 64 GiB.
  const before = process.cpuUsage()
  const { events } = parse(Buffer.from(`data: ${'x'.repeat(2 ** 23)}\n\n`), new Array(2 ** 14).fill(2 ** 9))
  expect(events[0]?.data.length).toBe(2 ** 23)
  expect(process.cpuUsage(before).user / 1_000, 'milliseconds of CPU time').toBeLessThan(10_000)
})
