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

export function closable(databases: Readonly<Record<string, Database>>): ClosableHandles {
  let isOpen = true
  let lateReads = 0
  const late = <T>(read: () => Promise<T>): Promise<T> => (++lateReads <= lateReadsMax ? read() : new Promise(() => {}))
  const handleOf = (database: Database): Database => ({
    sql(text, ...values) {
      if (isOpen) return database.sql(text, ...values)
      return isPlainRead(text) ? late(() => database.sql(text, ...values)) : refusal()
    },
    run: (query) => (isOpen ? database.run(query) : refusal()),
    selectIn: (...given) => (isOpen ? database.selectIn(...given) : late(() => database.selectIn(...given))),
    insertMany: (...given) => (isOpen ? database.insertMany(...given) : refusal()),
    updateMany: (...given) => (isOpen ? database.updateMany(...given) : refusal()),
    addMany: (...given) => (isOpen ? database.addMany(...given) : refusal()),
    upsertMany: (...given) => (isOpen ? database.upsertMany(...given) : refusal()),
    deleteIn: (...given) => (isOpen ? database.deleteIn(...given) : refusal()),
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

function refusal(): Promise<never> {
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
