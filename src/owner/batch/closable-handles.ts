/**
 * The databases of a batch as `run` gets them. When one of two functions under
 * Promise.all throws, the other goes on. Its statements would come after the savepoint
 * was rolled back, and be committed with the batch. So the handles of a command that is
 * undone are closed first, and the next command gets new ones. What plainly reads
 * still passes: nobody may await it any more, and its refusal would end the process.
 * The rollback waits for calls that are under way, so a loop of reads gets no answer in the end.
 */
import type { Database } from '../../databases/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'

export interface ClosableHandles {
  readonly databases: Readonly<Record<string, Database>>
  /** From now on a call that may write is refused with 'transaction-closed'. That is no failure of the batch. */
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
    run: (query) => (isOpen ? database.run(query) : rejectAsClosed()),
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
  // A handler may leave a call unawaited: its failure must not end the process.
  refused.catch(() => undefined)
  return refused
}
