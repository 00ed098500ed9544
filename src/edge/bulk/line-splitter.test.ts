import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { LineSplitter } from './line-splitter.ts'

/**
 * Feeds `bytes` to a splitter in chunks that end at the offsets in `cuts`, and returns all lines. A line that is too
 * long is returned as '!'.
 */
function split(bytes: Buffer, cuts: readonly number[], max: number, trimmed = false): string[] {
  const splitter = new LineSplitter(max)
  const lines: string[] = []
  const take = (): void => void lines.push(String(trimmed ? splitter.text() : splitter.bytes.subarray(splitter.start, splitter.end)))
  let from = 0
  for (const to of [...cuts, bytes.length]) {
    splitter.feed(bytes.subarray(from, to))
    from = to
    for (let found = splitter.next(); found !== 'more'; found = splitter.next()) {
      if (found === 'line') take()
      else lines.push('!')
    }
  }
  if (splitter.finish() === 'line') take()
  return lines
}

test('returns the same lines wherever the stream is cut into chunks', async () => {
  const line = fc.string({ unit: fc.constantFrom('a', 'ü', '€', '{', ' '), maxLength: 12 })
  await fc.assert(
    fc.property(
      fc.array(line, { maxLength: 12 }),
      fc.boolean(),
      fc.array(fc.nat(200), { maxLength: 12 }),
      fc.integer({ min: 1, max: 40 }),
      (texts, closed, places, max) => {
        const bytes = Buffer.from(texts.map((text) => `${text}\n`).join('') + (closed ? '' : 'rest'))
        const expected = [...texts, ...(closed ? [] : ['rest'])].map((text) => (Buffer.byteLength(text) > max ? '!' : text))
        const cuts = places.map((place) => Math.min(place, bytes.length)).sort((a, b) => a - b)
        expect(split(bytes, cuts, max)).toEqual(expected)
      },
    ),
  )
})

const everyNth = (size: number, { length }: Buffer): number[] => Array.from({ length: Math.floor(length / size) }, (_, n) => (n + 1) * size)

test('returns the same lines for every encoding, line ending and chunk size', async () => {
  const line = fc.constantFrom('', '{"a":"😀\u0a0d"}', '{"b":"\\"{"}', ' [1]', 'text')
  await fc.assert(
    fc.property(
      fc.array(line, { maxLength: 6 }).map((lines) => [...lines, '{}']),
      fc.constantFrom('\n', '\r\n', '\r'),
      fc.constantFrom('plain', 'marked', 'utf-16le', 'utf-16be'),
      fc.integer({ min: 1, max: 40 }),
      (lines, end, saved, size) => {
        const text = lines.map((each, n) => (saved === 'marked' || (saved !== 'plain' && n === 0) ? '\ufeff' : '') + each + end).join('')
        const bytes = Buffer.from(text, saved.startsWith('utf-16') ? 'utf16le' : 'utf8')
        if (saved === 'utf-16be') bytes.swap16()
        expect(split(bytes, everyNth(size, bytes), 100, true)).toEqual(lines)
      },
    ),
    { numRuns: 1_000 },
  )
})

test('splits arbitrary bytes into the same lines regardless of the chunk size', async () => {
  const byte = fc.constantFrom(...Buffer.from('\r\r\n\n{}"\\a \ufeff'), 0xff, 0xfe, 0xd8, 0)
  const start = fc.constantFrom<number[]>([], [0x7b], [0xff, 0xfe])
  await fc.assert(
    fc.property(start, fc.array(byte, { maxLength: 30, size: 'max' }), fc.integer({ min: 1, max: 7 }), (head, rest, size) => {
      const bytes = Buffer.from([...head, ...rest])
      expect(split(bytes, everyNth(size, bytes), 10)).toEqual(split(bytes, [], 10))
    }),
    { numRuns: 1_000 },
  )
})

test('treats a carriage return as white space in a file whose lines end with line feeds', () => {
  for (const lines of [
    ['{"a":\r1}', '{}'],
    ['{}', '{"a":\r1}'],
  ])
    expect(split(Buffer.from(lines.join('\n')), [], 100)).toEqual(lines)
})

test('reports an overlong line only once, and returns the next line intact', () => {
  const splitter = new LineSplitter(10)
  const chunk = Buffer.alloc(8, 0x78)
  const found: string[] = []
  for (let round = 0; round < 1_000; round++) {
    splitter.feed(chunk)
    const next = splitter.next()
    if (next !== 'more') found.push(next)
  }
  expect(found).toEqual(['too-long'])
  splitter.feed(Buffer.from('xx\nnext\n'))
  expect(splitter.next()).toBe('line')
  expect(splitter.bytes.toString('utf8', splitter.start, splitter.end)).toBe('next')
})
