/** Implements a topic on RabbitMQ. A topic consists of an exchange and the queues of its consumer groups. */
import type { ConsumeMessage } from 'amqplib'
import { checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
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
import { pause } from '../../../std/async/backoff.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { allPartitions, isTracked, lowestPartition } from '../partition.ts'
import { afterLatest, scheduleFields } from '../schedules/schedule-contract.ts'
import { OutgoingMessage } from './publishing/outgoing-message.ts'
import { brokerCall, queueStateOf, withChannel } from './channel-calls.ts'
import type { RabbitmqConnection } from './connection.ts'
import { DeadLetters } from './dead-letters.ts'
import { DelayedMessages } from './delayed-messages.ts'
import { DepthLimit } from './publishing/depth-limit.ts'
import { hasQueue } from './inspection/find-topic.ts'
import { IntakeRouter } from './intake-router.ts'
import { LeaseQueues } from './leases/lease-queues.ts'
import { probeQueue } from './inspection/queue-probes.ts'
import type { LeaseHost, RabbitmqLease } from './leases/lease.ts'
import type { ResolvedOptions } from './options.ts'
import { OrderedLease } from './leases/ordered-lease.ts'
import { peek } from './inspection/peek.ts'
import { checkConfirmed, type Outgoing, type Publisher } from './publishing/publisher.ts'
import { SharedLease } from './leases/shared-lease.ts'
import type { Change, NotedMessage } from './status/status-index.ts'
import { StatusLog } from './status/status-log.ts'
import type { BrokerContext } from './leases/lease-token.ts'
import { againQueueName, deadLetterQueueName, leaseName, partitionQueueName, scheduleName } from './topology.ts'
import { toDelayed } from './delay-queues.ts'
import { propertiesOf } from './message-format.ts'

/** A schedule's fields are stored in a lease's map of attempt counts, under keys with this prefix. */
const scheduleKeyPrefix = 'due'
/** The pause between two attempts to acquire a schedule that another process has locked. */
const scheduleRetryMs = 200

export class RabbitmqTopic implements QueueTopic, LeaseHost {
  readonly name: string
  readonly partitions: number
  readonly isFirstFormat: boolean
  reusesIds = false
  readonly options: ResolvedOptions
  readonly consuming: RabbitmqConnection
  readonly publisher: Publisher
  readonly #groups = new Map<string, DeadLetters>()
  readonly #paused = new Set<string>()
  readonly #lastConsumerCounts = new Map<string, number>()
  readonly #leases = new Set<RabbitmqLease>()
  readonly #leaseQueues = new LeaseQueues(this)
  readonly #depthLimit: DepthLimit
  readonly #delayed: DelayedMessages
  readonly #intakeRouter: IntakeRouter
  readonly #statuses: StatusLog
  readonly #lifetime = new Lifetime(queueClosed)
  /** The broker does not store this limit, so it is known only from a declaration in this process. */
  #messagesMax = messagesMaxLimit
  #sendChain: Promise<unknown> = Promise.resolve()

  constructor(host: BrokerContext, name: string, partitions: number, isFirstFormat: boolean) {
    this.name = name
    this.partitions = partitions
    this.isFirstFormat = isFirstFormat
    this.options = host.options
    this.consuming = host.consuming
    this.publisher = host.publisher
    this.#depthLimit = new DepthLimit(this, name, () => this.#groups.keys())
    this.#delayed = new DelayedMessages(this)
    this.#statuses = new StatusLog(this)
    this.#intakeRouter = new IntakeRouter(this)
  }

  /** Applies the settings of a topic declaration, except for the number of partitions. */
  applyDeclaration({
    groups,
    messagesMax = this.#messagesMax,
    reusesIds = this.reusesIds,
  }: Partial<TopicOptions> & Pick<TopicOptions, 'groups'>): void {
    for (const group of groups) if (!this.#groups.has(group)) this.#groups.set(group, new DeadLetters(this, group))
    this.#messagesMax = messagesMax
    this.reusesIds = reusesIds
  }

  async append(messages: readonly NewMessage[]): Promise<Appended[]> {
    this.#lifetime.throwIfClosed()
    const requested = new Map<number, number>()
    for (const { partition } of messages) {
      checkInteger('partition', partition, lowestPartition, this.partitions - 1)
      requested.set(partition, (requested.get(partition) ?? 0) + 1)
    }
    const reserved = this.#depthLimit.reserve(requested, this.#messagesMax)
    // Appends are published in call order, even if an earlier append has to wait for the broker to report the queue depth.
    const sent = this.#sendChain.then(async () => {
      const { taken, outgoing } = this.#selectWithinCapacity(messages, await reserved)
      return { taken, confirmed: this.publisher.send(outgoing) }
    })
    this.#sendChain = sent.catch(() => {})
    const { taken, confirmed } = await sent
    const confirmations = await confirmed
    const results: Appended[] = messages.map(() => 'full')
    for (const [order, index] of taken.entries()) {
      if (confirmations[order] === 'returned') throw this.#unroutableError(messages[index]?.partition ?? 0)
      if (confirmations[order] === 'confirmed') results[index] = 'kept'
    }
    const tracked = messages.filter((message, index) => isTracked(message) && results[index] === 'kept')
    if (tracked.length > 0) await this.#statuses.noteAppend(tracked)
    return results
  }

  async appendDue(schedule: string, at: number, message: NewMessage, rule = afterLatest(at)): Promise<void> {
    const deadline = performance.now() + this.options.timeoutMs
    for (;;) {
      this.#lifetime.throwIfClosed()
      const token = await this.#leaseQueues.claim(scheduleName(schedule))
      if (token !== null) {
        try {
          const { appends, changes } = rule(
            Object.fromEntries(scheduleFields.map((field) => [field, token.attemptCountsOf(scheduleKeyPrefix + field).attempts])),
          )
          if (appends && (await this.append([message]))[0] === 'full') throw topicFull(this.name)
          const notes = Object.entries(changes).map(([field, attempts]) => [scheduleKeyPrefix + field, { attempts, crashes: 0 }] as const)
          if (notes.length > 0) await token.recordAttempts(notes)
          return
        } finally {
          await token.release(token.base)
        }
      }
      // Another process holds the schedule's lock. Keep retrying, so that this process takes over if the other one dies before it
      // has finished.
      if (performance.now() > deadline) throw scheduleLockedError(schedule)
      await pause(scheduleRetryMs, this.#lifetime.signal)
    }
  }

  async lease(leaseOptions: LeaseOptions): Promise<QueueLease | null> {
    const { group, partition, ttlMs } = leaseOptions
    this.#deadLetters(group)
    checkInteger('partition', partition, sharedPartition, this.partitions - 1)
    checkInteger('ttlMs', ttlMs, leaseTtlMsMin, leaseTtlMsMax)
    const token = partition === sharedPartition ? null : await this.#leaseQueues.claim(leaseName(this.name, group, partition))
    if (token === null && partition !== sharedPartition) return null
    try {
      const lease = await (token === null ? SharedLease.open(this, leaseOptions) : OrderedLease.open(this, leaseOptions, token))
      this.#leases.add(lease)
      if (lease.lost.aborted) this.#leases.delete(lease)
      if (this.#lifetime.isClosed) lease.markLost()
      this.#lifetime.throwIfClosed()
      this.#intakeRouter.start()
      return lease
    } catch (error) {
      await token?.close()
      throw error
    }
  }

  async consumers(group: string): Promise<number> {
    this.#deadLetters(group)
    // Every consumer of the group has exactly one subscription to the `again` queue, whichever partitions it holds.
    const queue = againQueueName(this.name, group)
    const { consumers } = await probeQueue(this.consuming, this.options, queue)
    // A consumer releases partitions when the number of consumers changes. But no other consumer can claim those partitions
    // during a broker alarm. So throw in that case, instead of returning the changed number.
    const hasOrdered = [...this.#leases].some((lease) => lease.group === group && lease.partition >= 0)
    if (hasOrdered && consumers !== this.#lastConsumerCounts.get(group)) await this.#leaseQueues.checkClaimable()
    this.#lastConsumerCounts.set(group, consumers)
    return consumers
  }

  async groups(): Promise<string[]> {
    return [...this.#groups.keys()].sort()
  }

  async counts(group: string): Promise<PartitionCounts[]> {
    const dead = await this.#deadLetters(group).count()
    return withChannel(this.consuming, this.options, async (channel) => {
      const againState = await queueStateOf(channel, this.options, againQueueName(this.name, group))
      const counts: PartitionCounts[] = []
      for (const partition of allPartitions(this.partitions)) {
        const leases = this.#leasesOf(group, partition)
        const [lease] = leases
        const { ready, consumers } = await queueStateOf(channel, this.options, partitionQueueName(this.name, group, partition))
        const held = leases.reduce((sum, each) => sum + each.unacknowledgedCount(partition), 0)
        counts.push({
          partition,
          depth: ready + held + (partition === sharedPartition ? againState.ready : 0),
          // Delayed messages and dead letters are not stored by partition, so both are counted under the shared partition.
          delayed: partition === sharedPartition ? await this.#delayed.count(channel) : 0,
          dead: partition === sharedPartition ? dead : 0,
          oldestPublishedAt: lease?.peek(partition, 1)[0]?.publishedAt ?? null,
          acknowledged: null,
          epoch: lease?.epoch ?? 0,
          leases: partition < 0 ? againState.consumers : consumers,
        })
      }
      return counts
    })
  }

  async peek(group: string, partition: number, limit: number): Promise<QueueMessage[]> {
    this.#deadLetters(group)
    checkInteger('partition', partition, lowestPartition, this.partitions - 1)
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
      const queues = allPartitions(this.partitions).map((partition) => partitionQueueName(this.name, group, partition))
      for (const queue of [...queues, againQueueName(this.name, group)])
        count += (await brokerCall(this.options, `purging '${queue}'`, channel.purgeQueue(queue))).messageCount
      // Discard the prefetched messages only after all queues have been purged. Otherwise the broker would deliver more messages
      // to the lease holder from a queue that is not yet purged.
      for (const lease of this.#leases) if (lease.group === group) count += await lease.discardAll()
      return count
    })
    if (purged > 0) await this.#statuses.notePurge(group, beganAt)
    return purged
  }

  /** The retention time is ignored, because the broker retains the newest statuses regardless of their age. */
  keepStatus(group: string, id: string, status: string, _retentionMs?: number, job?: string): Promise<void> {
    return this.#statuses.append(group, id, status, job)
  }

  async status(group: string, id: string, job?: string): Promise<string | null> {
    return (await this.#statuses.read()).status(group, id, job)
  }

  async standing(group: string, id: string, job?: string): Promise<Standing> {
    checkQueueName('group', group)
    // Also check the broker, because another process may have declared a consumer group that this process does not know.
    if (!this.#groups.has(group) && !(await hasQueue(this.consuming, this.options, deadLetterQueueName(this.name, group))))
      throw groupUnknown(this.name, group)
    return (await this.#statuses.read()).queueStatus(group, id, job)
  }

  noteChange(group: string, change: Change, messages: readonly NotedMessage[]): Promise<void> {
    return this.#statuses.noteChange(group, change, messages)
  }

  catchUpStatuses(): Promise<void> {
    return this.#statuses.catchUp()
  }

  async watchStatus(_group: string, id: string, wake: () => void): Promise<() => void> {
    return this.#statuses.watch(id, wake)
  }

  /** Affects only the consumers in this process. */
  async setPaused(group: string, paused: boolean): Promise<void> {
    this.#deadLetters(group)
    if (paused) this.#paused.add(group)
    else this.#paused.delete(group)
    for (const lease of this.#leases) lease.wake()
  }

  async isPaused(group: string): Promise<boolean> {
    this.#deadLetters(group)
    return this.isPausedLocally(group)
  }

  isPausedLocally(group: string): boolean {
    return this.#paused.has(group)
  }

  addDeadLetter(lease: QueueLease, message: QueueMessage, reason: DeathReason, raw: ConsumeMessage | null): Promise<void> {
    return this.#deadLetters(lease.group).add(message, reason, raw)
  }

  async sendConfirmed(messages: readonly Outgoing[]): Promise<void> {
    checkConfirmed(messages, await this.publisher.send(messages))
  }

  onLeaseEnded(lease: RabbitmqLease): void {
    this.#leases.delete(lease)
  }

  /** Terminates the leases. Then stops the intake's router, and waits until its forwarded messages are confirmed. */
  close(): Promise<void> {
    return this.#lifetime.close(() => {
      for (const lease of this.#leases) lease.markLost()
      return this.#intakeRouter.stop()
    })
  }

  /**
   * Returns the messages that fit into their partitions, in the order in which to publish them. The order is
   * round-robin over the partitions, because the broker throttles a channel that sends many consecutive messages to one
   * quorum queue (`quorum_commands_soft_limit`, 32).
   */
  #selectWithinCapacity(
    messages: readonly NewMessage[],
    capacity: Map<number, number>,
  ): { readonly taken: number[]; readonly outgoing: Outgoing[] } {
    const byPartition = new Map<number, number[]>()
    for (const [index, { partition }] of messages.entries()) {
      const left = capacity.get(partition) ?? 0
      if (left <= 0) continue
      capacity.set(partition, left - 1)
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
      if (availableAt === null || availableAt <= now) return new OutgoingMessage(this.name, message)
      return toDelayed(this.name, Buffer.from(body), propertiesOf(message), availableAt)
    })
    return { taken, outgoing }
  }

  #deadLetters(group: string): DeadLetters {
    checkQueueName('group', group)
    const deadLetters = this.#groups.get(group)
    if (deadLetters === undefined) throw groupUnknown(this.name, group)
    return deadLetters
  }

  /** The shared partition has one lease for each consumer in this process. */
  #leasesOf(group: string, partition: number): RabbitmqLease[] {
    const leased = Math.max(partition, sharedPartition)
    return [...this.#leases].filter((lease) => lease.group === group && lease.partition === leased)
  }

  #unroutableError(partition: number): HeadraceError {
    return new HeadraceError(
      'topic-unknown',
      `No queue is bound to partition ${partition} of the topic '${this.name}' on RabbitMQ at ${this.options.target.address}. Declare the topic with its groups.`,
      { details: { topic: this.name, partition } },
    )
  }
}

const scheduleLockedError = (schedule: string): HeadraceError =>
  new HeadraceError('engine-timeout', `Another process holds the schedule '${schedule}' and has not released it.`)
