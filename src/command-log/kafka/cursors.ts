/**
 * Where a reader stands in each partition, and what it does when that place is gone.
 *
 * A position is `topic id:offset:epoch`. A *gap* is where a partition lacks what comes next:
 * its start was deleted, its end was cut, or its topic was made anew. A gap stops the reader.
 * An operator gives the digest of its position as `passGap`. That passes the gaps which a start
 * finds while home has this position, and so no later ones.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOf } from '../../std/hash.ts'
import type { LogEntry } from '../contract.ts'
import type { Offset } from './fetch.ts'
import { nameOf, type Partition } from './topics.ts'

/** In place of an offset: the first one that the partition has. */
export const earliestOffset: Offset = Object.freeze({ offset: -1, epoch: -1 })
/** Gaps that an error names. */
const namedMax = 3

export interface Cursor {
  readonly lane: string
  partition: Partition
  from: Offset
  /** Nothing was read here since the start. */
  isAtStart: boolean
  /** The broker does not have `from`, and is asked what it has. */
  isOutOfRange: boolean
  isBusy: boolean
  /** Behind the last message; and behind the last that could be read at the first fetch. Null before that. */
  end: number | null
  firstEnd: number | null
  error: HeadraceError | null
}

export interface Gap {
  readonly description: string
  /** Where reading can go on. */
  readonly resumeFrom: number
}

export const positionOf = (topicId: string, { offset, epoch }: Offset): string => `${topicId}:${offset}:${epoch}`

export class Cursors {
  /** In the order in which they are served. */
  readonly all = new Map<string, Cursor>()
  /** Not handed out yet. */
  entries: LogEntry[] = []
  readonly #startPositions: ReadonlyMap<string, string>
  readonly #maySkipGaps: boolean
  readonly #onSkip: (description: string) => void
  readonly #gaps = new Map<string, string>()
  /** That of the first gap. */
  #token = ''
  #cachedStopError: HeadraceError | null = null

  constructor(positions: ReadonlyMap<string, string>, passGap: string | undefined, onSkip: (description: string) => void) {
    this.#startPositions = new Map(positions)
    this.#maySkipGaps = [...positions].some(([lane, position]) => tokenOf(lane, position) === passGap)
    this.#onSkip = onSkip
  }

  get isStopped(): boolean {
    return this.#gaps.size > 0
  }

  /** Why reading has stopped; null while it has not. */
  get stopError(): HeadraceError | null {
    if (!this.isStopped) return null
    this.#cachedStopError ??= this.#createStopError()
    return this.#cachedStopError
  }

  /** Takes what a broker says of a topic now. A partition that is new to a known topic has been there from offset 0. */
  update(topic: string, partitions: readonly Partition[]): void {
    const topicId = partitions[0]?.topicId ?? ''
    const known = [...this.#positions()].filter(([lane]) => lane.startsWith(`${topic}/`))
    const isSame = known.some(([, position]) => position.startsWith(topicId))
    if (known.length > 0 && !isSame) {
      const ends = known.slice(0, namedMax).map(([lane, position]) => `${lane} from offset ${Math.max(0, offsetIn(position).offset)}`)
      const description = `The topic '${topic}' was recreated. Any messages of the old topic in ${ends.join(', ')}${known.length > namedMax ? ' …' : ''} to its end were not read`
      const isAtStart = known.every(([lane]) => !this.all.has(lane))
      if (!this.#skipOrRecordGap(known[0] as [string, string], description, isAtStart)) return
    }
    for (const partition of partitions) {
      const lane = nameOf(partition)
      const cursor = this.all.get(lane)
      if (cursor === undefined) this.#add(partition, isSame ? { offset: 0, epoch: -1 } : earliestOffset)
      // A broker that is cut off from the others tells of old leaders.
      else if (partition.leaderEpoch >= cursor.partition.leaderEpoch) cursor.partition = partition
    }
  }

  /** The next fetch serves the others first. A request has the partitions of a topic together, so topics take turns too. */
  rotate(requested: readonly Cursor[], served: readonly Cursor[]): void {
    const topics = new Set(served.map(({ partition }) => partition.topic))
    for (const cursor of [...requested.filter(({ partition }) => topics.has(partition.topic)), ...served]) {
      this.all.delete(cursor.lane)
      this.all.set(cursor.lane, cursor)
    }
  }

  /** Goes on from there, behind what `entries` has. */
  move(cursor: Cursor, to: Offset): void {
    const { lane, partition } = cursor
    const position = positionOf(partition.topicId, to)
    const isRecorded =
      to.offset === cursor.from.offset || (this.entries.at(-1)?.lane === lane && this.entries.at(-1)?.position === position)
    if (!isRecorded) this.entries.push({ lane, position, message: null })
    cursor.from = to
  }

  handleGap(cursor: Cursor, { description, resumeFrom }: Gap): void {
    if (!this.#skipOrRecordGap([cursor.lane, positionOf(cursor.partition.topicId, cursor.from)], description, cursor.isAtStart)) return
    cursor.from = earliestOffset
    this.move(cursor, { offset: resumeFrom, epoch: -1 })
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

  #add(partition: Partition, defaultOffset: Offset): void {
    const lane = nameOf(partition)
    const stored = this.#startPositions.get(lane)
    const isStored = stored?.startsWith(partition.topicId) === true
    const from = isStored ? offsetIn(stored) : defaultOffset
    this.all.set(lane, {
      lane,
      partition,
      from,
      isAtStart: true,
      isOutOfRange: false,
      isBusy: false,
      end: null,
      firstEnd: null,
      error: null,
    })
    if (!isStored) this.entries.push({ lane, position: positionOf(partition.topicId, from), message: null })
  }

  /** What home has when all entries are done. */
  #positions(): Map<string, string> {
    const positions = new Map(this.#startPositions)
    for (const { lane, partition, from } of this.all.values()) positions.set(lane, positionOf(partition.topicId, from))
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

function offsetIn(position: string): Offset {
  const [, offset, epoch] = position.split(':')
  return { offset: Number(offset), epoch: Number(epoch) }
}

const tokenOf = (lane: string, position: string): string => digestOf(`${lane} ${position.slice(0, position.lastIndexOf(':'))}`).slice(0, 10)
