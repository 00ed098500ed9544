/**
 * Publishes events to one Kafka topic. Each page of events is written in one transaction, together with a *receipt*
 * that lists those events.
 *
 *   open      FindCoordinator and InitProducerId fence older writers and end their transaction.
 *             Then the writer reads the last receipt.
 *   publish   AddPartitionsToTxn, Produce, EndTxn. The page is published when EndTxn commits.
 *
 * A request whose effect is unknown is never retried. After such a failure, the next writer reads the receipt to learn
 * whether the page was published.
 *
 * Under a quota, a throttle time can be longer than the transaction timeout. So the writer waits before a transaction
 * begins, and takes only pages that need one Produce request for each leader.
 */
import type { MessageRecord, NumericMap, produceV9 } from '@platformatic/kafka'
import { coordinatorConnection, type Session } from '../../../connections/kafka/cluster.ts'
import { type Operation, codes } from '../../../connections/kafka/errors.ts'
import { formatAddress } from '../../../std/net/address.ts'
import type { Broker } from '../../../connections/kafka/url.ts'
import { crashPoint } from '../../../std/crash-point.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { partitionHash } from '../../../std/hash.ts'
import type { LogEvent, LogWriter, WriterOptions } from '../contract.ts'
import { findCoordinator } from './coordinator.ts'
import { encodeEvent } from './hooks.ts'
import type { KafkaSettings } from './settings.ts'
import { lastReceipt, makeReceiptTopic, receiptTopic } from './receipts.ts'
import { describeTopics, leaderOf, nameOf, type Partition, partitionsIn } from './topics.ts'

/** The `acks` value for Produce. */
const allReplicas = -1
/** The transaction timeout, as a multiple of the request timeout. The broker aborts a transaction that takes longer. */
const transactionCalls = 3
/** Metadata requests discover new partitions. */
const metadataRefreshMs = 30_000
/** The writer lowers this limit if the broker refuses a batch as too large. The broker's default limit is 1 MiB. */
const batchBytesMax = 900 * 1024
const sequencesMax = 2 ** 31

/** The coordinator returns these errors while it is starting, moving to another broker, or finishing the previous transaction. */
const coordinatorBusyErrors: readonly unknown[] = ['CONCURRENT_TRANSACTIONS', 'COORDINATOR_LOAD_IN_PROGRESS']
const coordinatorMovingErrors: readonly unknown[] = [...coordinatorBusyErrors, 'COORDINATOR_NOT_AVAILABLE', 'NOT_COORDINATOR']
const isOneOf = (ids: readonly unknown[]) => (error: unknown) => HeadraceError.is(error) && ids.includes(error.details?.['kafka'])

export interface KafkaWriterOptions extends WriterOptions, Pick<KafkaSettings, 'encode' | 'compression'> {
  /** The lowered size limits of record batches, by topic. The next writer of the topic starts with the same limit. */
  readonly batchLimits: Map<string, number>
}

interface Producer {
  readonly transactionalId: string
  readonly producerId: bigint
  readonly producerEpoch: number
}

type EncodedEvent = Omit<LogEvent, 'body'> & { readonly body: string | Buffer }

interface OutgoingRecord {
  /** The id of the event, or null if this record is the receipt. */
  readonly id: string | null
  readonly record: MessageRecord
  readonly bytes: number
}

interface PartitionRecords {
  readonly partition: Partition
  readonly outgoing: OutgoingRecord[]
}

export class KafkaWriter implements LogWriter {
  readonly receipt: string | null
  readonly #session: Session
  readonly #options: KafkaWriterOptions
  readonly #topic: string
  readonly #receiptKey: string
  readonly #coordinator: Broker
  readonly #producer: Producer
  readonly #operation: Operation
  readonly #sequences: NumericMap
  #partitions: readonly Partition[]
  #receipts: Partition
  #refreshedAt = performance.now()

  static async open(session: Session, options: KafkaWriterOptions): Promise<KafkaWriter> {
    const { app, topic, partition } = options
    // A topic name cannot contain '#', so the name of a writer is unique.
    const name = partition === undefined ? topic : `${topic}#${partition}`
    const receiptTopicName = receiptTopic(app)
    const described = await describeTopics(session, [topic, receiptTopicName])
    const partitions = partitionsIn(described, topic)
    const found = described.get(receiptTopicName)
    const receipts =
      HeadraceError.is(found) && found.code === 'topic-unknown'
        ? await makeReceiptTopic(session, receiptTopicName, partitions[0]?.replicas ?? 1)
        : (partitionsIn(described, receiptTopicName)[0] as Partition)
    const [coordinator, producer] = await session.retry(() => fence(session, `${app}.${name}`), isOneOf(coordinatorMovingErrors))
    return new KafkaWriter(
      session,
      options,
      { name, partitions, receipts, coordinator, producer },
      await lastReceipt(session, receipts, name),
    )
  }

  private constructor(
    session: Session,
    options: KafkaWriterOptions,
    found: { name: string; partitions: Partition[]; receipts: Partition; coordinator: Broker; producer: Producer },
    receipt: string | null,
  ) {
    this.receipt = receipt
    this.#session = session
    this.#options = options
    this.#topic = options.topic
    this.#receiptKey = found.name
    this.#partitions = found.partitions
    this.#receipts = found.receipts
    this.#coordinator = found.coordinator
    this.#producer = found.producer
    this.#operation = {
      description: `publish to the topic '${options.topic}'`,
      privileges: `Write on the topic, and on '${found.receipts.topic}'`,
    }
    this.#sequences = new session.client.NumericMap()
  }

  get #batchBytesMax(): number {
    return this.#options.batchLimits.get(this.#topic) ?? batchBytesMax
  }

  /** Half of a batch leaves room in case `encode` makes the events larger. */
  get pageBytesMax(): number | undefined {
    return this.#session.cluster.isQuotaActive ? this.#batchBytesMax / 2 : undefined
  }

  async publish(events: readonly LogEvent[], receipt: string): Promise<void> {
    const encoded = await this.#encode(events)
    await this.#session.waitOutThrottles()
    if (performance.now() - this.#refreshedAt > metadataRefreshMs) await this.#refreshMetadata()
    const partitionRecords = this.#groupByPartition(encoded, receipt)
    const byLeader = Map.groupBy(partitionRecords, ({ partition }) => formatAddress(leaderOf(partition)))
    await this.#session.retry(() => this.#addPartitionsToTransaction(partitionRecords), isOneOf(coordinatorBusyErrors))
    await Promise.all([...byLeader.values()].map((leaderRecords) => this.#produce(leaderRecords)))
    crashPoint('log.before-page')
    const { transactionalId, producerId, producerEpoch } = this.#producer
    const { errorCode } = await this.#session.call(
      this.#coordinator,
      (api) => api.send('endTxn', transactionalId, producerId, producerEpoch, true),
      coordinatorConnection,
    )
    this.#session.check(errorCode, this.#operation)
  }

  async close(): Promise<void> {
    this.#session.close()
  }

  async #encode(events: readonly LogEvent[]): Promise<readonly EncodedEvent[]> {
    const { encode } = this.#options
    if (encode === undefined) return events
    const { lifetime, cluster } = this.#session
    const encoded: EncodedEvent[] = []
    for (const event of events)
      encoded.push({ ...event, body: await lifetime.untilClosed(encodeEvent(encode, this.#topic, event, cluster.timeoutMs)) })
    return encoded
  }

  async #refreshMetadata(): Promise<void> {
    const described = await describeTopics(this.#session, [this.#topic, this.#receipts.topic])
    this.#partitions = partitionsIn(described, this.#topic)
    this.#receipts = partitionsIn(described, this.#receipts.topic)[0] as Partition
    this.#refreshedAt = performance.now()
  }

  /** Adds the receipt. Each key goes to the same partition that Kafka's Java producer would choose. */
  #groupByPartition(events: readonly EncodedEvent[], receipt: string): PartitionRecords[] {
    const partitionRecords = [...Map.groupBy(events, ({ key }) => partitionHash(key) % this.#partitions.length)].map(([index, own]) => {
      const partition = this.#partitions[index] as Partition
      return {
        partition,
        outgoing: own.map(({ key, id, headers, body }) => outgoingRecordOf(id, partition, key, body, { id, ...headers })),
      }
    })
    return [
      ...partitionRecords,
      { partition: this.#receipts, outgoing: [outgoingRecordOf(null, this.#receipts, this.#receiptKey, receipt, {})] },
    ]
  }

  async #addPartitionsToTransaction(partitionRecords: readonly PartitionRecords[]): Promise<void> {
    const topics = [...Map.groupBy(partitionRecords, ({ partition }) => partition.topic)].map(([name, own]) => ({
      name,
      partitions: own.map(({ partition }) => partition.index),
    }))
    const { resultsByTransaction } = await this.#session.call(
      this.#coordinator,
      (api) => api.send('addPartitionsToTxn', [{ ...this.#producer, verifyOnly: false, topics }]),
      coordinatorConnection,
    )
    const results = resultsByTransaction.flatMap(({ topicResults }) => topicResults.flatMap(({ resultsByPartition }) => resultsByPartition))
    const failures = results.map(({ partitionErrorCode }) => partitionErrorCode).filter((code) => code !== 0)
    // If one partition fails, the other partitions only report that they were not attempted, so pick the actual error.
    if (failures.length > 0) this.#session.check(failures.find((code) => code !== codes.notAttempted) ?? failures[0], this.#operation)
  }

  /**
   * Sends records to one leader, with one batch per partition in each request. A batch that the broker refuses because
   * of its content uses up no sequence numbers.
   */
  async #produce(partitionRecords: readonly PartitionRecords[]): Promise<void> {
    const options = { ...this.#producer, sequences: this.#sequences, partitionLeaderEpoch: -1, compression: this.#options.compression }
    // Use a wait shorter than the request timeout, so that the broker can report missing replicas before the request times out.
    const waitMs = Math.ceil(this.#session.cluster.timeoutMs * 0.8)
    for (let left = partitionRecords; left.length > 0; left = left.filter(({ outgoing }) => outgoing.length > 0)) {
      const batches = left.map(({ outgoing }) => firstBatchOf(outgoing, this.#batchBytesMax))
      const records = batches.flat().map(({ record }) => record)
      const response = await this.#session.call(leaderOf(left[0]?.partition as Partition), (api) =>
        api.send('produce', allReplicas, waitMs, records, options),
      )
      const responses = typeof response === 'boolean' ? [] : response.responses
      const responsesByPartition = new Map(
        responses.flatMap(({ name, partitionResponses }) => partitionResponses.map((each) => [`${name}/${each.index}`, each])),
      )
      for (const [index, forPartition] of left.entries())
        this.#handleProduceResult(
          forPartition,
          batches[index] as OutgoingRecord[],
          responsesByPartition.get(nameOf(forPartition.partition)),
        )
    }
  }

  #handleProduceResult(
    { partition, outgoing }: PartitionRecords,
    batch: readonly OutgoingRecord[],
    result: produceV9.ProduceResponsePartition | undefined,
  ): void {
    const errorCode = result?.errorCode
    const explanation = result?.recordErrors[0]?.batchIndexErrorMessage ?? result?.errorMessage
    const { batchLimits } = this.#options
    const isTooLarge = errorCode === codes.messageTooLarge || errorCode === codes.recordListTooLarge
    const { id, bytes } = batch[0] as OutgoingRecord
    if (id !== null && (isTooLarge || errorCode === codes.invalidRecord)) {
      if (batch.length > 1) {
        batchLimits.set(this.#topic, Math.min(this.#batchBytesMax, batch.reduce((sum, each) => sum + each.bytes, 0) / 2))
        return
      }
      // One event was the cause, so the other events do not need small batches.
      batchLimits.delete(this.#topic)
      const why = isTooLarge
        ? `its ${bytes} bytes exceed the topic's max.message.bytes.`
        : (explanation ?? 'a compacted topic needs a key, or a check has failed.')
      const code = isTooLarge ? 'message-too-large' : 'message-invalid'
      throw new HeadraceError(code, `Kafka refuses an event of '${partition.topic}': ${why}`, { details: { id } })
    }
    this.#session.check(errorCode, this.#operation, explanation)
    outgoing.splice(0, batch.length)
    const name = `${partition.topic}:${partition.index}`
    this.#sequences.set(name, (this.#sequences.getWithDefault(name, 0) + batch.length) % sequencesMax)
  }
}

async function fence(session: Session, transactionalId: string): Promise<[coordinator: Broker, producer: Producer]> {
  const attempt = { description: `begin transactions as '${transactionalId}'`, privileges: 'Write on that transactional id' }
  const coordinator = await findCoordinator(session, 'transaction', transactionalId, attempt)
  const { errorCode, producerId, producerEpoch } = await session.call(
    coordinator,
    (api) => api.send('initProducerId', transactionalId, transactionCalls * session.cluster.timeoutMs, -1n, -1),
    coordinatorConnection,
  )
  session.check(errorCode, attempt)
  return [coordinator, { transactionalId, producerId, producerEpoch }]
}

function outgoingRecordOf(
  id: string | null,
  { topic, index }: Partition,
  key: string,
  body: string | Buffer,
  textHeaders: Readonly<Record<string, string>>,
): OutgoingRecord {
  const value = Buffer.from(body)
  const headers = new Map<Buffer, Buffer>()
  let bytes = value.length + key.length
  for (const [name, text] of Object.entries(textHeaders)) {
    headers.set(Buffer.from(name), Buffer.from(text))
    bytes += name.length + text.length
  }
  return { id, bytes, record: { topic, partition: index, value, headers, ...(key !== '' && { key: Buffer.from(key) }) } }
}

/** Returns as many of the first records as fit into `bytesMax`, but always at least one record. */
function firstBatchOf(outgoing: readonly OutgoingRecord[], bytesMax: number): OutgoingRecord[] {
  let sum = 0
  const end = outgoing.findIndex(({ bytes }, index) => {
    sum += bytes
    return index > 0 && sum > bytesMax
  })
  return outgoing.slice(0, end === -1 ? outgoing.length : end)
}
