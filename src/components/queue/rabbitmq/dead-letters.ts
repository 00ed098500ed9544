/**
 * The dead letters of a group are stored in a RabbitMQ queue. Each dead letter is the original message, with additional
 * headers for the reason and the time of the failure. The broker also adds the messages that a policy evicts from the
 * group's queues. Evicted messages have the broker's headers instead.
 *
 * Listing, redriving and dropping consume the dead letters and hold them unacknowledged for a moment. Counting does not
 * hold them, because it runs continuously for metrics and admission control.
 */
import { createHash, randomBytes } from 'node:crypto'
import type { ConsumeMessage } from 'amqplib'
import { type DeadMessage, type DeathReason, type QueueMessage, type RedriveOptions, reasonCharactersMax } from '../contract.ts'
import { Semaphore } from '../../../std/async/semaphore.ts'
import { type Partitioning, trackHeader } from '../partition.ts'
import { browse, type RemoveMessages } from './inspection/browse.ts'
import { withChannel } from './channel-calls.ts'
import { countEvicted, type Eviction, evictionsOf } from './evicted-messages.ts'
import { InspectionSafeCounts, type InspectionHost } from './inspection/inspection-lock.ts'
import { checkConfirmed, type Confirmation, type Outgoing } from './publishing/publisher.ts'
import type { Change, NotedMessage } from './status/status-index.ts'
import { deadLetterQueueName, evictedQueueName, partitionQueueName } from './topology.ts'
import {
  crashesHeader,
  firstPositionHeader,
  headerNumber,
  headerText,
  messageFrom,
  partitionFor,
  republishProperties,
  propertiesOf,
  redrivenHeader,
} from './message-format.ts'

const deadLetterNameHeader = 'headrace:letter'
const positionHeader = 'headrace:position'
const codeHeader = 'headrace:death-code'
const reasonHeader = 'headrace:death-message'
const attemptsHeader = 'headrace:attempts'
const diedHeader = 'headrace:died-at'

/** A redrive removes these headers, which also resets the message's attempt count. */
const clearedDeadLetterHeaders = Object.fromEntries(
  [deadLetterNameHeader, positionHeader, codeHeader, reasonHeader, attemptsHeader, crashesHeader, diedHeader].map((name) => [
    name,
    undefined,
  ]),
)

export interface DeadLettersHost extends InspectionHost, Partitioning {
  /** Rejects unless the broker confirms all messages. */
  sendConfirmed(messages: readonly Outgoing[]): Promise<void>
  /** Records an operator's action in the statuses. Never rejects, because the action has already taken effect. */
  noteChange(group: string, change: Change, messages: readonly NotedMessage[]): Promise<void>
}

interface DeadLetterEntry {
  readonly raw: ConsumeMessage
  readonly deadLetterName: string
  readonly partition: number
  /** Undefined if the broker did not evict the message. */
  readonly eviction: Eviction | undefined
}

export class DeadLetters {
  readonly #host: DeadLettersHost
  readonly #queue: string
  readonly #group: string
  readonly #counts: InspectionSafeCounts
  /** Only one call of this process at a time asks the broker for the inspection lock. */
  readonly #mutex = new Semaphore(1)
  /** The timestamp in the name of the most recent dead letter. It increases with every dead letter. */
  #lastDiedUs = 0
  #wasFull = false

  constructor(host: DeadLettersHost, group: string) {
    this.#host = host
    this.#group = group
    this.#counts = new InspectionSafeCounts(host)
    this.#queue = deadLetterQueueName(host.name, group)
  }

  /** Stores a dead letter durably. `raw` is passed if it may contain more information than `message`. */
  async add(message: QueueMessage, reason: DeathReason, raw: ConsumeMessage | null): Promise<void> {
    this.#lastDiedUs = Math.max(this.#lastDiedUs + 1, Date.now() * 1_000)
    const { position, redriven } = message
    const deathHeaders: Record<string, string> = {
      // The timestamp lets a listing resume after this dead letter even if it has been removed. The random suffix keeps the name
      // unique when other processes add dead letters at the same moment.
      [deadLetterNameHeader]: `d${this.#lastDiedUs}-${randomBytes(8).toString('hex')}`,
      [positionHeader]: String(position),
      [codeHeader]: reason.code,
      [reasonHeader]: reason.message.slice(0, reasonCharactersMax),
      [attemptsHeader]: String(reason.attempts),
      [diedHeader]: String(Date.now()),
      [firstPositionHeader]: (raw === null ? undefined : headerText(raw, firstPositionHeader)) ?? String(position),
      [redrivenHeader]: String(redriven),
    }
    const ownProperties = propertiesOf(message)
    const properties =
      raw === null ? { ...ownProperties, headers: { ...ownProperties.headers, ...deathHeaders } } : republishProperties(raw, deathHeaders)
    const outgoing = [
      { exchange: '', routingKey: this.#queue, content: raw === null ? Buffer.from(message.body) : raw.content, properties },
    ]
    const send = (): Promise<Confirmation[]> => this.#host.publisher.send(outgoing)
    // If the queue was full, wait for any inspection by this process. The messages that an inspection holds do not
    // count towards the queue's length, but they need their space again afterwards.
    const confirmations = await (this.#wasFull ? this.#mutex.use(send) : send())
    this.#wasFull = confirmations[0] === 'refused'
    checkConfirmed(outgoing, confirmations)
  }

  /**
   * Returns the dead letters that follow `after`, in the order in which they became dead letters. Reads the whole queue
   * regardless of `limit`, because the oldest dead letter may have been requeued last.
   */
  async list(after: string | undefined, limit: number): Promise<DeadMessage[]> {
    return this.#browse(async (entries) => {
      const from = after === undefined ? 0 : indexAfter(entries, after)
      return entries.slice(from, from + limit).map((entry) => this.#toDeadMessage(entry))
    })
  }

  async count(): Promise<number> {
    const { consuming, options } = this.#host
    const queued = await withChannel(consuming, options, (channel) => this.#counts.count(channel, this.#queue))
    return queued + (await countEvicted(consuming, options, this.#queue))
  }

  redrive({ letters: names, limit }: RedriveOptions): Promise<number> {
    return this.#browse(async (entries, remove) => {
      const requested =
        names === undefined ? entries.slice(0, limit) : entries.filter(({ deadLetterName }) => names.includes(deadLetterName))
      let latest = 0
      const chosen = requested
        .map((entry) => {
          // A dead letter that no consumer added has no original position. Sort it behind those that precede it in this list.
          const first = headerNumber(entry.raw, firstPositionHeader) ?? latest
          latest = Math.max(latest, first)
          return { ...entry, first }
        })
        .sort((a, b) => a.first - b.first)
        .slice(0, limit)
      const outgoing = chosen.map(({ raw, partition }) => ({
        exchange: '',
        routingKey: partitionQueueName(this.#host.name, this.#group, partition),
        content: raw.content,
        properties: republishProperties(raw, {
          ...clearedDeadLetterHeaders,
          [redrivenHeader]: String((headerNumber(raw, redrivenHeader) ?? 0) + 1),
        }),
      }))
      const confirmations = await this.#host.publisher.send(outgoing)
      const redriven = chosen.filter((_, index) => confirmations[index] === 'confirmed')
      // Remove the dead letters only after the broker has confirmed their copies. A crash between the two steps causes duplicates
      // with the same ids.
      await remove(redriven.map(({ raw }) => raw))
      const messages = redriven
        .filter(({ raw }) => headerText(raw, trackHeader) !== undefined)
        .map((entry) => this.#toDeadMessage(entry).message)
      await this.#host.noteChange(
        this.#group,
        'queued',
        messages.map((message) => ({ ...message, availableAt: null, redriven: message.redriven + 1 })),
      )
      checkConfirmed(outgoing, confirmations)
      return redriven.length
    })
  }

  drop(names: readonly string[]): Promise<number> {
    return this.#browse(async (entries, remove) => {
      const chosen = entries.filter(({ deadLetterName }) => names.includes(deadLetterName))
      await remove(chosen.map(({ raw }) => raw))
      // No consumer has stored a final status for the messages that the broker evicted, so record them as cancelled.
      const evicted = chosen
        .filter(({ raw }) => headerText(raw, deadLetterNameHeader) === undefined)
        .map((entry) => this.#toDeadMessage(entry).message)
      await this.#host.noteChange(this.#group, 'cancelled', evicted)
      return chosen.length
    })
  }

  #browse<T>(run: (entries: readonly DeadLetterEntry[], remove: RemoveMessages) => Promise<T>): Promise<T> {
    return this.#mutex.use(() => browse(this.#host, this.#queue, (messages, remove) => run(this.#toEntries(messages), remove)))
  }

  /** A name always refers to the same dead letter, whichever others are dropped. Identical copies get a numeric suffix. */
  #toEntries(messages: readonly ConsumeMessage[]): DeadLetterEntry[] {
    const copies = new Map<string, number>()
    const own = [this.#queue, evictedQueueName(this.#queue)]
    const entries = messages.map((raw) => {
      const name = nameOf(raw)
      const copy = copies.get(name) ?? 0
      copies.set(name, copy + 1)
      const evictions = evictionsOf(raw)
      const rounds = evictions.find(({ queue }) => queue === this.#queue)?.count ?? 0
      const eviction = evictions.find(({ queue }) => !own.includes(queue))
      return { raw, deadLetterName: copy === 0 ? name : `${name}-${copy}`, partition: partitionFor(raw, this.#host), eviction, rounds }
    })
    // A broker policy can evict dead letters from this queue, and they are then put back behind newer ones. So restore the order
    // by time. Of two dead letters from the same second, the one that was evicted more often is older: inspections of the queue
    // cause the evictions, and an older dead letter has been inspected more often.
    const isReordered = entries.some(({ rounds }) => rounds > 0)
    return isReordered ? entries.sort((a, b) => diedUsOf(a) - diedUsOf(b) || b.rounds - a.rounds) : entries
  }

  #toDeadMessage({ raw, deadLetterName, partition, eviction }: DeadLetterEntry): DeadMessage {
    return {
      letter: deadLetterName,
      message: messageFrom(raw, partition, this.#host, headerNumber(raw, positionHeader) ?? 0),
      reason: {
        code: headerText(raw, codeHeader) ?? (eviction === undefined ? 'unknown' : 'message-evicted'),
        message: headerText(raw, reasonHeader) ?? (eviction === undefined ? '' : evictionMessage(eviction)),
        attempts: headerNumber(raw, attemptsHeader) ?? 0,
      },
      diedAt: headerNumber(raw, diedHeader) ?? eviction?.at ?? 0,
    }
  }
}

/**
 * If the named dead letter has been removed, the timestamp in its name finds the first later entry. Without a
 * timestamp, returns 0.
 */
function indexAfter(entries: readonly DeadLetterEntry[], name: string): number {
  const found = entries.findIndex(({ deadLetterName }) => deadLetterName === name)
  const diedUs = timeInName(name)
  if (found >= 0 || diedUs === null) return found + 1
  const later = entries.findIndex((entry) => diedUsOf(entry) >= diedUs)
  return later < 0 ? entries.length : later
}

/**
 * When a consumer stops, a policy may evict messages to the dead letters, and the broker records that time only in
 * whole seconds. An evicted message is dated to the end of its second, so that it sorts after the dead letters that the
 * consumer added in the same second.
 */
const diedUsOf = ({ deadLetterName, raw, eviction }: DeadLetterEntry): number =>
  timeInName(deadLetterName) ?? (headerNumber(raw, diedHeader) ?? (eviction === undefined ? 0 : eviction.at + 999)) * 1_000

const evictionMessage = ({ queue, reason }: Eviction): string =>
  `RabbitMQ removed the message from '${queue}' (${reason}). Its handler may never have run. Exempt the queues headrace:* from that policy, and redrive the message.`

/** Returns null for a name without a timestamp, such as one from another program. */
function timeInName(name: string): number | null {
  const digits = /^d(\d{16})-/.exec(name)?.[1]
  return digits === undefined ? null : Number(digits)
}

/**
 * The name is a hash of the message if another program stored it without a name, or if the stored name starts with a
 * dash. Several stored dead letters without a key can have the same such name.
 */
function nameOf(raw: ConsumeMessage): string {
  const name = headerText(raw, deadLetterNameHeader)
  if (name !== undefined && !name.startsWith('-')) return name
  // Sort the headers before hashing, because the broker changes their order when it redelivers a message.
  const { headers, ...properties } = republishProperties(raw, {})
  const fingerprint = JSON.stringify([properties, Object.entries(headers ?? {}).sort()])
  return `${name ?? 'foreign'}-${createHash('sha256').update(fingerprint).update(raw.content).digest('hex').slice(0, 16)}`
}
