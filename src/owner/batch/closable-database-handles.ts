/**
 * Wraps the database handles that a command's `run` handler receives, so that they can be closed when the command is
 * rolled back.
 *
 * If one of two functions under Promise.all throws, the other function continues. Its statements would run after the
 * rollback to the savepoint, and would be committed with the batch. So the handles of a command are closed before its
 * rollback, and the next command gets new handles.
 *
 * A closed handle still allows plain reads. It is possible that nothing awaits such a read, so rejecting it could
 * terminate the process. However, the rollback waits for calls that are in flight, so a loop of reads must be stopped.
 * After a limited number of late reads, further reads therefore never resolve.
 */
import type { Database, Row } from '../../databases/contract.ts'
import { templateOf } from '../../databases/sql/compiled-queries.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'

/** A call that may insert or delete rows. */
export type HandlerWrite =
  | { readonly deletesFrom: string }
  | { readonly table: string; readonly rows: readonly Row[] }
  | { readonly parts: readonly string[]; readonly values: readonly unknown[] }

/** Called after a call has been sent. `alias` is the handle's name in the command's `databases`. */
export type WriteObserver = (alias: string, write: () => HandlerWrite, result: Promise<unknown>) => void

export interface ClosableHandles {
  observer: WriteObserver | null
  readonly databases: Readonly<Record<string, Database>>
  /** Makes every later call that may write fail with 'transaction-closed'. Such an error does not fail the batch. */
  close(): void
}

const lateReadsMax = 32

export function createClosableHandles(databases: Readonly<Record<string, Database>>): ClosableHandles {
  let isOpen = true
  let lateReads = 0
  const lateRead = <T>(read: () => Promise<T>): Promise<T> => (++lateReads <= lateReadsMax ? read() : new Promise(() => {}))
  function observed<T extends Promise<unknown>>(alias: string, result: T, write: () => HandlerWrite): T {
    try {
      closable.observer?.(alias, write, result)
    } catch {
      // The call's arguments are invalid, which its result reports.
    }
    return result
  }
  const handleOf = (alias: string, database: Database): Database => ({
    sql(text, ...values) {
      if (isOpen) return observed(alias, database.sql(text, ...values), () => ({ parts: text, values }))
      return isPlainRead(text) ? lateRead(() => database.sql(text, ...values)) : rejectAsClosed()
    },
    run: (...args) => (isOpen ? observed(alias, database.run(...args), () => templateOf(args[0])) : rejectAsClosed()),
    selectIn: (...args) => (isOpen ? database.selectIn(...args) : lateRead(() => database.selectIn(...args))),
    insertMany: (...args) =>
      isOpen
        ? observed(alias, database.insertMany(...args), () => ({
            table: args[0],
            rows: args[2]?.onConflict === 'ignore' ? [] : args[1],
          }))
        : rejectAsClosed(),
    updateMany: (...args) => (isOpen ? database.updateMany(...args) : rejectAsClosed()),
    addMany: (...args) => (isOpen ? database.addMany(...args) : rejectAsClosed()),
    upsertMany: (...args) => (isOpen ? database.upsertMany(...args) : rejectAsClosed()),
    deleteIn: (...args) => (isOpen ? observed(alias, database.deleteIn(...args), () => ({ deletesFrom: args[0] })) : rejectAsClosed()),
  })
  const handles: Record<string, Database> = {}
  for (const [name, database] of Object.entries(databases)) handles[name] = handleOf(name, database)
  const closable: ClosableHandles = {
    observer: null,
    databases: handles,
    close() {
      isOpen = false
    },
  }
  return closable
}

function rejectAsClosed(): Promise<never> {
  const refused = Promise.reject(
    new HeadraceError(
      'transaction-closed',
      'A command that used this database handle was rolled back. Await every database call before the handler returns.',
    ),
  )
  // A handler may leave a call unawaited. The rejection of that call must not terminate the process.
  refused.catch(() => undefined)
  return refused
}
