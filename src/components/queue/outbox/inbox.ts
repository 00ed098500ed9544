/**
 * The inbox ensures that a message changes a database exactly once, although a queue can only guarantee at-least-once
 * delivery.
 *
 * The inbox takes two steps in the handler's transaction, before the handler runs:
 *
 * 1. It checks the fence. A row for each (topic, group, partition) stores the epoch of the newest consumer. A handler
 *    with an older epoch is refused with 'fenced', even if its consumer has not yet noticed the loss of its lease. The
 *    row is read with a shared lock that is held until the commit. The handlers of one consumer can therefore run
 *    concurrently, and a takeover waits for the handlers that are still running.
 * 2. It inserts a row for the message, identified by the message's id and job (which tells apart messages that reuse an
 *    id). If the row already exists, the message has been handled, and the handler is not called. If two transactions
 *    insert the same row, the unique key lets only one of them commit.
 *
 * Messages without a key are not fenced. They have no order to protect, and many consumers handle them concurrently,
 * each with a different epoch.
 *
 * The handler's changes commit together with the row that records the message as handled. It is therefore harmless if
 * the acknowledgement is lost afterwards.
 *
 * A new consumer first raises the epoch in a separate transaction (`fresh` uses the caller's transaction instead). From
 * then on, all commits of older consumers are visible, and older consumers cannot commit any more.
 *
 * Because the inbox writes first, it detects an unavailable or read-only database before the handler could have caused
 * the problem. The message then waits, and the failure does not count as an attempt.
 */
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import type { Database, Row, SqlValue } from '../../../databases/contract.ts'
import { isTemporaryFileError, isConnectionRejected } from '../../../databases/failure-contract.ts'
import type { ErrorCode } from '../../../std/errors/error-table.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isInstance } from '../../../std/errors/thrown-values.ts'
import { FencedError } from '../../lock/contract.ts'
import { sharedPartition } from '../contract.ts'
import { outageErrors } from '../consumer/handler-failure.ts'
import { HandlerDelivery } from '../consumer/handler-call.ts'
import { jobOf, dedupeKey } from '../reused-message-ids.ts'
import type { Delivery } from '../message.ts'
import { scriptsOf } from '../../../connections/migration-scripts.ts'
import { inboxTables } from '../../../connections/user-tables/inbox-outbox.ts'

/**
 * Calls `run` in a database transaction, and commits.
 *
 * ```ts
 * const inbox = createInbox({
 *   engine: 'postgres',
 *   transact: (run) => coordinator.transaction({ databases: { wallet } }, (tx) => run(tx.databases.wallet)),
 * })
 * ```
 *
 * If `run` throws, rolls back and rejects.
 */
export type Transact = <T>(run: (database: Database) => Promise<T>) => Promise<T>

export type InboxEngine = 'sqlite' | 'postgres' | 'mysql'

export interface InboxOptions {
  /** The type of the database. The inbox needs it because the SQL syntax for a shared lock differs between databases. */
  readonly engine: InboxEngine
  readonly transact: Transact
  /**
   * How long the inbox remembers a handled message, in milliseconds. Choose a period longer than a message can take to
   * wait, fail and be redriven. Default: 7 days.
   */
  readonly retentionMs?: number | undefined
}

export interface Inbox {
  /**
   * Wraps a handler for `consumer.run` so that each message takes effect exactly once.
   *
   * ```ts
   * const restock = inbox.once<{ sku: string; units: number }>(async ({ value }, database) => {
   *   await database.addMany('stock', 'sku', [{ sku: value.sku, units: value.units }])
   * })
   * await queue.consumer.run('deliveries', restock)
   * ```
   *
   * The handler must make its changes through the `database` argument, which is the inbox's transaction.
   */
  once<T>(handler: (delivery: Delivery<T>, database: Database) => unknown): (delivery: Delivery<T>) => Promise<unknown>
  /**
   * Like `once`, but for `consumer.runBatch`.
   *
   * ```ts
   * const restock = inbox.onceBatch<{ sku: string; units: number }>(async (deliveries, database) => {
   *   const rows = deliveries.map(({ value: { sku, units } }) => ({ sku, units }))
   *   await database.addMany('stock', 'sku', rows)
   * })
   * await queue.consumer.runBatch('deliveries', restock, { batch: 100 })
   * ```
   *
   * The handler receives only the deliveries that have not been handled yet. It is not called if there are none.
   */
  onceBatch<T>(
    handler: (deliveries: readonly Delivery<T>[], database: Database) => unknown,
  ): (deliveries: readonly Delivery<T>[]) => Promise<unknown>
  /**
   * Records the deliveries in a transaction that you manage, and returns those that have not been handled yet. Handle
   * them in the same transaction. Throws 'fenced'.
   */
  fresh<D extends Delivery>(database: Database, deliveries: readonly D[]): Promise<D[]>
  /**
   * Deletes the rows that are older than the retention period, in small batches, and returns their number. The handlers
   * that `once` and `onceBatch` return call this method periodically.
   */
  prune(): Promise<number>
}

const ownerTable = 'message_inbox_owner'
const table = 'message_inbox'
const pruneRowsMax = 1_000
const pruneEvery = 10_000

const sharedLock: Readonly<Record<InboxEngine, string>> = {
  // SQLite needs no row lock, because it allows only one write transaction at a time.
  sqlite: '',
  postgres: ' for share',
  mysql: ' lock in share mode',
}

/** The SQL script that creates the inbox tables, for each database type. Run it in a migration. The script is idempotent. */
export const inboxSchema: Readonly<Record<InboxEngine, string>> = scriptsOf(inboxTables)

/**
 * Creates an inbox, which lets each message change a database exactly once.
 *
 * ```ts
 * const { transact } = sqliteTransactions({ file: './data/shop.sqlite', schema: inboxSchema.sqlite })
 * const inbox = createInbox({ engine: 'sqlite', transact })
 *
 * await queue.consumer.run<{ sku: string; units: number }>(
 *   'deliveries',
 *   inbox.once(({ value }, database) => database.addMany('stock', 'sku', [{ sku: value.sku, units: value.units }])),
 * )
 * ```
 *
 * Throws 'option-invalid' and 'option-unknown'.
 */
export function createInbox(options: InboxOptions): Inbox {
  return new MessageInbox(options)
}

class MessageInbox implements Inbox {
  readonly #transact: Transact
  readonly #retentionMs: number
  readonly #ownerQuery: TemplateStringsArray
  /** For each topic, group and partition, the epoch that this inbox has written or is writing. */
  readonly #claims = new Map<string, { readonly epoch: number; readonly done: Promise<void> }>()
  /** Starts at a random value, so that processes which handle only a few messages also take part in pruning. */
  #messagesSincePrune = Math.floor(Math.random() * pruneEvery)

  constructor(options: InboxOptions) {
    checkNames('createInbox', options, ['engine', 'transact', 'retentionMs'])
    const { engine, transact, retentionMs = 7 * 86_400_000 } = options
    if (sharedLock[engine] === undefined)
      throw new HeadraceError('option-invalid', `The engine of an inbox must be one of: ${Object.keys(sharedLock).join(', ')}.`)
    if (typeof transact !== 'function') throw new HeadraceError('option-invalid', 'transact must be a function that runs a transaction.')
    checkInteger('retentionMs', retentionMs, 1_000, Number.MAX_SAFE_INTEGER)
    this.#transact = transact
    this.#retentionMs = retentionMs
    this.#ownerQuery = sqlTemplate(`select epoch from ${ownerTable} where scope = `, sharedLock[engine])
  }

  once<T>(handler: (delivery: Delivery<T>, database: Database) => unknown): (delivery: Delivery<T>) => Promise<unknown> {
    const batch = this.onceBatch<T>(([delivery], database) => handler(delivery as Delivery<T>, database))
    return (delivery) => batch([delivery])
  }

  onceBatch<T>(
    handler: (deliveries: readonly Delivery<T>[], database: Database) => unknown,
  ): (deliveries: readonly Delivery<T>[]) => Promise<unknown> {
    return async (deliveries) => {
      await Promise.all(deliveries.filter(isOrdered).map((delivery) => this.#claimEpoch(delivery))).catch(rethrowBeforeHandler)
      let isCalled = false
      const work = (): Promise<unknown> =>
        this.#transact(async (database) => {
          const fresh = await this.#recordFresh(database, deliveries)
          if (fresh.length === 0) return undefined
          isCalled = true
          return handler(fresh, database)
        }).catch((error: unknown) => (isCalled ? rethrowFromHandler(error) : rethrowBeforeHandler(error)))
      // If another consumer has handled a message concurrently, retry once. The new transaction sees that consumer's commit.
      const result = await work().catch((error: unknown) => (isInstance(error, ConcurrentlyHandledError) ? work() : Promise.reject(error)))
      this.#messagesSincePrune += deliveries.length
      // Prune in the background and ignore errors. The next pruning deletes any rows that this one leaves.
      if (this.#messagesSincePrune >= pruneEvery) this.prune().catch(() => {})
      return result
    }
  }

  async fresh<D extends Delivery>(database: Database, deliveries: readonly D[]): Promise<D[]> {
    // A separate transaction might be blocked until the caller's transaction ends.
    for (const [scope, epoch] of epochsOf(deliveries)) await raiseEpoch(database, scope, epoch).catch(rethrowBeforeHandler)
    return this.#recordFresh(database, deliveries).catch(rethrowBeforeHandler)
  }

  /** Checks the fence, and then records and returns the unhandled messages. The epochs must already have been raised. */
  async #recordFresh<D extends Delivery>(database: Database, deliveries: readonly D[]): Promise<D[]> {
    for (const [scope, epoch] of epochsOf(deliveries)) {
      const [row] = await database.sql<Row & { readonly epoch: SqlValue }>(this.#ownerQuery, scope)
      // The database has lost the epoch that this consumer wrote. The next lease of the partition raises the epoch again.
      if (row === undefined || Number(row.epoch) < epoch)
        throw new HeadraceError('fenced', `The database of the inbox has lost epoch ${epoch} of ${scope}.`, { details: { token: epoch } })
      if (Number(row.epoch) > epoch) throw new FencedError(scope, epoch, Number(row.epoch))
    }
    const byMark = new Map(deliveries.map((delivery) => [markOf(delivery), delivery]))
    const known = await database.selectIn<Row & { readonly mark: string }>(table, 'mark', [...byMark.keys()], {
      columns: ['mark'],
      lock: false,
    })
    for (const { mark } of known) {
      const done = byMark.get(mark)
      if (done !== undefined) HandlerDelivery.markAlreadyDone(done)
      byMark.delete(mark)
    }
    const at = Date.now()
    const rows = [...byMark.keys()].map((mark) => ({ mark, at }))
    await database.insertMany(table, rows).catch((error: unknown) => {
      throw HeadraceError.is(error) && isUniqueViolation(error) ? new ConcurrentlyHandledError(error) : error
    })
    return [...byMark.values()]
  }

  async prune(): Promise<number> {
    this.#messagesSincePrune = 0
    const cutoff = Date.now() - this.#retentionMs
    let pruned = 0
    for (let dropped = pruneRowsMax; dropped === pruneRowsMax; pruned += dropped) {
      dropped = await this.#transact(async (database) => {
        const rows = await database.sql<Row & { readonly mark: string }>(
          sqlTemplate(`select mark from ${table} where at < `, ` order by at limit ${pruneRowsMax}`),
          cutoff,
        )
        return rows.length === 0
          ? 0
          : await database.deleteIn(
              table,
              'mark',
              rows.map(({ mark }) => mark),
            )
      })
    }
    return pruned
  }

  /** Only the first message of a lease needs a transaction to raise the epoch. */
  #claimEpoch(delivery: Delivery): Promise<void> {
    const { epoch } = delivery
    const scope = scopeOf(delivery)
    const known = this.#claims.get(scope)
    if (known?.epoch === epoch) return known.done
    if (known !== undefined && known.epoch > epoch) throw new FencedError(scope, epoch, known.epoch)
    const done = this.#transact((database) => raiseEpoch(database, scope, epoch))
    const claim = { epoch, done }
    this.#claims.set(scope, claim)
    done.catch(() => {
      // The next message tries again.
      if (this.#claims.get(scope) === claim) this.#claims.delete(scope)
    })
    return done
  }
}

/**
 * Waits for the running transactions of older consumers. The row is locked only if it must be changed. Otherwise,
 * transactions that start at the same time would all have to wait for each other.
 */
async function raiseEpoch(database: Database, scope: string, epoch: number): Promise<void> {
  const readEpoch = async (lock: boolean): Promise<number> => {
    const [row] = await database.selectIn<Row & { readonly epoch: SqlValue }>(ownerTable, 'scope', [scope], { lock })
    return Number(row?.epoch ?? 0)
  }
  let highest = await readEpoch(false)
  if (highest === 0) {
    await database.insertMany(ownerTable, [{ scope, epoch }], { onConflict: 'ignore' })
    highest = await readEpoch(false)
  }
  if (highest < epoch) highest = await readEpoch(true)
  if (highest > epoch) throw new FencedError(scope, epoch, highest)
  if (highest < epoch) await database.updateMany(ownerTable, 'scope', [{ scope, epoch }])
}

const outageCodes: readonly ErrorCode[] = ['engine-unavailable', 'engine-timeout', 'transaction-timeout', 'disk-full']

function rethrowBeforeHandler(error: unknown): never {
  if (HeadraceError.is(error) && (outageCodes.includes(error.code) || isConnectionRejected(error))) outageErrors.add(error)
  throw error
}

/** Marks a full disk as an outage. The inbox may not have noticed, because its small row can fit when tables cannot grow. */
function rethrowFromHandler(error: unknown): never {
  if (HeadraceError.is(error) && error.code === 'disk-full' && !isTemporaryFileError(error)) outageErrors.add(error)
  throw error
}

/** Thrown when two consumers handled the same message concurrently, and the other consumer's transaction committed first. */
class ConcurrentlyHandledError extends HeadraceError {
  constructor(cause: HeadraceError) {
    super(
      'sql-conflict',
      'Another consumer has handled the message in the meantime. Retry the transaction: the retry detects that the message was handled.',
      { cause },
    )
  }
}

/** SQLSTATE class 23 is a constraint violation. The only constraint of the inbox table is its unique key. */
const isUniqueViolation = ({ details }: HeadraceError): boolean => String(details?.['sqlState']).startsWith('23')

const isOrdered = ({ partition }: Delivery): boolean => partition !== sharedPartition
const scopeOf = ({ topic, group, partition }: Delivery): string => `${topic}/${group}/${partition}`
const epochsOf = (deliveries: readonly Delivery[]): Map<string, number> =>
  new Map(deliveries.filter(isOrdered).map((delivery) => [scopeOf(delivery), delivery.epoch]))
const markOf = (delivery: Delivery): string => `${scopeOf(delivery)}/${dedupeKey(delivery.id, jobOf(delivery))}`

/** Builds the first argument of a tagged template from constant SQL fragments. */
export function sqlTemplate(...parts: readonly string[]): TemplateStringsArray {
  return Object.assign([...parts], { raw: parts }) as unknown as TemplateStringsArray
}
