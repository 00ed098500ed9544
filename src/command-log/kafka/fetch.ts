/** Sends one Fetch request to a partition leader, and returns only the committed records (the isolation level `read_committed`). */
import type { fetchV13, KafkaRecord } from '@platformatic/kafka'
import type { Session } from '../../connections/kafka/cluster.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { leaderOf, type Partition } from './topics.ts'

/** The size limit of one fetch response. The broker always returns the first record batch completely, even if that batch is larger. */
const fetchBytesMax = 256 * 1024
const readCommitted = 1
/** Flags in the attributes field of a Kafka record batch. */
const transactionalBit = 1 << 4
const controlBit = 1 << 5

/** A position in a Kafka partition. */
export interface Offset {
  readonly offset: number
  /**
   * Kafka's leader epoch for the record batch just before this offset, or -1 if unknown. The broker uses the leader
   * epoch to check that this record batch still exists.
   */
  readonly epoch: number
}

export interface FetchResult {
  /** The Kafka error code, or 0 on success. After an error, the other fields are not valid. */
  readonly errorCode: number | undefined
  /** The records at or after the requested offset. Each record has the leader epoch of the batch that contains it. */
  readonly records: readonly (Offset & { readonly record: KafkaRecord })[]
  /** The offset at which the next fetch begins. It also skips aborted messages and transaction markers. */
  readonly next: Offset
  /**
   * `end` is the offset after the last message (the high watermark). `stable` is the offset after the last message that
   * may be read (the last stable offset).
   */
  readonly end: number
  readonly stable: number
  /**
   * The offset from which the Kafka partition no longer matches the records that were read from it earlier, because its
   * end was truncated. Null if the partition has not diverged.
   */
  readonly divergesAt: number | null
}

/**
 * Fetches records from partitions that all have the same leader. The broker serves the partitions in the order of
 * `requests`. It waits up to `waitMs` if no partition has new records.
 */
export async function fetchFrom(
  session: Session,
  requests: readonly { readonly partition: Partition; readonly from: Offset }[],
  waitMs: number,
): Promise<FetchResult[]> {
  const topics = [...groupBy(requests, ({ partition }) => partition.topicId)].map(([topicId, own]) => ({
    topicId,
    partitions: own.map(({ partition, from }) => ({
      partition: partition.index,
      currentLeaderEpoch: partition.leaderEpoch,
      fetchOffset: BigInt(from.offset),
      lastFetchedEpoch: from.epoch,
      partitionMaxBytes: fetchBytesMax,
    })),
  }))
  const response = await session.call(leaderOf(requests[0]?.partition as Partition), (client, connection) =>
    client.fetchV13.api.async(connection, waitMs, 1, fetchBytesMax, readCommitted, 0, -1, topics, [], ''),
  )
  const found = new Map(
    response.responses.flatMap(({ topicId, partitions }) => partitions.map((each) => [`${topicId}/${each.partitionIndex}`, each])),
  )
  return requests.map(({ partition, from }) => {
    const partitionResponse = found.get(`${partition.topicId}/${partition.index}`)
    const differsFrom = Number(partitionResponse?.divergingEpoch?.endOffset ?? -1)
    return {
      errorCode: response.errorCode || partitionResponse?.errorCode,
      ...committedRecordsOf(partitionResponse ?? { abortedTransactions: null }, from),
      end: Number(partitionResponse?.highWatermark),
      stable: Number(partitionResponse?.lastStableOffset),
      divergesAt: differsFrom < 0 ? null : differsFrom,
    }
  })
}

/**
 * Extracts the committed records from a fetch response. An aborted transaction extends from the first offset that the
 * response lists for it to the next transaction marker of the same producer (KIP-98).
 */
export function committedRecordsOf(
  { records: batches, abortedTransactions }: Pick<fetchV13.FetchResponsePartition, 'records' | 'abortedTransactions'>,
  from: Offset,
): Pick<FetchResult, 'records' | 'next'> {
  const upcomingAborts = (abortedTransactions ?? []).toSorted((a, b) => Number(b.firstOffset - a.firstOffset))
  const abortedProducers = new Set<bigint>()
  const records: FetchResult['records'][number][] = []
  let next = from
  for (const batch of batches ?? []) {
    const { attributes, producerId, partitionLeaderEpoch: epoch } = batch
    const first = Number(batch.firstOffset)
    const last = first + batch.lastOffsetDelta
    for (let due = upcomingAborts.at(-1); due !== undefined && due.firstOffset <= last; due = upcomingAborts.at(-1)) {
      abortedProducers.add(due.producerId)
      upcomingAborts.pop()
    }
    if ((attributes & controlBit) !== 0) abortedProducers.delete(producerId)
    else if ((attributes & transactionalBit) === 0 || !abortedProducers.has(producerId))
      for (const record of batch.records) {
        const offset = first + record.offsetDelta
        if (offset >= from.offset) records.push({ offset, epoch, record })
      }
    if (last >= next.offset) next = { offset: last + 1, epoch }
  }
  return { records, next }
}
