/** Reads and writes the offsets of a consumer group, without joining the group. */
import { coordinatorConnection, type Session } from '../../../connections/kafka/cluster.ts'
import { codes } from '../../../connections/kafka/errors.ts'
import { pause } from '../../../std/async/backoff.ts'
import { headraceErrorOf } from '../../../std/errors/errors.ts'
import { findCoordinator } from './coordinator.ts'
import type { Partition } from './topics.ts'

/** The same interval as in Kafka's own consumer. Unchanged offsets are committed too, so that they do not expire. */
const commitEveryMs = 5_000
/** A refusal that may be transient is reported once it has occurred this often in a row. */
const refusalsMin = 6
const noGeneration = -1

/** Returns the group's offsets in the partitions of one topic, by index. Partitions without an offset are left out. */
export async function groupOffsets(session: Session, groupId: string, partitions: readonly Partition[]): Promise<Map<number, number>> {
  const operation = { description: `read the offsets of the group '${groupId}'`, privileges: 'Describe on the group' }
  const topics = [{ name: partitions[0]?.topic ?? '', partitionIndexes: partitions.map(({ index }) => index) }]
  const coordinator = await findCoordinator(session, 'group', groupId, operation)
  const response = await session.call(coordinator, (api) => api.send('offsetFetch', [{ groupId, topics }], true))
  const found = response.topics.flatMap((topic) => topic.partitions)
  for (const { errorCode } of [response, ...found]) session.check(errorCode, operation)
  return new Map(found.flatMap((each) => (each.committedOffset < 0 ? [] : [[each.partitionIndex, Number(each.committedOffset)]])))
}

export type PartitionOffset = Pick<Partition, 'topic' | 'index'> & { readonly offset: number }

/** Copies home's positions to a group, so that Kafka's tools show the lag. Nothing reads the copy, and a failure blocks nothing. */
export class OffsetMirror {
  readonly #session: Session
  readonly #group: string
  readonly #offsets: () => readonly PartitionOffset[]
  #refusals = 0
  #hasWarned = false

  constructor(session: Session, group: string, offsets: () => readonly PartitionOffset[]) {
    this.#session = session
    this.#group = group
    this.#offsets = offsets
  }

  /** Commits periodically until the session ends. */
  async run(): Promise<void> {
    const { lifetime } = this.#session
    while (!lifetime.isClosed) {
      await pause(commitEveryMs, lifetime.signal)
      await this.commit()
    }
  }

  /** Never rejects. */
  async commit(): Promise<void> {
    try {
      await this.#commit()
      this.#refusals = 0
      this.#hasWarned = false
    } catch (error) {
      const { message, retryable, details } = headraceErrorOf(error, 'engine-failed')
      const isRefusal = details?.['kafka'] !== undefined
      if (this.#hasWarned || this.#session.lifetime.isClosed || (retryable && (!isRefusal || ++this.#refusals < refusalsMin))) return
      this.#hasWarned = true
      this.#session.notify('warn', `Commands are read, but Kafka's tools cannot show their lag. ${message} Or set group=none in the url.`)
    }
  }

  async #commit(): Promise<void> {
    const session = this.#session
    const operation = { description: `store offsets for the group '${this.#group}'`, privileges: 'Read on the group' }
    const coordinator = await findCoordinator(session, 'group', this.#group, operation)
    const topics = [...Map.groupBy(this.#offsets(), ({ topic }) => topic)].map(([name, own]) => ({
      name,
      partitions: own.map(({ index, offset }) => {
        return { partitionIndex: index, committedOffset: BigInt(offset), committedLeaderEpoch: -1, committedMetadata: '' }
      }),
    }))
    const response = await session.call(
      coordinator,
      (api) => api.send('offsetCommit', this.#group, noGeneration, '', null, topics),
      coordinatorConnection,
    )
    for (const { errorCode } of response.topics.flatMap(({ partitions }) => partitions))
      session.check(
        errorCode,
        operation,
        errorCode === codes.unknownMember ? 'Consumers are using this group. Choose another group.' : null,
      )
  }
}
