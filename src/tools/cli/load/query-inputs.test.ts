import { describe, expect, it } from 'vitest'
import { QueryInputs } from './query-inputs.ts'

const left = { name: 'stock.left', parameters: ['sku', 'shop'], required: ['sku'], ttlMs: 60_000 }

describe('the queries of a load run', () => {
  it('take their declared parameters from the command inputs, and count the reads and writes of each key', async () => {
    const inputs = ['{"sku":"a","buyer":"b0"}', '{"buyer":"b1","sku":"b & c"}', '{"sku":"a","shop":7}', '{"sku":"a"}']
    const reads = new QueryInputs(left, (index) => inputs[index] ?? null)
    expect([0, 1, 2, 3, 4].map((index) => reads.next(index))).toEqual(['sku=a', 'sku=b+%26+c', 'sku=a&shop=7', 'sku=a', null])
    reads.recordWrite('{"sku":"a","buyer":"b9"}')
    reads.recordWrite('{"sku":"z"}')
    reads.recordWrite('{"buyer":"nobody reads that"}')
    expect(reads.keyCounts).toEqual([
      { reads: 2, writes: 1 },
      { reads: 1, writes: 0 },
      { reads: 1, writes: 0 },
      { reads: 0, writes: 1 },
    ])
    const later = new QueryInputs(left, () => Promise.resolve('{"sku":"a"}'))
    expect(await later.next(0)).toBe('sku=a')
  })

  it('support lists, and use all fields of the input if the node does not describe the query', () => {
    const any = { name: 'any', parameters: null, required: null, ttlMs: null }
    expect(new QueryInputs(any, () => '{"tag":["x","y"],"deep":null,"n":1}').next(0)).toBe('tag=x&tag=y&n=1')
  })

  it('refuse an input that lacks a required parameter, or has a value that a URL cannot represent', () => {
    const next = (input: string) => (): unknown => new QueryInputs(left, () => input).next(0)
    expect(next('{"buyer":"b"}')).toThrow("An input lacks parameters that 'stock.left' requires: sku")
    expect(next('{"sku":{"deep":1}}')).toThrow('text or a number')
    expect(next('[1]')).toThrow('an object')
  })
})
