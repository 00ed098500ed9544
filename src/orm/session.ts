/**
 * The connection of an ORM client to the database object of a handler or a query, and the ORM's transactions on it.
 *
 * The batch already is a transaction, so a transaction of the ORM is a savepoint. A rollback to a savepoint undoes
 * every later write on the connection, including the writes of code that ran concurrently. A transaction that was
 * interleaved with such a write therefore fails the whole command instead of rolling back.
 */
import type { DatabaseHandle, ReadDatabase } from '../databases/contract.ts'
import { ormFailures } from '../databases/failure-contract.ts'
import type { OrmEngine, OrmOptions, OrmQuery, OrmResults } from '../databases/orm-contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { isError } from '../std/errors/thrown-values.ts'
import { isPlainRead } from '../std/text/sql-text.ts'

interface Savepoint {
  readonly name: string
  /** The savepoint of the enclosing transaction of the ORM. */
  readonly parent: Savepoint | null
  isOpen: boolean
  isInterleaved: boolean
}

/** The savepoints that exist in each database object, oldest first. All ORM clients on that object share the list. */
const savepointsOf = new WeakMap<ReadDatabase, Savepoint[]>()

export class OrmSession {
  readonly engine: OrmEngine
  readonly #database: ReadDatabase
  readonly #savepoints: Savepoint[]
  /** The savepoint of this session's transaction, or null if the session is outside the ORM's transactions. */
  readonly #savepoint: Savepoint | null

  constructor(engine: OrmEngine, database: ReadDatabase, savepoint: Savepoint | null = null) {
    this.engine = engine
    this.#database = database
    this.#savepoint = savepoint
    this.#savepoints = savepointsOf.get(database) ?? []
    savepointsOf.set(database, this.#savepoints)
  }

  /** Sends a statement, and returns its result. If the server refuses the statement, throws the error of the engine's driver. */
  async query<Engine extends OrmEngine>(
    sql: string,
    params: readonly unknown[],
    readOptions?: OrmOptions['readOptions'],
  ): Promise<OrmResults[Engine]> {
    if (this.#savepoints.length > 0 && !isPlainRead([sql])) this.#markOthersInterleaved()
    let result: OrmResults[OrmEngine] | undefined
    let driverError: Error | undefined
    let failure: unknown
    await this.#run(sql, params, {
      readOptions,
      receive: (received) => (result = received),
      receiveError: (error) => (driverError = error),
      recover: this.#savepoint?.isOpen === true ? (error) => (failure = error) : undefined,
    }).catch((error: unknown) => (failure = error))
    if (failure !== undefined) throw HeadraceError.is(failure) ? this.#errorForOrm(failure, driverError ?? failure.cause) : failure
    if (result === undefined) throw new HeadraceError('statement-refused', 'ORM clients work only on PostgreSQL, MySQL and SQLite.')
    return result as OrmResults[Engine]
  }

  /** Runs `body` in a transaction of the ORM. */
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

  /** Begins a transaction of the ORM, and returns its session. */
  async begin(): Promise<OrmSession> {
    this.#markOthersInterleaved()
    const savepoint = { name: `orm_${this.#savepoints.length}`, parent: this.#savepoint, isOpen: true, isInterleaved: false }
    this.#savepoints.push(savepoint)
    try {
      await this.#run(`savepoint ${savepoint.name}`, [], { savepoint: 'set' })
    } catch (error) {
      savepoint.isOpen = false
      throw error
    }
    return new OrmSession(this.engine, this.#database, savepoint)
  }

  /** Ends this session's transaction. Releasing a savepoint also releases all later ones, so the release waits until those have ended. */
  async commit(): Promise<void> {
    if (this.#savepoint?.isOpen !== true) return
    this.#savepoint.isOpen = false
    const [oldestEnded] = this.#savepoints.splice(this.#savepoints.findLastIndex(({ isOpen }) => isOpen) + 1)
    if (oldestEnded !== undefined) await this.#run(`release savepoint ${oldestEnded.name}`, [], { savepoint: 'release' })
  }

  /**
   * Undoes this session's transaction. Never rejects, so that the caller can throw the error that caused the rollback.
   * A failed rollback still fails the command, as every failed call does.
   */
  async rollBack(): Promise<void> {
    const savepoint = this.#savepoint
    if (savepoint?.isOpen !== true) return
    const undone = savepoint.isInterleaved
      ? this.fail(interleavedError())
      : this.#run(`rollback to savepoint ${savepoint.name}`, [], { savepoint: 'rollback' })
    await Promise.allSettled([undone, this.commit()])
  }

  /** Fails the command with `failure`, even if the handler goes on to accept it. Never rejects. */
  async fail(failure: HeadraceError): Promise<void> {
    await this.#run('select 1', [], { failure }).catch(() => undefined)
  }

  #run(sql: string, params: readonly unknown[], options: Partial<OrmOptions>): Promise<unknown> {
    const query: OrmQuery = { sql, params, orm: { engine: this.engine, receive: ignore, receiveError: ignore, ...options } }
    return this.#database.run(query)
  }

  /** Records that this session is about to write while transactions are open that do not enclose it. */
  #markOthersInterleaved(): void {
    const enclosing = new Set<Savepoint>()
    for (let each = this.#savepoint; each !== null; each = each.parent) enclosing.add(each)
    for (const savepoint of this.#savepoints) if (!enclosing.has(savepoint)) savepoint.isInterleaved = true
  }

  /** Returns the error that the ORM would get from its own driver, because apps check the `code` of that error. */
  #errorForOrm(error: HeadraceError, driverError: unknown): Error {
    const thrown = error.code === 'sql-failed' && isError(driverError) ? driverError : error
    ormFailures.set(thrown, { error, record: () => this.fail(error) })
    return thrown
  }
}

const ignore = (): void => {}

const interleavedError = (): HeadraceError =>
  new HeadraceError(
    'statement-refused',
    'A transaction() of the ORM cannot be rolled back, because the handler wrote outside of it while it was open. Inside the callback, use only the client that the callback receives, and await one transaction before the next write.',
  )

/** Throws 'statement-refused' if an ORM's transaction has a setting, such as an isolation level, that a savepoint cannot have. */
export function refuseTransactionSettings(settings: object | undefined): void {
  const [name] = Object.entries(settings ?? {}).find(([, value]) => value !== undefined) ?? []
  if (name !== undefined)
    throw new HeadraceError(
      'statement-refused',
      `The option '${name}' of the ORM's transaction() is not allowed inside a command or a query, where that transaction is a savepoint. Remove the option.`,
    )
}

/** Returns the engine of a database handle. Throws 'option-invalid' unless ORMs support that engine. */
export function engineOf(caller: string, handle: DatabaseHandle): OrmEngine {
  const engine = (handle as Partial<DatabaseHandle> | undefined)?.engine
  if (engine === 'postgres' || engine === 'mysql' || engine === 'sqlite') return engine
  throw new HeadraceError('option-invalid', `The first argument of ${caller} must be the result of postgres(), mysql() or sqlite().`)
}

/** Returns a function that creates the ORM client for a database object. The client is created once for each object. */
export function binderOf<Client>(engine: OrmEngine, create: (session: OrmSession) => Client): (database: ReadDatabase) => Client {
  const clients = new WeakMap<ReadDatabase, Client>()
  return (database) => {
    if (typeof (database as Partial<ReadDatabase> | undefined)?.run !== 'function')
      throw new HeadraceError(
        'app-invalid',
        'An ORM client needs the database that the handler or the query receives, as in run: ({ databases }) => orm(databases.shop).',
      )
    const client = clients.get(database) ?? create(new OrmSession(engine, database))
    clients.set(database, client)
    return client
  }
}
