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
import { Permits } from '../../std/async/semaphore.ts'
import { type Partitioning, trackHeader } from '../partition.ts'
import { browse, type Forget } from './inspection/browse.ts'
import { withChannel } from './channel-calls.ts'
import { countEvicted, type Eviction, evictionsOf } from './evicted-messages.ts'
import { CountsBesideLooks, type LookHost } from './inspection/inspection-lock.ts'
import { checkKept, type Confirmation, type Outgoing } from './publishing/publisher.ts'
import type { Change, NotedMessage } from './status/status-index.ts'
import { deadName, evictedName, messagesName } from './topology.ts'
import {
  crashesHeader,
  firstHeader,
  headerNumber,
  headerText,
  messageFrom,
  placeFor,
  propertiesAgain,
  propertiesOf,
  redrivenHeader,
} from './message-format.ts'

const letterHeader = 'headrace:letter'
const positionHeader = 'headrace:position'
const codeHeader = 'headrace:death-code'
const reasonHeader = 'headrace:death-message'
const attemptsHeader = 'headrace:attempts'
const diedHeader = 'headrace:died-at'

/** What a letter has, and its message has not when it is redriven: its tries count anew. */
const letterOnly = Object.fromEntries(
  [letterHeader, positionHeader, codeHeader, reasonHeader, attemptsHeader, crashesHeader, diedHeader].map((name) => [name, undefined]),
)

export interface DeadLettersHost extends LookHost, Partitioning {
  /** Sends messages; rejects unless all of them are kept. */
  keep(messages: readonly Outgoing[]): Promise<void>
  /** Tells followers what an operator has done. Never rejects: it is done, whatever becomes of the note. */
  note(group: string, change: Change, messages: readonly NotedMessage[]): Promise<void>
}

interface Letter {
  readonly raw: ConsumeMessage
  readonly letter: string
  readonly partition: number
  /** Why the broker has put it here, if it has. */
  readonly eviction: Eviction | undefined
}

export class DeadLetters {
  readonly #host: DeadLettersHost
  readonly #queue: string
  readonly #group: string
  readonly #counts: CountsBesideLooks
  /** Calls in this process wait here in order, so that only one at a time asks the broker for the inspection lock. */
  readonly #turn = new Permits(1)
  /** The time in the name of the last letter, in microseconds since 1970: it grows with each. */
  #buriedUs = 0
  #wasFull = false

  constructor(host: DeadLettersHost, group: string) {
    this.#host = host
    this.#group = group
    this.#counts = new CountsBesideLooks(host)
    this.#queue = deadName(host.name, group)
  }

  /** Writes a letter durably. `raw` is the message as it came, when it says more than ours. */
  async bury(message: QueueMessage, reason: DeathReason, raw: ConsumeMessage | null): Promise<void> {
    this.#buriedUs = Math.max(this.#buriedUs + 1, Date.now() * 1_000)
    const { position, redriven } = message
    const death: Record<string, string> = {
      // The time tells where the letter stood when it is gone. The rest is by chance: others may bury in the same moment.
      [letterHeader]: `d${this.#buriedUs}-${randomBytes(8).toString('hex')}`,
      [positionHeader]: String(position),
      [codeHeader]: reason.code,
      [reasonHeader]: reason.message.slice(0, reasonCharactersMax),
      [attemptsHeader]: String(reason.attempts),
      [diedHeader]: String(Date.now()),
      [firstHeader]: (raw === null ? undefined : headerText(raw, firstHeader)) ?? String(position),
      [redrivenHeader]: String(redriven),
    }
    const ours = propertiesOf(message)
    const properties = raw === null ? { ...ours, headers: { ...ours.headers, ...death } } : propertiesAgain(raw, death)
    const letter = [{ exchange: '', routingKey: this.#queue, content: raw === null ? Buffer.from(message.body) : raw.content, properties }]
    const send = (): Promise<Confirmation[]> => this.#host.publisher.send(letter)
    // What a look holds does not count towards the length of the queue, and needs its room again.
    const answers = await (this.#wasFull ? this.#turn.use(send) : send())
    this.#wasFull = answers[0] === 'refused'
    checkKept(letter, answers)
  }

  /** Letters after the one named, in the order in which they died. It reads all, whatever the limit: the oldest may have come back last. */
  async list(after: string | undefined, limit: number): Promise<DeadMessage[]> {
    return this.#look(async (letters) => {
      const from = after === undefined ? 0 : indexAfter(letters, after)
      return letters.slice(from, from + limit).map((letter) => this.#read(letter))
    })
  }

  async count(): Promise<number> {
    const { consuming, options } = this.#host
    const there = await withChannel(consuming, options, (channel) => this.#counts.of(channel, this.#queue))
    return there + (await countEvicted(consuming, options, this.#queue))
  }

  redrive({ letters: names, limit }: RedriveOptions): Promise<number> {
    return this.#look(async (letters, forget) => {
      const asked = names === undefined ? letters.slice(0, limit) : letters.filter(({ letter }) => names.includes(letter))
      let latest = 0
      const chosen = asked
        .map((letter) => {
          // One that no consumer has buried has no position: it stays behind those before it.
          const first = headerNumber(letter.raw, firstHeader) ?? latest
          latest = Math.max(latest, first)
          return { ...letter, first }
        })
        .sort((a, b) => a.first - b.first)
        .slice(0, limit)
      const outgoing = chosen.map(({ raw, partition }) => ({
        exchange: '',
        routingKey: messagesName(this.#host.name, this.#group, partition),
        content: raw.content,
        properties: propertiesAgain(raw, { ...letterOnly, [redrivenHeader]: String((headerNumber(raw, redrivenHeader) ?? 0) + 1) }),
      }))
      const answers = await this.#host.publisher.send(outgoing)
      const back = chosen.filter((_, index) => answers[index] === 'confirmed')
      // Only now that they are in their queue: a crash in between gives them twice, under their ids.
      await forget(back.map(({ raw }) => raw))
      const messages = back.filter(({ raw }) => headerText(raw, trackHeader) !== undefined).map((letter) => this.#read(letter).message)
      await this.#host.note(
        this.#group,
        'queued',
        messages.map((message) => ({ ...message, availableAt: null, redriven: message.redriven + 1 })),
      )
      checkKept(outgoing, answers)
      return back.length
    })
  }

  drop(names: readonly string[]): Promise<number> {
    return this.#look(async (letters, forget) => {
      const chosen = letters.filter(({ letter }) => names.includes(letter))
      await forget(chosen.map(({ raw }) => raw))
      // No consumer has ended the status of these.
      const evicted = chosen.filter(({ raw }) => headerText(raw, letterHeader) === undefined).map((letter) => this.#read(letter).message)
      await this.#host.note(this.#group, 'cancelled', evicted)
      return chosen.length
    })
  }

  #look<T>(run: (letters: readonly Letter[], forget: Forget) => Promise<T>): Promise<T> {
    return this.#turn.use(() => browse(this.#host, this.#queue, (messages, forget) => run(this.#letters(messages), forget)))
  }

  /** A name is for one letter, whatever was dropped before. Copies are numbered. */
  #letters(messages: readonly ConsumeMessage[]): Letter[] {
    const copies = new Map<string, number>()
    const own = [this.#queue, evictedName(this.#queue)]
    const letters = messages.map((raw) => {
      const name = nameOf(raw)
      const copy = copies.get(name) ?? 0
      copies.set(name, copy + 1)
      const evictions = evictionsOf(raw)
      const rounds = evictions.find(({ queue }) => queue === this.#queue)?.count ?? 0
      const eviction = evictions.find(({ queue }) => !own.includes(queue))
      return { raw, letter: copy === 0 ? name : `${name}-${copy}`, partition: placeFor(raw, this.#host), eviction, rounds }
    })
    // Those that were evicted from here have come back behind younger ones. Within one second, the older has had more looks.
    const isTurned = letters.some(({ rounds }) => rounds > 0)
    return isTurned ? letters.sort((a, b) => diedUsOf(a) - diedUsOf(b) || b.rounds - a.rounds) : letters
  }

  #read({ raw, letter, partition, eviction }: Letter): DeadMessage {
    return {
      letter,
      message: messageFrom(raw, partition, this.#host, headerNumber(raw, positionHeader) ?? 0),
      reason: {
        code: headerText(raw, codeHeader) ?? (eviction === undefined ? 'unknown' : 'message-evicted'),
        message: headerText(raw, reasonHeader) ?? (eviction === undefined ? '' : whyEvicted(eviction)),
        attempts: headerNumber(raw, attemptsHeader) ?? 0,
      },
      diedAt: headerNumber(raw, diedHeader) ?? eviction?.at ?? 0,
    }
  }
}

/** Where the letters after one begin. One that is gone stood before the first that died later; without a time in its name, before all. */
function indexAfter(letters: readonly Letter[], name: string): number {
  const found = letters.findIndex(({ letter }) => letter === name)
  const diedUs = timeIn(name)
  if (found >= 0 || diedUs === null) return found + 1
  const later = letters.findIndex((letter) => diedUsOf(letter) >= diedUs)
  return later < 0 ? letters.length : later
}

/** The broker counts in seconds, and evicts when a consumer ends: after what that has buried in the same second. */
const diedUsOf = ({ letter, raw, eviction }: Letter): number =>
  timeIn(letter) ?? (headerNumber(raw, diedHeader) ?? (eviction === undefined ? 0 : eviction.at + 999)) * 1_000

const whyEvicted = ({ queue, reason }: Eviction): string =>
  `RabbitMQ removed the message from '${queue}' (${reason}). Its handler may never have run. Exempt the queues headrace:* from that policy, and redrive the message.`

/** Letters of earlier releases and of other programs have none. */
function timeIn(name: string): number | null {
  const digits = /^d(\d{16})-/.exec(name)?.[1]
  return digits === undefined ? null : Number(digits)
}

/**
 * Other programs name no letter, and Headrace 0.1.0 and 0.2.0 named some of messages without
 * a key alike (their names begin with a dash): those are told apart by what they hold.
 */
function nameOf(raw: ConsumeMessage): string {
  const name = headerText(raw, letterHeader)
  if (name !== undefined && !name.startsWith('-')) return name
  // The broker puts headers into another order when it delivers a message again.
  const { headers, ...properties } = propertiesAgain(raw, {})
  const held = JSON.stringify([properties, Object.entries(headers ?? {}).sort()])
  return `${name ?? 'foreign'}-${createHash('sha256').update(held).update(raw.content).digest('hex').slice(0, 16)}`
}
