/**
 * Decodes the committed records of a fetch one at a time (the isolation level `read_committed`). Only one record batch
 * is decompressed at any moment.
 */
import zlib from 'node:zlib'
import type { KafkaRecord } from '@platformatic/kafka'
import type { Client } from '../../../connections/kafka/client.ts'
import { errorMessage, fieldOf } from '../../../std/errors/thrown-values.ts'
import type { FetchResult, Offset } from './fetch.ts'

/** The limit for one decompressed batch in gzip or zstd. Snappy and LZ4 cannot expand their input nearly as much. */
const batchMebibytesMax = 64
/** The position of each field in a record batch. */
const fields = {
  length: 8,
  epoch: 12,
  format: 16,
  crc: 17,
  attributes: 21,
  lastDelta: 23,
  time: 27,
  producerId: 43,
  count: 57,
  records: 61,
}
const attributeBits = { codec: 0b111, transactional: 1 << 4, control: 1 << 5 }
const currentFormat = 2
const abortMarker = 0

/** The codecs that Node.js can decompress with a limit. Its types for version 20 lack zstd. */
const limitedCodecs: Readonly<Record<number, typeof zlib.gunzipSync>> = {
  1: zlib.gunzipSync,
  4: fieldOf(zlib, 'zstdDecompressSync') as typeof zlib.gunzipSync,
}

/** A range of offsets that begins where the previous span ended. `next` is the position after the range. */
export type Span =
  | RecordSpan
  /** Aborted records, or a transaction marker. */
  | { readonly kind: 'ignored'; readonly next: Offset }
  /** `reason` completes a sentence whose subject is the offsets. */
  | { readonly kind: 'missing'; readonly next: Offset; readonly reason: string }

export interface RecordSpan {
  readonly kind: 'record'
  readonly next: Offset
  readonly record: KafkaRecord
  /** The time of the first record in the batch. */
  readonly batchTime: bigint
}

/**
 * Accounts for every offset of the complete batches, starting at `from`. An aborted transaction extends from the first
 * offset that the response lists for it to the next abort marker of the same producer (KIP-98).
 */
export function* spansOf(client: Client, { batches, aborted }: Pick<FetchResult, 'batches' | 'aborted'>, from: number): Generator<Span> {
  const upcomingAborts = aborted.toSorted((a, b) => Number(b.firstOffset - a.firstOffset))
  const abortedProducers = new Set<bigint>()
  let offset = from
  for (const batch of completeBatches(batches)) {
    const first = Number(batch.readBigInt64BE())
    const isCurrent = batch[fields.format] === currentFormat && batch.length >= fields.records
    // In the older formats, the first field is the offset of the last record.
    const end = first + 1 + (isCurrent ? batch.readInt32BE(fields.lastDelta) : 0)
    const epoch = isCurrent ? batch.readInt32BE(fields.epoch) : -1
    const advanceTo = (next: number): Offset => {
      offset = next
      return { offset, epoch }
    }
    const removedUpTo = (next: number): Span => ({
      kind: 'missing',
      next: advanceTo(next),
      reason: 'were removed by compaction before they were read',
    })
    while ((upcomingAborts.at(-1)?.firstOffset ?? end) < end) abortedProducers.add(upcomingAborts.pop()?.producerId as bigint)
    try {
      if (!isCurrent) throw new Error('their format is older than Kafka 0.11')
      if (client.crc32c(batch.subarray(fields.attributes)) !== batch.readUInt32BE(fields.crc)) throw new Error('their checksum is wrong')
      if (first > offset) yield removedUpTo(first)
      const attributes = batch.readInt16BE(fields.attributes)
      const producerId = batch.readBigInt64BE(fields.producerId)
      const isAborted = (attributes & attributeBits.transactional) !== 0 && abortedProducers.has(producerId)
      const isControl = (attributes & attributeBits.control) !== 0
      if (isControl && isAborted && endsAbort(client, batch)) abortedProducers.delete(producerId)
      if (end <= offset) continue
      if (isControl || isAborted) {
        yield { kind: 'ignored', next: advanceTo(end) }
        continue
      }
      const batchTime = batch.readBigInt64BE(fields.time)
      for (const record of recordsOf(client, batch, offset - first)) {
        if (first + record.offsetDelta > offset) yield removedUpTo(first + record.offsetDelta)
        if (first + record.offsetDelta === offset) yield { kind: 'record', next: advanceTo(offset + 1), record, batchTime }
      }
      if (end > offset) yield removedUpTo(end)
    } catch (error) {
      const isTooLarge = fieldOf(error, 'code') === 'ERR_BUFFER_TOO_LARGE'
      const why = isTooLarge ? `their batch is larger than ${batchMebibytesMax} MiB after decompression` : errorMessage(error, 200)
      if (end > offset) yield { kind: 'missing', next: advanceTo(end), reason: `cannot be read (${why})` }
    }
  }
}

function* completeBatches(bytes: Buffer): Generator<Buffer> {
  for (let start = 0; start + fields.epoch <= bytes.length;) {
    const end = start + fields.epoch + bytes.readUInt32BE(start + fields.length)
    if (end > bytes.length) return
    yield bytes.subarray(start, end)
    start = end
  }
}

/** The key of a control record has a version and a type, with two bytes each. */
const endsAbort = (client: Client, batch: Buffer): boolean =>
  [...recordsOf(client, batch, 0)].some(({ key }) => key?.readInt16BE(2) === abortMarker)

/** May leave out the records at the first `unwanted` offsets of the batch. */
function* recordsOf(client: Client, batch: Buffer, unwanted: number): Generator<KafkaRecord> {
  const count = batch.readInt32BE(fields.count)
  if (count === 0) return
  const reader = client.Reader.from(decompress(client, batch))
  const hasEveryOffset = count === batch.readInt32BE(fields.lastDelta) + 1
  for (let index = 0; index < count; index++) {
    if (hasEveryOffset && index < unwanted) reader.skip(reader.readVarInt())
    else yield client.readRecord(reader)
  }
}

function decompress(client: Client, batch: Buffer): Buffer {
  const codec = batch.readInt16BE(fields.attributes) & attributeBits.codec
  const bytes = batch.subarray(fields.records)
  const records =
    limitedCodecs[codec]?.(bytes, { maxOutputLength: batchMebibytesMax * 1024 ** 2 }) ??
    client.compressionsAlgorithmsByBitmask[codec]?.decompressSync(bytes)
  if (records === undefined) throw new Error(`the compression type ${codec} is unknown`)
  return records
}
