/** The SQLite databases of one batch. The batch has one transaction on each file, and each savepoint spans all of the files. */
import { sqliteError } from '../../connections/sqlite/errors.ts'
import type { Database, Row } from '../../databases/contract.ts'
import { writeHandle } from '../../databases/sqlite/database-handles.ts'
import type { PackedCall } from '../../databases/sqlite/methods/database-methods.ts'
import { idRequestOf, markRow } from '../../databases/sql/id-reservation.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BatchDecisions, BatchRecord, Committed, DecidingBatch, KnownId, StoredOutcome } from '../contract.ts'
import { type AppFile, internalSqlError } from './app-file.ts'
import { IdMarks, skippingReservedIds } from './id-marks.ts'
import { clearLastWrite } from './last-write.ts'

export interface BatchHooks {
  commit(record: BatchRecord, decisions?: BatchDecisions): Committed
  /** Rolls back the transactions on all files. Never throws. */
  abort(): void
  /** Called exactly once, when the batch has ended and the next batch may begin. */
  ended(): void
}

export class SqliteBatch implements DecidingBatch {
  readonly outcomes: ReadonlyMap<string, StoredOutcome>
  readonly waiting: ReadonlyMap<string, KnownId>
  readonly #files: ReadonlyMap<string, AppFile>
  readonly #handles = new Map<string, Database>()
  readonly #hooks: BatchHooks
  readonly #idMarks = new IdMarks()
  /** The files that the current scope has used. The others still describe the last write of an earlier command. */
  readonly #usedFiles = new Set<AppFile>()
  #withDeferredKeys: readonly AppFile[] | null = null
  #open = true
  #failure: unknown = null

  constructor(
    files: ReadonlyMap<string, AppFile>,
    known: { readonly outcomes: ReadonlyMap<string, StoredOutcome>; readonly waiting: ReadonlyMap<string, KnownId> },
    hooks: BatchHooks,
  ) {
    this.#files = files
    this.outcomes = known.outcomes
    this.waiting = known.waiting
    this.#hooks = hooks
  }

  get failure(): unknown {
    return this.#failure
  }

  database(name: string): Database {
    const known = this.#handles.get(name)
    if (known !== undefined) return known
    const file = this.#files.get(name)
    if (file === undefined) throw new HeadraceError('internal', `The batch was begun without the database '${name}'.`)
    const handle = writeHandle(async (method) => this.#run(file, method))
    this.#handles.set(name, handle)
    return handle
  }

  async endScope(): Promise<void> {
    if (this.#failure !== null) throw this.#failure
    this.#assertActive('of this batch')
    this.#usedFiles.clear()
    try {
      this.#withDeferredKeys ??= [...this.#files.values()].filter(hasDeferredKeys)
      for (const file of this.#withDeferredKeys) checkDeferredKeys(file)
    } catch (error) {
      this.#failure = sqliteError('home', error)
      throw this.#failure
    }
  }

  async savepoint(): Promise<void> {
    this.#savepointOnAll('savepoint')
  }

  async rollbackToSavepoint(): Promise<void> {
    this.#savepointOnAll('rollback to')
    this.#savepointOnAll('release')
    this.#usedFiles.clear()
    this.#failure = null
  }

  async releaseSavepoint(): Promise<void> {
    if (this.#failure !== null) throw this.#failure
    this.#savepointOnAll('release')
  }

  async commit(record: BatchRecord, decisions?: BatchDecisions): Promise<Committed> {
    this.#end()
    try {
      if (this.#failure !== null) throw this.#failure
      this.#assertInTransaction()
      for (const file of this.#files.values()) this.#idMarks.store(file)
      return this.#hooks.commit(record, decisions)
    } catch (error) {
      this.#hooks.abort()
      throw error
    } finally {
      this.#hooks.ended()
    }
  }

  async abort(): Promise<void> {
    if (!this.#open) return
    this.#end()
    this.#hooks.abort()
    this.#hooks.ended()
  }

  #run(file: AppFile, method: PackedCall): Row[] | number {
    this.#assertActive(`on '${file.name}'`)
    try {
      if (!this.#usedFiles.has(file)) this.#enter(file)
      const request = idRequestOf(method)
      if (request !== undefined) return [markRow(this.#idMarks.reserve(file, request))]
      this.#idMarks.beforeCall(file, method)
      const result = file.methods.run(skippingReservedIds(file, method))
      if (method.method === 'sql' && method.orm?.savepoint === 'rollback') this.#idMarks.afterRollback()
      return result
    } catch (error) {
      this.#failure ??= error
      throw error
    }
  }

  #enter(file: AppFile): void {
    try {
      clearLastWrite(file)
    } catch (error) {
      throw internalSqlError(file.name, error)
    }
    this.#usedFiles.add(file)
  }

  #savepointOnAll(action: 'savepoint' | 'rollback to' | 'release'): void {
    this.#assertActive('of this batch')
    try {
      for (const file of this.#files.values()) file.savepoint(action)
      if (action === 'rollback to') this.#idMarks.afterRollback()
    } catch (error) {
      this.#failure ??= error
      throw error
    }
  }

  #assertActive(where: string): void {
    if (!this.#open)
      throw new HeadraceError(
        'transaction-closed',
        `The transaction ${where} has ended. Await every database call before the handler returns.`,
      )
    this.#assertInTransaction()
  }

  /**
   * Throws if a file's transaction is no longer open. SQLite rolls back a transaction automatically on some errors,
   * including errors of a read from home that is not part of the batch. No savepoint can restore the transaction, and
   * the next statement would run in autocommit mode.
   */
  #assertInTransaction(): void {
    for (const { name, inTransaction } of this.#files.values()) {
      if (inTransaction) continue
      this.#failure ??= new HeadraceError('transaction-aborted', `SQLite '${name}' has rolled back the transaction of a batch on its own.`)
      throw this.#failure
    }
  }

  #end(): void {
    if (!this.#open) throw new HeadraceError('transaction-closed')
    this.#open = false
  }
}

const emptyChangeset = new Uint8Array(0)
/** The extended result code SQLITE_CONSTRAINT_FOREIGNKEY. */
const foreignKeyCode = 787
const omitConflict = 0

const knownSchemas = new WeakMap<AppFile, { readonly version: unknown; readonly hasDeferredKeys: boolean }>()

/** Returns true if the file may have a deferred foreign key. Other files skip the check, which expires prepared statements. */
function hasDeferredKeys(file: AppFile): boolean {
  const version: unknown = file.statement('pragma schema_version').get()?.['schema_version']
  const known = knownSchemas.get(file)
  if (known !== undefined && known.version === version) return known.hasDeferredKeys
  const found = file.statement("select 1 from sqlite_master where type = 'table' and sql like '%initially%deferred%'").get() !== undefined
  knownSchemas.set(file, { version, hasDeferredKeys: found })
  return found
}

/**
 * Throws the error with which a commit would fail now because of a deferred foreign key.
 *
 * SQLite counts the open violations, but has no statement that reads the count. Applying a changeset ends with a
 * conflict if the count is not zero, even if the changeset is empty. Unlike `pragma foreign_key_check`, that reads no
 * table. See https://www.sqlite.org/session/c_changeset_conflict.html
 */
function checkDeferredKeys({ name, database }: AppFile): void {
  let isViolated = false
  const onConflict = (): number => {
    isViolated = true
    return omitConflict
  }
  database.applyChangeset(emptyChangeset, { onConflict })
  if (isViolated) throw sqliteError(name, Object.assign(new Error('FOREIGN KEY constraint failed'), { errcode: foreignKeyCode }))
}
