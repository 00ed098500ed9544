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
import type { Database } from '../../databases/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'

export interface ClosableHandles {
  readonly databases: Readonly<Record<string, Database>>
  /** Makes every later call that may write fail with 'transaction-closed'. Such an error does not fail the batch. */
  close(): void
}

const lateReadsMax = 32

export function createClosableHandles(databases: Readonly<Record<string, Database>>): ClosableHandles {
  let isOpen = true
  let lateReads = 0
  const lateRead = <T>(read: () => Promise<T>): Promise<T> => (++lateReads <= lateReadsMax ? read() : new Promise(() => {}))
  const handleOf = (database: Database): Database => ({
    sql(text, ...values) {
      if (isOpen) return database.sql(text, ...values)
      return isPlainRead(text) ? lateRead(() => database.sql(text, ...values)) : rejectAsClosed()
    },
    run: (...args) => (isOpen ? database.run(...args) : rejectAsClosed()),
    selectIn: (...args) => (isOpen ? database.selectIn(...args) : lateRead(() => database.selectIn(...args))),
    insertMany: (...args) => (isOpen ? database.insertMany(...args) : rejectAsClosed()),
    updateMany: (...args) => (isOpen ? database.updateMany(...args) : rejectAsClosed()),
    addMany: (...args) => (isOpen ? database.addMany(...args) : rejectAsClosed()),
    upsertMany: (...args) => (isOpen ? database.upsertMany(...args) : rejectAsClosed()),
    deleteIn: (...args) => (isOpen ? database.deleteIn(...args) : rejectAsClosed()),
  })
  const handles: Record<string, Database> = {}
  for (const [name, database] of Object.entries(databases)) handles[name] = handleOf(database)
  return {
    databases: handles,
    close() {
      isOpen = false
    },
  }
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
