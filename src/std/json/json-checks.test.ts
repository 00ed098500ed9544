import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { jsonDepth, jsonText } from './json-checks.ts'

/** Computes the nesting depth by plain recursion, as a reference implementation. */
function depthOf(value: unknown): number {
  if (typeof value !== 'object' || value === null) return 0
  return 1 + Math.max(0, ...Object.values(value).map(depthOf))
}

const nested = (levels: number): unknown => JSON.parse('['.repeat(levels) + ']'.repeat(levels))

describe('the depth of a JSON value', () => {
  it('is the number of levels of arrays and objects around its deepest value', () => {
    expect(jsonDepth(1, 10)).toBe(0)
    expect(jsonDepth(null, 10)).toBe(0)
    expect(jsonDepth([], 10)).toBe(1)
    expect(jsonDepth({ a: 1 }, 10)).toBe(1)
    expect(jsonDepth({ a: [{}] }, 10)).toBe(3)
  })

  it('matches the recursive reference implementation for any JSON value', async () => {
    await fc.assert(fc.property(fc.jsonValue({ maxDepth: 8 }), (value) => void expect(jsonDepth(value, 100)).toBe(depthOf(value))))
  })

  it('is counted only up to one level beyond the limit', () => {
    expect(jsonDepth(nested(32), 32)).toBe(32)
    expect(jsonDepth(nested(33), 32)).toBe(33)
    expect(jsonDepth(nested(5_000), 32)).toBe(33)
  })

  it('is computed for a megabyte of nested arrays without overflowing the stack, with a low or a high limit', () => {
    const value = nested(524_288)
    expect(jsonDepth(value, 32)).toBe(33)
    expect(jsonDepth(value, 1_000_000)).toBe(524_288)
  })

  it('is reported as over the limit for a value that contains itself', () => {
    const self: unknown[] = []
    self.push(self)
    expect(jsonDepth(self, 32)).toBe(33)
  })
})

describe('serializing untrusted input with jsonText', () => {
  it('returns the same text as JSON.stringify', async () => {
    await fc.assert(fc.property(fc.jsonValue(), (value) => void expect(jsonText(value)).toBe(JSON.stringify(value))))
    expect(jsonText(['null', { null: null }])).toBe('["null",{"null":null}]')
  })

  it('throws for a number that is out of range and would be serialized as null', () => {
    for (const text of ['1e400', '[-1e400]', `{"a":{"b":${'9'.repeat(400)}}}`])
      expect(() => jsonText(JSON.parse(text))).toThrow(expect.objectContaining({ code: 'body-not-json' }))
  })
})
