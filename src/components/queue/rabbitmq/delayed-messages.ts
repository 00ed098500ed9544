/**
 * Lets operators list, reschedule and cancel the delayed messages of a topic. These operations work directly on the
 * queues in which the messages wait: the delay queues, and the topic's input queue, which is called the *intake*.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { Semaphore } from '../../../std/async/semaphore.ts'
import type { QueueMessage } from '../contract.ts'
import { browse, browseMax, type RemoveMessages, type BrowseOptions, browseWholeQueue } from './inspection/browse.ts'
import { queueStateOf, withChannel } from './channel-calls.ts'
import type { DeadLettersHost } from './dead-letters.ts'
import { countIntake, InspectionSafeCounts, withInspectionLock } from './inspection/inspection-lock.ts'
import { allGroups, type Change } from './status/status-index.ts'
import { intakeName, intakePrefetch, queuePrefix, delayQueueName, delayStepsMs } from './topology.ts'
import { toDelayed, dueAtOf, targetQueueOf } from './delay-queues.ts'
import { idOf, messageFrom, partitionFor, republishProperties } from './message-format.ts'

type Visitor = (messages: readonly ConsumeMessage[], remove: RemoveMessages) => Promise<void>

/**
 * A message cannot be delivered while a listing holds it. A listing therefore waits only briefly for messages that were
 * counted but may since have left the queue.
 */
const quickBrowse: BrowseOptions = { ...browseWholeQueue, quietMs: 100 }

export class DelayedMessages {
  readonly #host: DeadLettersHost
  readonly #counts: InspectionSafeCounts
  /** Only one call of this process at a time asks the broker for the inspection lock. */
  readonly #mutex = new Semaphore(1)

  constructor(host: DeadLettersHost) {
    this.#host = host
    this.#counts = new InspectionSafeCounts(host)
  }

  /** Includes all ready messages in the intake, because the broker's count does not show which of them are delayed. */
  async count(channel: Channel): Promise<number> {
    const { name, options } = this.#host
    const waiting = await this.#countDelayQueues(channel)
    return waiting.reduce((sum, each) => sum + each) + (await queueStateOf(channel, options, intakeName(name))).ready
  }

  /**
   * Does not browse the intake, which also contains messages from other clients. Browsing counts as a delivery, so a
   * `delivery-limit` policy could evict those messages and change their order.
   */
  async list(group: string, limit: number): Promise<QueueMessage[]> {
    const { name, consuming, options } = this.#host
    const waiting = await withChannel(consuming, options, (channel) => this.#countDelayQueues(channel))
    if (waiting.some((count) => count > browseMax))
      throw tooManyDelayedError(
        name,
        waiting.reduce((sum, each) => sum + each),
      )
    const found: QueueMessage[] = []
    const list: Visitor = async (messages) => {
      for (const raw of messages) {
        // A delayed retry belongs to a single group. Skip the retries of other groups.
        if (targetQueueOf(raw)?.startsWith(`${queuePrefix(name)}${group}:`) === false) continue
        const message = messageFrom(raw, partitionFor(raw, this.#host), this.#host, 0)
        found.push({ ...message, availableAt: Math.floor(dueAtOf(raw)) })
      }
    }
    await this.#mutex.use(() => this.#browseDelayQueues(list, quickBrowse))
    if (found.length === 0) {
      const ready = await this.#countIntake()
      if (ready > 0) throw intakeNotEmptyError(name, ready)
    }
    return found.sort((a, b) => (a.availableAt ?? 0) - (b.availableAt ?? 0)).slice(0, limit)
  }

  async reschedule(id: string, dueAt: number): Promise<boolean> {
    const { name } = this.#host
    const moved = await this.#remove([id], (messages) =>
      this.#host.sendConfirmed(
        messages.map((raw) => toDelayed(name, raw.content, republishProperties(raw, {}), dueAt, targetQueueOf(raw))),
      ),
    )
    await this.#noteChange('moved', moved, dueAt)
    return moved.length > 0
  }

  /** A message that has already reached a partition belongs to that partition's consumer, and is not cancelled. */
  async cancel(ids: readonly string[]): Promise<number> {
    const removed = await this.#remove(ids, async () => {})
    await this.#noteChange('cancelled', removed, null)
    return new Set(removed.map((raw) => idOf(raw))).size
  }

  async #noteChange(change: Change, changed: readonly ConsumeMessage[], availableAt: number | null): Promise<void> {
    const host = this.#host
    const groupOf = (raw: ConsumeMessage): string => targetQueueOf(raw)?.slice(queuePrefix(host.name).length).split(':')[0] ?? allGroups
    const read = (raw: ConsumeMessage): QueueMessage => ({ ...messageFrom(raw, partitionFor(raw, host), host, 0), availableAt })
    for (const group of new Set(changed.map(groupOf)))
      await host.noteChange(group, change, changed.filter((raw) => groupOf(raw) === group).map(read))
  }

  /** Returns the removed messages. They stay in their queue until `beforeRemove` has finished. */
  async #remove(ids: readonly string[], beforeRemove: (messages: readonly ConsumeMessage[]) => Promise<void>): Promise<ConsumeMessage[]> {
    const removed: ConsumeMessage[] = []
    const missing = new Set(ids)
    const take: Visitor = async (messages, remove) => {
      const chosen = messages.filter((raw) => ids.includes(idOf(raw) ?? ''))
      await beforeRemove(chosen)
      await remove(chosen)
      removed.push(...chosen)
      for (const raw of chosen) missing.delete(idOf(raw) ?? '')
    }
    // Hold the lock until all queues have been searched. Otherwise, another process could move a message to a queue
    // that has already been searched.
    const browseAll = async (lockChannel: Channel): Promise<void> => {
      const browseOptions = { ...browseWholeQueue, lockChannel }
      await this.#browseDelayQueues(take, browseOptions)
      // Search the intake even if all ids have been found, because a message that was published twice has two copies.
      await this.#browseIntake({ ...browseOptions, prefetch: intakePrefetch }, take)
      if (missing.size === 0) return
      // Search the whole intake if the first search could not prefetch all of it. This may reorder the queue, but
      // delivering a message that must be removed would be worse.
      const { ready } = await queueStateOf(lockChannel, this.#host.options, intakeName(this.#host.name))
      if (ready > intakePrefetch) await this.#browseIntake(browseOptions, take)
    }
    await this.#mutex.use(() => withInspectionLock(this.#host, browseAll))
    return removed
  }

  async #countDelayQueues(channel: Channel): Promise<number[]> {
    const counts: number[] = []
    for (const ms of delayStepsMs) counts.push(await this.#counts.count(channel, delayQueueName(this.#host.name, ms)))
    return counts
  }

  #countIntake(): Promise<number> {
    const { consuming, options } = this.#host
    return withChannel(consuming, options, (channel) => countIntake(this.#host, channel))
  }

  /** Browses the delay queues from the longest delay to the shortest, because messages move in that direction. */
  async #browseDelayQueues(visit: Visitor, browseOptions: BrowseOptions): Promise<void> {
    for (const ms of delayStepsMs.toReversed()) await browse(this.#host, delayQueueName(this.#host.name, ms), visit, browseOptions)
  }

  /**
   * Delayed messages pass through the intake between two delay queues, and stay there while the topic has no consumer.
   * Holding more than `intakePrefetch` messages can reorder them, so exceed that limit only if messages were not found.
   */
  async #browseIntake(browseOptions: BrowseOptions, visit: Visitor): Promise<void> {
    const waiting: Visitor = (messages, remove) =>
      visit(
        messages.filter((raw) => dueAtOf(raw) > 0),
        remove,
      )
    await browse(this.#host, intakeName(this.#host.name), waiting, browseOptions)
  }
}

const tooManyDelayedError = (topic: string, count: number): HeadraceError =>
  new HeadraceError(
    'queue-unsupported',
    `The topic '${topic}' has ${count} delayed messages. RabbitMQ can list them only by holding them back, and with more than ${browseMax} they would be delivered late. Use counts instead.`,
    { details: { topic, delayed: count } },
  )

const intakeNotEmptyError = (topic: string, intake: number): HeadraceError =>
  new HeadraceError(
    'queue-unsupported',
    `The intake of '${topic}' has ${intake} waiting. These may be delayed messages, and RabbitMQ cannot show them without taking them. Try again when a consumer of the topic has forwarded them.`,
    { details: { topic, intake } },
  )
