/**
 * A rollback to a savepoint undoes every later write on the connection, and may release the later locks. An ORM's transaction is
 * *interleaved* if a call from outside it may have written or locked rows while it was open, or may have read its
 * writes. Its rollback then fails the command.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'
import { isRead, type MethodCall } from './method-call.ts'
import { isIdReservation } from './id-reservation.ts'
import { isCatalogQuery } from './table-schema.ts'

/** The open transactions of the ORM clients on one connection. */
export class OrmSavepoints {
  /** From the outermost transaction to the innermost. */
  readonly #open: { hasWritten: boolean; isInterleaved: boolean }[] = []

  /** Call this for all calls, in their order. Returns the call to send. */
  check(call: MethodCall): MethodCall {
    const open = this.#open
    if (call.method !== 'sql' || call.orm?.savepoint === undefined) {
      if (open.length > 0) this.#record(call)
      return call
    }
    const { savepoint, depth } = call.orm
    if (savepoint === 'rollback')
      return open[depth - 1]?.isInterleaved
        ? { ...call, parts: ['select 1'], orm: { ...call.orm, savepoint: undefined, failure: interleavedError() } }
        : call
    open.length = depth - 1
    if (savepoint === 'set') open.push({ hasWritten: false, isInterleaved: false })
    return call
  }

  #record(call: MethodCall): void {
    if (call.method === 'sql' && (isCatalogQuery(call.parts) || isIdReservation(call.parts))) return
    const depth = (call.method === 'sql' && call.orm?.depth) || 0
    const mayWrite = call.method === 'sql' ? !isPlainRead(call.parts) : !isRead(call) || call.options.lock === true
    for (const [index, transaction] of this.#open.entries()) {
      transaction.hasWritten ||= mayWrite
      transaction.isInterleaved ||= index >= depth && transaction.hasWritten
    }
  }
}

const interleavedError = (): HeadraceError =>
  new HeadraceError(
    'statement-refused',
    'A transaction() of the ORM cannot be rolled back, because a call from outside of it may have written or locked rows while it was open, or read its writes. Inside the callback, use only the client that the callback receives, and await the transaction before the next call.',
  )
