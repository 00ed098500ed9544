import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { repeatCount } from '../../../test/support/tiers.ts'
import { digestOfJson } from './json-digest.ts'

/** Returns a copy of the value in which the properties of every object are reordered. */
function shuffled(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(shuffled)
  if (typeof value !== 'object' || value === null) return value
  const members = Object.entries(value).map(([name, member]) => [name, shuffled(member)] as const)
  return Object.fromEntries([...members.slice(1), ...members.slice(0, 1)].reverse())
}

/** Serializes the value with the properties of every object sorted by name. */
function canonical(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(canonical).join()}]`
  if (typeof value !== 'object' || value === null) return JSON.stringify(value)
  const members = Object.entries(value).map(([name, member]) => `${JSON.stringify(name)}:${canonical(member)}`)
  return `{${members.sort().join()}}`
}

describe('the digest of a JSON value', () => {
  it('does not depend on the order of object properties', async () => {
    await fc.assert(
      fc.property(fc.jsonValue({ maxDepth: 5 }), (value) => void expect(digestOfJson(shuffled(value))).toBe(digestOfJson(value))),
    )
  })

  it('differs for different values', async () => {
    const small = fc.jsonValue({ maxDepth: 3, stringUnit: fc.constantFrom('a', 'b', '1') })
    await fc.assert(
      fc.property(small, small, (one, other) => {
        const [a, b] = [JSON.parse(JSON.stringify(one)), JSON.parse(JSON.stringify(other))] as unknown[]
        expect(digestOfJson(a) === digestOfJson(b)).toBe(canonical(a) === canonical(b))
      }),
      { numRuns: repeatCount({ some: 500, all: 5_000 }) },
    )
  })

  it('differs for values whose JSON texts look alike', () => {
    const alike = [
      '{"from":"a","to":"b"}',
      '{"from":"b","to":"a"}',
      '{"a":{"from":"b"},"to":1}',
      '{"a":{"to":1},"from":"b"}',
      '[1,2]',
      '[2,1]',
      '[[1],2]',
      '[1,[2]]',
      '[]',
      '[[]]',
      '{}',
      '[{}]',
      'null',
      '"null"',
      '"1"',
      '1',
      '["a","b"]',
      '["ab"]',
      '{"a":1,"b":1}',
      '{"a":1}',
      '{"":0}',
    ]
    expect(new Set(alike.map((text) => digestOfJson(JSON.parse(text)))).size).toBe(alike.length)
  })

  it('has no collisions among many similar orders', () => {
    const orders = repeatCount({ some: 200_000, all: 1_000_000 })
    const seen = new Set<string>()
    for (let n = 0; n < orders; n++) seen.add(digestOfJson({ sku: `sku-${n % 1_000}`, buyer: `b-${Math.floor(n / 1_000)}`, quantity: 1 }))
    expect(seen.size).toBe(orders)
  })

  it('never changes for known inputs, because a retry must match the digest that is already stored', () => {
    expect([{ sku: 'a', quantity: 1 }, [1.5, '日本', null, true], 'x'].map(digestOfJson)).toEqual([
      '702044428.811568028',
      '-1015546204.-1383489133',
      '404801269.899778991',
    ])
  })
})
