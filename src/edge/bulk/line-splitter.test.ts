import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { LineSplitter } from './line-splitter.ts'

/**
 * Feeds `bytes` to a splitter in chunks that end at the offsets in `cuts`, and returns all lines. A line that is too
 * long is returned as '!'.
 */
function split(bytes: Buffer, cuts: readonly number[], max: number): string[] {
  const splitter = new LineSplitter(max)
  const lines: string[] = []
  const take = (): void => void lines.push(String(splitter.line))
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
  const line = fc.string({ unit: fc.constantFrom('a', 'ü', '€', '{', ' ', '\r'), maxLength: 12 })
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
  expect(String(splitter.line)).toBe('next')
})
