/**
 * Appends a relay's items to their topic, in order, and distinguishes transient failures from permanent ones.
 *
 * A failed append may have stored any of its messages, and some engines deliver those messages twice after a retry. Two
 * rules prevent endless duplicates:
 *
 * - A message that the engine has refused is left out of all later appends.
 * - After any other failure, the next append contains a single message, and each successful append doubles the batch
 *   size.
 */
import { publish } from '../../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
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

export interface TopicResolver {
  /** Returns an error if nothing can ever be published to a topic with this name. */
  validateName(name: string): HeadraceError | null
  /** Called again for the same topic if it has thrown, or if an append has failed with a non-retryable error. */
  open(name: string): Promise<OpenTopic>
}

export interface SendResult<Item> {
  readonly published: Item[]
  readonly refused: RefusedItem<Item>[]
  /**
   * The error that blocks the items that were neither published nor refused. Null if they can be sent after the next
   * read of the feed.
   */
  blockedBy: HeadraceError | null
}

const appendMessagesMax = queueLimitTable.appendMessagesMax.default
const appendBytesMax = queueLimitTable.appendBytesMax.default

interface TopicState {
  /** Null if the topic must be reopened before the next append. */
  topic: OpenTopic | null
  /** The maximum number of messages in the next append. */
  messagesMax: number
}

interface PreparedItem<Item> {
  readonly item: Item
  readonly message: NewMessage
  readonly bytes: number
}

export interface RelaySender<Item> {
  /** The caller makes at most one call per topic at a time. Never rejects. */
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

  /**
   * From the time `until`, another relay may read the same items. No append is started after that time, except for the
   * first append of this call.
   */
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
    // Another relay may be publishing the same items, and appending them here too would put duplicates behind newer messages.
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
          // Skip the remaining messages of each full partition, so that they do not overtake the messages that did not fit.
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

/** An item with invalid headers is added to `refused` instead. */
function prepareItems<Item extends FeedItem>(
  items: readonly Item[],
  topic: OpenTopic,
  { refused }: SendResult<Item>,
): PreparedItem<Item>[] {
  const prepared: PreparedItem<Item>[] = []
  for (const item of items) {
    const { key, id, body, at, serial = '' } = item
    try {
      const headers = parseHeaders(item)
      const message = { partition: partitionOfMessage(key, topic, headers), key, id, headers, body, publishedAt: at, availableAt: null }
      prepared.push({
        item,
        message: withJobIdentity(message, topic, `${at}-${serial}`),
        bytes: Buffer.byteLength(body),
      })
    } catch (error) {
      refused.push(toRefusedItem(item, invalidHeadersError(item, error)))
    }
  }
  return prepared
}

/** Throws if the item's headers are not a JSON object. Another program may have written the item to an outbox. */
export function parseHeaders(item: FeedItem): MessageHeaders {
  const headers = JSON.parse(item.headers) as MessageHeaders
  if (headers === null || typeof headers !== 'object') throw new TypeError('they are not an object')
  return headers
}

export const invalidHeadersError = ({ id }: FeedItem, error: unknown): HeadraceError =>
  new HeadraceError('message-invalid', `The headers of '${id}' are not valid: ${errorMessage(error)}`)

/** Returns the first items that fit into one append, and always at least one item. */
function nextBatch<Item>(prepared: readonly PreparedItem<Item>[], { messagesMax }: TopicState): PreparedItem<Item>[] {
  let sum = 0
  const end = prepared.findIndex(({ bytes }, index) => {
    sum += bytes
    return index > 0 && (index >= messagesMax || sum > appendBytesMax)
  })
  return prepared.slice(0, end === -1 ? prepared.length : end)
}

/** Returns undefined if the cause is unclear. It is found later, because appends are smaller after a failure. */
function findRejectedItem<Item>(batch: readonly PreparedItem<Item>[], failure: HeadraceError): PreparedItem<Item> | undefined {
  const candidates = batch.length === 1 && isMessageSpecific(failure) ? batch : batch.filter(({ message }) => isCausedBy(message, failure))
  return candidates.length === 1 ? candidates[0] : undefined
}

export const toRefusedItem = <Item>(item: Item, failure: HeadraceError): RefusedItem<Item> => ({
  item,
  refusal: { code: failure.code, message: errorMessage(failure, reasonCharactersMax), diedAt: Date.now() },
})
