/**
 * Tracks the read position in each Kafka partition, and handles positions that no longer exist.
 *
 * A position has the form `topic id:offset:epoch`. If the topic got its id only with an upgrade of the brokers, the
 * first field stays zero, because message ids depend on it, and the id follows as a fourth field.
 *
 * A *gap* means that the next messages to read are missing from a
 * partition: its oldest messages were deleted, compaction has removed some, its end was truncated, or its topic was
 * recreated. A batch that cannot be decoded is a gap too.
 *
 * A gap stops the reading from Kafka. To continue, an operator sets the option `passGap` to the digest of the position
 * at the gap. The option skips only gaps that exist at startup, and only while home still stores that position. So
 * the option does not skip later gaps, even if it stays set.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { digestOf } from '../../../std/hash.ts'
import type { LogEntry } from '../contract.ts'
import type { Offset } from './fetch.ts'
import type { PartitionOffset } from './offset-mirror.ts'
import { nameOf, noTopicId, type Partition } from './topics.ts'

export const earliestOffset: Offset = Object.freeze({ offset: -1, epoch: -1 })
/** The maximum number of gaps that an error message lists. */
const namedMax = 3

export interface Cursor {
  readonly lane: string
  /** The first and the fourth field of the cursor's positions. */
  readonly topicId: string
  laterTopicId: string | undefined
  partition: Partition
  from: Offset
  /** True until the first successful fetch from this partition. */
  isAtStart: boolean
  /** True if the broker reported that `from` is out of range. The broker is then queried for the available offsets. */
  isOutOfRange: boolean
  isBusy: boolean
  /**
   * `end` is the offset after the partition's last message. `firstEnd` is the offset after the last message that was
   * readable at the first fetch. Both are null before the first fetch.
   */
  end: number | null
  firstEnd: number | null
  error: HeadraceError | null
}

export interface Gap {
  readonly description: string
  /** The offset at which reading can resume after the missing messages. */
  readonly resumeFrom: number
  /** True if the gap may have existed when reading started. */
  readonly isAtStart: boolean
}

const positionOf = ({ topicId, from: { offset, epoch }, laterTopicId }: Cursor): string =>
  `${topicId}:${offset}:${epoch}${laterTopicId === undefined ? '' : `:${laterTopicId}`}`

export class Cursors {
  /** The cursors of all partitions, in the order in which the next fetch serves them. */
  readonly all = new Map<string, Cursor>()
  /** The fetched entries that `read` has not returned yet. */
  entries: LogEntry[] = []
  readonly #startPositions: ReadonlyMap<string, string>
  readonly #maySkipGaps: boolean
  readonly #onSkip: (description: string) => void
  readonly #gaps = new Map<string, string>()
  /** The `passGap` value that skips the first gap. */
  #token = ''
  #cachedStopError: HeadraceError | null = null

  constructor(positions: ReadonlyMap<string, string>, passGap: readonly string[], onSkip: (description: string) => void) {
    this.#startPositions = new Map(positions)
    this.#maySkipGaps = [...positions].some(([lane, position]) => passGap.includes(tokenOf(lane, position)))
    this.#onSkip = onSkip
  }

  get isStopped(): boolean {
    return this.#gaps.size > 0
  }

  /** The 'log-gap' error, or null if reading has not stopped. */
  get stopError(): HeadraceError | null {
    if (!this.isStopped) return null
    this.#cachedStopError ??= this.#createStopError()
    return this.#cachedStopError
  }

  /**
   * Applies a broker's current metadata. A partition that was added to a known topic is read from offset 0.
   * `startOffsets` applies to a topic that has never been read.
   */
  update(topic: string, partitions: readonly Partition[], startOffsets?: ReadonlyMap<number, number>): void {
    const topicId = partitions[0]?.topicId ?? ''
    const known = [...this.#positions()].filter(([lane]) => lane.startsWith(`${topic}/`))
    const isSame = known.some(([, position]) => isInTopic(position, topicId))
    if (known.length > 0 && !isSame) {
      const sorted = [...known].sort(([a], [b]) => a.localeCompare(b, 'en', { numeric: true }))
      const ends = sorted.slice(0, namedMax).map(([lane, position]) => `${lane} from offset ${Math.max(0, offsetIn(position).offset)}`)
      const description = `The topic '${topic}' was recreated. Any messages of the old topic in ${ends.join(', ')}${known.length > namedMax ? ' …' : ''} to its end were not read`
      const isAtStart = known.every(([lane]) => !this.all.has(lane))
      if (!this.#skipOrRecordGap(known[0] as [string, string], description, isAtStart)) return
    }
    for (const partition of partitions) {
      const offset = startOffsets?.get(partition.index) ?? (isSame ? 0 : earliestOffset.offset)
      const cursor = this.all.get(nameOf(partition)) ?? this.#add(partition, { offset, epoch: -1 })
      // Ignore older leader epochs, because a broker that is cut off from the cluster reports outdated leaders. Without
      // topic ids, a lower epoch may also mean that the topic was recreated.
      if (topicId === noTopicId || partition.leaderEpoch >= cursor.partition.leaderEpoch) cursor.partition = partition
      if (topicId !== noTopicId && (cursor.laterTopicId ?? cursor.topicId) === noTopicId) {
        cursor.laterTopicId = topicId
        this.move(cursor, cursor.from)
      }
    }
  }

  /**
   * Moves the partitions that were just served to the back, so that the next fetch serves the other partitions first. A
   * fetch request groups partitions by topic, so the topics are rotated as well.
   */
  rotate(requested: readonly Cursor[], served: readonly Cursor[]): void {
    const topics = new Set(served.map(({ partition }) => partition.topic))
    for (const cursor of [...requested.filter(({ partition }) => topics.has(partition.topic)), ...served]) {
      this.all.delete(cursor.lane)
      this.all.set(cursor.lane, cursor)
    }
  }

  /** Moves a cursor, and appends the entry with which home stores the new position. */
  move(cursor: Cursor, to: Offset, message: LogEntry['message'] = null): void {
    cursor.from = to
    this.entries.push({ lane: cursor.lane, position: positionOf(cursor), message })
  }

  handleGap(cursor: Cursor, { description, resumeFrom, isAtStart }: Gap): void {
    if (!this.#skipOrRecordGap([cursor.lane, positionOf(cursor)], description, isAtStart)) return
    this.move(cursor, { offset: resumeFrom, epoch: -1 })
  }

  /** Returns the offsets that the given positions stand for, in the partitions that are being read. */
  offsetsIn(positions: ReadonlyMap<string, string>): PartitionOffset[] {
    return [...this.all.values()].flatMap(({ lane, topicId, partition: { topic, index } }) => {
      const position = positions.get(lane) ?? ''
      const { offset } = offsetIn(position)
      return position.startsWith(topicId) && offset >= 0 ? [{ topic, index, offset }] : []
    })
  }

  #skipOrRecordGap([lane, position]: readonly [string, string], description: string, isAtStart: boolean): boolean {
    const maySkip = this.#maySkipGaps && isAtStart
    if (maySkip) this.#onSkip(description)
    else {
      this.#gaps.set(lane, description)
      this.#token ||= tokenOf(lane, position)
    }
    return maySkip
  }

  #add(partition: Partition, defaultOffset: Offset): Cursor {
    const lane = nameOf(partition)
    const stored = this.#startPositions.get(lane)
    const isStored = stored !== undefined && isInTopic(stored, partition.topicId)
    const from = isStored ? offsetIn(stored) : defaultOffset
    const [topicId = partition.topicId, , , laterTopicId] = isStored ? stored.split(':') : []
    const cursor: Cursor = {
      lane,
      topicId,
      laterTopicId,
      partition,
      from,
      isAtStart: true,
      isOutOfRange: false,
      isBusy: false,
      end: null,
      firstEnd: null,
      error: null,
    }
    this.all.set(lane, cursor)
    if (!isStored) this.move(cursor, from)
    return cursor
  }

  /** Returns the positions that home will store once all fetched entries are committed. */
  #positions(): Map<string, string> {
    const positions = new Map(this.#startPositions)
    for (const cursor of this.all.values()) positions.set(cursor.lane, positionOf(cursor))
    return positions
  }

  #createStopError(): HeadraceError {
    const gaps = [...this.#gaps.values()]
    const passGap = this.#token
    const more = gaps.length > namedMax ? ` ${gaps.length - namedMax} more partitions have gaps.` : ''
    return new HeadraceError(
      'log-gap',
      `Reading from Kafka has stopped. ${gaps.slice(0, namedMax).join('. ')}.${more} To continue without the missing messages, start with passGap=${passGap} in the url.`,
      { details: { gaps, passGap } },
    )
  }
}

/** Without both ids, a recreated topic cannot be told from the old one. */
function isInTopic(position: string, topicId: string): boolean {
  const [first, , , known = first] = position.split(':')
  return known === topicId || known === noTopicId || topicId === noTopicId
}

function offsetIn(position: string): Offset {
  const [, offset, epoch] = position.split(':')
  return { offset: Number(offset), epoch: Number(epoch) }
}

const tokenOf = (lane: string, position: string): string => digestOf(`${lane} ${position.split(':', 2).join(':')}`).slice(0, 10)
