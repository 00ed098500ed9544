/**
 * Wraps the database handles that a command's `run` handler receives, so that they can be closed when the command is
 * rolled back.
 *
 * If one of two functions under Promise.all throws, the other function continues. Its statements would run after the
 * rollback to the savepoint, and would be committed with the batch. So the handles of a command are closed before its
 * rollback, and the next command gets new handles.
 *
 * A closed handle still allows plain reads. It is possible that nothing awaits such a read, so rejecting it could
 * terminate the process. On a database server they run outside the batch, because a view's function may write. The
 * rollback waits for calls that are in flight, so a loop of reads must be stopped. After a limited number of late reads,
 * further reads therefore never resolve.
 */
import type { Database } from '../../databases/contract.ts'
import { allowUnawaited } from '../../databases/sql/database-method-calls.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'
import type { Segment } from './attempt-state.ts'
import { databaseFrom, methodsOf } from '../../databases/participant-contract.ts'

export interface ClosableHandles {
  readonly databases: Readonly<Record<string, Database>>
  /** Makes every later call that may write fail with 'transaction-closed'. Such an error does not fail the batch. */
  close(): void
}

const lateReadsMax = 32

export function createClosableHandles({ databases, committed }: Pick<Segment, 'databases' | 'committed'>): ClosableHandles {
  let isOpen = true
  let lateReads = 0
  const lateRead = <T>(read: () => Promise<T>): Promise<T> => (++lateReads <= lateReadsMax ? allowUnawaited(read()) : new Promise(() => {}))
  const handleOf = (name: string, database: Database): Database =>
    databaseFrom((method) => (...args) => {
      if (isOpen) return methodsOf(database)[method](...args)
      if (method === 'sql' && isPlainRead(args[0] as TemplateStringsArray))
        return lateRead(() => (committed(name) ?? database).sql(...(args as Parameters<Database['sql']>)))
      if (method !== 'selectIn') return rejectAsClosed()
      const [table, column, values, options] = args as Parameters<Database['selectIn']>
      return lateRead(() => (committed(name) ?? database).selectIn(table, column, values, { ...options, lock: false }))
    })
  const handles: Record<string, Database> = {}
  const shared = new Map<Database, Database>()
  for (const [name, database] of Object.entries(databases))
    handles[name] = shared.getOrInsertComputed(database, () => handleOf(name, database))
  return {
    databases: handles,
    close() {
      isOpen = false
    },
  }
}

const rejectAsClosed = (): Promise<never> =>
  allowUnawaited(
    Promise.reject(
      new HeadraceError(
        'transaction-closed',
        'A command that used this database handle was rolled back. Await every database call before the handler returns.',
      ),
    ),
  )
