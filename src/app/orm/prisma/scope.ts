/**
 * Runs Prisma's operations and transactions for a handler or a query.
 *
 * One operation, such as a nested write, may have several statements. It sets no savepoint, which would cost two more
 * round trips. If it fails after it has changed rows, the command fails, unless an enclosing `$transaction` rolls back.
 */
import { ormFailures } from '../../../databases/failure-contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import type { OrmSession } from '../session.ts'
import { type Route, routeTransaction } from './adapter.ts'

/** The part of a generated client that Headrace uses. */
export interface PrismaClient {
  /** The client without its last extension. A client without extensions is its own parent. */
  readonly $parent: PrismaClient
  $transaction<T>(body: (transaction: PrismaClient) => Promise<T>, options: object): Promise<T>
  $executeRawUnsafe(sql: string, ...values: unknown[]): PromiseLike<unknown>
  $extends(extension: unknown): PrismaClient
}

export const isModel = (value: unknown): value is { findMany(args: object): unknown } =>
  typeof value === 'object' && value !== null && 'findMany' in value

/** Makes the calls of one operation on the client of a Prisma transaction. */
export type Replay = (transaction: PrismaClient) => unknown

/** Headrace's own timeouts limit a handler, so Prisma gets the longest delay that a timer supports. */
const withoutTimeouts = { maxWait: 2 ** 31 - 1, timeout: 2 ** 31 - 1 }

/** The place where operations run: directly in a handler or a query, or inside one `$transaction`. */
export class Scope {
  /** The scope of the handler or the query. */
  readonly root: Scope
  readonly #session: OrmSession
  readonly #running = new Set<Promise<unknown>>()
  #hasEnded = false
  #partialWrite: HeadraceError | undefined

  constructor(session: OrmSession, parent?: Scope) {
    this.#session = session
    this.root = parent?.root ?? this
  }

  run(client: PrismaClient, replay: Replay): Promise<unknown> {
    return this.#track(() => this.#run(client, replay))
  }

  transaction<T>(body: (scope: Scope) => Promise<T>): Promise<T> {
    return this.#track(() => this.#transaction(body))
  }

  async #track<T>(work: () => Promise<T>): Promise<T> {
    if (this.#hasEnded)
      throw new HeadraceError(
        'statement-refused',
        "This Prisma client belongs to a $transaction() that has ended. Await the client's operations inside the callback.",
      )
    const running = work()
    this.#running.add(running)
    return running.finally(() => this.#running.delete(running))
  }

  async #run(client: PrismaClient, replay: Replay): Promise<unknown> {
    const route: Route = { session: this.#session, hasChangedRows: false }
    try {
      return await client.$transaction(async (transaction) => {
        await routeTransaction(route, (sql, id) => withoutExtensions(transaction, client).$executeRawUnsafe(sql, id))
        return replay(transaction)
      }, withoutTimeouts)
    } catch (error) {
      const hasFailedCommand = route.failure !== undefined && this.root === this
      if (route.hasChangedRows && !hasFailedCommand) await this.#recordPartialWrite(partialWriteError(error))
      throw errorForHandler(error, route)
    }
  }

  async #transaction<T>(body: (scope: Scope) => Promise<T>): Promise<T> {
    const { scope, result } = await this.#session.transaction(async (session) => {
      const inner = new Scope(session, this)
      try {
        return { scope: inner, result: await body(inner) }
      } finally {
        // After one operation in a `Promise.all` has failed, the other operations still run. A rollback must undo their writes too.
        inner.#hasEnded = true
        await Promise.allSettled(inner.#running)
      }
    })
    if (scope.#partialWrite !== undefined) await this.#recordPartialWrite(scope.#partialWrite)
    return result
  }

  async #recordPartialWrite(failure: HeadraceError): Promise<void> {
    if (this.root === this) await this.#session.fail(failure)
    else this.#partialWrite ??= failure
  }
}

/** Makes Prisma load its query compiler, and compile a read. Neither the database nor an extension sees that read. */
export function warmUp(client: PrismaClient): Promise<unknown> {
  return client.$transaction(async (transaction) => {
    const plain = withoutExtensions(transaction, client)
    await routeTransaction({ session: null, hasChangedRows: false }, (sql, id) => plain.$executeRawUnsafe(sql, id))
    return Object.values(plain).find(isModel)?.findMany({ take: 1 })
  }, withoutTimeouts)
}

/** Returns the transaction's client without the extensions of `client`, which must not see or change the marker statement. */
const withoutExtensions = (transaction: PrismaClient, client: PrismaClient): PrismaClient =>
  client.$parent === client ? transaction : withoutExtensions(transaction.$parent, client.$parent)

const partialWriteError = (error: unknown): HeadraceError =>
  new HeadraceError(
    'statement-refused',
    `A Prisma operation failed with ${String(fieldOf(error, 'code') ?? 'an error')} after it had changed rows, so the command cannot be accepted. To continue after such an error, run the operation in $transaction(), and catch the error outside of it.`,
    { cause: error },
  )

/** Links Prisma's error to the failed statement. Prisma replaces one of Headrace's own errors by a copy, so the original is restored. */
function errorForHandler(error: unknown, { failure }: Route): unknown {
  if (HeadraceError.is(failure) && fieldOf(error, 'code') === failure.code) return failure
  const statementFailure = ormFailures.get(fieldOf(fieldOf(error, 'meta'), 'driverAdapterError') as object)
  if (statementFailure !== undefined) ormFailures.set(error as object, statementFailure)
  return error
}
