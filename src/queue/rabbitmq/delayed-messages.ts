/** The delayed messages of a topic, for operators: they are looked at, moved and cancelled in the queues where they wait. */
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Permits } from '../../std/async/semaphore.ts'
import type { QueueMessage } from '../contract.ts'
import { browse, browseMax, type Forget, type Holding, wholeQueue } from './inspection/browse.ts'
import { stateOf, withChannel } from './channel-calls.ts'
import type { DeadLettersHost } from './dead-letters.ts'
import { countIntake, CountsBesideLooks, withLookTurn } from './inspection/inspection-lock.ts'
import { allGroups, type Change } from './status/status-index.ts'
import { intakeName, intakePrefetch, queuePrefix, waitName, waitSteps } from './topology.ts'
import { delayed, dueOf, targetOf } from './delay-queues.ts'
import { idOf, messageFrom, placeFor, propertiesAgain } from './message-format.ts'

type Look = (messages: readonly ConsumeMessage[], forget: Forget) => Promise<void>

/** A message that is held does not become due, so a list hardly waits for those that have gone on since they were counted. */
const briefly: Holding = { ...wholeQueue, quietMs: 100 }

export class DelayedMessages {
  readonly #host: DeadLettersHost
  readonly #counts: CountsBesideLooks
  /** Calls in this process wait here in order, so that only one at a time asks the broker for the inspection lock. */
  readonly #turn = new Permits(1)

  constructor(host: DeadLettersHost) {
    this.#host = host
    this.#counts = new CountsBesideLooks(host)
  }

  /** With all of the intake: nobody can tell which of those are due. */
  async count(channel: Channel): Promise<number> {
    const { name, options } = this.#host
    const waiting = await this.#countWaits(channel)
    return waiting.reduce((sum, each) => sum + each) + (await stateOf(channel, options, intakeName(name))).ready
  }

  /** Not those of the intake: it has the messages of other clients, too, whose order a `delivery-limit` would turn. */
  async list(group: string, limit: number): Promise<QueueMessage[]> {
    const { name, consuming, options } = this.#host
    const waiting = await withChannel(consuming, options, (channel) => this.#countWaits(channel))
    if (waiting.some((count) => count > browseMax))
      throw tooMany(
        name,
        waiting.reduce((sum, each) => sum + each),
      )
    const found: QueueMessage[] = []
    const list: Look = async (messages) => {
      for (const raw of messages) {
        // A retry waits for its group alone.
        if (targetOf(raw)?.startsWith(`${queuePrefix(name)}${group}:`) === false) continue
        const message = messageFrom(raw, placeFor(raw, this.#host), this.#host, 0)
        found.push({ ...message, availableAt: Math.floor(dueOf(raw)) })
      }
    }
    await this.#turn.use(() => this.#lookAtWaits(list, briefly))
    if (found.length === 0) {
      const ready = await this.#countIntake()
      if (ready > 0) throw inIntake(name, ready)
    }
    return found.sort((a, b) => (a.availableAt ?? 0) - (b.availableAt ?? 0)).slice(0, limit)
  }

  async reschedule(id: string, dueAt: number): Promise<boolean> {
    const { name } = this.#host
    const moved = await this.#takeOut([id], (messages) =>
      this.#host.keep(messages.map((raw) => delayed(name, raw.content, propertiesAgain(raw, {}), dueAt, targetOf(raw)))),
    )
    await this.#note('moved', moved, dueAt)
    return moved.length > 0
  }

  /** What waits in a partition belongs to its consumer, and stays. */
  async cancel(ids: readonly string[]): Promise<number> {
    const gone = await this.#takeOut(ids, async () => {})
    await this.#note('cancelled', gone, null)
    return new Set(gone.map((raw) => idOf(raw))).size
  }

  async #note(change: Change, changed: readonly ConsumeMessage[], availableAt: number | null): Promise<void> {
    const host = this.#host
    const groupOf = (raw: ConsumeMessage): string => targetOf(raw)?.slice(queuePrefix(host.name).length).split(':')[0] ?? allGroups
    const read = (raw: ConsumeMessage): QueueMessage => ({ ...messageFrom(raw, placeFor(raw, host), host, 0), availableAt })
    for (const group of new Set(changed.map(groupOf)))
      await host.note(group, change, changed.filter((raw) => groupOf(raw) === group).map(read))
  }

  /** `before` is done with them while they are still there. */
  async #takeOut(ids: readonly string[], before: (messages: readonly ConsumeMessage[]) => Promise<void>): Promise<ConsumeMessage[]> {
    const gone: ConsumeMessage[] = []
    const missing = new Set(ids)
    const take: Look = async (messages, forget) => {
      const chosen = messages.filter((raw) => ids.includes(idOf(raw) ?? ''))
      await before(chosen)
      await forget(chosen)
      gone.push(...chosen)
      for (const raw of chosen) missing.delete(idOf(raw) ?? '')
    }
    // In one turn: else another process could move a message to a queue that was looked at already.
    const everywhere = async (turn: Channel): Promise<void> => {
      const holding = { ...wholeQueue, turn }
      await this.#lookAtWaits(take, holding)
      // Also when all are found: what was published twice under its id is there twice.
      await this.#lookAtIntake({ ...holding, held: intakePrefetch }, take)
      if (missing.size === 0) return
      // One that is missed would come: that is worse than an order that turns.
      const { ready } = await stateOf(turn, this.#host.options, intakeName(this.#host.name))
      if (ready > intakePrefetch) await this.#lookAtIntake(holding, take)
    }
    await this.#turn.use(() => withLookTurn(this.#host, everywhere))
    return gone
  }

  async #countWaits(channel: Channel): Promise<number[]> {
    const counts: number[] = []
    for (const ms of waitSteps) counts.push(await this.#counts.of(channel, waitName(this.#host.name, ms)))
    return counts
  }

  #countIntake(): Promise<number> {
    const { consuming, options } = this.#host
    return withChannel(consuming, options, (channel) => countIntake(this.#host, channel))
  }

  /** Messages go from longer waits to shorter ones, so these are looked at last. */
  async #lookAtWaits(look: Look, holding: Holding): Promise<void> {
    for (const ms of waitSteps.toReversed()) await browse(this.#host, waitName(this.#host.name, ms), look, holding)
  }

  /** Without a consumer of the topic, messages stay there between two waits. To hold more than `intakePrefetch` of them is for a second look. */
  async #lookAtIntake(holding: Holding, look: Look): Promise<void> {
    const waiting: Look = (messages, forget) =>
      look(
        messages.filter((raw) => dueOf(raw) > 0),
        forget,
      )
    await browse(this.#host, intakeName(this.#host.name), waiting, holding)
  }
}

const tooMany = (topic: string, count: number): HeadraceError =>
  new HeadraceError(
    'queue-unsupported',
    `The topic '${topic}' has ${count} delayed messages. RabbitMQ can list them only by holding them back, and with more than ${browseMax} they would be delivered late. Use counts instead.`,
    { details: { topic, delayed: count } },
  )

const inIntake = (topic: string, intake: number): HeadraceError =>
  new HeadraceError(
    'queue-unsupported',
    `The intake of '${topic}' has ${intake} waiting. These may be delayed messages, and RabbitMQ cannot show them without taking them. Try again when a consumer of the topic has forwarded them.`,
    { details: { topic, intake } },
  )
