/** One fetch from a leader, as a reader sees it who reads only what is committed. */
import type { fetchV13, KafkaRecord } from '@platformatic/kafka'
import type { Session } from '../../connections/kafka/cluster.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { leaderOf, type Partition } from './topics.ts'

/** Of one answer. The first batch comes whole, however large it is. */
const fetchBytesMax = 256 * 1024
const readCommitted = 1
/** Bits in the attributes of a batch. */
const transactionalBit = 1 << 4
const controlBit = 1 << 5

/** A place in a partition. */
export interface Offset {
  readonly offset: number
  /** Of the leader that wrote the batch before that offset; -1 when it is not known. By it the broker sees whether that batch is still there. */
  readonly epoch: number
}

export interface FetchResult {
  /** 0, or why nothing else here is true. */
  readonly errorCode: number | undefined
  /** Those at or behind the offset that was asked for, each with the epoch of its own batch. */
  readonly records: readonly (Offset & { readonly record: KafkaRecord })[]
  /** Where the next fetch begins: behind aborted messages and the marks of transactions, too. */
  readonly next: Offset
  /** Behind the last message, and behind the last that may be read. */
  readonly end: number
  readonly stable: number
  /** From where the partition is not what was read before; null when it is. */
  readonly divergesAt: number | null
}

/** The partitions have one leader. Those in front are served first. Waits up to `waitMs` when none has anything. */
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

/** An aborted transaction reaches from the offset that the answer names to the next mark of its producer (KIP-98). */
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
