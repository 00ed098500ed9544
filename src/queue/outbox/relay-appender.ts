/**
 * Appends the items of a relay to their topic, in order, and tells what may pass from what never will.
 *
 * An append that fails may have kept any of its messages, and on some engines those
 * arrive twice. So that this has an end, a message that is refused is left out from then on,
 * and after any other failure an append has one message, and each further one twice as many.
 */
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import {
  type Appended,
  isCausedBy,
  isMessageSpecific,
  type MessageHeaders,
  type NewMessage,
  type QueueTopic,
  reasonCharactersMax,
  topicFull,
} from '../contract.ts'
import type { FeedItem, RefusedItem } from './feed-contract.ts'
import { withJobIdentity } from '../message.ts'
import { queueLimitTable } from '../options.ts'
import { partitionOfMessage } from '../partition.ts'

export type OpenTopic = Pick<QueueTopic, 'partitions' | 'isFirstFormat' | 'reusesIds' | 'append'>

/** Where items go. */
export interface TopicResolver {
  /** Why nothing can ever go to a topic of this name; null when something may. */
  validateName(name: string): HeadraceError | null
  /** Asked again after it has thrown, and after an append has failed for a reason that does not pass by itself. */
  open(name: string): Promise<OpenTopic>
}

/** What became of some items of a topic. */
export interface SendResult<Item> {
  readonly published: Item[]
  readonly refused: RefusedItem<Item>[]
  /** Why the others wait; null when nothing keeps them from the next page. */
  blockedBy: HeadraceError | null
}

const appendMessagesMax = queueLimitTable.appendMessagesMax.default
const appendBytesMax = queueLimitTable.appendBytesMax.default

/** What is known of a topic that was opened. */
interface TopicState {
  /** Null when it is to be opened again. */
  topic: OpenTopic | null
  /** Messages of the next append. */
  messagesMax: number
}

interface PreparedItem<Item> {
  readonly item: Item
  readonly message: NewMessage
  readonly bytes: number
}

/** What a relay sends through. */
export interface RelaySender<Item> {
  /** One call for a topic at a time. Never rejects. */
  send(topic: string, items: readonly Item[], until?: number): Promise<SendResult<Item>>
}

export class RelayAppender {
  readonly #topics: TopicResolver
  readonly #closed: AbortSignal
  readonly #states = new Map<string, TopicState>()

  constructor(topics: TopicResolver, closed: AbortSignal) {
    this.#topics = topics
    this.#closed = closed
  }

  /** As of a `RelaySender`. Only the first append begins after `until` of the items' page. */
  async send<Item extends FeedItem>(name: string, items: readonly Item[], until = Number.POSITIVE_INFINITY): Promise<SendResult<Item>> {
    const outcome: SendResult<Item> = { published: [], refused: [], blockedBy: null }
    const refusal = this.#topics.validateName(name)
    if (refusal !== null) return { ...outcome, refused: items.map((item) => toRefusedItem(item, refusal)) }
    const state = this.#states.get(name) ?? { topic: null, messagesMax: appendMessagesMax }
    try {
      state.topic ??= await this.#topics.open(name)
      this.#states.set(name, state)
      await this.#append(name, state.topic, state, prepareItems(items, state.topic, outcome), outcome, until)
    } catch (error) {
      outcome.blockedBy = headraceErrorOf(error, 'engine-failed')
      state.messagesMax = 1
      if (!outcome.blockedBy.retryable) state.topic = null
    }
    return outcome
  }

  async #append<Item>(
    name: string,
    topic: OpenTopic,
    state: TopicState,
    all: PreparedItem<Item>[],
    outcome: SendResult<Item>,
    until: number,
  ): Promise<void> {
    let prepared = all
    // After the close, or after `until`, another relay may publish them: here they would come again, behind newer ones.
    while (prepared.length > 0 && !this.#closed.aborted) {
      const batch = nextBatch(prepared, state)
      const start = performance.now()
      try {
        const results = await topic.append(batch.map(({ message }) => message))
        const stored = batch.filter((_, index) => isStored(results[index]))
        for (const { item } of stored) outcome.published.push(item)
        prepared = prepared.slice(batch.length)
        if (stored.length < batch.length) {
          outcome.blockedBy = topicFull(name)
          // Later letters of a full partition must not pass those that wait.
          const full = new Set(batch.filter((_, index) => !isStored(results[index])).map(({ message }) => message.partition))
          prepared = prepared.filter(({ message }) => !full.has(message.partition))
        }
        state.messagesMax = Math.min(appendMessagesMax, state.messagesMax * 2)
        publish('headrace:queue-publish', () => {
          const duplicates = results.filter((result) => result === 'duplicate').length
          const waitMs = stored.length === 0 ? null : performance.now() - start
          return { topic: name, event: 'kept', messages: stored.length, duplicates, waitMs, code: null }
        })
      } catch (error) {
        const failure = headraceErrorOf(error, 'engine-failed')
        const rejected = findRejectedItem(batch, failure)
        if (rejected === undefined) throw failure
        outcome.refused.push(toRefusedItem(rejected.item, failure))
        prepared.splice(prepared.indexOf(rejected), 1)
      }
      if (performance.now() > until) return
    }
  }
}

const isStored = (result: Appended | undefined): boolean => result === 'kept' || result === 'duplicate'

/** The items as messages, but for those that can be none: these are refused. */
function prepareItems<Item extends FeedItem>(
  items: readonly Item[],
  topic: OpenTopic,
  { refused }: SendResult<Item>,
): PreparedItem<Item>[] {
  const prepared: PreparedItem<Item>[] = []
  for (const item of items) {
    const { key, id, body, at, serial = '' } = item
    try {
      const headers = JSON.parse(item.headers) as MessageHeaders
      if (headers === null || typeof headers !== 'object') throw new TypeError('they are not an object')
      const message = { partition: partitionOfMessage(key, topic, headers), key, id, headers, body, publishedAt: at, availableAt: null }
      prepared.push({
        item,
        message: withJobIdentity(message, topic, `${at}-${serial}`),
        bytes: Buffer.byteLength(body),
      })
    } catch (error) {
      refused.push(
        toRefusedItem(item, new HeadraceError('message-invalid', `The headers of '${id}' are not valid: ${errorMessage(error)}`)),
      )
    }
  }
  return prepared
}

/** The first letters that go in one append: one at least. */
function nextBatch<Item>(prepared: readonly PreparedItem<Item>[], { messagesMax }: TopicState): PreparedItem<Item>[] {
  let sum = 0
  const end = prepared.findIndex(({ bytes }, index) => {
    sum += bytes
    return index > 0 && (index >= messagesMax || sum > appendBytesMax)
  })
  return prepared.slice(0, end === -1 ? prepared.length : end)
}

/** The one letter that an append was refused for. Where that is in doubt, the smaller appends after a failure tell. */
function findRejectedItem<Item>(batch: readonly PreparedItem<Item>[], failure: HeadraceError): PreparedItem<Item> | undefined {
  const candidates = batch.length === 1 && isMessageSpecific(failure) ? batch : batch.filter(({ message }) => isCausedBy(message, failure))
  return candidates.length === 1 ? candidates[0] : undefined
}

export const toRefusedItem = <Item>(item: Item, failure: HeadraceError): RefusedItem<Item> => ({
  item,
  refusal: { code: failure.code, message: errorMessage(failure, reasonCharactersMax), diedAt: Date.now() },
})
