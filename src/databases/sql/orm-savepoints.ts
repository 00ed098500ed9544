/**
 * A rollback to a savepoint undoes every later write on the connection, and may release the later locks. An ORM's transaction is
 * *interleaved* if a call from outside it may have written or locked rows while it was open. Its rollback then fails the command.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'
import { isRead, type MethodCall } from './method-call.ts'
import { isIdReservation } from './id-reservation.ts'
import { isCatalogQuery } from './table-schema.ts'

/** The open transactions of the ORM clients on one connection. */
export class OrmSavepoints {
  /** From the outermost transaction to the innermost. */
  readonly #isInterleaved: boolean[] = []

  /** Call this for all calls, in their order. Returns the call to send. */
  check(call: MethodCall): MethodCall {
    const open = this.#isInterleaved
    if (call.method !== 'sql' || call.orm?.savepoint === undefined) {
      const depth = (call.method === 'sql' && call.orm?.depth) || 0
      if (depth < open.length && isUndoneByRollback(call)) open.fill(true, depth)
      return call
    }
    const { savepoint, depth } = call.orm
    if (savepoint === 'rollback')
      return open[depth - 1]
        ? { ...call, parts: ['select 1'], orm: { ...call.orm, savepoint: undefined, failure: interleavedError() } }
        : call
    open.length = depth - 1
    if (savepoint === 'set') open.push(false)
    return call
  }
}

function isUndoneByRollback(call: MethodCall): boolean {
  if (call.method === 'sql') return !isCatalogQuery(call.parts) && !isIdReservation(call.parts) && !isPlainRead(call.parts)
  return !isRead(call) || call.options.lock === true
}

const interleavedError = (): HeadraceError =>
  new HeadraceError(
    'statement-refused',
    'A transaction() of the ORM cannot be rolled back, because a call from outside of it may have written or locked rows while it was open. Inside the callback, use only the client that the callback receives, and await the transaction before the next call.',
  )
