import fc from 'fast-check'
import { expect, it } from 'vitest'
import { committedRecordsOf } from './fetch.ts'

/** Producer 0 writes without transactions. */
const write = fc.record({ producer: fc.integer({ min: 0, max: 3 }), does: fc.constantFrom(1, 2, 3, 'commit', 'abort') })

it('committedRecordsOf returns only committed records, from any offset and however transactions interleave', () => {
  const run = (writes: readonly { producer: number; does: number | string }[], start: number): void => {
    const batches: { firstOffset: bigint; lastOffsetDelta: number; producerId: bigint; attributes: number; records: object[] }[] = []
    const aborted: { producerId: bigint; firstOffset: bigint; end: number }[] = []
    const open = new Map<number, number[]>()
    const committed: number[] = []
    let end = 0
    for (const { producer, does } of [...writes, ...[1, 2, 3].map((each) => ({ producer: each, does: 'abort' }))]) {
      const own = open.get(producer)
      if (typeof does === 'string' && own === undefined) continue
      const count = typeof does === 'string' ? 1 : does
      const records = Array.from({ length: count }, (_, offsetDelta) => ({ offsetDelta }))
      const offsets = records.map(({ offsetDelta }) => end + offsetDelta)
      const attributes = producer === 0 ? 0 : typeof does === 'string' ? 48 : 16
      batches.push({ firstOffset: BigInt(end), lastOffsetDelta: count - 1, producerId: BigInt(producer), attributes, records })
      if (producer === 0) committed.push(...offsets)
      else if (typeof does === 'number') open.set(producer, [...(own ?? []), ...offsets])
      else {
        if (does === 'commit') committed.push(...(own ?? []))
        else aborted.push({ producerId: BigInt(producer), firstOffset: BigInt(own?.[0] ?? 0), end })
        open.delete(producer)
      }
      end += count
    }
    const offset = start % (end + 1)
    const response = {
      records: batches.filter(({ firstOffset, lastOffsetDelta }) => Number(firstOffset) + lastOffsetDelta >= offset),
      abortedTransactions: aborted.filter((each) => each.end >= offset),
    }
    const { records, next } = committedRecordsOf(response as never, { offset, epoch: -1 })
    expect(records.map((each) => each.offset)).toEqual(committed.filter((each) => each >= offset).sort((a, b) => a - b))
    expect(next.offset).toBe(end)
  }
  fc.assert(fc.property(fc.array(write, { maxLength: 30, size: 'max' }), fc.nat(), run), { seed: 34, numRuns: 500 })
})
