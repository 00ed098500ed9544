/**
 * Runs the reads of one query in a transaction, one after the other. The session is read-only and at REPEATABLE READ, so
 * the first read takes the snapshot.
 */
import type { Connection } from '../../connections/mysql/connection.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Row } from '../contract.ts'
import type { Snapshot } from '../snapshot-contract.ts'
import type { MethodCall } from '../sql/method-call.ts'
import type { DatabaseMethods } from './methods/database-methods.ts'

/** The errors that leave the transaction as it is. After any other error, the server may have rolled it back. */
const harmlessCodes: ReadonlySet<string> = new Set(['sql-failed', 'statement-refused', 'engine-refused'])

/** A deadlock has the same code, but comes from the server. */
const isStaleMetadata = (error: unknown): boolean =>
  HeadraceError.is(error) && error.code === 'sql-conflict' && error.details?.['errno'] === undefined

interface MysqlSnapshotOptions {
  readonly timeoutMs: number
  readonly multiStatements: boolean
}

export class MysqlQuerySnapshot implements Snapshot {
  readonly #connection: Connection
  readonly #methods: DatabaseMethods
  readonly #options: MysqlSnapshotOptions
  #failure: { readonly error: unknown } | null = null

  constructor(connection: Connection, methods: DatabaseMethods, options: MysqlSnapshotOptions) {
    this.#connection = connection
    this.#methods = methods
    this.#options = options
    connection.pendingBegin = 'start transaction'
  }

  async read([call]: readonly [MethodCall, ...MethodCall[]]): Promise<[Row[] | number]> {
    if (this.#failure !== null) throw this.#failure.error
    const { multiStatements, timeoutMs } = this.#options
    const run = (): Promise<Row[] | number> => this.#methods.run(call, this.#connection, { timeoutMs })
    try {
      if (!multiStatements) await this.#connection.run('', { timeoutMs })
      return [await run().catch((error: unknown) => (isStaleMetadata(error) ? run() : Promise.reject(error)))]
    } catch (error) {
      if (!HeadraceError.is(error) || !harmlessCodes.has(error.code)) this.#failure = { error }
      throw error
    }
  }

  async close(): Promise<void> {
    const connection = this.#connection
    if (connection.pendingBegin === null)
      await connection.run('rollback', { timeoutMs: this.#options.timeoutMs, interruptible: false }).catch(() => connection.destroy())
    connection.release()
  }
}
