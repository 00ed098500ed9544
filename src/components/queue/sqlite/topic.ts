/** A topic of a SQLite queue. Each call either reads the file directly, or runs as a write in the engine's next group commit. */
import { checkInteger } from '../../../std/options/bounds.ts'
import {
  type Appended,
  checkQueueName,
  type LeaseOptions,
  leaseTtlMsMax,
  leaseTtlMsMin,
  type NewMessage,
  type QueueLease,
  type QueueTopic,
  sharedPartition,
  type Standing,
  topicUnknown,
} from '../contract.ts'
import { purgeInSteps } from '../purge.ts'
import { afterLatest } from '../schedules/schedule-contract.ts'
import { type LeaseHost, SqliteLease, partitionWatchKey } from './lease.ts'
import type { TopicRow } from './rows.ts'

export class SqliteTopic implements QueueTopic {
  readonly name: string
  readonly partitions: number
  readonly isFirstFormat: boolean
  readonly reusesIds: boolean
  readonly #engine: LeaseHost
  readonly #row: TopicRow

  constructor(engine: LeaseHost, row: TopicRow) {
    this.name = row.name
    this.partitions = row.partitions
    this.isFirstFormat = row.is_first_format === 1
    this.reusesIds = row.reuses_ids === 1
    this.#engine = engine
    this.#row = row
  }

  append(messages: readonly NewMessage[]): Promise<Appended[]> {
    const { store } = this.#engine
    const touched = new Set(messages.map(({ partition }) => partitionWatchKey(this.#row.n, partition)))
    return this.#engine.step(true, () => store.append(this.#readCurrentRow(), messages, Date.now()), touched)
  }

  appendDue(schedule: string, at: number, message: NewMessage, rule = afterLatest(at)): Promise<void> {
    return this.#engine.step(true, () => this.#engine.store.appendDue(this.#readCurrentRow(), schedule, message, rule))
  }

  async lease(options: LeaseOptions): Promise<QueueLease | null> {
    checkQueueName('group', options.group)
    checkInteger('partition', options.partition, sharedPartition, this.partitions - 1)
    checkInteger('ttlMs', options.ttlMs, leaseTtlMsMin, leaseTtlMsMax)
    const { leases } = this.#engine.store
    // Check with a read first. A consumer that has less than its share of the partitions requests them repeatedly, and
    // a read takes no lock and wakes no watchers.
    if (this.#engine.read(() => leases.isTaken(this.#row, options))) return null
    const touched = new Set([partitionWatchKey(this.#row.n, options.partition)])
    const epoch = await this.#engine.step(false, () => leases.grant(this.#row, options), touched)
    return epoch === null ? null : new SqliteLease(this.#engine, this.#row, options, epoch)
  }

  async groups(): Promise<string[]> {
    return this.#engine.read(() => this.#engine.store.groups(this.#row))
  }

  async consumers(group: string): Promise<number> {
    return this.#engine.read(() => this.#engine.store.consumers(this.#row, group))
  }

  async counts(group: string): ReturnType<QueueTopic['counts']> {
    return this.#engine.read(() => this.#engine.store.counts(this.#row, group, Date.now()))
  }

  async peek(group: string, partition: number, limit: number): ReturnType<QueueTopic['peek']> {
    return this.#engine.read(() => this.#engine.store.peek(this.#row, group, partition, limit, Date.now()))
  }

  async delayed(group: string, limit: number): ReturnType<QueueTopic['delayed']> {
    return this.#engine.read(() => this.#engine.store.delayed(this.#row, group, limit, Date.now()))
  }

  reschedule(id: string, dueAt: number): Promise<boolean> {
    return this.#engine.step(true, () => this.#engine.store.reschedule(this.#row, id, dueAt))
  }

  cancel(ids: readonly string[]): Promise<number> {
    return this.#engine.step(true, () => this.#engine.store.cancel(this.#row, ids))
  }

  async deadLetters(query: Parameters<QueueTopic['deadLetters']>[0]): ReturnType<QueueTopic['deadLetters']> {
    return this.#engine.read(() => this.#engine.store.deadLetters(this.#row, query))
  }

  redrive({ group, letters, limit }: Parameters<QueueTopic['redrive']>[0]): Promise<number> {
    return this.#engine.step(true, () => this.#engine.store.redrive(this.#row, group, letters, limit))
  }

  drop({ group, letters }: Parameters<QueueTopic['drop']>[0]): Promise<number> {
    return this.#engine.step(true, () => this.#engine.store.drop(this.#row, group, letters))
  }

  async purge(group: string): Promise<number> {
    const { store } = this.#engine
    // Read the message counts as part of a group commit, so that they include the messages of all earlier `append` calls.
    const counts = await this.#engine.step(false, () => store.counts(this.#row, group, Date.now()))
    return purgeInSteps(counts, (partition, last) =>
      this.#engine.step(true, () => store.purge(this.#row, group, partition, last, Date.now())),
    )
  }

  keepStatus(group: string, id: string, status: string, retentionMs: number, job?: string): Promise<void> {
    const { store } = this.#engine
    const save = (): void => {
      if (job === undefined || store.mayReport(this.#row, group, id, job, status))
        store.saveStatus(this.#row, group, id, status, Date.now(), retentionMs)
    }
    return this.#engine.step(false, save, new Set([this.#statusWatchKey(group, id)]))
  }

  tryWrite(group: string): Promise<void> {
    return this.keepStatus(group, 'headrace-trial', '', 1_000)
  }

  async status(group: string, id: string): Promise<string | null> {
    return this.#engine.read(() => this.#engine.store.status(this.#row, group, id))
  }

  async standing(group: string, id: string): Promise<Standing> {
    return this.#engine.read(() => this.#engine.store.queueStatus(this.#row, group, id))
  }

  async watchStatus(group: string, id: string, wake: () => void): Promise<() => void> {
    return this.#engine.watch(wake, this.#statusWatchKey(group, id))
  }

  setPaused(group: string, paused: boolean): Promise<void> {
    return this.#engine.step(true, () => this.#engine.store.setPaused(this.#row, group, paused))
  }

  async isPaused(group: string): Promise<boolean> {
    return this.#engine.read(() => this.#engine.store.isPaused(this.#row, group))
  }

  /** Call this inside the transaction that needs the message limit, because another process may have changed the limit. */
  #readCurrentRow(): TopicRow {
    const topic = this.#engine.store.topic(this.name)
    if (topic === null) throw topicUnknown(this.name)
    return topic
  }

  #statusWatchKey(group: string, id: string): string {
    return `${this.#row.n} ${group} ${id}`
  }
}
