/**
 * The dead letters of a group: a queue of the messages as they were, with why
 * and when they died in headers. The broker adds those that a policy evicts from the
 * queues of the group, with headers of its own.
 *
 * Listing, redriving and dropping hold the letters for a moment. Counting does not: it
 * runs all the time, for metrics and admission.
 */
import { createHash, randomBytes } from 'node:crypto'
import type { ConsumeMessage } from 'amqplib'
import { type DeadMessage, type DeathReason, type QueueMessage, type RedriveOptions, reasonCharactersMax } from '../contract.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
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

/** What a letter has, and its message has not when it is redriven: its tries count anew. */
const clearedDeadLetterHeaders = Object.fromEntries(
  [deadLetterNameHeader, positionHeader, codeHeader, reasonHeader, attemptsHeader, crashesHeader, diedHeader].map((name) => [
    name,
    undefined,
  ]),
)

export interface DeadLettersHost extends InspectionHost, Partitioning {
  /** Sends messages; rejects unless all of them are kept. */
  sendConfirmed(messages: readonly Outgoing[]): Promise<void>
  /** Tells followers what an operator has done. Never rejects: it is done, whatever becomes of the note. */
  noteChange(group: string, change: Change, messages: readonly NotedMessage[]): Promise<void>
}

interface DeadLetterEntry {
  readonly raw: ConsumeMessage
  readonly deadLetterName: string
  readonly partition: number
  /** Why the broker has put it here, if it has. */
  readonly eviction: Eviction | undefined
}

export class DeadLetters {
  readonly #host: DeadLettersHost
  readonly #queue: string
  readonly #group: string
  readonly #counts: InspectionSafeCounts
  /** Calls in this process wait here in order, so that only one at a time asks the broker for the inspection lock. */
  readonly #mutex = new Semaphore(1)
  /** The time in the name of the last letter, in microseconds since 1970: it grows with each. */
  #lastDiedUs = 0
  #wasFull = false

  constructor(host: DeadLettersHost, group: string) {
    this.#host = host
    this.#group = group
    this.#counts = new InspectionSafeCounts(host)
    this.#queue = deadLetterQueueName(host.name, group)
  }

  /** Writes a letter durably. `raw` is the message as it came, when it says more than ours. */
  async add(message: QueueMessage, reason: DeathReason, raw: ConsumeMessage | null): Promise<void> {
    this.#lastDiedUs = Math.max(this.#lastDiedUs + 1, Date.now() * 1_000)
    const { position, redriven } = message
    const deathHeaders: Record<string, string> = {
      // The time tells where the letter stood when it is gone. The rest is by chance: others may bury in the same moment.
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
    // What a look holds does not count towards the length of the queue, and needs its room again.
    const confirmations = await (this.#wasFull ? this.#mutex.use(send) : send())
    this.#wasFull = confirmations[0] === 'refused'
    checkConfirmed(outgoing, confirmations)
  }

  /** Letters after the one named, in the order in which they died. It reads all, whatever the limit: the oldest may have come back last. */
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
          // One that no consumer has buried has no position: it stays behind those before it.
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
      // Only now that they are in their queue: a crash in between gives them twice, under their ids.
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
      // No consumer has ended the status of these.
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

  /** A name is for one letter, whatever was dropped before. Copies are numbered. */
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
    // Those that were evicted from here have come back behind younger ones. Within one second, the older has had more looks.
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

/** Where the letters after one begin. One that is gone stood before the first that died later; without a time in its name, before all. */
function indexAfter(entries: readonly DeadLetterEntry[], name: string): number {
  const found = entries.findIndex(({ deadLetterName }) => deadLetterName === name)
  const diedUs = timeInName(name)
  if (found >= 0 || diedUs === null) return found + 1
  const later = entries.findIndex((entry) => diedUsOf(entry) >= diedUs)
  return later < 0 ? entries.length : later
}

/** The broker counts in seconds, and evicts when a consumer ends: after what that has buried in the same second. */
const diedUsOf = ({ deadLetterName, raw, eviction }: DeadLetterEntry): number =>
  timeInName(deadLetterName) ?? (headerNumber(raw, diedHeader) ?? (eviction === undefined ? 0 : eviction.at + 999)) * 1_000

const evictionMessage = ({ queue, reason }: Eviction): string =>
  `RabbitMQ removed the message from '${queue}' (${reason}). Its handler may never have run. Exempt the queues headrace:* from that policy, and redrive the message.`

/** Letters of earlier releases and of other programs have none. */
function timeInName(name: string): number | null {
  const digits = /^d(\d{16})-/.exec(name)?.[1]
  return digits === undefined ? null : Number(digits)
}

/**
 * Other programs name no letter, and Headrace 0.1.0 and 0.2.0 named some of messages without
 * a key alike (their names begin with a dash): those are told apart by what they hold.
 */
function nameOf(raw: ConsumeMessage): string {
  const name = headerText(raw, deadLetterNameHeader)
  if (name !== undefined && !name.startsWith('-')) return name
  // The broker puts headers into another order when it delivers a message again.
  const { headers, ...properties } = republishProperties(raw, {})
  const fingerprint = JSON.stringify([properties, Object.entries(headers ?? {}).sort()])
  return `${name ?? 'foreign'}-${createHash('sha256').update(fingerprint).update(raw.content).digest('hex').slice(0, 16)}`
}
