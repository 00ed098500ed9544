/** One fetch from a leader, as a reader sees it who reads only what is committed. */
import type { fetchV13, KafkaRecord } from '@platformatic/kafka'
import type { Session } from '../../connections/kafka/cluster.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { leaderOf, type Partition } from './topics.ts'

/** Of one answer. The first batch comes whole, however large it is. */
const fetchBytesMax = 256 * 1024
const readCommitted = 1
/** Bits in the attributes of a batch. */
const transactional = 1 << 4
const control = 1 << 5

/** A place in a partition. */
export interface Offset {
  readonly offset: number
  /** Of the leader that wrote the batch before that offset; -1 when it is not known. By it the broker sees whether that batch is still there. */
  readonly epoch: number
}

export interface Fetched {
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
  readonly differsFrom: number | null
}

/** The partitions have one leader. Those in front are served first. Waits up to `waitMs` when none has anything. */
export async function fetchFrom(
  session: Session,
  wanted: readonly { readonly partition: Partition; readonly from: Offset }[],
  waitMs: number,
): Promise<Fetched[]> {
  const topics = [...groupBy(wanted, ({ partition }) => partition.topicId)].map(([topicId, own]) => ({
    topicId,
    partitions: own.map(({ partition, from }) => ({
      partition: partition.index,
      currentLeaderEpoch: partition.leaderEpoch,
      fetchOffset: BigInt(from.offset),
      lastFetchedEpoch: from.epoch,
      partitionMaxBytes: fetchBytesMax,
    })),
  }))
  const answer = await session.call(leaderOf(wanted[0]?.partition as Partition), (client, connection) =>
    client.fetchV13.api.async(connection, waitMs, 1, fetchBytesMax, readCommitted, 0, -1, topics, [], ''),
  )
  const found = new Map(
    answer.responses.flatMap(({ topicId, partitions }) => partitions.map((each) => [`${topicId}/${each.partitionIndex}`, each])),
  )
  return wanted.map(({ partition, from }) => {
    const own = found.get(`${partition.topicId}/${partition.index}`)
    const differsFrom = Number(own?.divergingEpoch?.endOffset ?? -1)
    return {
      errorCode: answer.errorCode || own?.errorCode,
      ...committedIn(own ?? { abortedTransactions: null }, from),
      end: Number(own?.highWatermark),
      stable: Number(own?.lastStableOffset),
      differsFrom: differsFrom < 0 ? null : differsFrom,
    }
  })
}

/** An aborted transaction reaches from the offset that the answer names to the next mark of its producer (KIP-98). */
export function committedIn(
  { records: batches, abortedTransactions }: Pick<fetchV13.FetchResponsePartition, 'records' | 'abortedTransactions'>,
  from: Offset,
): Pick<Fetched, 'records' | 'next'> {
  const toCome = (abortedTransactions ?? []).toSorted((a, b) => Number(b.firstOffset - a.firstOffset))
  const aborting = new Set<bigint>()
  const records: Fetched['records'][number][] = []
  let next = from
  for (const batch of batches ?? []) {
    const { attributes, producerId, partitionLeaderEpoch: epoch } = batch
    const first = Number(batch.firstOffset)
    const last = first + batch.lastOffsetDelta
    for (let due = toCome.at(-1); due !== undefined && due.firstOffset <= last; due = toCome.at(-1)) {
      aborting.add(due.producerId)
      toCome.pop()
    }
    if ((attributes & control) !== 0) aborting.delete(producerId)
    else if ((attributes & transactional) === 0 || !aborting.has(producerId))
      for (const record of batch.records) {
        const offset = first + record.offsetDelta
        if (offset >= from.offset) records.push({ offset, epoch, record })
      }
    if (last >= next.offset) next = { offset: last + 1, epoch }
  }
  return { records, next }
}
