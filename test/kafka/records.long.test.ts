/** Tests the decoding of record batches. It needs no broker. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import type { FetchResult } from '../../src/components/log/kafka/fetch.ts'
import { spansOf } from '../../src/components/log/kafka/records.ts'
import { loadClient } from '../../src/connections/kafka/client.ts'

const client = await loadClient()

function batchOf(first: number, values: readonly Buffer[], options = {}, marker?: number): Buffer {
  const records = values.map((value) => ({ topic: '', value, key: Buffer.of(0, 0, 0, marker ?? 0), timestamp: 1n }))
  const batch = client.createRecordsBatch(records, options).buffer
  batch.writeBigInt64BE(BigInt(first))
  if (marker !== undefined) batch.writeInt16BE(batch.readInt16BE(21) | 32, 21)
  return withChecksum(batch)
}

function withChecksum(batch: Buffer): Buffer {
  batch.writeUInt32BE(client.crc32c(batch.subarray(21)), 17)
  return batch
}

const values = (count: number): Buffer[] => Array(count).fill(Buffer.from('{"sku":"shoe"}'))
const spansIn = (batches: readonly Buffer[], from = 0, aborted: FetchResult['aborted'] = []) => [
  ...spansOf(client, { batches: Buffer.concat(batches), aborted }, from),
]
const summaryOf = (batches: readonly Buffer[]) => spansIn(batches).map(({ kind, next }) => `${kind} ${next.offset}`)

describe('spansOf', () => {
  it('returns only committed records, from any offset and however transactions interleave', async () => {
    // Producer 0 writes without transactions. Redpanda has control records that are neither a commit nor an abort.
    const write = fc.record({ producer: fc.integer({ min: 0, max: 3 }), does: fc.constantFrom(1, 2, 3, 'commit', 'abort', 'other') })
    const run = (writes: readonly { producer: number; does: number | string }[], start: number): void => {
      const batches: { bytes: Buffer; end: number }[] = []
      const aborted: { producerId: bigint; firstOffset: bigint; end: number }[] = []
      const open = new Map<number, number[]>()
      const committed: number[] = []
      let end = 0
      for (const { producer, does } of [...writes, ...[1, 2, 3].map((each) => ({ producer: each, does: 'abort' }))]) {
        const own = open.get(producer) ?? []
        if (typeof does === 'string' && own.length === 0) continue
        const count = typeof does === 'string' ? 1 : does
        const offsets = Array.from({ length: count }, (_, delta) => end + delta)
        const options = { producerId: BigInt(producer), transactionalId: producer === 0 ? null : 'id' }
        batches.push({ bytes: batchOf(end, values(count), options, { abort: 0, commit: 1, other: 9 }[does]), end: end + count })
        if (producer === 0) committed.push(...offsets)
        else if (typeof does === 'number') open.set(producer, [...own, ...offsets])
        else if (does === 'commit') committed.push(...own.splice(0))
        else if (does === 'abort') aborted.push({ producerId: BigInt(producer), firstOffset: BigInt(own.splice(0)[0] ?? 0), end })
        end += count
      }
      const from = start % (end + 1)
      const spans = spansIn(
        batches.filter((each) => each.end > from).map(({ bytes }) => bytes),
        from,
        aborted.filter((each) => each.end >= from),
      )
      const found = spans.flatMap(({ kind, next }) => (kind === 'ignored' ? [] : [next.offset - 1]))
      expect(found).toEqual(committed.filter((each) => each >= from).sort((a, b) => a - b))
      expect(spans.at(-1)?.next.offset ?? from).toBe(end)
    }
    await fc.assert(fc.property(fc.array(write, { maxLength: 30, size: 'max' }), fc.nat(), run), { numRuns: 200 })
  })

  it('reports offsets that are missing before a batch or at its end, and ignores a batch that is cut off', () => {
    const shortened = batchOf(5, values(3))
    shortened.writeInt32BE(1, 57)
    expect(summaryOf([withChecksum(shortened), batchOf(8, values(1)).subarray(0, -1)])).toEqual(['missing 5', 'record 6', 'missing 8'])
  })

  it('refuses a batch with a wrong checksum', () => {
    const batch = batchOf(0, values(2))
    batch.write('w', batch.indexOf('e"'))
    expect(summaryOf([batch])).toEqual(['missing 2'])
  })

  it('refuses a batch that would fill the memory', () => {
    const [span] = spansIn([batchOf(0, [Buffer.alloc(64 * 1024 ** 2)], { compression: 'zstd' })])
    expect(span).toMatchObject({ kind: 'missing', reason: expect.stringContaining('larger than 64 MiB') })
  })

  it('only moves forward in a damaged batch, and does not throw', async () => {
    const run = (compression: string, changes: [number, number][]): void => {
      const batch = batchOf(0, values(3), { compression })
      // The broker writes the first twelve bytes, which are the offset and the length.
      for (const [at, byte] of changes) batch[12 + (at % (batch.length - 12))] = byte
      const offsets = spansIn([withChecksum(batch)]).map(({ next }) => next.offset)
      expect(offsets).toEqual([...new Set(offsets)].sort((a, b) => a - b))
    }
    const changes = fc.array(fc.tuple(fc.nat(), fc.nat(255)), { maxLength: 3 })
    await fc.assert(fc.property(fc.constantFrom('none', 'gzip', 'zstd'), changes, run), { numRuns: 500 })
  })
})
