/**
 * The outbox: a message is published if and only if the transaction that wrote
 * it committed.
 *
 * `addToOutbox` writes rows through the database handle of that transaction. They are
 * a feed (`outbox-feed.ts`), which one relay at a time publishes (`relay.ts`).
 *
 * A key keeps its order when its row is locked or changed before its message is added,
 * as a transaction about that key does anyway: the numbers of its messages then
 * become visible in their order.
 */
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
import { scriptsOf } from '../../connections/migration-scripts.ts'
import type { Database } from '../../databases/contract.ts'
import { detach } from '../../std/async/detach.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { checkQueueName, type QueueEngine, type QueueTopic } from '../contract.ts'
import { notifyError } from '../consumer/handler-failure.ts'
import type { DeadItem } from './feed-contract.ts'
import type { InboxEngine, Transact } from './inbox.ts'
import { newMessage, type PublishOptions } from '../message.ts'
import { queueLimitTable } from '../options.ts'
import { OutboxFeed, type OutboxItem, outboxTable as table } from './outbox-feed.ts'
import { RelayAppender } from './relay-appender.ts'
import { Relay } from './relay.ts'
import { outboxTables } from '../../connections/user-tables/inbox-outbox.ts'

export interface OutboxMessage extends Omit<PublishOptions, 'signal' | 'transaction'> {
  readonly topic: string
  readonly message: unknown
}

export interface RelayOptions {
  /** The engine that the messages go to. Messages wait until their topic is declared. */
  readonly engine: QueueEngine
  readonly transact: Transact
  /** Messages of one round. Default: 500. */
  readonly batch?: number | undefined
  /** Longest time until a committed message is noticed without `wake`, in milliseconds. Default: 25. */
  readonly pollMs?: number | undefined
  /** How long another process waits for a relay that died, in milliseconds. Default: 10000. */
  readonly leaseTtlMs?: number | undefined
  /** Called with errors that the relay gets over, once for each reason why messages of a topic wait, and when messages are set aside. Default: a process warning. */
  readonly onError?: ((error: HeadraceError) => void) | undefined
}

/** Dead letters in one answer. */
const listMax = 1_000

/** The tables of the outbox, for a migration; running it again changes nothing. */
export const outboxSchema: Readonly<Record<InboxEngine, string>> = scriptsOf(outboxTables)

/** Writes messages into the outbox, in the transaction of `database`. Answers their ids. Throws 'message-invalid' and 'message-too-large'. */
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

/** Publishes what is in the outbox, until it is closed. Start one in each process: one of them works, the others wait for it to die. */
export function startOutboxRelay(options: RelayOptions): OutboxRelay {
  return new OutboxRelay(options)
}

export class OutboxRelay implements AsyncDisposable {
  readonly #lifetime = new Lifetime()
  readonly #feed: OutboxFeed
  readonly #relay: Relay<OutboxItem>

  constructor(options: RelayOptions) {
    checkNames('startOutboxRelay', options, ['engine', 'transact', 'batch', 'pollMs', 'leaseTtlMs', 'onError'])
    const { engine, transact, batch = 500, pollMs = 25, leaseTtlMs = 10_000, onError } = options
    checkInteger('batch', batch, 1, 10_000)
    checkInteger('pollMs', pollMs, 1, 60_000)
    checkInteger('leaseTtlMs', leaseTtlMs, 100, 3_600_000)
    this.#feed = new OutboxFeed(transact, { batch, pollMs, leaseTtlMs })
    this.#relay = new Relay<OutboxItem>(
      this.#feed,
      (closed) => new RelayAppender({ validateName: topicNameError, open: (name) => openTopic(engine, name) }, closed),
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

  /** Messages that this relay has published. */
  get published(): number {
    return this.#feed.publishedCount
  }

  /** A transaction with messages has committed: look at once. */
  wake(): void {
    this.#relay.wake()
  }

  /** The messages that any relay of this outbox has set aside, oldest first: those past a position, 100 unless `limit` says otherwise. */
  async deadLetters(options: { readonly after?: number | undefined; readonly limit?: number | undefined } = {}): Promise<DeadItem[]> {
    checkNames('deadLetters', options, ['after', 'limit'])
    const { after = 0, limit = 100 } = options
    checkPosition('after', after)
    checkInteger('limit', limit, 1, listMax)
    return this.#feed.listDeadLetters(after, limit)
  }

  /** Lets a message that was set aside be published again, under its id. False when there is none at this position. */
  async redrive(position: number): Promise<boolean> {
    checkPosition('position', position)
    const isFound = await this.#feed.redrive(position)
    this.wake()
    return isFound
  }

  /** Deletes a message that was set aside. False when there is none at this position. */
  async drop(position: number): Promise<boolean> {
    checkPosition('position', position)
    return this.#feed.drop(position)
  }

  /** Ends after what is under way. */
  close(): Promise<void> {
    return this.#lifetime.close(async () => {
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

/** A topic that nobody has declared may be declared later, unless no topic can have its name. */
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
    // Another process may have declared it.
    return await engine.find(name, [])
  }
}
