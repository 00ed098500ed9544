/**
 * The connection of an ORM client to the database object of a handler or a query, and the ORM's transactions on it.
 *
 * The batch already is a transaction, so a transaction of the ORM is a savepoint. Savepoints only nest, and they share
 * the connection's settings. So transactions that the same session begins run one after the other. For calls
 * from outside an open transaction, see `databases/sql/orm-savepoints.ts`.
 */
import type { DatabaseHandle, ReadDatabase } from '../../databases/contract.ts'
import { ormFailures } from '../../databases/failure-contract.ts'
import type { OrmEngine, OrmOptions, OrmQuery, OrmResults } from '../../databases/orm-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isError } from '../../std/errors/thrown-values.ts'
import { type TransactionLevel, topLevelOf } from './transaction-level.ts'

export class OrmSession {
  readonly engine: OrmEngine
  readonly #database: ReadDatabase
  readonly #level: TransactionLevel

  constructor(engine: OrmEngine, database: ReadDatabase, level?: TransactionLevel) {
    this.engine = engine
    this.#database = database
    this.#level = level ?? topLevelOf(database)
  }

  /** True in a command on SQLite, which has one writer at a time. */
  get isSerializable(): boolean {
    return this.engine === 'sqlite' && 'insertMany' in this.#database
  }

  /** If the server refuses the statement, throws the error of the engine's driver. */
  async query<Engine extends OrmEngine>(
    sql: string,
    params: readonly unknown[],
    readOptions?: OrmOptions['readOptions'],
  ): Promise<OrmResults[Engine]> {
    const level = this.#level
    if (!level.isOpen) throw endedError()
    let result: OrmResults[OrmEngine] | undefined
    let driverError: Error | undefined
    let failure: unknown
    await this.#run(sql, params, {
      readOptions,
      receive: (received) => (result = received),
      receiveError: (error) => (driverError = error),
      recover: level.depth > 0 ? (error) => (failure = error) : undefined,
    }).catch((error: unknown) => (failure = error))
    if (failure !== undefined) throw HeadraceError.is(failure) ? this.#errorForOrm(failure, driverError ?? failure.cause) : failure
    if (result === undefined) throw new HeadraceError('statement-refused', 'ORM clients work only on PostgreSQL, MySQL and SQLite.')
    return result as OrmResults[Engine]
  }

  async transaction<T>(body: (session: OrmSession) => Promise<T>): Promise<T> {
    const session = await this.begin()
    try {
      const result = await body(session)
      await session.commit()
      return result
    } catch (error) {
      await session.rollBack()
      throw error
    }
  }

  /** Begins a transaction of the ORM when this session's earlier transactions have ended, and returns its session. */
  async begin(): Promise<OrmSession> {
    const level = this.#level
    while (level.inner !== null) await level.inner.ended
    if (!level.isOpen) throw endedError()
    const inner = level.openInner()
    try {
      await this.#run(`savepoint orm_${inner.depth}`, [], { savepoint: 'set', depth: inner.depth })
    } catch (error) {
      inner.close()
      throw error
    }
    return new OrmSession(this.engine, this.#database, inner)
  }

  async commit(): Promise<void> {
    const level = this.#level
    if (!level.isOpen) return
    // The statement is queued before the next transaction can set its savepoint.
    const released = this.#run(`release savepoint orm_${level.depth}`, [], { savepoint: 'release' })
    level.close()
    await released
  }

  /**
   * Never rejects, so that the caller can throw the error that caused the rollback. A failed rollback still fails the
   * command, as every failed call does.
   */
  async rollBack(): Promise<void> {
    const level = this.#level
    if (!level.isOpen) return
    const undone = this.#run(`rollback to savepoint orm_${level.depth}`, [], { savepoint: 'rollback' })
    await Promise.allSettled([undone, this.commit()])
  }

  /** Fails the command with `failure`, even if the handler goes on to accept it. Never rejects. */
  async fail(failure: HeadraceError): Promise<void> {
    await this.#run('select 1', [], { failure }).catch(() => undefined)
  }

  async #run(sql: string, params: readonly unknown[], options: Partial<OrmOptions>): Promise<void> {
    const query: OrmQuery = {
      sql,
      params,
      orm: { engine: this.engine, depth: this.#level.depth, receive: ignore, receiveError: ignore, ...options },
    }
    await this.#database.run(query)
  }

  /** Returns the error that the ORM would get from its own driver, because apps check the `code` of that error. */
  #errorForOrm(error: HeadraceError, driverError: unknown): Error {
    const thrown = error.code === 'sql-failed' && isError(driverError) ? driverError : error
    ormFailures.set(thrown, { error, record: () => this.fail(error) })
    return thrown
  }
}

const ignore = (): void => {}

const endedError = (): HeadraceError =>
  new HeadraceError(
    'transaction-closed',
    "This client belongs to a transaction() of the ORM that has ended. Await the client's calls inside the callback.",
  )

/** Matches the settings that every statement meets anyway, in the spelling of each ORM. */
const metSetting = /^read ?(?:uncommitted|committed|write)$/i
const isolationAdvice =
  ', and lock the rows that you read, with FOR UPDATE. The option isolation of postgres() sets the level of all commands'

/** Throws 'statement-refused' for a setting that a savepoint cannot have, such as a strict isolation level. */
export function refuseTransactionSettings(settings: object | undefined): void {
  const [name] = Object.entries(settings ?? {}).find(([, value]) => value !== undefined && !metSetting.test(String(value))) ?? []
  if (name !== undefined)
    throw new HeadraceError(
      'statement-refused',
      `The option '${name}' of the ORM's transaction() cannot have this value inside a command or a query, where that transaction is a savepoint. Remove the option${name === 'isolationLevel' ? isolationAdvice : ''}.`,
    )
}

/** Throws 'option-invalid' unless ORMs support the handle's engine. */
export function engineOf(caller: string, handle: DatabaseHandle): OrmEngine {
  const engine = (handle as Partial<DatabaseHandle> | undefined)?.engine
  if (engine === 'postgres' || engine === 'mysql' || engine === 'sqlite') return engine
  throw new HeadraceError('option-invalid', `The first argument of ${caller} must be the result of postgres(), mysql() or sqlite().`)
}

/** The commands of a batch may share a database object, and then share its ORM client until `evict` is called. */
export function binderOf<Client>(
  engine: OrmEngine,
  create: (session: OrmSession, evict: () => void) => Client,
): (database: ReadDatabase) => Client {
  const clients = new WeakMap<ReadDatabase, Client>()
  return (database) => {
    if (typeof (database as Partial<ReadDatabase> | undefined)?.run !== 'function')
      throw new HeadraceError(
        'app-invalid',
        'An ORM client needs the database that the handler or the query receives, as in run: ({ databases }) => orm(databases.shop).',
      )
    return clients.getOrInsertComputed(database, () => create(new OrmSession(engine, database), () => clients.delete(database)))
  }
}
