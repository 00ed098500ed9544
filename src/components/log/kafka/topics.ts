/** Queries Kafka brokers about topics: their partitions, leaders and offsets, and whether they are compacted. */
import type { Session } from '../../../connections/kafka/cluster.ts'
import { type Operation, codes } from '../../../connections/kafka/errors.ts'
import type { Broker } from '../../../connections/kafka/url.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'

export interface Partition {
  readonly topic: string
  /** A topic that is deleted and recreated with the same name gets a new id. */
  readonly topicId: string
  readonly index: number
  /** Null while there is no leader. Partitions with the same leader share one `Broker` object. */
  readonly leader: Broker | null
  readonly leaderEpoch: number
  readonly replicas: number
}

/** The id of all topics on a broker that has no topic ids. */
export const noTopicId = '00000000-0000-0000-0000-000000000000'

/** The resource type of a topic in DescribeConfigs. */
const topicResource = 2

export const nameOf = ({ topic, index }: Pick<Partition, 'topic' | 'index'>): string => `${topic}/${index}`

export const readAction = (topic: string): Operation => ({ description: `read the topic '${topic}'`, privileges: 'Read on the topic' })

/**
 * Returns the partitions of each topic in index order, or an error for a topic that cannot be described. Never creates
 * a topic, even if the broker allows automatic creation.
 */
export async function describeTopics(session: Session, names: readonly string[]): Promise<Map<string, Partition[] | HeadraceError>> {
  const response = await session.callAny((api) => api.send('metadata', [...names], false, false))
  const brokers = new Map(response.brokers.map(({ nodeId, host, port }) => [nodeId, { host, port }]))
  session.cluster.updateBrokers([...brokers.values()], brokers.get(response.controllerId))
  const partitionsOf = (topic: string): Partition[] | HeadraceError => {
    const found = response.topics.find(({ name }) => name === topic)
    if (found?.errorCode === codes.unknownTopic) return topicMissingError(topic)
    if (found?.errorCode !== 0)
      return session.refusal(found?.errorCode, { description: `see the topic '${topic}'`, privileges: 'Read or Write on the topic' })
    return found.partitions
      .map(({ partitionIndex: index, leaderId, leaderEpoch, replicaNodes }) => {
        return { topic, topicId: found.topicId, index, leader: brokers.get(leaderId) ?? null, leaderEpoch, replicas: replicaNodes.length }
      })
      .sort((a, b) => a.index - b.index)
  }
  return new Map(names.map((topic) => [topic, partitionsOf(topic)]))
}

/** Returns the partitions of one topic from the result of `describeTopics`, or throws the topic's error. */
export function partitionsIn(described: ReadonlyMap<string, Partition[] | HeadraceError>, topic: string): Partition[] {
  const found = described.get(topic) ?? topicMissingError(topic)
  if (Array.isArray(found)) return found
  throw found
}

const topicMissingError = (topic: string): HeadraceError =>
  new HeadraceError(
    'topic-unknown',
    `Kafka has no topic '${topic}'. Create it: kafka-topics.sh --bootstrap-server HOST --create --topic ${topic} --partitions 8`,
    { details: { topic } },
  )

export const noLeaderError = (partition: Partition): HeadraceError =>
  new HeadraceError(
    'engine-unavailable',
    `The partition ${nameOf(partition)} of Kafka has no leader: too many of its brokers are unavailable.`,
    { details: { kafka: 'LEADER_NOT_AVAILABLE' } },
  )

export function leaderOf(partition: Partition): Broker {
  if (partition.leader === null) throw noLeaderError(partition)
  return partition.leader
}

/**
 * The timestamp and isolation level with which ListOffsets returns each boundary. `first` is the earliest offset that
 * still exists. `end` is the offset after the last message. `stable` is the offset after the last message that no open
 * transaction precedes.
 */
const offsetBoundaries = { first: [-2n, 0], end: [-1n, 0], stable: [-1n, 1] } as const

/**
 * Returns the offset or an error for each partition. All partitions must have the same leader. For a time, returns the
 * offset of the first message from that time on, or -1 if there is none.
 */
export async function offsetsOf(
  session: Session,
  partitions: readonly Partition[],
  boundary: keyof typeof offsetBoundaries | number,
): Promise<(number | HeadraceError)[]> {
  const [timestamp, isolation] = typeof boundary === 'number' ? [BigInt(boundary), 0] : offsetBoundaries[boundary]
  const topics = [...Map.groupBy(partitions, ({ topic }) => topic)].map(([name, topicPartitions]) => ({
    name,
    partitions: topicPartitions.map(({ index, leaderEpoch }) => ({ partitionIndex: index, currentLeaderEpoch: leaderEpoch, timestamp })),
  }))
  const response = await session.call(leaderOf(partitions[0] as Partition), (api) => api.send('listOffsets', -1, isolation, topics))
  return partitions.map(({ topic, index }) => {
    const found = response.topics.find(({ name }) => name === topic)?.partitions.find(({ partitionIndex }) => partitionIndex === index)
    return found?.errorCode === 0 ? Number(found.offset) : session.refusal(found?.errorCode, readAction(topic))
  })
}

/**
 * Throws 'topic-invalid' if one of the topics is compacted. Returns the topics that could not be checked, because the
 * Kafka user may not read their configuration, or because the service does not show it.
 */
export async function refuseCompacted(session: Session, names: readonly string[]): Promise<string[]> {
  const resources = names.map((resourceName) => ({ resourceType: topicResource, resourceName, configurationKeys: ['cleanup.policy'] }))
  const response = await session.callAny(async (api) =>
    api.offers('describeConfigs') ? api.send('describeConfigs', resources as never, false, false) : null,
  )
  if (response === null) return [...names]
  const { results } = response
  for (const { resourceName: topic, errorCode, errorMessage, configs } of results) {
    if (errorCode === codes.topicNotAllowed) continue
    session.check(
      errorCode,
      { description: `show the settings of the topic '${topic}'`, privileges: 'DescribeConfigs on the topic' },
      errorMessage,
    )
    if (configs.some(({ name, value }) => name === 'cleanup.policy' && value?.includes('compact')))
      throw new HeadraceError(
        'topic-invalid',
        `The topic '${topic}' of Kafka is compacted: it would delete all but the last command of each key. Set its cleanup.policy to delete. Headrace then reports any unread commands that Kafka has already removed.`,
        { details: { topic } },
      )
  }
  return results.flatMap(({ resourceName, errorCode }) => (errorCode === 0 ? [] : [resourceName]))
}
