/**
 * Appends the items of a relay to their topic, in order, and tells what may pass from what never will.
 *
 * An append that fails may have kept any of its messages, and on some engines those
 * arrive twice. So that this has an end, a message that is refused is left out from then on,
 * and after any other failure an append has one message, and each further one twice as many.
 */
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import {
  type Appended,
  isBlamed,
  isOfOneMessage,
  type MessageHeaders,
  type NewMessage,
  type QueueTopic,
  reasonCharactersMax,
  topicFull,
} from '../contract.ts'
import type { FeedItem, Refused } from './feed-contract.ts'
import { publication } from '../message.ts'
import { queueLimitTable } from '../options.ts'
import { placeOf } from '../partition.ts'

export type OpenTopic = Pick<QueueTopic, 'partitions' | 'isFirstFormat' | 'reusesIds' | 'append'>

/** Where items go. */
export interface Topics {
  /** Why nothing can ever go to a topic of this name; null when something may. */
  refusal(name: string): HeadraceError | null
  /** Asked again after it has thrown, and after an append has failed for a reason that does not pass by itself. */
  open(name: string): Promise<OpenTopic>
}

/** What became of some items of a topic. */
export interface Sent<Item> {
  readonly published: Item[]
  readonly refused: Refused<Item>[]
  /** Why the others wait; null when nothing keeps them from the next page. */
  obstacle: HeadraceError | null
}

const appendMessagesMax = queueLimitTable.appendMessagesMax.default
const appendBytesMax = queueLimitTable.appendBytesMax.default

/** What is known of a topic that was opened. */
interface Way {
  /** Null when it is to be opened again. */
  topic: OpenTopic | null
  /** Messages of the next append. */
  messagesMax: number
}

interface Letter<Item> {
  readonly item: Item
  readonly message: NewMessage
  readonly bytes: number
}

/** What a relay sends through. */
export interface Sender<Item> {
  /** One call for a topic at a time. Never rejects. */
  send(topic: string, items: readonly Item[], until?: number): Promise<Sent<Item>>
}

export class Outlet {
  readonly #topics: Topics
  readonly #closed: AbortSignal
  readonly #ways = new Map<string, Way>()

  constructor(topics: Topics, closed: AbortSignal) {
    this.#topics = topics
    this.#closed = closed
  }

  /** As of a `Sender`. Only the first append begins after `until` of the items' page. */
  async send<Item extends FeedItem>(name: string, items: readonly Item[], until = Number.POSITIVE_INFINITY): Promise<Sent<Item>> {
    const sent: Sent<Item> = { published: [], refused: [], obstacle: null }
    const refusal = this.#topics.refusal(name)
    if (refusal !== null) return { ...sent, refused: items.map((item) => refusedFor(item, refusal)) }
    const way = this.#ways.get(name) ?? { topic: null, messagesMax: appendMessagesMax }
    try {
      way.topic ??= await this.#topics.open(name)
      this.#ways.set(name, way)
      await this.#append(name, way.topic, way, lettersOf(items, way.topic, sent), sent, until)
    } catch (error) {
      sent.obstacle = headraceErrorOf(error, 'engine-failed')
      way.messagesMax = 1
      if (!sent.obstacle.retryable) way.topic = null
    }
    return sent
  }

  async #append<Item>(name: string, topic: OpenTopic, way: Way, all: Letter<Item>[], sent: Sent<Item>, until: number): Promise<void> {
    let letters = all
    // After the close, or after `until`, another relay may publish them: here they would come again, behind newer ones.
    while (letters.length > 0 && !this.#closed.aborted) {
      const call = nextCall(letters, way)
      const start = performance.now()
      try {
        const answers = await topic.append(call.map(({ message }) => message))
        const kept = call.filter((_, index) => isKept(answers[index]))
        for (const { item } of kept) sent.published.push(item)
        letters = letters.slice(call.length)
        if (kept.length < call.length) {
          sent.obstacle = topicFull(name)
          // Later letters of a full partition must not pass those that wait.
          const full = new Set(call.filter((_, index) => !isKept(answers[index])).map(({ message }) => message.partition))
          letters = letters.filter(({ message }) => !full.has(message.partition))
        }
        way.messagesMax = Math.min(appendMessagesMax, way.messagesMax * 2)
        tell('headrace:queue-publish', () => {
          const duplicates = answers.filter((answer) => answer === 'duplicate').length
          const waitMs = kept.length === 0 ? null : performance.now() - start
          return { topic: name, event: 'kept', messages: kept.length, duplicates, waitMs, code: null }
        })
      } catch (error) {
        const why = headraceErrorOf(error, 'engine-failed')
        const culprit = culpritOf(call, why)
        if (culprit === undefined) throw why
        sent.refused.push(refusedFor(culprit.item, why))
        letters.splice(letters.indexOf(culprit), 1)
      }
      if (performance.now() > until) return
    }
  }
}

const isKept = (answer: Appended | undefined): boolean => answer === 'kept' || answer === 'duplicate'

/** The items as messages, but for those that can be none: these are refused. */
function lettersOf<Item extends FeedItem>(items: readonly Item[], topic: OpenTopic, { refused }: Sent<Item>): Letter<Item>[] {
  const letters: Letter<Item>[] = []
  for (const item of items) {
    const { key, id, body, at, serial = '' } = item
    try {
      const headers = JSON.parse(item.headers) as MessageHeaders
      if (headers === null || typeof headers !== 'object') throw new TypeError('they are not an object')
      const message = { partition: placeOf(key, topic, headers), key, id, headers, body, publishedAt: at, availableAt: null }
      letters.push({
        item,
        message: publication(message, topic, `${at}-${serial}`),
        bytes: Buffer.byteLength(body),
      })
    } catch (error) {
      refused.push(refusedFor(item, new HeadraceError('message-invalid', `The headers of '${id}' are not valid: ${errorMessage(error)}`)))
    }
  }
  return letters
}

/** The first letters that go in one append: one at least. */
function nextCall<Item>(letters: readonly Letter<Item>[], { messagesMax }: Way): Letter<Item>[] {
  let sum = 0
  const end = letters.findIndex(({ bytes }, index) => {
    sum += bytes
    return index > 0 && (index >= messagesMax || sum > appendBytesMax)
  })
  return letters.slice(0, end === -1 ? letters.length : end)
}

/** The one letter that an append was refused for. Where that is in doubt, the smaller appends after a failure tell. */
function culpritOf<Item>(call: readonly Letter<Item>[], why: HeadraceError): Letter<Item> | undefined {
  const suspects = call.length === 1 && isOfOneMessage(why) ? call : call.filter(({ message }) => isBlamed(message, why))
  return suspects.length === 1 ? suspects[0] : undefined
}

export const refusedFor = <Item>(item: Item, why: HeadraceError): Refused<Item> => ({
  item,
  refusal: { code: why.code, message: errorMessage(why, reasonCharactersMax), diedAt: Date.now() },
})
