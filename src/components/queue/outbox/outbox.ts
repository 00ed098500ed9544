/**
 * The transactional outbox: a message is published if and only if the transaction that wrote it has committed.
 *
 * `addToOutbox` inserts rows through the database handle of that transaction. The rows form a feed (`outbox-feed.ts`),
 * which one relay at a time publishes (`relay.ts`).
 *
 * The messages of a key stay in order if each transaction locks or updates that key's row in the user's table before it
 * adds the message. A transaction about that key normally does so anyway. The outbox rows of the key then become
 * visible in the order of their numbers.
 */
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { isLog, type LogEngine } from '../../log/contract.ts'
import { scriptsOf } from '../../../connections/migration-scripts.ts'
import type { Database } from '../../../databases/contract.ts'
import { detach } from '../../../std/async/detach.ts'
import type { ErrorCode } from '../../../std/errors/error-table.ts'
import { HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { checkQueueName, type QueueEngine, type QueueTopic } from '../contract.ts'
import { notifyError } from '../consumer/handler-failure.ts'
import type { DeadItem } from './feed-contract.ts'
import type { InboxEngine, Transact } from './inbox.ts'
import { newMessage, type PublishOptions } from '../message.ts'
import { queueLimitTable } from '../options.ts'
import { OutboxFeed, type OutboxItem, outboxTable as table } from './outbox-feed.ts'
import { OutboxLogPublisher } from './outbox-log-publisher.ts'
import { RelayAppender } from './relay-appender.ts'
import { Relay } from './relay.ts'
import { outboxTables } from '../../../connections/user-tables/inbox-outbox.ts'

export interface OutboxMessage extends Omit<PublishOptions, 'signal' | 'transaction'> {
  readonly topic: string
  readonly message: unknown
}

export interface RelayOptions {
  /**
   * The queue engine, `kafkaLog(…)` or `rocketmqLog(…)` to which the messages are published. Messages stay in the outbox
   * until their topic exists. Closing the relay does not close the engine.
   */
  readonly engine: QueueEngine | LogEngine
  readonly transact: Transact
  /**
   * On Kafka, the prefix of the relay's transactional ids and of its topic `<name>.receipts`. All relays of an outbox
   * must have the same name. Different outboxes may share a name. Default: 'headrace-outbox'.
   */
  readonly name?: string | undefined
  /** The maximum number of messages that the relay reads from the outbox at a time. Default: 500. */
  readonly batch?: number | undefined
  /**
   * The polling interval, in milliseconds. This is the longest time until the relay notices a committed message if
   * `wake` is not called. Default: 25.
   */
  readonly pollMs?: number | undefined
  /** How long another process waits before it takes over from a relay that has died, in milliseconds. Default: 10000. */
  readonly leaseTtlMs?: number | undefined
  /**
   * Called with errors from which the relay recovers. Also called when a topic's messages cannot be published (once per
   * reason), and when messages become dead letters. Default: emits a process warning.
   */
  readonly onError?: ((error: HeadraceError) => void) | undefined
}

const listMax = 1_000

/** The SQL script that creates the outbox tables, for each database type. Run it in a migration. The script is idempotent. */
export const outboxSchema: Readonly<Record<InboxEngine, string>> = scriptsOf(outboxTables)

/**
 * Writes messages to the outbox in the transaction of `database`, and returns their ids.
 *
 * ```ts
 * await transact(async (database) => {
 *   await database.updateMany('orders', 'id', [{ id, state: 'paid' }])
 *   await addToOutbox(database, [{ topic: 'order.paid', key: id, message: { id } }])
 * })
 * ```
 *
 * Throws 'message-invalid' and 'message-too-large'.
 */
export async function addToOutbox(
  database: Database,
  messages: readonly OutboxMessage[],
  limits: { readonly messageBytesMax?: number | undefined } = {},
): Promise<string[]> {
  checkNames('addToOutbox', limits, ['messageBytesMax'])
  const { messageBytesMax = queueLimitTable.messageBytesMax.default } = limits
  const now = Date.now()
  const rows = messages.map(({ topic, message, ...options }) => {
    const { id, key, headers, body, availableAt } = newMessage(message, options, { partitions: 1 }, messageBytesMax, now)
    return { topic, id, key_text: key, headers: JSON.stringify(headers), body, published_at: now, available_at: availableAt }
  })
  await database.insertMany(table, rows)
  return rows.map(({ id }) => id)
}

/**
 * Starts a relay that publishes the messages in the outbox until the relay is closed.
 *
 * ```ts
 * const { transact } = sqliteTransactions({ file: './data/shop.sqlite', schema: outboxSchema.sqlite })
 * const relay = startOutboxRelay({ engine: queue.engine, transact })
 *
 * process.once('SIGTERM', () => relay.close())
 * ```
 *
 * Start a relay in every process. Only one relay is active at a time, and another takes over if the active relay dies.
 */
export function startOutboxRelay(options: RelayOptions): OutboxRelay {
  return new OutboxRelay(options)
}

export class OutboxRelay implements AsyncDisposable {
  readonly #lifetime = new Lifetime()
  readonly #feed: OutboxFeed
  readonly #relay: Relay<OutboxItem>
  readonly #logPublisher: OutboxLogPublisher | null
  readonly #leaseTtlMs: number

  constructor(options: RelayOptions) {
    checkNames('startOutboxRelay', options, ['engine', 'transact', 'name', 'batch', 'pollMs', 'leaseTtlMs', 'onError'])
    const { engine, transact, name = 'headrace-outbox', batch = 500, pollMs = 25, leaseTtlMs = 10_000, onError } = options
    if (!isLog(engine) && typeof engine?.open !== 'function')
      throw new HeadraceError('option-invalid', 'startOutboxRelay needs an engine, such as sqliteQueue({ file }) or kafkaLog({ url }).')
    if (typeof name !== 'string' || !/^[\w.-]{1,200}$/.test(name))
      throw new HeadraceError('option-invalid', 'name of startOutboxRelay must be 1 to 200 letters, digits, dots, dashes or underscores.')
    checkInteger('batch', batch, 1, 10_000)
    checkInteger('pollMs', pollMs, 1, 60_000)
    checkInteger('leaseTtlMs', leaseTtlMs, 100, 3_600_000)
    this.#feed = new OutboxFeed(transact, { batch, pollMs, leaseTtlMs })
    this.#leaseTtlMs = leaseTtlMs
    this.#logPublisher = isLog(engine) ? new OutboxLogPublisher(engine, name, this.#feed) : null
    this.#relay = new Relay<OutboxItem>(
      this.#feed,
      (closed) =>
        this.#logPublisher ??
        new RelayAppender({ validateName: topicNameError, open: (topic) => openTopic(engine as QueueEngine, topic) }, closed),
      {
        onTopicBlocked: (topic, cause) => {
          if (cause.code === 'queue-closed') detach(this.close())
          else
            notifyError(
              onError,
              new HeadraceError(cause.code, `${cause.message} The messages of '${topic}' stay queued in ${table}.`, { cause }),
            )
        },
        onDeadLetters: (count, { item, refusal }) => {
          const message = `${refusal.message} Messages of '${item.topic}' became dead letters in ${table} (${count}): see deadLetters() of the relay.`
          notifyError(onError, new HeadraceError(refusal.code as ErrorCode, message))
        },
        onFeedError: (error) => notifyError(onError, error),
      },
    )
  }

  /** The number of messages that this relay has published. */
  get published(): number {
    return this.#feed.publishedCount
  }

  /** Makes the relay check the outbox immediately. Call this method after committing a transaction that added messages. */
  wake(): void {
    this.#relay.wake()
  }

  /**
   * Lists the dead letters of this outbox, oldest first, regardless of which relay set them aside. Returns up to
   * `limit` dead letters (default: 100) whose position is greater than `after`.
   */
  async deadLetters(options: { readonly after?: number | undefined; readonly limit?: number | undefined } = {}): Promise<DeadItem[]> {
    checkNames('deadLetters', options, ['after', 'limit'])
    const { after = 0, limit = 100 } = options
    checkPosition('after', after)
    checkInteger('limit', limit, 1, listMax)
    return this.#feed.listDeadLetters(after, limit)
  }

  /** Queues a dead letter again, with its original id. Returns false if there is none at this position. */
  async redrive(position: number): Promise<boolean> {
    checkPosition('position', position)
    const isFound = await this.#feed.redrive(position)
    this.wake()
    return isFound
  }

  /** Deletes a dead letter. Returns false if there is no dead letter at this position. */
  async drop(position: number): Promise<boolean> {
    checkPosition('position', position)
    return this.#feed.drop(position)
  }

  /**
   * Stops the relay. Resolves after the messages in flight have been processed. Messages that Kafka or RocketMQ has not
   * confirmed within `leaseTtlMs` are left to the next relay.
   */
  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      if (this.#logPublisher !== null) {
        await withTimeout(this.#relay.close(), this.#leaseTtlMs)
        await this.#logPublisher.close()
      }
      await this.#relay.close()
      await this.#feed.release()
    })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }
}

function checkPosition(name: string, position: number): void {
  checkInteger(name, position, 0, Number.MAX_SAFE_INTEGER)
}

/** A topic that merely does not exist is no error here, because it may be declared later. */
function topicNameError(name: string): HeadraceError | null {
  try {
    checkQueueName('topic', name)
    return null
  } catch (error) {
    return headraceErrorOf(error, 'topic-invalid')
  }
}

async function openTopic(engine: QueueEngine, name: string): Promise<QueueTopic> {
  try {
    return await engine.open(name)
  } catch (error) {
    if (engine.find === undefined || headraceErrorOf(error, 'engine-failed').code !== 'topic-unknown') throw error
    // This process does not know the topic, but another process may have declared it.
    return await engine.find(name, [])
  }
}
