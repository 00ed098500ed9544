/** Limits how often a locking read is repeated while other transactions change its rows. */
import { HeadraceError } from '../../../std/errors/errors.ts'

/** A locking read that has missed a row is repeated, and fails after this many reads. */
export const lockingReadsMax = 5

export const rowChangedError = (database: string, table: string): HeadraceError =>
  new HeadraceError(
    'row-locked',
    `MySQL '${database}' has a row in '${table}' that another transaction created while a command needed it.`,
    {
      details: { database, lockedTable: table },
    },
  )
