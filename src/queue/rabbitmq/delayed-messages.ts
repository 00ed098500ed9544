/** The delayed messages of a topic, for operators: they are looked at, moved and cancelled in the queues where they wait. */
import type { Channel, ConsumeMessage } from 'amqplib'
import { Mutex } from '../../std/mutex.ts'
import type { QueueMessage } from '../contract.ts'
import { browse, browseMax, type Forget, heldMax, inTurn } from './browse.ts'
import { stateOf, withChannel } from './calls.ts'
import type { DeadLettersHost } from './dead-letters.ts'
import { intakeName, intakePrefetch, queuePrefix, waitName, waitSteps } from './topology.ts'
import { delayed, dueOf, targetOf } from './waiting.ts'
import { idOf, messageFrom, placeFor, propertiesAgain } from './wire.ts'

type Look = (messages: readonly ConsumeMessage[], forget: Forget) => Promise<void>

export class DelayedMessages {
  readonly #host: DeadLettersHost
  readonly #turn = new Mutex()

  constructor(host: DeadLettersHost) {
    this.#host = host
  }

  count(channel: Channel): Promise<number> {
    return inTurn(this.#turn, async () => {
      let count = 0
      for (const ms of waitSteps) count += (await stateOf(channel, this.#host.options, waitName(this.#host.name, ms))).ready
      return count
    })
  }

  async list(group: string, limit: number): Promise<QueueMessage[]> {
    const { name } = this.#host
    const found: QueueMessage[] = []
    const list: Look = async (messages) => {
      for (const raw of messages) {
        // A retry waits for its group alone.
        if (targetOf(raw)?.startsWith(`${queuePrefix(name)}${group}:`) === false) continue
        const message = messageFrom(raw, placeFor(raw, this.#host), this.#host, 0)
        found.push({ ...message, availableAt: Math.floor(dueOf(raw)) })
      }
    }
    await inTurn(this.#turn, async () => {
      await this.#lookAtWaits(list)
      await this.#lookAtIntake(intakePrefetch, list)
    })
    return found.sort((a, b) => (a.availableAt ?? 0) - (b.availableAt ?? 0)).slice(0, limit)
  }

  async reschedule(id: string, dueAt: number): Promise<boolean> {
    const { name } = this.#host
    const moved = await this.#takeOut([id], (messages) =>
      this.#host.keep(messages.map((raw) => delayed(name, raw.content, propertiesAgain(raw, {}), dueAt, targetOf(raw)))),
    )
    return moved.length > 0
  }

  /** What waits in a partition belongs to its consumer, and stays. */
  async cancel(ids: readonly string[]): Promise<number> {
    return new Set((await this.#takeOut(ids, async () => {})).map((raw) => idOf(raw))).size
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
    await inTurn(this.#turn, async () => {
      await this.#lookAtWaits(take)
      // Also when all are found: what was published twice under its id is there twice.
      await this.#lookAtIntake(intakePrefetch, take)
      // One that is missed would come: that is worse than an order that turns.
      if (missing.size > 0) await this.#lookAtIntake(heldMax, take)
    })
    return gone
  }

  /** Messages go from longer waits to shorter ones, so these are looked at last. */
  async #lookAtWaits(look: Look): Promise<void> {
    const { name, consuming, options } = this.#host
    for (const ms of waitSteps.toReversed()) await browse(consuming, options, waitName(name, ms), browseMax, look, heldMax)
  }

  /** Without a consumer of the topic, messages stay there between two waits. To hold more than `intakePrefetch` of them is for a second look. */
  async #lookAtIntake(held: number, look: Look): Promise<void> {
    const { name, consuming, options } = this.#host
    const { ready, consumers } = await withChannel(consuming, options, (channel) => stateOf(channel, options, intakeName(name)))
    if (consumers > 0 || (held > intakePrefetch && ready <= intakePrefetch)) return
    const waiting: Look = (messages, forget) =>
      look(
        messages.filter((raw) => dueOf(raw) > 0),
        forget,
      )
    await browse(consuming, options, intakeName(name), browseMax, waiting, held)
  }
}
