/**
 * The inbox: a message changes a database exactly once, although a queue can
 * only deliver it at least once.
 *
 * In the transaction of the handler, before its own work:
 *
 * 1. *The fence.* The row of (topic, group, partition) has the epoch of the
 *    newest consumer; a handler under an older one is refused ('fenced') by the
 *    database, whatever its consumer believes. The row is read with a shared
 *    lock that lasts to the commit, so handlers of one consumer run side by
 *    side, and a takeover waits for those that are in the middle.
 * 2. *The row of the message*, by its id and job: there already means done, and the
 *    handler is not called. Its unique key lets only one of two transactions
 *    commit.
 *
 * Messages without a key have many consumers at once, each with an epoch of its
 * own, and no order that one of them could break: there is no fence for them.
 *
 * The handler's work, the row and so the knowledge that it is done commit
 * together; the acknowledgement that follows may get lost without harm.
 *
 * A new consumer first raises the epoch, in a transaction of its own (`fresh`: in
 * that of the caller). After that everything an older one committed can be seen,
 * and nothing more of it comes.
 *
 * Since the inbox writes first, it finds out that the database is away or read-only
 * before the handler can have caused that. Then the message waits, and loses no try.
 */
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
import type { Database, Row, SqlValue } from '../../databases/contract.ts'
import { isTemporaryFileError, isConnectionRejected } from '../../databases/failure-contract.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { FencedError } from '../../lock/contract.ts'
import { sharedPartition } from '../contract.ts'
import { outageErrors } from '../consumer/handler-failure.ts'
import { HandlerDelivery } from '../consumer/handler-call.ts'
import { jobOf, dedupeKey } from '../job-identity.ts'
import type { Delivery } from '../message.ts'
import { scriptsOf } from '../../connections/migration-scripts.ts'
import { inboxTables } from '../../connections/user-tables/inbox-outbox.ts'

/** Runs `run` in one transaction of the database, and commits it; rolls back and rejects when it throws. */
export type Transact = <T>(run: (database: Database) => Promise<T>) => Promise<T>

export type InboxEngine = 'sqlite' | 'postgres' | 'mysql'

export interface InboxOptions {
  /** Which database it is: their words for a shared lock differ. */
  readonly engine: InboxEngine
  readonly transact: Transact
  /** How long a message is remembered, in milliseconds. Longer than it can wait, fail and be redriven. Default: 7 days. */
  readonly retentionMs?: number | undefined
}

export interface Inbox {
  /** A handler for `consumer.run` that does its work in the transaction it is given, exactly once. */
  once<T>(handler: (delivery: Delivery<T>, database: Database) => unknown): (delivery: Delivery<T>) => Promise<unknown>
  /** The same for `consumer.runBatch`: it gets those of the batch that are not done yet, if there are any. */
  onceBatch<T>(
    handler: (deliveries: readonly Delivery<T>[], database: Database) => unknown,
  ): (deliveries: readonly Delivery<T>[]) => Promise<unknown>
  /** For a transaction of your own: the deliveries that are not done yet. Do their work in the same transaction. Throws 'fenced'. */
  fresh<D extends Delivery>(database: Database, deliveries: readonly D[]): Promise<D[]>
  /** Drops rows past their retention, in steps; called now and then by `once` and `onceBatch`. Returns how many. */
  prune(): Promise<number>
}

const ownerTable = 'message_inbox_owner'
const table = 'message_inbox'
/** Rows that one step of pruning drops. */
const pruneRowsMax = 1_000
/** Messages between two prunings. */
const pruneEvery = 10_000

const sharedLock: Readonly<Record<InboxEngine, string>> = {
  // One writer at a time: its transaction is the lock.
  sqlite: '',
  postgres: ' for share',
  mysql: ' lock in share mode',
}

/** The tables of the inbox, for a migration; running it again changes nothing. */
export const inboxSchema: Readonly<Record<InboxEngine, string>> = scriptsOf(inboxTables)

/** An inbox in a database. Throws 'option-invalid' and 'option-unknown'. */
export function createInbox(options: InboxOptions): Inbox {
  return new MessageInbox(options)
}

class MessageInbox implements Inbox {
  readonly #transact: Transact
  readonly #retentionMs: number
  readonly #ownerQuery: TemplateStringsArray
  /** The epoch that this inbox has raised each scope to, or is raising it to. */
  readonly #claims = new Map<string, { readonly epoch: number; readonly done: Promise<void> }>()
  /** Begins anywhere, so that processes with few messages each do their part, too. */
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
      // Once more: now it can see what the other consumer has done.
      const result = await work().catch((error: unknown) => (isInstance(error, ConcurrentlyHandledError) ? work() : Promise.reject(error)))
      this.#messagesSincePrune += deliveries.length
      // Nobody waits for it, and the next one makes good what this one leaves.
      if (this.#messagesSincePrune >= pruneEvery) this.prune().catch(() => {})
      return result
    }
  }

  async fresh<D extends Delivery>(database: Database, deliveries: readonly D[]): Promise<D[]> {
    // In this transaction: another one may have to wait until this one is over.
    for (const [scope, epoch] of epochsOf(deliveries)) await raiseEpoch(database, scope, epoch).catch(rethrowBeforeHandler)
    return this.#recordFresh(database, deliveries).catch(rethrowBeforeHandler)
  }

  /** Writes down those that are not done yet. Their epoch has been raised. */
  async #recordFresh<D extends Delivery>(database: Database, deliveries: readonly D[]): Promise<D[]> {
    for (const [scope, epoch] of epochsOf(deliveries)) {
      const [row] = await database.sql<Row & { readonly epoch: SqlValue }>(this.#ownerQuery, scope)
      // The next lease raises it again.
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

  /** Raises the epoch of the partition, once for each lease. */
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
 * Lets nobody write any more under an older epoch; waits for those who are in the
 * middle. The row is locked only to be changed: where many begin at once, each
 * would wait for the others.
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

/** The small row of the inbox may fit into a database whose tables cannot grow. */
function rethrowFromHandler(error: unknown): never {
  if (HeadraceError.is(error) && error.code === 'disk-full' && !isTemporaryFileError(error)) outageErrors.add(error)
  throw error
}

/** Two consumers had a message at once, and the transaction of the other one was first. */
class ConcurrentlyHandledError extends HeadraceError {
  constructor(cause: HeadraceError) {
    super(
      'sql-conflict',
      'Another consumer has handled the message in the meantime. Retry the transaction: the retry detects that the message was handled.',
      { cause },
    )
  }
}

/** SQLSTATE class 23: a constraint, and the table has only its key. */
const isUniqueViolation = ({ details }: HeadraceError): boolean => String(details?.['sqlState']).startsWith('23')

const isOrdered = ({ partition }: Delivery): boolean => partition !== sharedPartition
const scopeOf = ({ topic, group, partition }: Delivery): string => `${topic}/${group}/${partition}`
const epochsOf = (deliveries: readonly Delivery[]): Map<string, number> =>
  new Map(deliveries.filter(isOrdered).map((delivery) => [scopeOf(delivery), delivery.epoch]))
const markOf = (delivery: Delivery): string => `${scopeOf(delivery)}/${dedupeKey(delivery.id, jobOf(delivery))}`

/** A statement put together from constants, as the tag of a template gets it. */
export function sqlTemplate(...parts: readonly string[]): TemplateStringsArray {
  return Object.assign([...parts], { raw: parts }) as unknown as TemplateStringsArray
}
