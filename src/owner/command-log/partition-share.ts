/**
 * One partition's share of a log. Every partition of an app reads all lanes with its own positions, handles its own
 * messages, and skips the others.
 *
 * Each partition decides alone whether a message is its own, at its own time, and perhaps with another version of the
 * app. No message may be skipped by all partitions, so the decision uses only the message and the command's
 * `partitionBy`, which never changes. It uses no schema and no limit.
 *
 * When the number of partitions changes, the old partitions are at different positions in a lane. Every new partition
 * starts at the lowest of them, and inherits all of them. It skips a message that the message's old partition had passed.
 */
import type { Definition } from '../../app/definition.ts'
import { byTenant, partitionOfValue, routingValueIn } from '../../app/routing.ts'
import { comparePositions, type LogEntry, type LogMessage, rocketmqLanePrefix } from '../../components/log/contract.ts'
import type { InheritedPositions, Partition, PartitionLogState } from '../../home/partition-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CrossPartition } from '../follow-ups/cross-partition.ts'
import type { LogRecord } from './lane-progress.ts'

/** Home stores one text for a partition, which the log shares with the follow-ups from other partitions. */
export type PartitionStore = Pick<CrossPartition, 'log' | 'textWith'>

export class PartitionShare {
  readonly #commands: Definition['commands']
  readonly #partition: Partition
  readonly #store: PartitionStore

  constructor(commands: Definition['commands'], partition: Partition, store: PartitionStore) {
    this.#commands = commands
    this.#partition = partition
    this.#store = store
  }

  /** The read positions, in the form in which an app without partitions stores them. */
  get storedPositions(): string | null {
    return this.#store.log === undefined ? null : JSON.stringify(this.#store.log.positions)
  }

  get isCatchingUp(): boolean {
    return this.#store.log?.isCatchingUp === true
  }

  includes(message: LogMessage, { lane, position }: LogEntry): boolean {
    const value = routingValueOfMessage(message, this.#commands)
    const { index, count } = this.#partition
    if (value !== null && partitionOfValue(value, count) !== index) return false
    const hasPassed = (old: string | null = null): boolean => old !== null && comparePositions(position, old) <= 0
    const wasHandled = (old: InheritedPositions): boolean =>
      value === null ? old.every(hasPassed) : hasPassed(old[partitionOfValue(value, old.length)])
    return this.#store.log?.inherited?.[lane]?.some(wasHandled) !== true
  }

  /** Converts the progress of a commit to the form that a partition stores. */
  wrap({ record, committed }: LogRecord, hasCaughtUp: boolean): LogRecord {
    const store = this.#store
    const positions = record.positions === undefined ? (store.log?.positions ?? {}) : JSON.parse(record.positions)
    const log = withoutPassed({ ...store.log, positions, isCatchingUp: this.isCatchingUp && !hasCaughtUp })
    return {
      record: { ...record, positions: store.textWith(log) },
      committed() {
        store.log = log
        committed()
      },
    }
  }
}

const decoder = new TextDecoder()

/** Matches control characters other than whitespace, and the replacement for bytes that are not UTF-8. */
const binaryCharacter = /[^\t\n\r -\ufffc]/

/**
 * Returns the value that selects the message's partition. For an invalid message without a routing value, that is the
 * message's id. Returns null if the message is invalid here, but another version of the app could route it: that
 * version may define the command, assign a command to the topic, or decode the body. Every partition that gets null
 * must store a dead event.
 */
export function routingValueOfMessage({ id, headers, body, undecodable }: LogMessage, commands: Definition['commands']): string | null {
  const { type = '', tenant = 'default' } = headers
  const partitionBy = commands.get(type)?.options.partitionBy
  if (partitionBy === byTenant) return tenant
  if (partitionBy === undefined || undecodable !== undefined) return null
  const input = body === null ? '' : decoder.decode(body)
  return routingValueIn(partitionBy, { tenant, input }) ?? (binaryCharacter.test(input) ? null : id)
}

/** Removes the inherited positions that the partition has reached. */
function withoutPassed(state: PartitionLogState): PartitionLogState {
  const lanes = Object.entries(state.inherited ?? {}).flatMap(([lane, generations]) => {
    const own = state.positions[lane]
    const ahead = generations.filter((old) => own === undefined || old.some((each) => each !== null && comparePositions(own, each) < 0))
    return ahead.length === 0 ? [] : [[lane, ahead] as const]
  })
  return { ...state, inherited: Object.fromEntries(lanes) }
}

/** Returns the state with which every new partition starts, given the state of each old partition. Throws 'resize-refused'. */
export function inheritLogState(states: readonly (PartitionLogState | undefined)[]): PartitionLogState | undefined {
  if (states.every((state) => state === undefined)) return undefined
  const topicsOfStates = states.map((state) => new Set(Object.keys(state?.positions ?? {}).map((lane) => lane.split('/')[0])))
  const positions: Record<string, string> = {}
  const inherited: Record<string, InheritedPositions[]> = {}
  for (const lane of new Set(states.flatMap((state) => Object.keys({ ...state?.positions, ...state?.inherited })))) {
    // An app without partitions may have read RocketMQ earlier.
    if (lane.startsWith(rocketmqLanePrefix)) continue
    const [topic] = lane.split('/')
    // The new partitions would look up the start position of such a topic again, and it may have moved.
    if (topicsOfStates.some((topics) => !topics.has(topic)))
      throw new HeadraceError(
        'resize-refused',
        `Only some partitions have begun the topic ${topic}. Let all partitions connect to it first.`,
      )
    const old = states.map((state) => state?.positions[lane] ?? null)
    const known = old.filter((position) => position !== null).sort(comparePositions)
    const [lowest = ''] = known
    if (known.some((position) => Number.isNaN(comparePositions(position, lowest))))
      throw new HeadraceError(
        'resize-refused',
        `The topic of ${lane} was recreated, and only some partitions read the new topic. Start the app with the passGap of the other partitions.`,
      )
    // If an old partition has not begun the lane, the new partitions read it from its beginning.
    if (known.length === old.length) positions[lane] = lowest
    const generations = [...states.flatMap((state) => state?.inherited?.[lane] ?? []), old]
    inherited[lane] = [...new Map(generations.map((each) => [each.join(), each])).values()]
  }
  return withoutPassed({ positions, inherited, isCatchingUp: true })
}
