/** A topic on RabbitMQ: its exchange, and the queues of its groups. */
import type { ConsumeMessage } from 'amqplib'
import { checkWhole } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import {
  type Appended,
  checkQueueName,
  type DeadLetterQuery,
  type DeadMessage,
  type DeathReason,
  groupUnknown,
  type LeaseOptions,
  leaseTtlMsMax,
  leaseTtlMsMin,
  messagesMaxLimit,
  type NewMessage,
  type PartitionCounts,
  type QueueLease,
  type QueueMessage,
  type QueueTopic,
  sharedPartition,
  type Standing,
  topicFull,
  type TopicOptions,
  queueClosed,
} from '../contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { allPartitions, isTracked, lowestPartition } from '../partition.ts'
import { afterLatest, scheduleFields } from '../schedules/schedule-contract.ts'
import { Appending } from './publishing/outgoing-message.ts'
import { answered, stateOf, withChannel } from './channel-calls.ts'
import type { RabbitConnection } from './connection.ts'
import { DeadLetters } from './dead-letters.ts'
import { DelayedMessages } from './delayed-messages.ts'
import { Depths } from './publishing/depth-limit.ts'
import { hasQueue } from './inspection/find-topic.ts'
import { Intake } from './intake-router.ts'
import { LeaseQueues } from './leases/lease-queues.ts'
import { lookAt } from './inspection/queue-probes.ts'
import type { LeaseHost, RabbitLease } from './leases/lease.ts'
import type { KnownOptions } from './options.ts'
import { OrderedLease } from './leases/ordered-lease.ts'
import { peek } from './inspection/peek.ts'
import { checkKept, type Outgoing, type Publisher } from './publishing/publisher.ts'
import { SharedLease } from './leases/shared-lease.ts'
import type { Change, NotedMessage } from './status/status-index.ts'
import { StatusLog } from './status/status-log.ts'
import type { TokenHost } from './leases/lease-token.ts'
import { againName, deadName, leaseName, messagesName, scheduleName } from './topology.ts'
import { delayed } from './delay-queues.ts'
import { propertiesOf } from './message-format.ts'

/** The fields of the record of a schedule are notes whose names begin with this. */
const dueNote = 'due'
/** Between two questions for a schedule that another process has, in milliseconds. */
const heldPauseMs = 200

export class RabbitTopic implements QueueTopic, LeaseHost {
  readonly name: string
  readonly partitions: number
  readonly isFirstFormat: boolean
  reusesIds = false
  readonly options: KnownOptions
  readonly consuming: RabbitConnection
  readonly publisher: Publisher
  readonly #groups = new Map<string, DeadLetters>()
  readonly #paused = new Set<string>()
  /** By group, the last answer of `consumers`. */
  readonly #consumersTold = new Map<string, number>()
  readonly #leases = new Set<RabbitLease>()
  readonly #leaseQueues = new LeaseQueues(this)
  readonly #depths: Depths
  readonly #delayed: DelayedMessages
  readonly #intake: Intake
  readonly #statuses: StatusLog
  readonly #life = new Lifetime(queueClosed)
  /** A declaration sets it: it stands nowhere on the broker. */
  #messagesMax = messagesMaxLimit
  #order: Promise<unknown> = Promise.resolve()

  constructor(host: TokenHost, name: string, partitions: number, isFirstFormat: boolean) {
    this.name = name
    this.partitions = partitions
    this.isFirstFormat = isFirstFormat
    this.options = host.options
    this.consuming = host.consuming
    this.publisher = host.publisher
    this.#depths = new Depths(this, name, () => this.#groups.keys())
    this.#delayed = new DelayedMessages(this)
    this.#statuses = new StatusLog(this)
    this.#intake = new Intake(this)
  }

  /** What a declaration says beside the number of partitions. */
  know({
    groups,
    messagesMax = this.#messagesMax,
    reusesIds = this.reusesIds,
  }: Partial<TopicOptions> & Pick<TopicOptions, 'groups'>): void {
    for (const group of groups) if (!this.#groups.has(group)) this.#groups.set(group, new DeadLetters(this, group))
    this.#messagesMax = messagesMax
    this.reusesIds = reusesIds
  }

  async append(messages: readonly NewMessage[]): Promise<Appended[]> {
    this.#life.check()
    const asked = new Map<number, number>()
    for (const { partition } of messages) {
      checkWhole('partition', partition, lowestPartition, this.partitions - 1)
      asked.set(partition, (asked.get(partition) ?? 0) + 1)
    }
    const reserved = this.#depths.reserve(asked, this.#messagesMax)
    // Calls are sent in the order in which they were made, however long one of them waits for the depth.
    const sent = this.#order.then(async () => {
      const { taken, outgoing } = this.#withRoom(messages, await reserved)
      return { taken, confirmed: this.publisher.send(outgoing) }
    })
    this.#order = sent.catch(() => {})
    const { taken, confirmed } = await sent
    const confirmations = await confirmed
    const answers: Appended[] = messages.map(() => 'full')
    for (const [order, index] of taken.entries()) {
      if (confirmations[order] === 'returned') throw this.#unroutable(messages[index]?.partition ?? 0)
      if (confirmations[order] === 'confirmed') answers[index] = 'kept'
    }
    const tracked = messages.filter((message, index) => isTracked(message) && answers[index] === 'kept')
    if (tracked.length > 0) await this.#statuses.noteAppend(tracked)
    return answers
  }

  async appendDue(schedule: string, at: number, message: NewMessage, rule = afterLatest(at)): Promise<void> {
    const deadline = performance.now() + this.options.timeoutMs
    for (;;) {
      this.#life.check()
      const token = await this.#leaseQueues.claim(scheduleName(schedule))
      if (token !== null) {
        try {
          const { appends, changes } = rule(
            Object.fromEntries(scheduleFields.map((field) => [field, token.triesOf(dueNote + field).attempts])),
          )
          if (appends && (await this.append([message]))[0] === 'full') throw topicFull(this.name)
          const notes = Object.entries(changes).map(([field, attempts]) => [dueNote + field, { attempts, crashes: 0 }] as const)
          if (notes.length > 0) await token.note(notes)
          return
        } finally {
          await token.release(token.base)
        }
      }
      // Somebody else does it now; should they die in the middle, it is ours.
      if (performance.now() > deadline) throw scheduleHeld(schedule)
      await pause(heldPauseMs, this.#life.signal)
    }
  }

  async lease(asked: LeaseOptions): Promise<QueueLease | null> {
    const { group, partition, ttlMs } = asked
    this.#deadLetters(group)
    checkWhole('partition', partition, sharedPartition, this.partitions - 1)
    checkWhole('ttlMs', ttlMs, leaseTtlMsMin, leaseTtlMsMax)
    const token = partition === sharedPartition ? null : await this.#leaseQueues.claim(leaseName(this.name, group, partition))
    if (token === null && partition !== sharedPartition) return null
    try {
      const lease = await (token === null ? SharedLease.open(this, asked) : OrderedLease.open(this, asked, token))
      this.#leases.add(lease)
      if (lease.lost.aborted) this.#leases.delete(lease)
      if (this.#life.isOver) lease.lose()
      this.#life.check()
      this.#intake.start()
      return lease
    } catch (error) {
      await token?.close()
      throw error
    }
  }

  async consumers(group: string): Promise<number> {
    this.#deadLetters(group)
    // Each of them has one consumer there, whatever it takes at the moment.
    const queue = againName(this.name, group)
    const { consumers } = await lookAt(this.consuming, this.options, queue)
    // Who hears another number gives partitions back: somebody must be able to take them.
    const hasOrdered = [...this.#leases].some((lease) => lease.group === group && lease.partition >= 0)
    if (hasOrdered && consumers !== this.#consumersTold.get(group)) await this.#leaseQueues.checkClaimable()
    this.#consumersTold.set(group, consumers)
    return consumers
  }

  async groups(): Promise<string[]> {
    return [...this.#groups.keys()].sort()
  }

  async counts(group: string): Promise<PartitionCounts[]> {
    const dead = await this.#deadLetters(group).count()
    return withChannel(this.consuming, this.options, async (channel) => {
      const again = await stateOf(channel, this.options, againName(this.name, group))
      const counts: PartitionCounts[] = []
      for (const partition of allPartitions(this.partitions)) {
        const leases = this.#leasesOf(group, partition)
        const [lease] = leases
        const { ready, consumers } = await stateOf(channel, this.options, messagesName(this.name, group, partition))
        const held = leases.reduce((sum, each) => sum + each.heldOf(partition), 0)
        counts.push({
          partition,
          depth: ready + held + (partition === sharedPartition ? again.ready : 0),
          // Both are kept together, whatever their partition.
          delayed: partition === sharedPartition ? await this.#delayed.count(channel) : 0,
          dead: partition === sharedPartition ? dead : 0,
          oldestPublishedAt: lease?.peek(partition, 1)[0]?.publishedAt ?? null,
          acknowledged: null,
          epoch: lease?.epoch ?? 0,
          leases: partition < 0 ? again.consumers : consumers,
        })
      }
      return counts
    })
  }

  async peek(group: string, partition: number, limit: number): Promise<QueueMessage[]> {
    this.#deadLetters(group)
    checkWhole('partition', partition, lowestPartition, this.partitions - 1)
    return peek(this, group, partition, limit, () => this.#leasesOf(group, partition))
  }

  async delayed(group: string, limit: number): Promise<QueueMessage[]> {
    this.#deadLetters(group)
    return this.#delayed.list(group, limit)
  }

  async reschedule(id: string, dueAt: number): Promise<boolean> {
    return this.#delayed.reschedule(id, dueAt)
  }

  async cancel(ids: readonly string[]): Promise<number> {
    return this.#delayed.cancel(ids)
  }

  deadLetters({ group, after, limit }: DeadLetterQuery): Promise<DeadMessage[]> {
    return this.#deadLetters(group).list(after, limit)
  }

  redrive(options: Parameters<QueueTopic['redrive']>[0]): Promise<number> {
    return this.#deadLetters(options.group).redrive(options)
  }

  drop({ group, letters }: Parameters<QueueTopic['drop']>[0]): Promise<number> {
    return this.#deadLetters(group).drop(letters)
  }

  async purge(group: string): Promise<number> {
    this.#deadLetters(group)
    const beganAt = Date.now()
    const purged = await withChannel(this.consuming, this.options, async (channel) => {
      let count = 0
      const queues = allPartitions(this.partitions).map((partition) => messagesName(this.name, group, partition))
      for (const queue of [...queues, againName(this.name, group)])
        count += (await answered(this.options, `purging '${queue}'`, channel.purgeQueue(queue))).messageCount
      // After all queues: a lease that has room again is sent more, from any of its queues.
      for (const lease of this.#leases) if (lease.group === group) count += await lease.giveUp()
      return count
    })
    if (purged > 0) await this.#statuses.notePurge(group, beganAt)
    return purged
  }

  /** The broker keeps the newest, whatever their age. */
  keepStatus(group: string, id: string, status: string, _retentionMs?: number, job?: string): Promise<void> {
    return this.#statuses.keep(group, id, status, job)
  }

  async status(group: string, id: string, job?: string): Promise<string | null> {
    return (await this.#statuses.read()).status(group, id, job)
  }

  async standing(group: string, id: string, job?: string): Promise<Standing> {
    checkQueueName('group', group)
    // Another process may have declared it.
    if (!this.#groups.has(group) && !(await hasQueue(this.consuming, this.options, deadName(this.name, group))))
      throw groupUnknown(this.name, group)
    return (await this.#statuses.read()).standing(group, id, job)
  }

  note(group: string, change: Change, messages: readonly NotedMessage[]): Promise<void> {
    return this.#statuses.note(group, change, messages)
  }

  catchUpStatuses(): Promise<void> {
    return this.#statuses.catchUp()
  }

  async watchStatus(_group: string, id: string, wake: () => void): Promise<() => void> {
    return this.#statuses.watch(id, wake)
  }

  /** In this process only. */
  async setPaused(group: string, paused: boolean): Promise<void> {
    this.#deadLetters(group)
    if (paused) this.#paused.add(group)
    else this.#paused.delete(group)
    for (const lease of this.#leases) lease.wake()
  }

  async isPaused(group: string): Promise<boolean> {
    this.#deadLetters(group)
    return this.isPausedHere(group)
  }

  isPausedHere(group: string): boolean {
    return this.#paused.has(group)
  }

  bury(lease: QueueLease, message: QueueMessage, reason: DeathReason, raw: ConsumeMessage | null): Promise<void> {
    return this.#deadLetters(lease.group).bury(message, reason, raw)
  }

  async keep(messages: readonly Outgoing[]): Promise<void> {
    checkKept(messages, await this.publisher.send(messages))
  }

  ended(lease: RabbitLease): void {
    this.#leases.delete(lease)
  }

  /** Ends the leases of this process, and the intake when what it has sent is there. */
  close(): Promise<void> {
    return this.#life.close(() => {
      for (const lease of this.#leases) lease.lose()
      return this.#intake.stop()
    })
  }

  /**
   * Those that have room, in the order of publishing: one of each partition in
   * turn. The broker holds a channel up that sends many messages in a row to one
   * quorum queue (quorum_commands_soft_limit, 32).
   */
  #withRoom(messages: readonly NewMessage[], room: Map<number, number>): { readonly taken: number[]; readonly outgoing: Outgoing[] } {
    const byPartition = new Map<number, number[]>()
    for (const [index, { partition }] of messages.entries()) {
      const left = room.get(partition) ?? 0
      if (left <= 0) continue
      room.set(partition, left - 1)
      const indexes = byPartition.get(partition)
      if (indexes === undefined) byPartition.set(partition, [index])
      else indexes.push(index)
    }
    const taken: number[] = []
    for (let turn = 0; byPartition.size > 0; turn++) {
      for (const [partition, indexes] of byPartition) {
        const index = indexes[turn]
        if (index === undefined) byPartition.delete(partition)
        else taken.push(index)
      }
    }
    const now = Date.now()
    const outgoing = taken.map((index): Outgoing => {
      const message = messages[index] as NewMessage
      const { availableAt, body } = message
      if (availableAt === null || availableAt <= now) return new Appending(this.name, message)
      return delayed(this.name, Buffer.from(body), propertiesOf(message), availableAt)
    })
    return { taken, outgoing }
  }

  #deadLetters(group: string): DeadLetters {
    checkQueueName('group', group)
    const letters = this.#groups.get(group)
    if (letters === undefined) throw groupUnknown(this.name, group)
    return letters
  }

  /** Messages without a key have one for each consumer of this process. */
  #leasesOf(group: string, partition: number): RabbitLease[] {
    const leased = Math.max(partition, sharedPartition)
    return [...this.#leases].filter((lease) => lease.group === group && lease.partition === leased)
  }

  #unroutable(partition: number): HeadraceError {
    return new HeadraceError(
      'topic-unknown',
      `No queue is bound to partition ${partition} of the topic '${this.name}' on RabbitMQ at ${this.options.target.address}. Declare the topic with its groups.`,
      { details: { topic: this.name, partition } },
    )
  }
}

const scheduleHeld = (schedule: string): HeadraceError =>
  new HeadraceError('engine-timeout', `Another process holds the schedule '${schedule}' and has not released it.`)
