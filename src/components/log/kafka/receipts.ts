/**
 * Creates and reads the topic `<app>.receipts`. A *receipt* lists the events of the last page that was published to an
 * event topic. The receipt topic is compacted and has one partition. The key of each receipt is the name of its event
 * topic.
 *
 * Receipts cannot be stored with the offsets of a consumer group, because Kafka deletes such an offset a week after its
 * last commit.
 */
import type { Session } from '../../../connections/kafka/cluster.ts'
import { codes } from '../../../connections/kafka/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { type FetchResult, fetchFrom } from './fetch.ts'
import { spansOf } from './records.ts'
import { describeTopics, offsetsOf, type Partition, partitionsIn, readAction } from './topics.ts'

/** Use small segments, because Kafka compacts only closed segments. Confluent Cloud refuses less than 50 MiB. */
const settings = { 'cleanup.policy': 'compact', 'segment.bytes': String(50 * 1024 ** 2) }
/**
 * The search for a receipt first reads the last `firstSpan` offsets. Each further step goes backwards, and reads
 * `spanFactor` times as many offsets as the step before.
 */
const firstSpan = 16
const spanFactor = 8

export const receiptTopic = (app: string): string => `${app}.receipts`

/** Waits until the new topic appears in a broker's metadata. */
export async function makeReceiptTopic(session: Session, name: string, replicas: number): Promise<Partition> {
  const configs = Object.entries(settings).map(([setting, value]) => ({ name: setting, value }))
  const topic = { name, numPartitions: 1, replicationFactor: replicas, assignments: [], configs }
  const [result] = (await session.callController((api) => api.send('createTopics', [topic], session.cluster.timeoutMs, false))).topics
  if (result?.errorCode !== 0 && result?.errorCode !== codes.topicExists) {
    const operation = { description: `create the topic '${name}'`, privileges: 'Create on the topic' }
    const { code, message, details } = session.refusal(result?.errorCode, operation, result?.errorMessage)
    const flags = configs.map((config) => `--config ${config.name}=${config.value}`).join(' ')
    const command = `kafka-topics.sh --bootstrap-server HOST --create --topic ${name} --partitions 1 ${flags}`
    throw new HeadraceError(code, `${message} You can also create the topic yourself: ${command}`, { details: { ...details } })
  }
  const describe = async (): Promise<Partition> => partitionsIn(await describeTopics(session, [name]), name)[0] as Partition
  return session.retry(
    () => session.retry(describe),
    (error) => HeadraceError.is(error) && error.code === 'topic-unknown',
  )
}

/**
 * Returns the last committed receipt with this key, or null if there is none. Call this only when no open transaction
 * has written that key.
 */
export async function lastReceipt(session: Session, partition: Partition, key: string): Promise<string | null> {
  const offset = async (boundary: 'first' | 'end' | 'stable'): Promise<number> => {
    const [found] = await offsetsOf(session, [partition], boundary)
    if (typeof found !== 'number') throw found
    return found
  }
  const end = await session.retry(() => offset('end'))
  const openTransactionError = new HeadraceError(
    'engine-unavailable',
    `An open transaction in the topic '${partition.topic}' hides the latest receipts. If the problem persists, find the transaction with kafka-transactions.sh find-hanging.`,
  )
  const checkStable = async (): Promise<void> => {
    if ((await offset('stable')) < end) throw openTransactionError
  }
  await session.retry(checkStable, (error) => error === openTransactionError)
  const first = await offset('first')
  for (let to = end, span = firstSpan; to > first; to -= span, span *= spanFactor) {
    const found = await lastBetween(session, partition, Buffer.from(key), Math.max(first, to - span), to)
    if (found !== undefined) return found?.toString() ?? null
  }
  return null
}

async function lastBetween(
  session: Session,
  partition: Partition,
  key: Buffer,
  start: number,
  end: number,
): Promise<Buffer | null | undefined> {
  let found: Buffer | null | undefined
  for (let offset = start; offset < end;) {
    const [fetched] = (await fetchFrom(session, [{ partition, from: { offset, epoch: -1 } }], 0)) as [FetchResult]
    session.check(fetched.errorCode, readAction(partition.topic))
    let next = offset
    for (const span of spansOf(session.client, fetched, offset)) {
      if (span.kind === 'record' && span.record.key?.equals(key) === true) found = span.record.value
      next = span.next.offset
    }
    // An empty fetch means that no records remain in the range. The exception is a new leader that does not know yet
    // what its followers have replicated.
    if (next === offset && fetched.stable < end) session.check(codes.leaderNotAvailable, readAction(partition.topic))
    offset = next === offset ? end : next
  }
  return found
}
