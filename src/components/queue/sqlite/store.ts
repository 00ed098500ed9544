/**
 * The operations of the SQLite queue, as synchronous functions. Each operation runs inside a transaction that its
 * caller begins and commits (see `engine.ts`). An operation that throws a `HeadraceError` has made none of the
 * requested changes.
 *
 * Each consumer group has a separate copy of a message, until that group acknowledges the message.
 */
import type { SqliteWriter } from '../../../connections/sqlite/writer.ts'
import {
  type Appended,
  type DeadLetterQuery,
  type DeadMessage,
  type DeathReason,
  groupUnknown,
  type NewMessage,
  partitionsDiffer,
  type PartitionCounts,
  type MessagePosition,
  type QueueMessage,
  reasonCharactersMax,
  type Standing,
  topicFull,
  type TopicOptions,
  type Tries,
} from '../contract.ts'
import { jobOf, queueStatusFromRow } from '../reused-message-ids.ts'
import { allPartitions } from '../partition.ts'
import { purgeStepMessagesMax } from '../purge.ts'
import { rangesOf } from '../ack-ranges.ts'
import type { ScheduleRule } from '../schedules/schedule-contract.ts'
import { cancelledRetentionMs, cancelledText, donePrefix } from '../status/status-contract.ts'
import { type DeadRow, messageOf, type MessageRow, type PlaceRow, type TopicRow } from './rows.ts'
import { type QueueStatements, queueStatements } from './statements.ts'
import { isHeld, type LeasedPartition, readPlace, StoredLeases } from './stored-leases.ts'

/** The state that is needed to append to one partition of one group. */
interface PartitionTail {
  readonly topic: TopicRow
  readonly group: string
  readonly partition: number
  /** The number of messages in the partition, including delayed messages. */
  readonly held: number
  next: number
  /**
   * The lowest position of a delayed message, or 0 if there is none. Delayed messages are stored at negative positions,
   * before all other messages.
   */
  first: number
  added: number
  delayed: number
}

interface CountsRow extends PlaceRow {
  /** The number of delayed messages whose delay has ended. */
  readonly ready: number
  readonly dead: number
  readonly oldest: number | null
}

/** Each write of a status deletes up to this many expired statuses, so they are deleted faster than they are added. */
const droppedMax = 10
const promotedMax = 1_000

export class QueueStore {
  readonly leases: StoredLeases
  readonly #sql: QueueStatements

  constructor(file: SqliteWriter) {
    this.#sql = file.prepare(queueStatements)
    this.leases = new StoredLeases(this.#sql)
  }

  topic(name: string): TopicRow | null {
    return (this.#sql.topicByName.get(name) as TopicRow | undefined) ?? null
  }

  topics(): string[] {
    return (this.#sql.topics.all() as { name: string }[]).map(({ name }) => name)
  }

  declare({ name, partitions, groups, messagesMax, reusesIds }: TopicOptions): TopicRow {
    const existing = this.topic(name)
    if (existing !== null && existing.partitions !== partitions) throw partitionsDiffer(name, existing.partitions, partitions)
    if (existing === null) this.#sql.addTopic.run(name, partitions, messagesMax)
    else if (existing.messages_max !== messagesMax) this.#sql.setMax.run(existing.n, messagesMax)
    if (reusesIds !== undefined) this.#sql.setReusesIds.run(name, Number(reusesIds))
    const topic = this.topic(name) as TopicRow
    for (const group of groups)
      if (this.#sql.addGroup.run(topic.n, group).changes)
        for (const partition of allPartitions(partitions)) this.#sql.addPlace.run(topic.n, group, partition)
    return topic
  }

  groups(topic: TopicRow): string[] {
    return (this.#sql.groups.all(topic.n) as { name: string }[]).map(({ name }) => name)
  }

  /** Throws 'topic-unknown' if the group does not exist. */
  isPaused(topic: TopicRow, group: string): boolean {
    const row = this.#sql.group.get(topic.n, group) as { paused: number } | undefined
    if (row === undefined) throw groupUnknown(topic.name, group)
    return row.paused === 1
  }

  setPaused(topic: TopicRow, group: string, paused: boolean): void {
    this.isPaused(topic, group)
    this.#sql.setPaused.run(topic.n, group, paused ? 1 : 0)
  }

  append(topic: TopicRow, messages: readonly NewMessage[], now: number): Appended[] {
    const groups = this.groups(topic)
    const tailsByPartition = new Map<number, { readonly tails: readonly PartitionTail[]; capacity: number }>()
    const results = messages.map((message): Appended => {
      const { partition, id, availableAt } = message
      let tail = tailsByPartition.get(partition)
      if (tail === undefined) {
        const places = groups.map((group) => this.#tailOf(topic, group, partition, now))
        tail = { tails: places, capacity: topic.messages_max - Math.max(...places.map(({ held }) => held)) }
        tailsByPartition.set(partition, tail)
      }
      // A plain message is a duplicate if any group still has its id. A job is a duplicate only if all groups still
      // have the id, and otherwise goes to each group that has finished the previous job.
      if (this.#sql.isThere.get(topic.n, id, partition, jobOf(message) === '' ? 0 : groups.length - 1) !== undefined) return 'duplicate'
      if (tail.capacity <= 0) return 'full'
      tail.capacity -= 1
      for (const each of tail.tails) this.#put(each, message, availableAt !== null && availableAt > now ? availableAt : null)
      return 'kept'
    })
    for (const { tails: each } of tailsByPartition.values()) for (const tail of each) this.#updateCounts(tail)
    return results
  }

  appendDue(topic: TopicRow, schedule: string, message: NewMessage, rule: ScheduleRule): void {
    const rows = this.#sql.scheduleRecord.all(schedule) as { field: string; at: number }[]
    const { appends, changes } = rule(Object.fromEntries(rows.map(({ field, at }) => [field, at])))
    if (appends && this.append(topic, [message], Date.now())[0] === 'full') throw topicFull(topic.name)
    for (const [field, value] of Object.entries(changes)) this.#sql.setScheduleField.run(schedule + field, value)
  }

  /** Returns Infinity if there is no delayed message. */
  nextDue({ topic, group, partition }: LeasedPartition): number {
    return (this.#sql.nextDue.get(topic.n, partition, group) as { at: number | null }).at ?? Number.POSITIVE_INFINITY
  }

  /** Moves the delayed messages that are due to the end of the partition. Returns false if there were none. */
  promote({ topic, group, partition }: Omit<LeasedPartition, 'epoch'>, now: number): boolean {
    const due = this.#sql.due.all(topic.n, partition, group, now, promotedMax) as { position: number }[]
    if (due.length === 0) return false
    const { next } = readPlace(this.#sql, topic, group, partition)
    for (const [index, { position }] of due.entries()) this.#sql.move.run(topic.n, partition, group, position, next + index, null)
    this.#sql.count.run(topic.n, partition, group, due.length, 0, -due.length)
    return true
  }

  consumers(topic: TopicRow, group: string): number {
    this.isPaused(topic, group)
    return this.leases.countShared(topic, group)
  }

  hasNext({ topic, group, partition }: LeasedPartition, after: number): boolean {
    if (partition < 0) return this.#sql.free.get(topic.n, partition, group, 1) !== undefined
    return this.#sql.next.get(topic.n, partition, group, after, 1) !== undefined
  }

  /** If the lease ends without being released, the messages that it has taken are redelivered as interrupted. */
  take({ topic, group, partition, epoch }: LeasedPartition, after: number, messagesMax: number, bytesMax: number): QueueMessage[] {
    const isShared = partition < 0
    const rows = isShared
      ? this.#sql.free.iterate(topic.n, partition, group, messagesMax)
      : this.#sql.next.iterate(topic.n, partition, group, after, messagesMax)
    const messages: QueueMessage[] = []
    let bytes = 0
    for (const row of rows as Iterable<MessageRow>) {
      bytes += Buffer.byteLength(row.body)
      if (messages.length > 0 && bytes > bytesMax) break
      messages.push(messageOf(row))
    }
    const last = messages.at(-1)
    if (isShared) for (const { position } of messages) this.#sql.claim.run(topic.n, partition, group, position, epoch)
    if (last !== undefined) this.#sql.took.run(topic.n, partition, group, last.position)
    return messages
  }

  acknowledge({ topic, group, epoch, partition: leasePartition }: LeasedPartition, done: readonly MessagePosition[] | number): void {
    for (const [partition, ranges] of rangesOf(done, leasePartition)) {
      let removed = 0
      for (const [first, last] of ranges) removed += Number(this.#sql.remove.run(topic.n, partition, group, first, last, epoch).changes)
      if (removed > 0) this.#sql.count.run(topic.n, partition, group, 0, removed, 0)
    }
  }

  record({ topic, group, partition }: LeasedPartition, position: number, { attempts, crashes }: Tries): void {
    this.#sql.record.run(topic.n, partition, group, position, attempts, crashes)
  }

  putBack(lease: LeasedPartition, position: number, counts: Tries, due: number | null): void {
    const { topic, group, partition } = lease
    this.record(lease, position, counts)
    this.#sql.claim.run(topic.n, partition, group, position, null)
    if (due === null) return
    const { first } = this.#tailOf(topic, group, partition)
    if (this.#sql.move.run(topic.n, partition, group, position, first - 1, due).changes)
      this.#sql.count.run(topic.n, partition, group, 0, 1, 1)
  }

  moveToDeadLetters(lease: LeasedPartition, position: number, reason: DeathReason, now: number): void {
    const { topic, group, partition } = lease
    const message = reason.message.slice(0, reasonCharactersMax)
    this.#sql.bury.run(topic.n, partition, group, position, reason.code, message, reason.attempts, now)
    this.acknowledge(lease, [{ partition, position }])
  }

  /** Delayed messages that are due are shown at the positions that they will be assigned. */
  peek(topic: TopicRow, group: string, partition: number, limit: number, now: number): QueueMessage[] {
    this.isPaused(topic, group)
    const rows = this.#sql.peek.all(topic.n, partition, group, now, limit) as unknown as (MessageRow & { readonly next: number | null })[]
    let ready = 0
    return rows.map((row) => messageOf(row.next === null ? row : { ...row, position: row.next + ready++ }))
  }

  delayed(topic: TopicRow, group: string, limit: number, now: number): QueueMessage[] {
    this.isPaused(topic, group)
    let first: (MessageRow & { readonly due: number })[] = []
    for (const partition of allPartitions(topic.partitions)) {
      const rows = this.#sql.delayed.all(topic.n, partition, group, now, limit) as unknown as typeof first
      first = [...first, ...rows].sort((a, b) => a.due - b.due || b.position - a.position).slice(0, limit)
    }
    return first.map((row) => ({ ...messageOf(row), availableAt: row.due }))
  }

  reschedule(topic: TopicRow, id: string, dueAt: number): boolean {
    return Number(this.#sql.reschedule.run(topic.n, id, dueAt).changes) > 0
  }

  cancel(topic: TopicRow, ids: readonly string[]): number {
    const cancelled = new Set<string>()
    for (const id of new Set(ids)) {
      for (const { partition, name, position, holder } of this.#sql.byId.all(topic.n, id) as unknown as (MessageRow & {
        name: string
        holder: number | null
      })[]) {
        const { held, taken } = readPlace(this.#sql, topic, name, partition)
        if (holder !== null || (partition >= 0 && held === 1 && position > 0 && position <= taken)) continue
        this.#saveCancelledStatuses(topic, name, partition, position, position)
        this.#sql.drop.run(topic.n, partition, name, position)
        this.#sql.count.run(topic.n, partition, name, 0, position > 0 ? 1 : 0, position > 0 ? 0 : -1)
        cancelled.add(id)
      }
    }
    return cancelled.size
  }

  status(topic: TopicRow, group: string, id: string): string | null {
    return (this.#sql.status.get(topic.n, group, id) as { status: string } | undefined)?.status ?? null
  }

  queueStatus(topic: TopicRow, group: string, id: string): Standing {
    const row = this.#sql.standing.get(topic.n, group, id) as Record<string, unknown> | undefined
    if (row === undefined) throw groupUnknown(topic.name, group)
    return queueStatusFromRow(row)
  }

  /**
   * Any status may be stored for a job that is still queued. For a purged job, only the result may be stored, and only
   * while no newer job with the same id has a status.
   */
  mayReport(topic: TopicRow, group: string, id: string, job: string, status: string): boolean {
    if (this.#sql.hasJob.get(topic.n, group, id, job) !== undefined) return true
    return status.startsWith(donePrefix) && this.status(topic, group, id) === cancelledText(job)
  }

  saveStatus(topic: TopicRow, group: string, id: string, status: string, now: number, retentionMs: number): void {
    this.#sql.dropStatus.run(now, droppedMax)
    this.#sql.keepStatus.run(topic.n, group, id, status, now + retentionMs)
  }

  deadLetters(topic: TopicRow, { group, after = '0', limit }: DeadLetterQuery): DeadMessage[] {
    this.isPaused(topic, group)
    return (this.#sql.dead.all(topic.n, group, Number(after), limit) as unknown as DeadRow[]).map((row) => ({
      letter: String(row.n),
      message: messageOf(row),
      reason: { code: row.code, message: row.reason, attempts: row.attempts },
      diedAt: row.died_at,
    }))
  }

  redrive(topic: TopicRow, group: string, names: readonly string[] | undefined, limit: number): number {
    this.isPaused(topic, group)
    const rows =
      names === undefined
        ? (this.#sql.deadFirst.all(topic.n, group, limit) as unknown as DeadRow[])
        : names.flatMap((name) => (this.#sql.deadOne.get(topic.n, group, Number(name)) as DeadRow | undefined) ?? [])
    const inOrder = [...new Map(rows.map((row) => [row.n, row])).values()].sort((a, b) => a.partition - b.partition || a.origin - b.origin)
    const first = inOrder.slice(0, limit)
    for (const row of first) {
      const tail = this.#tailOf(topic, group, row.partition)
      this.#put(tail, messageOf(row), null, { redriven: row.redriven + 1, origin: row.origin })
      this.#updateCounts(tail)
      this.#sql.dropDead.run(topic.n, group, row.n)
    }
    return first.length
  }

  drop(topic: TopicRow, group: string, names: readonly string[]): number {
    this.isPaused(topic, group)
    return names.reduce((dropped, name) => dropped + Number(this.#sql.dropDead.run(topic.n, group, Number(name)).changes), 0)
  }

  /** Deletes one chunk of a partition's messages for `purgeInSteps`. Returns the number of deleted messages. */
  purge(topic: TopicRow, group: string, partition: number, last: number, now: number): number {
    this.promote({ topic, group, partition }, now)
    const { upTo } = this.#sql.purgeEnd.get(topic.n, partition, group, last, purgeStepMessagesMax) as { upTo: number }
    this.#saveCancelledStatuses(topic, group, partition, 1, upTo)
    const removed = Number(this.#sql.purge.run(topic.n, partition, group, upTo).changes)
    this.#sql.count.run(topic.n, partition, group, 0, removed, 0)
    return removed
  }

  counts(topic: TopicRow, group: string, now: number): PartitionCounts[] {
    this.isPaused(topic, group)
    return allPartitions(topic.partitions).map((partition) => {
      const place = this.#sql.counts.get(topic.n, partition, group, now) as unknown as CountsRow
      const { next, gone, delayed, epoch, ready, dead, oldest } = place
      return {
        partition,
        depth: next - 1 - gone + ready,
        delayed: delayed - ready,
        dead,
        oldestPublishedAt: oldest,
        acknowledged: gone,
        epoch,
        leases: partition < 0 ? this.consumers(topic, group) : Number(isHeld(place)),
      }
    })
  }

  #saveCancelledStatuses(topic: TopicRow, group: string, partition: number, first: number, last: number): void {
    const now = Date.now()
    const written = Number(this.#sql.keepCancelled.run(topic.n, partition, group, first, last, now + cancelledRetentionMs).changes)
    if (written > 0) this.#sql.dropStatus.run(now, written + droppedMax)
  }

  /** If `now` is given, the messages that are due by then are promoted first, so that new messages follow them. */
  #tailOf(topic: TopicRow, group: string, partition: number, now?: number): PartitionTail {
    let place = readPlace(this.#sql, topic, group, partition)
    while (now !== undefined && place.delayed > 0 && this.promote({ topic, group, partition }, now))
      place = readPlace(this.#sql, topic, group, partition)
    const { next, gone, delayed } = place
    const { position } = this.#sql.lowest.get(topic.n, partition, group) as { position: number | null }
    return { topic, group, partition, held: next - 1 - gone + delayed, next, first: Math.min(position ?? 0, 0), added: 0, delayed: 0 }
  }

  #put(
    tail: PartitionTail,
    message: NewMessage,
    due: number | null,
    redrive?: { readonly redriven: number; readonly origin: number },
  ): void {
    const { id, key, headers, body, publishedAt, availableAt } = message
    const position = due === null ? tail.next : tail.first - 1
    const { redriven, origin } = redrive ?? { redriven: 0, origin: position }
    const fields = [id, key, JSON.stringify(headers), body, publishedAt, availableAt] as const
    // The insert does nothing if the id is already queued. This can happen to a redriven dead letter whose publisher has sent the
    // message again.
    if (!this.#sql.put.run(tail.topic.n, tail.partition, tail.group, position, ...fields, due, redriven, origin).changes) return
    if (due === null) {
      tail.next += 1
      tail.added += 1
    } else {
      tail.first -= 1
      tail.delayed += 1
    }
  }

  #updateCounts({ topic, group, partition, added, delayed }: PartitionTail): void {
    if (added + delayed > 0) this.#sql.count.run(topic.n, partition, group, added, 0, delayed)
  }
}
