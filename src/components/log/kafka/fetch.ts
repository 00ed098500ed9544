/**
 * Sends one Fetch request to a partition leader. The response is parsed here, because the client library would
 * decompress and decode all records at once. A compressed response can hold a hundred thousand records.
 */
import type { Reader } from '@platformatic/kafka'
import type { BrokerApi } from '../../../connections/kafka/broker-api.ts'
import type { Session } from '../../../connections/kafka/cluster.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { leaderOf, noTopicId, type Partition } from './topics.ts'

/** The broker always returns the first record batch completely, even if that batch is larger. */
const fetchBytesMax = 256 * 1024
/** A fetch fails once a quota has held it back for this multiple of the request timeout. */
const throttledTimeoutsMax = 3
const readCommitted = 1
/** The version of Fetch that introduced each feature. */
const since = { logStartOffset: 5, sessions: 7, readReplica: 11, taggedFields: 12, topicIds: 13 }
const divergingEpochTag = 0

export interface Offset {
  readonly offset: number
  /**
   * The leader epoch of the batch just before this offset, or -1 if unknown. The broker checks with it that the batch
   * still exists.
   */
  readonly epoch: number
}

interface FetchRequest {
  readonly partition: Partition
  readonly from: Offset
}

export interface FetchResult {
  /** The Kafka error code, or 0 on success. After an error, the other fields are not valid. */
  readonly errorCode: number | undefined
  /** The record batches as Kafka stores them, for `records.ts`. The last batch may be cut off. */
  readonly batches: Buffer
  readonly aborted: readonly { readonly producerId: bigint; readonly firstOffset: bigint }[]
  /**
   * `end` is the offset after the last message (the high watermark). `stable` is the offset after the last message that
   * may be read (the last stable offset).
   */
  readonly end: number
  readonly stable: number
  /** The offset from which a truncated partition no longer matches the records that were read earlier, or null. */
  readonly divergesAt: number | null
}

/**
 * The partitions must have the same leader, which serves them in the order of `requests`. It waits up to `waitMs` if no
 * partition has new records.
 */
export async function fetchFrom(session: Session, requests: readonly FetchRequest[], waitMs: number): Promise<FetchResult[]> {
  const leader = leaderOf(requests[0]?.partition as Partition)
  const deadline = performance.now() + throttledTimeoutsMax * session.cluster.timeoutMs
  for (;;) {
    const { throttleTimeMs, errorCode, results } = await session.call(leader, (api) => send(api, requests, waitMs))
    // A broker sends an empty response to a client that exceeds its quota. The next call first waits as long as the broker demands.
    if (throttleTimeMs > 0 && errorCode === 0 && results.size === 0) {
      if (performance.now() < deadline) continue
      throw new HeadraceError(
        'engine-unavailable',
        "A quota of Kafka lets no message through. One batch may be larger than the quota allows: raise this client's consumer_byte_rate.",
      )
    }
    const missing = { errorCode: errorCode || undefined, batches: Buffer.alloc(0), aborted: [], end: -1, stable: -1, divergesAt: null }
    return requests.map(
      ({ partition: { topic, topicId, index } }) => results.get(`${topicId}/${index}`) ?? results.get(`${topic}/${index}`) ?? missing,
    )
  }
}

function send(api: BrokerApi, requests: readonly FetchRequest[], waitMs: number): Promise<FetchResponse> {
  const hasTopicIds = requests.every(({ partition }) => partition.topicId !== noTopicId)
  const codec = api.codec('fetch', hasTopicIds ? undefined : since.topicIds - 1)
  const { key, version } = codec.api
  const byTopic = Map.groupBy(requests, ({ partition }) => (version >= since.topicIds ? partition.topicId : partition.topic))
  const topics = [...byTopic].map(([topicId, own]) => ({
    topicId,
    partitions: own.map(({ partition, from }) => ({
      partition: partition.index,
      currentLeaderEpoch: partition.leaderEpoch,
      fetchOffset: BigInt(from.offset),
      lastFetchedEpoch: from.epoch,
      partitionMaxBytes: fetchBytesMax,
    })),
  }))
  const request = () => codec.createRequest(waitMs, 1, fetchBytesMax, readCommitted, 0, -1, topics, [], '')
  const isTagged = version >= since.taggedFields
  return api.client.createAPI<[], FetchResponse>(key, version, request, parseResponse, isTagged, isTagged).async(api.connection)
}

interface FetchResponse {
  readonly throttleTimeMs: number
  readonly errorCode: number
  /** The key is the id or the name of the topic, a slash, and the index of the partition. */
  readonly results: ReadonlyMap<string, FetchResult>
}

function parseResponse(_correlationId: number, _key: number, version: number, reader: Reader): FetchResponse {
  const isTagged = version >= since.taggedFields
  const throttleTimeMs = reader.readInt32()
  const [errorCode] = version >= since.sessions ? [reader.readInt16(), reader.readInt32()] : [0]
  const readTopic = () => {
    const topic = version >= since.topicIds ? reader.readUUID() : reader.readString(isTagged)
    return reader.readArray(() => [`${topic}/${reader.readInt32()}`, parseResult(reader, version)] as const, isTagged, false)
  }
  return { throttleTimeMs, errorCode, results: new Map(reader.readArray(readTopic, isTagged, isTagged).flat()) }
}

function parseResult(reader: Reader, version: number): FetchResult {
  const isTagged = version >= since.taggedFields
  const errorCode = reader.readInt16()
  const end = Number(reader.readInt64())
  const stable = Number(reader.readInt64())
  if (version >= since.logStartOffset) reader.readInt64()
  const aborted = reader.readArray(() => ({ producerId: reader.readInt64(), firstOffset: reader.readInt64() }), isTagged, isTagged)
  if (version >= since.readReplica) reader.readInt32()
  const batches = reader.readBytes(isTagged)
  let divergesAt = -1
  for (let tags = isTagged ? reader.readUnsignedVarInt() : 0; tags > 0; tags--) {
    const [tag, size] = [reader.readUnsignedVarInt(), reader.readUnsignedVarInt()]
    // The field has the epoch in four bytes, and then the offset.
    if (tag === divergingEpochTag) divergesAt = Number(reader.peekInt64(reader.position + 4))
    reader.skip(size)
  }
  return { errorCode, batches, aborted, end, stable, divergesAt: divergesAt < 0 ? null : divergesAt }
}
