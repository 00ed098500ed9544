import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { checkRouting, partitionOfValue, routingValueIn } from './routing.ts'

const valueIn = (input: string): string | null => routingValueIn('shop', { tenant: 'ann', input })

describe('the routing value', () => {
  it('is the same for a number and for its text, however the JSON is written', () => {
    const inputs = ['{"shop":42}', '{"shop":"42"}', '{ "a": 1, "shop" : 42.0 }', '{"shop":4.2e1}', '{"\\u0073hop":"\\u00342"}']
    expect(inputs.map(valueIn)).toEqual(inputs.map(() => '42'))
  })

  it.each(['{}', '{"shop":null}', '{"shop":""}', '{"shop":["a"]}', '{"shop":{"id":1}}', '"shop"', 'null', '{"shop":'])(
    'is missing in %s',
    (input) => expect(valueIn(input)).toBeNull(),
  )

  it('is never an inherited property', () => {
    expect(routingValueIn('length', { tenant: 'ann', input: '["a"]' })).toBeNull()
    expect(routingValueIn('length', { tenant: 'ann', input: '"abc"' })).toBeNull()
  })

  it("is the caller's tenant for 'tenant', even if the input has a field with that name", () => {
    expect(routingValueIn('tenant', { tenant: 'ann', input: '{"tenant":"bob"}' })).toBe('ann')
  })
})

describe('the partition of a value', () => {
  it('never changes, because stored data depends on it', () => {
    expect(['a', 'shop-1', '42', 'default', 'größe', '🙂'].map((value) => partitionOfValue(value, 256))).toMatchInlineSnapshot(`
      [
        179,
        127,
        189,
        44,
        95,
        161,
      ]
    `)
  })

  it('is spread evenly, even for values that differ only in a counter', () => {
    const counts = Array.from({ length: 8 }, () => 0)
    for (let n = 0; n < 8_000; n++) counts[partitionOfValue(`user-${n}`, 8)]! += 1
    expect(Math.max(...counts) / Math.min(...counts)).toBeLessThan(1.15)
  })

  it('is the same for all routing values that allow one key', async () => {
    const allows = (value: string, key: string): boolean => {
      try {
        checkRouting('c', 'shop', value, key)
        return true
      } catch {
        return false
      }
    }
    await fc.assert(
      fc.property(fc.string({ unit: fc.constantFrom('a', 'b', '/'), minLength: 1 }), (key) => {
        const values = Array.from(key, (_, end) => key.slice(0, end + 1)).filter((value) => allows(value, key))
        expect(new Set(values.map((value) => partitionOfValue(value, 251))).size).toBe(1)
      }),
    )
  })
})
