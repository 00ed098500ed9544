/**
 * The PostgreSQL queue engine. `sql.ts` describes the protocol.
 *
 * Messages are durable once their transaction has committed with `synchronous_commit=on`. LISTEN does not work
 * through a pooler in transaction mode, so consumers then depend on polling.
 */
import { checkSchemaOptions, type SchemaOptions } from '../../../connections/postgres/queue-and-lock-schema.ts'
import { checkPoolerOption, type PoolerOptions } from '../../../connections/postgres/pooler.ts'
import { postgresSettings, standardPostgresUrl } from '../../../connections/postgres/url.ts'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { redactUrl } from '../../../connections/url.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import {
  type Appended,
  checkQueueName,
  checkTopic,
  groupUnknown,
  type LeaseOptions,
  leaseTtlMsMax,
  leaseTtlMsMin,
  type NewMessage,
  partitionsDiffer,
  type QueueCapabilities,
  type QueueEngine,
  type QueueLease,
  type QueueTopic,
  type Sharing,
  sharedPartition,
  type Standing,
  topicFull,
  type TopicOptions,
  topicUnknown,
  queueClosed,
} from '../contract.ts'
import { queueStatusFromRow } from '../reused-message-ids.ts'
import { purgeInSteps } from '../purge.ts'
import { afterLatest } from '../schedules/schedule-contract.ts'
import { QueueAppends } from './appends.ts'
import { QueueClient, type QueueRow } from './client.ts'
import { PostgresLease } from './lease.ts'
import { appendedOf, messageFromRow, messageToRow } from './rows.ts'
import { recordChanged } from './schedule-sql.ts'
import { callInTransaction } from './user-transaction.ts'
import { Poller } from './poller.ts'

export interface PostgresQueueOptions extends SchemaOptions, PoolerOptions {
  /** The connection URL, in the form `postgres://user:password@host:port/database`. */
  readonly url: string | undefined
  /** If true, the first call creates any missing tables and functions. If false, run `postgresQueueSql()` in a migration. Default: true. */
  readonly setUp?: boolean | undefined
  /** The timeout for one call, in milliseconds. Default: 5000. */
  readonly timeoutMs?: number | undefined
  /** The maximum number of pooled connections, not counting the session that listens for notifications. Default: 8. */
  readonly connectionsMax?: number | undefined
}

export const postgresQueueCapabilities: QueueCapabilities = Object.freeze({
  expires: true,
  dedupes: true,
  exactBounds: true,
  remembersTopics: true,
  pauses: true,
})

/**
 * In a user's transaction, messages without a position count towards `messagesMax` only if that limit is at most this
 * value. For larger limits, counting them would be too expensive.
 */
const countedMax = 10_000

interface TopicInfo {
  readonly n: number
  readonly name: string
  readonly partitions: number
  /** The message limit per partition at the time when the topic was opened. */
  readonly messagesMax: number
  readonly reusesIds: boolean
}

const optionNames = ['url', 'pooler', 'headraceSchema', 'schema', 'setUp', 'timeoutMs', 'connectionsMax']

/**
 * Creates a queue engine that stores messages in PostgreSQL.
 *
 * ```ts
 * const queue = createQueue({ engine: postgresQueue({ url: process.env.QUEUE_URL }) })
 * await queue.declare('orders')
 * await queue.producer.publish('orders', { sku: 'tea' })
 * ```
 *
 * Throws 'option-invalid' and 'option-unknown'.
 */
export function postgresQueue(options: PostgresQueueOptions): QueueEngine {
  checkNames('postgresQueue', options, optionNames)
  const { url, pooler, headraceSchema, schema, setUp = true, timeoutMs = 5_000, connectionsMax = 8 } = options
  const standardUrl = standardPostgresUrl('postgresQueue', url)
  checkPoolerOption('postgresQueue', options)
  checkSchemaOptions('postgresQueue', options)
  if (typeof setUp !== 'boolean') throw new HeadraceError('option-invalid', 'setUp must be true or false.')
  checkInteger('timeoutMs', timeoutMs, 10, 600_000)
  checkInteger('connectionsMax', connectionsMax, 2, 1_000)
  const settings = postgresSettings('postgresQueue', standardUrl)
  const client = new QueueClient({ settings, schemas: { headraceSchema, schema }, setUp, timeoutMs, connectionsMax, pooler })
  // Leave the role out of the location, because programs often use the same queue with different roles.
  const server = redactUrl(standardUrl, '').replace(/^[^/]*\/\/(?:[^/]*@)?/, '')
  return new PostgresQueueEngine(client, `${server} ${headraceSchema ?? schema ?? ''}`)
}

class PostgresQueueEngine implements QueueEngine {
  readonly engine = 'postgres'
  readonly capabilities = postgresQueueCapabilities
  readonly location: string
  readonly #client: QueueClient
  readonly #poller: Poller
  /** All objects for a topic share its appends, so that appends stay in order across callers. */
  readonly #appends = new Map<number, QueueAppends>()

  constructor(client: QueueClient, location: string) {
    this.#client = client
    this.location = location
    this.#poller = new Poller(client)
  }

  async declare(options: TopicOptions): Promise<QueueTopic> {
    if (this.#client.closed) throw queueClosed()
    checkTopic(options)
    const { name, partitions, messagesMax, groups, reusesIds = null } = options
    await this.#client.setUp()
    const { rows } = await this.#client.query(this.#client.statements.declare, [name, partitions, messagesMax, groups, reusesIds])
    const known = Number(rows[0]?.['partitions'])
    if (known !== partitions) throw partitionsDiffer(name, known, partitions)
    return this.#topic({ n: Number(rows[0]?.['n']), name, partitions, messagesMax, reusesIds: rows[0]?.['reuses_ids'] === true })
  }

  async open(name: string): Promise<QueueTopic> {
    checkQueueName('topic', name)
    await this.#client.setUp()
    const { rows } = await this.#client.read(this.#client.statements.open, [name])
    if (rows[0] === undefined) {
      await this.#client.checkRowSecurity()
      throw topicUnknown(name)
    }
    const { n, partitions, messages_max: messagesMax } = rows[0]
    return this.#topic({
      n: Number(n),
      name,
      partitions: Number(partitions),
      messagesMax: Number(messagesMax),
      reusesIds: rows[0]['reuses_ids'] === true,
    })
  }

  async topics(): Promise<string[]> {
    await this.#client.setUp()
    const { rows } = await this.#client.read(this.#client.statements.topics)
    if (rows.length === 0) await this.#client.checkRowSecurity()
    return rows.map((row) => String(row['name']))
  }

  endUpgrade(): void {
    this.#client.endUpgrade()
  }

  close(): Promise<void> {
    return this.#client.close()
  }

  #topic(known: TopicInfo): QueueTopic {
    const { n } = known
    const appends = this.#appends.getOrInsertComputed(n, () => new QueueAppends(this.#client, n))
    return new PostgresTopic(this.#client, known, appends, this.#poller)
  }
}

class PostgresTopic implements QueueTopic {
  readonly name: string
  readonly partitions: number
  readonly isFirstFormat: boolean
  readonly reusesIds: boolean
  readonly #topicId: number
  readonly #isCounted: boolean
  readonly #client: QueueClient
  readonly #appends: QueueAppends
  readonly #poller: Poller

  constructor(client: QueueClient, { n, name, partitions, messagesMax, reusesIds }: TopicInfo, appends: QueueAppends, poller: Poller) {
    this.name = name
    this.partitions = partitions
    this.isFirstFormat = client.isFirstFormat(n)
    this.reusesIds = reusesIds
    this.#topicId = n
    this.#isCounted = messagesMax <= countedMax
    this.#client = client
    this.#appends = appends
    this.#poller = poller
  }

  append(messages: readonly NewMessage[]): Promise<Appended[]> {
    return this.#appends.append(messages)
  }

  async appendDue(schedule: string, at: number, message: NewMessage, rule = afterLatest(at)): Promise<void> {
    const { statements, timeoutMs } = this.#client
    for (const deadline = performance.now() + timeoutMs; performance.now() < deadline;) {
      const record = (await this.#client.query(statements.scheduleRecord, [schedule])).rows[0]?.['record'] as string
      const { appends, changes } = rule(JSON.parse(record))
      if (!appends && Object.keys(changes).length === 0) return
      const values = [
        this.#topicId,
        message.partition,
        appends ? JSON.stringify(messageToRow(message, this.#client.encoding)) : null,
        schedule,
        record,
        JSON.stringify(changes),
      ]
      const [row] = await this.#appends.sequencer.append(statements.appendDue, values, [message.partition])
      if (Number(row?.['state']) === recordChanged) continue
      if (appendedOf(row?.['state']) === 'full') throw topicFull(this.name)
      return
    }
    throw new HeadraceError('engine-timeout', `Other processes kept changing the schedule '${schedule}' for ${timeoutMs} ms. Try again.`)
  }

  async appendWithin(transaction: unknown, messages: readonly NewMessage[]): Promise<Appended[]> {
    const { publish, publishCounting } = this.#client.statements
    const results: Appended[] = []
    for (const message of messages) {
      const values = [this.#topicId, JSON.stringify([messageToRow(message, this.#client.encoding)])]
      const [row] = await (this.#isCounted
        ? callInTransaction(transaction, publishCounting, [...values, message.partition, message.id])
        : callInTransaction(transaction, publish, values))
      results.push(row === undefined ? 'full' : appendedOf(row['state']))
    }
    this.#appends.sequencer.sequenceInBackground()
    return results
  }

  async lease(options: LeaseOptions): Promise<QueueLease | null> {
    const { group, partition, ttlMs } = options
    checkQueueName('group', group)
    checkInteger('partition', partition, sharedPartition, this.partitions - 1)
    checkInteger('ttlMs', ttlMs, leaseTtlMsMin, leaseTtlMsMax)
    const { rows } = await this.#client.query(this.#client.statements.lease, [this.#topicId, partition, group, ttlMs])
    if (rows[0] === undefined) throw await this.#groupUnknownError(group)
    const { epoch = null } = rows[0]
    return epoch === null
      ? null
      : new PostgresLease(this.#client, this.#poller, { n: this.#topicId, name: this.name }, options, Number(epoch))
  }

  async consumers(group: string): Promise<number> {
    return (await this.sharing(group)).consumers
  }

  async sharing(group: string): Promise<Sharing> {
    // The statement is shared with other callers, and a name that the server refuses would make it fail for all of them.
    checkQueueName('group', group)
    return this.#poller.sharing(this.#topicId, group)
  }

  async groups(): Promise<string[]> {
    const { rows } = await this.#client.read(this.#client.statements.groups, [this.#topicId])
    return rows.map((row) => String(row['name']))
  }

  async counts(group: string): ReturnType<QueueTopic['counts']> {
    const { rows } = await this.#client.read(this.#client.statements.counts, [this.#topicId, group])
    if (rows.length === 0) throw await this.#groupUnknownError(group)
    return rows.map((row) => ({
      partition: Number(row['partition']),
      depth: Number(row['depth']),
      delayed: Number(row['delayed']),
      dead: Number(row['dead']),
      oldestPublishedAt: row['oldest'] === null ? null : Number(row['oldest']),
      acknowledged: Number(row['gone']),
      epoch: Number(row['epoch']),
      leases: Number(row['leases']),
    }))
  }

  async peek(group: string, partition: number, limit: number): ReturnType<QueueTopic['peek']> {
    await this.isPaused(group)
    const { rows } = await this.#client.read(this.#client.statements.peek, [this.#topicId, partition, group, limit])
    return rows.map((row) => messageFromRow(row, partition, this.#client.encoding))
  }

  async delayed(group: string, limit: number): ReturnType<QueueTopic['delayed']> {
    await this.isPaused(group)
    const { rows } = await this.#client.read(this.#client.statements.delayed, [this.#topicId, group, limit])
    return rows.map((row) => messageFromRow(row, Number(row['partition']), this.#client.encoding))
  }

  async reschedule(id: string, dueAt: number): Promise<boolean> {
    return (await this.#client.query(this.#client.statements.reschedule, [this.#topicId, id, dueAt])).rows[0]?.['moved'] === true
  }

  async cancel(ids: readonly string[]): Promise<number> {
    const { rows } = await this.#client.query(this.#client.statements.cancel, [this.#topicId, ids])
    return Number(rows[0]?.['cancelled'])
  }

  async deadLetters({ group, after = '0', limit }: Parameters<QueueTopic['deadLetters']>[0]): ReturnType<QueueTopic['deadLetters']> {
    await this.isPaused(group)
    const { rows } = await this.#client.read(this.#client.statements.dead, [
      this.#topicId,
      group,
      deadLetterNumbers([after])[0] ?? '0',
      limit,
    ])
    return rows.map((row) => ({
      letter: String(row['n']),
      message: messageFromRow(row, Number(row['partition']), this.#client.encoding),
      reason: {
        code: String(row['code']),
        message: this.#client.encoding.decodeText(String(row['reason'])),
        attempts: Number(row['attempts']),
      },
      diedAt: Number(row['died_at']),
    }))
  }

  async redrive({ group, letters, limit }: Parameters<QueueTopic['redrive']>[0]): Promise<number> {
    await this.isPaused(group)
    const { rows } = await this.#client.query(this.#client.statements.redrive, [
      this.#topicId,
      group,
      letters === undefined ? null : deadLetterNumbers(letters),
      limit,
    ])
    return Number(rows[0]?.['moved'])
  }

  async drop({ group, letters }: Parameters<QueueTopic['drop']>[0]): Promise<number> {
    await this.isPaused(group)
    const { rows } = await this.#client.query(this.#client.statements.drop, [this.#topicId, group, deadLetterNumbers(letters)])
    return Number(rows[0]?.['dropped'])
  }

  async purge(group: string): Promise<number> {
    // First assign positions to the messages that are ready for delivery, so that a transaction that commits during the purge is
    // ordered behind them. If this times out, the purge steps also delete the messages that still have no position.
    await this.#appends.sequencer.sequenceDue(null).catch((error: unknown) => {
      if (!HeadraceError.is(error) || error.code !== 'engine-timeout') throw error
    })
    return purgeInSteps(await this.counts(group), async (partition, last) => {
      const { rows } = await this.#client.query(this.#client.statements.purge, [this.#topicId, partition, group, last])
      return Number(rows[0]?.['purged'])
    })
  }

  async keepStatus(group: string, id: string, status: string, retentionMs: number, job?: string): Promise<void> {
    const { statements, encoding } = this.#client
    await this.#client.query(statements.keepStatus, [this.#topicId, group, id, encoding.encodeJson(status), retentionMs, job ?? null])
  }

  tryWrite(group: string): Promise<void> {
    return this.keepStatus(group, 'headrace-trial', '', 1_000)
  }

  async status(group: string, id: string): Promise<string | null> {
    const { rows } = await this.#client.read(this.#client.statements.standing, [this.#topicId, group, id])
    return this.#queueStatusFromRow(rows[0] ?? {}).status
  }

  async standing(group: string, id: string): Promise<Standing> {
    const { rows } = await this.#client.read(this.#client.statements.standing, [this.#topicId, group, id])
    if (rows[0] === undefined) throw await this.#groupUnknownError(group)
    return this.#queueStatusFromRow(rows[0])
  }

  #queueStatusFromRow(row: QueueRow): Standing {
    const { status } = row
    return queueStatusFromRow(typeof status === 'string' ? { ...row, status: this.#client.encoding.decodeJson(status) } : row)
  }

  watchStatus(group: string, id: string, wake: () => void): Promise<() => void> {
    return this.#client.watch(`${this.#topicId} ${group} ${id}`, wake)
  }

  async setPaused(group: string, paused: boolean): Promise<void> {
    const { rows } = await this.#client.query(this.#client.statements.setPaused, [this.#topicId, group, paused])
    if (rows.length === 0) throw await this.#groupUnknownError(group)
  }

  async isPaused(group: string): Promise<boolean> {
    const { rows } = await this.#client.read(this.#client.statements.paused, [this.#topicId, group])
    if (rows[0] === undefined) throw await this.#groupUnknownError(group)
    return rows[0]['paused'] === true
  }

  async #groupUnknownError(group: string): Promise<HeadraceError> {
    await this.#client.checkRowSecurity()
    return groupUnknown(this.name, group)
  }
}

/** Dead letters are identified by numbers, so no other id can match. */
const deadLetterNumbers = (names: readonly string[]): string[] => names.filter((name) => /^\d{1,18}$/.test(name))
